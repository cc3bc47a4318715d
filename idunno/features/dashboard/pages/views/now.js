// "Is anything wrong?": what wants a decision, each with its next command; else one calm line. Then the figures of a day.
import { html, list, part } from '../dom.js'
import { Ring } from '../ring.js'
import { Day, time } from '../chart.js'
import { Command, State, word, many, rate, took, count, span, WITH_KEY } from '../ui.js'
import { Choose } from '../drop.js'

const link = ({ node, model }) => node ? `#/machines/${encodeURIComponent(node)}` : model ? `#/models/${encodeURIComponent(model)}` : '#/machines'
const sum = values => values.reduce((a, b) => a + b, 0)

function Issue({ level, title, why, command, since, node, model }, now) {
  return html`<li class="issue ${level}">
    <p class="when"><i aria-hidden="true">${level === 'now' ? '✕' : '◐'}</i> ${level === 'now' ? 'Now' : 'Soon'}</p>
    <div><h2><a href=${link({ node, model })}>${title}</a></h2><p>${why}</p>${Command({ text: command })}</div>
    <p class="since">${since > 0 && `for ${span(now - since)}`}</p></li>`
}

// The number is of now; while the pointer is in a chart, all four are of that moment.
const Figures = part(redraw => {
  let at = null
  const onPoint = index => { if (index !== at) { at = index; redraw() } }
  return ({ data: { history, status, models } }) => {
    const asked = history.requests, slowest = models.filter(m => m.rate > 0 && m.p99).sort((a, b) => b.p99 - a.p99)[0]
    const figures = [
      ['Requests a second', 'rate', rate(status.rate), rate, `${count(asked)} in 24 h`],
      ['95 % answered within', 'p95', took(history.p95.slice(-2).findLast(Boolean)), took, slowest ? `slowest model: ${slowest.model}` : ''],
      ['Requests failed', 'failed', count(sum(history.failed)), count, `of ${count(asked)} in 24 h`],
      ['Job queries a second', 'batch_rate', rate(status.batch_rate), rate, status.queue ? `${count(status.queue)} wait` : 'nothing waits'],
    ]
    return html`<section class="figures" aria-label="Figures of the last 24 hours">${figures.map(([title, field, value, format, note]) => {
      const show = x => x === null || x === undefined ? '–' : format(x)
      return html`<div><h2>${title}</h2><p class="figure">${at === null ? value : show(history[field][at])}</p>
        <p class="note">${at === null ? note : `at ${time(history.start + at * history.step)}`}</p>
        ${Day({ history, field, title, format, at, onPoint, kind: field === 'failed' ? 'bars' : 'line' })}</div>`
    })}</section>`
  }
})

function First() {
  return html`<ol class="first">
    <li><h2>Deploy a model</h2><p>Drop an ONNX file anywhere on this page, or:</p>${Command({ text: 'idunno deploy digits examples/digits/digits.onnx' })}${Choose('Choose a file')}</li>
    <li><h2>Ask it</h2><p>Every machine answers for every model.</p>${Command({ text: `curl ${location.origin}/models/digits ${WITH_KEY}--data-binary @seven.png` })}</li>
    <li><h2>Give it a folder of work</h2><p>Cut into tasks, shared by all workers, kept when machines die.</p>${Command({ text: 'idunno infer digits images/' })}</li></ol>`
}

export function Now({ data }) {
  const { members, models, attention, status, now } = data
  const up = members.filter(m => m.state === 'active').length, urgent = attention.filter(a => a.level === 'now').length
  const serving = models.filter(m => m.state === 'deployed').length, differing = models.filter(m => m.differs)
  const title = attention.length ? `${word(attention.length)} ${attention.length === 1 ? 'thing needs' : 'things need'} you.`
    : models.length ? 'Nothing needs you.' : 'Ready for a first model.'
  const facts = [members.length === 1 ? 'The one machine answers' : up === members.length ? `All ${many(up, 'machine')} answer` : `${up} of ${many(members.length, 'machine')} answer`,
    !status.scheduler ? 'no scheduler' : status.copies_missing ? `${many(status.copies_missing, 'copy', 'copies')} missing` : status.files && status.healthy ? 'all files have every copy' : '',
    models.length ? `${many(serving, 'model')} ${serving === 1 ? 'serves' : 'serve'}` : '']
  const later = urgent && urgent < attention.length ? ` ${word(attention.length - urgent)} can wait a little.` : ''
  const issues = [...attention].sort((a, b) => (a.level !== 'now') - (b.level !== 'now'))
  const hub = html`<strong>${up}</strong><span>${members.length === 1 ? 'machine' : up === members.length ? 'all answer' : `of ${members.length} answer`}</span>`
  return html`<div class="hero ${attention.length || !models.length ? '' : 'calm'}"><div><h1>${title}</h1>
      <p class="lead">${facts.filter(Boolean).join(', ')}.${later}</p>
      ${issues.length > 0 && html`<ul class="issues">${list(issues, a => a.title + a.command, a => Issue(a, now))}</ul>`}
      ${differing.length > 0 && html`<p class="lead">${State('differs', 'Asked or answered otherwise than before:')}${differing.slice(0, 5).map(m => html` <a href=${link(m)}>${m.model}</a>`)}</p>`}
      ${!models.length && !attention.length && First()}</div>
    <a class="overview" href="#/machines" aria-label="Machines: ${up} of ${members.length} answer">${Ring({ members, size: 300, hub })}</a></div>
    ${models.length > 0 && Figures({ data })}`
}
