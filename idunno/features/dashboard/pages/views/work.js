// Work: the task stream, then each job with its progress, time left, and failures by reason;
// then the streams between topics, and trainings.
import { html, list, part } from '../dom.js'
import { call } from '../store.js'
import { State, Command, Empty, SignIn, many, count, span, percent } from '../ui.js'
import { Downloads } from './score.js'
import { Stream, colour } from './stream.js'

const shareOf = job => job.state === 'success' ? 1 : job.done / (job.queries || 1)
export const Progress = job => html`<span class="progress" role="progressbar" aria-label=${job.job} aria-valuenow=${Math.round(shareOf(job) * 100)}><i class="c${colour(job.model)}" .style=${`width: ${shareOf(job) * 100}%`}></i></span>`
export const Failures = job => job.failures.length > 0 && html`<ul class="reasons">${job.failures.map(f => html`<li><b>${count(f.count)} ×</b> ${f.reason}, first in ${f.example}</li>`)}</ul>`

export function TimeLeft(job, now) {
  const left = job.seconds_left === null ? (job.done ? 'waiting' : 'starting') : html`<b>${span(job.seconds_left)}</b> left`
  return html`<p class="left">${job.finished ? html`${State(job.state, job.state === 'success' ? 'done' : job.state)} <span class="quiet">${span(now - job.finished)} ago</span>` : left}</p>`
}

function Job(job, now) {
  const queries = job.state === 'planning' ? 'counting rows' : job.dataset?.dry_run ? 'dry run' : many(job.queries, 'row')
  return html`<li class="job ${job.state}"><div class="who"><h3>${job.model}</h3><p class="quiet">${job.job.slice(0, 8)}, ${job.client}</p></div>
    <div class="far">${Progress(job)}
      <p><span>${job.queries > 0 && job.state !== 'success' ? `${percent(shareOf(job))} of ${queries}` : queries}</span>
        ${job.errors > 0 && html`<span class="bad">${count(job.errors)} with an error: <code>idunno results ${job.job.slice(0, 8)}</code></span>`}</p>
      ${job.reason && job.state !== 'planning' && html`<p class="reasons">${job.reason}</p>`}
      ${Failures(job)}
      ${job.dataset ? html`<p class="reasons"><a href="#/datasets">${job.dataset.output}</a></p>`
        : job.finished && job.queries > 0 && Downloads({ job: job.job, name: `${job.model}-${job.job.slice(0, 8)}` })}</div>
    ${TimeLeft(job, now)}</li>`
}

function Training({ training, model, owner, state, node, version, reason, submitted, finished }, now) {
  const since = span(now - Date.parse(finished || submitted) / 1000)
  return html`<li class="job"><div class="who"><h3>${model}</h3><p class="quiet">${training.slice(0, 14)}, ${owner}</p></div>
    <div class="far"><p>${version ? `Deployed as version ${version}.` : state === 'running' ? `On ${node}.` : reason}</p></div>
    <p class="left">${State(state, state === 'success' ? 'done' : state)} <span class="quiet">${finished ? `${since} ago` : `for ${since}`}</span></p></li>`
}

function TopicStream({ name, model, state, node, lag, succeeded, failed, reason }) {
  return html`<li class="job"><div class="who"><h3>${name}</h3><p class="quiet">${model}${node && state !== 'paused' ? `, on ${node}` : ''}</p></div>
    <div class="far"><p><span>${lag !== null && html`Lag <b>${count(lag)}</b>, `}${count(succeeded)} succeeded</span>
        ${failed > 0 && html`<span class="bad">${many(failed, 'dead letter')}</span>`}</p>
      ${reason && html`<p class="reasons">${reason}</p>`}</div>
    <p class="left">${State(state === 'waiting' ? 'held' : state, state)}</p></li>`
}

// Trainings are not in the snapshot: they are polled every five seconds while this view is open.
export const Work = part((redraw, signal) => {
  let trainings = [], polled = 0
  const take = response => { if (response.trainings) { trainings = response.trainings.reverse(); redraw() } }
  return ({ data }) => {
    if (!data.you.name) return SignIn('jobs')
    if (Math.abs(data.now - polled) >= 5) {
      polled = data.now
      call('/api/trainings', {}, { signal }).then(take, () => {}) // the frame reports a lost node
    }
    return html`${JobsAndTasks(data)}${data.streams.length > 0 && html`<h2 class="part">Streams</h2>
      <ul class="jobs streams">${list(data.streams, s => s.name, TopicStream)}</ul>`}${trainings.length > 0 && html`<h2 class="part">Trainings</h2>
      <ul class="jobs trainings">${list(trainings, t => t.training, t => Training(t, data.now))}</ul>`}`
  }
})

function JobsAndTasks(data) {
  const { jobs, now, models } = data, running = jobs.filter(j => !j.finished), over = jobs.filter(j => j.finished).slice(0, 8)
  if (!jobs.length) return Empty('No job yet', html`<p>A job runs a table or a folder of inputs through one model. It is split into tasks, and finishes even if machines fail.</p>
    ${Command({ text: models.length ? `idunno infer ${models[0].model} images/` : 'idunno deploy digits examples/digits/digits.onnx' })}`)
  const longest = running.some(j => j.seconds_left === null) ? null : Math.max(0, ...running.map(j => j.seconds_left))
  const Jobs = some => html`<ul class="jobs">${list(some, j => j.job, j => Job(j, now))}</ul>`
  return html`<div class="title"><h1>${running.length ? `${many(running.length, 'job')} running` : 'No job running'}</h1>
      <p>${!running.length ? 'The queue is empty.' : longest !== null && `The last one finishes in about ${span(longest)}.`}</p></div>
    ${Stream({ data })}
    ${running.length > 0 && Jobs(running)}
    ${over.length > 0 && html`<h2 class="part">Finished</h2>${Jobs(over)}`}`
}
