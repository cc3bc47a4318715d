// Scores a table as a job, and downloads the results of a job.
import { html, part } from '../dom.js'
import { call, download, upload } from '../store.js'
import { Bar, count, many } from '../ui.js'
import { ofFiles } from '../upload.js'

const FORMATS = [['csv', 'CSV'], ['xlsx', 'Excel'], ['parquet', 'Parquet'], ['jsonl', 'JSON Lines']]

// Receives dropped tables while a model that takes them is open.
export const tableTarget = { current: null }

// `name` has no suffix. JSON Lines is left out where the kept columns matter, since it has none.
export const Downloads = part(redraw => {
  let busy = '', error = ''
  return ({ job, name, tablesOnly }) => {
    const get = format => async () => {
      [busy, error] = [format, '']
      redraw()
      await download(`/api/jobs/${encodeURIComponent(job)}/results`, { format }, `${name}.${format}`).catch(problem => { error = problem.message })
      busy = ''
      redraw()
    }
    return html`<p class="downloads"><span class="quiet">Download</span>${FORMATS.slice(0, tablesOnly ? 3 : 4).map(([format, text]) =>
      html`<button type="button" disabled=${!!busy} .onclick=${get(format)}>${busy === format ? `${text}…` : text}</button>`)}</p>
      ${error && html`<p class="bad" role="alert">✕ ${error}</p>`}`
  }
})

const rounded = cell => /^-?\d+\.\d{6,}$/.test(cell) ? `${Number(cell).toFixed(4)}…` : cell
const Preview = ([names, ...rows]) => html`<div class="wrap preview"><table><thead><tr>${names.map(name => html`<th scope="col">${name}</th>`)}</tr></thead>
  <tbody>${rows.map(row => html`<tr>${row.map(cell => html`<td>${rounded(cell)}</td>`)}</tr>`)}</tbody></table></div>`

function Outcome({ job, preview, notes = [] }, name) {
  if (!job.finished) return html`<p class="sent">${Bar({ value: job.done / (job.queries || 1), label: job.reason || 'scoring' })}</p>`
  const scored = job.done - job.errors
  return html`${job.state !== 'success' && html`<p class="bad">✕ ${job.reason || `The job was ${job.state}.`}</p>`}
    ${job.queries > 0 && html`<p class="result"><b>${scored === job.queries ? many(scored, 'row') : `${count(scored)} of ${many(job.queries, 'row')}`}</b> <span class="quiet">scored</span></p>`}
    ${job.state === 'success' && !job.queries && html`<p class="note">The table has no rows.</p>`}
    ${job.failures?.slice(0, 3).map(one => html`<p class="bad">${count(one.queries)} × ${one.error}</p>`)}
    ${[job.note, ...notes].filter(Boolean).map(note => html`<p class="note">${note}</p>`)}
    ${job.queries > 0 && html`${preview && Preview(preview)}${Downloads({ job: job.job, name: `${name.replace(/\.\w+(\.gz)?$/, '')}-scored`, tablesOnly: true })}`}`
}

export const Score = part((redraw, signal) => {
  let table = null, state = null, model, running
  const choice = { keep: '', column: '' }
  const take = async dropped => {
    running?.abort()
    const mine = running = new AbortController(), show = next => { if (!mine.signal.aborted) { state = next; redraw() } }
    table = dropped
    document.querySelector('.score')?.scrollIntoView({ block: 'center' }) // it may be below a long form
    if (table.problem) return show({ error: `${table.problem}: use idunno infer ${model} FILE --output scored.csv --keep-all` })
    show({ sent: 0 })
    try {
      const { job } = await upload(`/api/score/${encodeURIComponent(model)}`, { file: table.name, ...choice }, table.body, sent => show({ sent }), mine.signal)
      show({ job: { done: 0 } })
      while (!mine.signal.aborted && !state.job.finished) show(await call(`/api/jobs/${job}`, {}, { signal: mine.signal }))
    } catch (error) {
      show({ error: error.message })
    }
  }
  tableTarget.current = take
  signal.onabort = () => { running?.abort(); if (tableTarget.current === take) tableTarget.current = null }
  const choose = event => { if (event.target.files[0]) take(ofFiles([...event.target.files])); event.target.value = '' }
  const again = event => { event.preventDefault(); take(table) }
  const Field = (key, text, placeholder) => html`<label><span>${text}</span><input name=${key} placeholder=${placeholder} .oninput=${event => { choice[key] = event.target.value }}></label>`
  return given => {
    model = given.model
    return html`<section class="try score" aria-label="Score a table"><h3>Score a table</h3>
      <label class="image"><input type="file" .onchange=${choose}><span>${table?.name || html`<b>Drop a table</b> or choose one: CSV, Excel, Parquet`}</span></label>
      <div class="answer" aria-live="polite">${state && (state.error ? html`<p class="bad">✕ ${state.error}</p>` : state.job ? Outcome(state, table.name) : html`<p class="sent">${Bar({ value: state.sent, label: 'sent' })}</p>`)}</div>
      ${table && html`<form class="cells named" .onsubmit=${again}>${Field('keep', 'Columns to keep', 'all')}${given.isText && Field('column', 'Column with the text', '')}
        <button type="submit" class="main">Score again</button></form>`}</section>`
  }
})
