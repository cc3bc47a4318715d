// The overview: issues that need attention, each with its next command, then the statistics of the
// last day or the last 15 minutes.
import { html, list, part } from '../dom.js'
import { Ring } from '../ring.js'
import { Chart, PERIODS, time } from '../chart.js'
import { Command, isFailing, word, many, rate, took, count, span, sum, withCode, WITH_KEY } from '../ui.js'
import { Choose } from '../drop.js'
import { Apps } from './apps.js'

const link = ({ node, model, stream, command, kind }) => kind === 'dataset' || command?.startsWith('idunno schedule ') ? '#/datasets' : stream ? '#/work' : node ? `#/machines/${encodeURIComponent(node)}` : model ? `#/models/${encodeURIComponent(model)}` : '#/machines'

export function Issue({ level, title, why, command, since, node, model, stream }, now) {
  return html`<li class="issue ${level}">
    <p class="when"><i aria-hidden="true">${level === 'now' ? '✕' : '◐'}</i> ${level === 'now' ? 'Now' : 'Soon'}</p>
    <div><h2><a href=${link({ node, model, stream, command })}>${title}</a></h2><p>${withCode(why)}</p>${Command({ text: command })}</div>
    <p class="since">${since > 0 && `for ${span(now - since)}`}</p></li>`
}

let period = 'history' // it stays while other views are open

// Current values; while the pointer is in a chart, all four show that moment.
const Stats = part(redraw => {
  let at = null
  const onPoint = index => { if (index !== at) { at = index; redraw() } }
  const choose = id => { period = id; at = null; redraw() }
  return ({ data }) => {
    const { [period]: history, recent_lacks: lacks, status, models } = data, last = PERIODS[period], rejected = sum(history.failed) - sum(history.faults)
    const total = history.requests, slowest = models.filter(m => m.rate > 0 && m.p99).sort((a, b) => b.p99 - a.p99)[0]
    const stats = [
      ['Requests per second', 'rate', rate(status.rate), rate, `${count(total)} in ${last}`],
      ['p95 latency', 'p95', took(history.p95.slice(-2).findLast(Boolean)), took, slowest ? `slowest model: ${slowest.model}` : ''],
      ['Failed requests', 'faults', count(sum(history.faults)), count, `of ${count(total)} in ${last}${rejected ? `; also ${count(rejected)} bad` : ''}`],
      ['Job queries per second', 'batch_rate', rate(status.batch_rate), rate, status.queue ? `${count(status.queue)} queued` : 'none queued'],
    ]
    return html`<p class="periods note">${Object.entries(PERIODS).map(([id, text]) => html`<button type="button" aria-pressed=${id === period} .onclick=${() => choose(id)}>Last ${text}</button>`)}
      ${period === 'recent' && lacks.length > 0 && html`<span>Without the traffic of ${lacks.length > 5 ? many(lacks.length, 'machine') : lacks.join(', ')} (no response).</span>`}</p>
      <section class="stats" aria-label="Statistics of the last ${last}">${stats.map(([title, field, value, format, note]) => {
      const show = x => x === null || x === undefined ? '–' : format(x)
      return html`<div><h2>${title}</h2><p class="stat">${at === null ? value : show(history[field][at])}</p>
        <p class="note">${at === null ? note : `at ${time(history.start + at * history.step, history.step)}`}</p>
        ${Chart({ history, field, title: `${title}, last ${last}`, format, at, onPoint, kind: field === 'faults' ? 'bars' : 'line' })}</div>`
    })}</section>`
  }
})

function First() {
  return html`<ol class="first">
    <li><h2>Deploy a model</h2><p>Drop a model's file or folder anywhere on this page, or:</p>${Command({ text: 'idunno deploy digits examples/digits/digits.onnx' })}${Choose('Choose a file')}</li>
    <li><h2>Send a request</h2><p>Every machine serves every model.</p>${Command({ text: `curl ${location.origin}/models/digits ${WITH_KEY}--data-binary @seven.png` })}</li>
    <li><h2>Run a batch job</h2><p>A job is split into tasks for all workers, and survives machine failures.</p>${Command({ text: 'idunno infer digits images/' })}</li></ol>`
}

export function Now({ data }) {
  const { members, models, attention, status, now } = data
  const up = members.filter(m => m.state === 'active').length, urgent = attention.filter(a => a.level === 'now').length
  const serving = models.filter(m => m.state === 'deployed' && !isFailing(m)).length
  const title = attention.length ? `${word(attention.length)} ${attention.length === 1 ? 'issue needs' : 'issues need'} attention.`
    : models.length ? 'Nothing needs attention.' : 'Ready for a first model.'
  const facts = [members.length === 1 ? 'The machine is up' : up === members.length ? `All ${many(up, 'machine')} are up` : `${up} of ${many(members.length, 'machine')} ${up === 1 ? 'is' : 'are'} up`,
    !status.scheduler ? 'no scheduler' : status.copies_missing ? `${many(status.copies_missing, 'copy', 'copies')} missing` : status.files && status.healthy ? 'all files are fully replicated' : '',
    models.length ? `${many(serving, 'model')} serving` : '']
  const later = urgent && urgent < attention.length ? ` ${word(attention.length - urgent)} can wait.` : ''
  const issues = [...attention].sort((a, b) => (a.level !== 'now') - (b.level !== 'now'))
  const hub = html`<strong>${up}</strong><span>${members.length === 1 ? 'machine' : up === members.length ? 'all up' : `of ${members.length} up`}</span>`
  return html`<div class="hero ${attention.length || !models.length ? '' : 'calm'}"><div><h1>${title}</h1>
      <p class="lead">${facts.filter(Boolean).join(', ')}.${later}</p>
      ${issues.length > 0 && html`<ul class="issues">${list(issues, a => a.title + a.command, a => Issue(a, now))}</ul>`}
      ${!models.length && !attention.length && First()}</div>
    <a class="overview" href="#/machines" aria-label="Machines: ${up} of ${members.length} up">${Ring({ members, size: 300, hub })}</a></div>
    ${Apps(models)}
    ${models.length > 0 && Stats({ data })}`
}
