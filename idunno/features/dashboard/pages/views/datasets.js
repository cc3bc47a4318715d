// Datasets: the runs in progress, the schedules, and the runs that have ended.
import { html, list } from '../dom.js'
import { State, Command, Empty, SignIn, many, count, rate, span, withCode } from '../ui.js'
import { Progress, Failures, TimeLeft } from './work.js'

const Folders = ({ input, output }) => html`<p class="folders"><span><code>${input}</code> → <code>${output}</code></span></p>`

function amounts({ state, finished, queries, done, rate: speed, dataset: { files, files_done, unchanged, dry_run } }) {
  if (state === 'planning') return 'Listing and splitting the input'
  const rest = unchanged ? ` (${count(unchanged)} unchanged)` : ''
  if (dry_run) return `Dry run: ${many(files, 'file')} to score${rest}`
  const scored = `${state === 'success' ? '' : `${count(files_done)} of `}${many(files, 'file')}${rest}`
  const rows = finished ? many(done, 'row') : `${count(done)} of about ${many(queries, 'row')}`
  return `${scored}, ${rows}${speed ? `, ${rate(speed)} rows/s` : ''}`
}

const Note = ({ text, is_warning, files, examples }) => html`<li><b>${is_warning ? 'Warning' : 'Note'}</b>: ${withCode(text)}${' '}
  (in ${examples.join(', ')}${files > examples.length && ` and ${count(files - examples.length)} more`})</li>`

function Run(job, now) {
  const { schedule, failed, failed_files, notes = [] } = job.dataset, id = job.job.slice(0, 8)
  const errors = [failed && many(failed, 'failed file'), job.errors && `${many(job.errors, 'row')} with an error`].filter(Boolean).join(', ')
  return html`<li class="job ${job.state}"><div class="who"><h3>${job.model}</h3><p class="quiet">${id}, ${job.client}</p>${schedule && html`<p class="quiet">schedule ${schedule}</p>`}</div>
    <div class="far">${Folders(job.dataset)}${Progress(job)}
      <p><span>${amounts(job)}</span>${errors && html`<span class="bad">${errors}</span>`}</p>
      ${job.reason && html`<div class="reasons">${withCode(job.reason)}</div>`}
      ${failed_files.length ? html`<ul class="reasons">${failed_files.map(f => html`<li><b>${f.file}</b>: ${f.error}</li>`)}
        ${failed > failed_files.length && html`<li>and ${count(failed - failed_files.length)} more: <code>idunno results ${id}</code></li>`}</ul>` : Failures(job)}
      ${notes.length > 0 && html`<ul class="reasons">${notes.map(Note)}</ul>`}</div>
    ${TimeLeft(job, now)}</li>`
}

function Schedule(schedule, now) {
  const { name, owner, runs_as, model, cron, time_zone, state, reason, next_run, last_run, last_state, last_error } = schedule
  const last = last_run ? html`${State(last_state, last_state === 'success' ? 'succeeded' : last_state)} ${span(now - last_run)} ago` : 'No run has ended yet'
  const next = next_run > now ? html`next in <b>${span(next_run - now)}</b>` : 'due'
  return html`<li class="job"><div class="who"><h3>${name}</h3><p class="quiet">${model}, ${owner}${runs_as && runs_as !== owner && `, runs as ${runs_as}`}</p></div>
    <div class="far">${Folders(schedule)}<p><span><code>${cron}</code> ${time_zone}</span><span>${last}</span></p>
      ${[reason, last_error].filter(Boolean).map(text => html`<div class="reasons">${withCode(text)}</div>`)}</div>
    <p class="left">${state === 'idle' ? next : State(reason ? 'held' : state, state)}</p></li>`
}

export function Datasets({ data: { you, runs, schedules, models, now } }) {
  if (!you.name) return SignIn('dataset runs and schedules')
  if (!runs.length && !schedules.length) return Empty('No dataset run yet', html`<p>Workers read a folder and write the results themselves. The same command again scores only what has changed.</p>
    ${Command({ text: `idunno infer ${models[0]?.model || 'MODEL'} sdfs:inputs/ --output sdfs:scores/` })}`)
  const running = runs.filter(run => !run.finished), over = runs.filter(run => run.finished)
  const Runs = some => html`<ul class="jobs runs">${list(some, run => run.job, run => Run(run, now))}</ul>`
  return html`<div class="title"><h1>${running.length ? many(running.length, 'run') : 'No run'} in progress</h1></div>
    ${running.length > 0 && Runs(running)}
    ${schedules.length > 0 && html`<h2 class="part">Schedules</h2><ul class="jobs schedules">${list(schedules, s => s.name, s => Schedule(s, now))}</ul>`}
    ${over.length > 0 && html`<h2 class="part">Finished</h2>${Runs(over)}`}`
}
