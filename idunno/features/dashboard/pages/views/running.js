// How the open model runs: a web app's addresses and routes, and any model's traffic, processes and settings.
import { html, part } from '../dom.js'
import { Chart, PERIODS, time } from '../chart.js'
import { call } from '../store.js'
import { State, bytes, count, many, rate, span, sum, took, withCode } from '../ui.js'
import { Addresses } from './apps.js'

const ROWS_SHOWN = 15

// A function that returns the newest { data, error } of a path, and asks again when `tick` has changed.
function polled(redraw, signal) {
  let data = null, error = '', isLoading = false, fetchedFor = null
  const load = async path => {
    isLoading = true
    try {
      data = await call(path, {}, { signal })
      error = ''
    } catch (failure) { error = failure.message }
    isLoading = false
    redraw()
  }
  return (path, tick) => {
    if (tick !== fetchedFor && !isLoading) { fetchedFor = tick; load(path) }
    return { data, error }
  }
}

const Failure = error => error && html`<p class="note bad">✕ ${withCode(error)}</p>`
const Count = (n, tone) => html`<span class=${n ? tone : 'quiet'}>${count(n)}</span>`
const SignInFor = what => html`<p class="note">Sign in with <code>idunno dashboard</code> to see its ${what}.</p>`

// `columns` are [heading, class]. A long table shows its first rows until it is opened.
const Table = part(redraw => {
  let isOpen = false
  const toggle = () => { isOpen = !isOpen; redraw() }
  return ({ columns, rows, Row }) => html`<div class="wrap"><table>
      <thead><tr>${columns.map(([text, kind]) => html`<th scope="col" class=${kind}>${text}</th>`)}</tr></thead>
      <tbody>${(isOpen ? rows : rows.slice(0, ROWS_SHOWN)).map(Row)}</tbody></table></div>
    ${rows.length > ROWS_SHOWN && html`<button type="button" class="more note" aria-expanded=${isOpen} .onclick=${toggle}>${isOpen ? 'Show fewer' : `Show all ${count(rows.length)}`}</button>`}`
})

// While the pointer is in a chart, all three show that moment.
const Traffic = part(redraw => {
  let period = 'recent', at = null
  const onPoint = index => { if (index !== at) { at = index; redraw() } }
  const choose = id => { period = id; at = null; redraw() }
  return ({ page }) => {
    const history = page[period], last = PERIODS[period], total = count(history.requests)
    const Stat = (title, field, format, current, note) => {
      const value = at === null ? current : history[field][at]
      return html`<div><h3>${title}</h3><p class="stat">${value === null || value === undefined ? '–' : format(value)}</p>
        <p class="note">${at === null ? note : `at ${time(history.start + at * history.step, history.step)}`}</p>
        ${Chart({ history, field, title: `${title}, last ${last}`, format, at, onPoint, kind: field === 'faults' ? 'bars' : 'line' })}</div>`
    }
    return html`<p class="periods note">${Object.entries(PERIODS).map(([id, text]) => html`<button type="button" aria-pressed=${id === period} .onclick=${() => choose(id)}>Last ${text}</button>`)}
        ${period === 'history' && html`<span>A machine's part begins at its last start.</span>`}</p>
      <section class="stats" aria-label="Statistics of the last ${last}">
        ${Stat('Requests per second', 'rate', rate, page.recent.rate.at(-2) || page.recent.rate.at(-1) || 0, `${total} in ${last}`)}
        ${Stat('Failed requests', 'faults', count, sum(history.faults), `of ${total} in ${last}`)}
        ${Stat('p95 latency', 'p95', took, history.p95.findLast(Boolean), 'of the last answered requests')}</section>`
  }
})

function Routes({ routes }) {
  if (!routes.length) return html`<p class="note">A route appears with its first request.</p>`
  const Row = r => html`<tr><th scope="row" class="text"><code>${r.method} ${r.route}</code> ${r.is_failing && State('failing')}</th>
    <td class="n">${count(r.requests)}</td><td class="n">${Count(r.errors, 'bad')}</td><td class="n">${took(r.seconds / r.requests)}</td></tr>`
  return html`${Table({ columns: [['Route', ''], ['Requests', 'n'], ['Errors', 'n'], ['Mean', 'n']], rows: routes, Row })}
    <p class="note">Since the machines started. A * stands for a part that varies.</p>`
}

function Processes({ processes, restarts, lacks }) {
  const columns = [['Machine', ''], ['Health', ''], ['PID', 'n'], ['Age', 'n'], ['Memory', 'n']]
  const Row = p => html`<tr><th scope="row"><a href="#/machines/${encodeURIComponent(p.node)}">${p.node}</a> <span class="quiet">v${p.version}</span></th>
    <td>${p.symptom ? State('failing') : State('active', 'running')}</td>
    <td class="n">${p.pid}</td><td class="n">${span(p.age)}</td><td class="n">${p.memory ? bytes(p.memory) : '–'}</td></tr>
    ${p.symptom && html`<tr class="symptom"><td colspan="5" class="text note">${p.symptom}</td></tr>`}`
  const crashes = Object.entries(restarts).map(([node, n]) => `${count(n)} on ${node}`).join(', ')
  return html`${processes.length ? Table({ columns, rows: processes, Row }) : html`<p class="note">${lacks.length ? 'None is known.' : 'None runs now.'}</p>`}
    <p class="note">Restarts after a crash or a kill: ${crashes || 'none'}.</p>`
}

function Settings({ model, version, settings }) {
  const valueOf = ({ key, value }) => key.startsWith('secret.') ? html`<span class="quiet">hidden</span>` : value || (key.startsWith('env.') ? '""' : 'yes')
  const Row = s => html`<tr class=${s.overridden_by ? 'overridden' : ''}><th scope="row" class="text"><code>${s.key}</code></th><td class="text"><p class="value">${valueOf(s)}</p></td>
    <td class="source quiet">${s.source === 'deploy' ? `deploy of v${version}` : s.source}${s.overridden_by && `, overridden by ${s.overridden_by}`}</td></tr>`
  return html`${settings.length > 0 && Table({ columns: [['Setting', ''], ['Value', ''], ['From', '']], rows: settings, Row })}
    <p class="note">${!settings.length && 'None. '}<code>idunno config ${model}</code> changes them.</p>`
}

// `incident` is shown between the charts and the tables.
export const Running = part((redraw, signal) => {
  const pageAt = polled(redraw, signal), settingsAt = polled(redraw, signal)
  return ({ m, now, you, owns, incident }) => {
    const path = `/api/models/${encodeURIComponent(m.model)}`, isApp = m.runtime === 'web'
    const Closed = what => you.name ? html`<p class="note">Only its owners and admins see its ${what}.</p>` : SignInFor(what)
    const { data: page, error } = pageAt(`${path}/page`, Math.floor(now / 3))
    const settings = owns && settingsAt(`${path}/settings`, `${m.version} ${Math.floor(now / 10)}`)
    return html`<div class="operation">${isApp && Addresses(m, page?.urls)}
      ${page && Traffic({ page })}${Failure(error)}
      ${page?.lacks.length > 0 && html`<p class="note warn lacks">Without the traffic and processes of ${page.lacks.length > 5 ? many(page.lacks.length, 'machine') : page.lacks.join(', ')} (no response).</p>`}
      ${incident}
      <div class="tables">${isApp && html`<section class="routes"><h3>Routes</h3>${owns ? page && Routes(page) : Closed('routes')}</section>`}
        <section class="processes"><h3>Processes</h3>${page && Processes(page)}</section>
        <section class="settings"><h3>Settings</h3>${settings ? html`${settings.data && Settings(settings.data)}${Failure(settings.error)}` : Closed('settings')}</section></div></div>`
  }
})
