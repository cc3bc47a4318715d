// Work: the task stream, then each job with its progress, time left, and failures by reason.
import { html, list } from '../dom.js'
import { State, Command, Empty, SignIn, many, count, span, percent } from '../ui.js'
import { Stream, colour } from './stream.js'

function Job(job, now) {
  const running = !job.finished, share = job.done / (job.queries || 1), queries = job.state === 'planning' ? 'counting its queries' : many(job.queries, 'query', 'queries')
  const left = job.seconds_left === null ? (job.done ? 'waits' : 'starting') : html`<b>${span(job.seconds_left)}</b> left`
  return html`<li class="job ${job.state}"><div class="who"><h3>${job.model}</h3><p class="quiet">${job.job.slice(0, 8)}, ${job.client}</p></div>
    <div class="far"><span class="progress" role="progressbar" aria-label=${job.job} aria-valuenow=${Math.round(share * 100)}><i class="c${colour(job.model)}" .style=${`width: ${share * 100}%`}></i></span>
      <p><span>${job.queries > 0 && job.state !== 'success' ? `${percent(share)} of ${queries}` : queries}</span>
        ${job.errors > 0 && html`<span class="bad">${count(job.errors)} with an error: <code>idunno results ${job.job.slice(0, 8)}</code></span>`}</p>
      ${job.reason && job.state !== 'planning' && html`<p class="reasons">${job.reason}</p>`}
      ${job.failures.length > 0 && html`<ul class="reasons">${job.failures.map(f => html`<li><b>${count(f.count)} ×</b> ${f.reason}, first in ${f.example}</li>`)}</ul>`}</div>
    <p class="left">${running ? left : html`${State(job.state, job.state === 'success' ? 'done' : job.state)} <span class="quiet">${span(now - job.finished)} ago</span>`}</p></li>`
}

export function Work({ data }) {
  const { jobs, now, models, you } = data, running = jobs.filter(j => !j.finished), over = jobs.filter(j => j.finished).slice(0, 8)
  if (!you.name) return SignIn('jobs')
  if (!jobs.length) return Empty('No work yet', html`<p>A job is a folder of inputs for one model. It is cut into tasks, and finishes although machines die.</p>
    ${Command({ text: models.length ? `idunno infer ${models[0].model} images/` : 'idunno deploy digits examples/digits/digits.onnx' })}`)
  const longest = running.some(j => j.seconds_left === null) ? null : Math.max(0, ...running.map(j => j.seconds_left))
  const Jobs = some => html`<ul class="jobs">${list(some, j => j.job, j => Job(j, now))}</ul>`
  return html`<div class="title"><h1>${running.length ? `${many(running.length, 'job')} running` : 'No job running'}</h1>
      <p>${!running.length ? 'Nothing waits.' : longest !== null && `The last one is done in about ${span(longest)}.`}</p></div>
    ${Stream({ data })}
    ${running.length > 0 && Jobs(running)}
    ${over.length > 0 && html`<h2 class="part">Finished</h2>${Jobs(over)}`}`
}
