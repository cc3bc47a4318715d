// Models: what each is doing and why; one opened beside the list, with a box to try it.
import { html, list, part } from '../dom.js'
import { Where } from '../ring.js'
import { State, Command, Empty, following, many, rate, took, count, span } from '../ui.js'
import { Choose } from '../drop.js'
import { call } from '../store.js'
import { Try } from './try.js'
import { Quality } from './quality.js'

const COLUMNS = [['model', 'Model', ''], ['state', 'State', 'word'], ['rate', 'Queries/s', 'n'], ['median', 'p50', 'n extra'], ['p99', 'p99', 'n'], ['waiting', 'Waiting', 'n extra']]
const stateOf = m => m.differs && m.state === 'deployed' ? 'differs' : m.state
const quietZero = html`<span class="quiet">0</span>`

const Row = part(() => ({ m, machines, open }) => {
  const off = m.state !== 'deployed', label = m.workers.length ? `on ${m.workers.join(', ')}` : 'on no machine'
  return html`<tr class="${open ? 'selected' : ''} ${off ? 'off' : ''}">
    <td class="glyph">${Where({ on: machines.map(name => m.workers.includes(name)), label })}</td>
    <th scope="row"><a class="name" href="#/models/${encodeURIComponent(m.model)}" aria-current=${open ? 'true' : null}>${m.model}</a> <span class="quiet">v${m.version}</span>${(off || m.differs) && html`<span class="narrow">${State(stateOf(m))}</span>`}</th>
    <td class="word">${State(stateOf(m))}</td>
    <td class="n">${off ? '–' : m.rate ? rate(m.rate) : quietZero}</td><td class="n extra">${off ? '–' : took(m.median)}</td><td class="n">${off ? '–' : took(m.p99)}</td>
    <td class="n extra">${m.waiting ? count(m.waiting) : quietZero}</td></tr>`
})

const Machines = names => names.length ? names.map((name, i) => html`${i > 0 && ', '}<a href="#/machines/${encodeURIComponent(name)}">${name}</a>`) : 'none'
const portOf = ({ name, type, shape, batch_axis }) => `${name}: ${type} ${shape.map((n, axis) => axis === batch_axis ? 'n' : n ?? '?').join(' × ')}`

// What a model takes, and its last days, are asked for while it is open: for each version and state, and each minute.
const Details = part((redraw, signal) => {
  let about = null, askedFor = ''
  const ask = async (m, wanted) => {
    const answer = await call(`/api/models/${encodeURIComponent(m.model)}`, {}, { signal }).catch(error => ({ error: error.message }))
    if (wanted !== askedFor) return
    // The box to try it keeps what was typed, as long as the inputs are the same.
    const form = JSON.stringify([answer.inputs, answer.labels])
    about = answer.error && about ? about : form === about?.form ? { ...about, quality: answer.quality } : { ...answer, form }
    redraw()
  }
  return ({ m, machines, now }) => {
    const wanted = `${m.version} ${m.state} ${Math.floor(now / (about?.error || about?.inputs === null ? 3 : 60))}`, why = m.why || `${many(m.workers.length, 'worker')} can answer for it`
    if (wanted !== askedFor) ask(m, askedFor = wanted)
    return html`<aside class="model" aria-label=${m.model}>
      <div class="top">${Where({ size: 52, on: machines.map(name => m.workers.includes(name)), label: '' })}
        <div><h2>${m.model}</h2><p>${State(m.state)} version ${m.version}</p></div><a class="close" href="#/models" aria-label="Close ${m.model}">✕</a></div>
      <p class="why ${m.state}">${/^[a-z]+ /.test(why) ? why[0].toUpperCase() + why.slice(1) : why}.</p>
      ${about?.error && html`<p class="bad">✕ ${about.error}</p>`}
      ${list(m.state === 'deployed' && about?.inputs ? [about] : [], a => a.form, a => Try({ model: m.model, inputs: a.inputs, pictures: a.pictures, labels: a.labels }))}
      ${about?.quality && Quality(about.quality)}
      <dl><dt>Workers</dt><dd>${Machines(m.workers)}</dd><dt>In memory on</dt><dd>${Machines(m.loaded)}</dd>
        ${about?.inputs && html`<dt>Takes</dt><dd>${about.inputs.slice(0, 6).map(portOf).join('; ')}${about.inputs.length > 6 && ` and ${about.inputs.length - 6} more`}</dd>`}
        <dt>Kind, weight</dt><dd>${m.runtime}, ${m.weight}</dd><dt>Answered</dt><dd>${many(m.queries_done, 'query', 'queries')}${m.batch_size > 0 && `, ${count(m.batch_size)} a task`}</dd></dl>
      <h3>Versions</h3><ul class="versions">${m.versions.slice(0, 6).map(v => html`<li><b>${v.version}</b> ${State(v.state, v.state === 'deployed' ? 'serves' : v.state)} <span class="quiet">${span(now - v.created)} ago</span></li>`)}</ul>
      ${m.versions.some(v => v.version < m.version && v.state === 'kept') && Command({ text: `idunno rollback ${m.model}` })}</aside>`
  }
})

function Applications(applications) {
  return html`<h2 class="part">${many(applications.length, 'application')}</h2>
    <dl class="applications">${list(applications, a => a.name, a => html`<dt>${a.name}</dt><dd>${a.stages.join(' → ')}${a.rate > 0 && html` <span class="quiet">${rate(a.rate)} queries/s</span>`}</dd>`)}</dl>`
}

// The names of the models that contain `find`, in the order asked for.
function sorted(models, find, column, down) {
  const trouble = m => m.state !== 'deployed' ? 0 : m.differs ? 1 : 2, sign = down ? -1 : 1
  return models.filter(m => m.model.includes(find.trim().toLowerCase())).sort((a, b) => column === 'model' ? -sign * a.model.localeCompare(b.model)
    : column === 'state' ? -sign * (trouble(a) - trouble(b)) || a.model.localeCompare(b.model) : sign * (a[column] - b[column])).map(m => m.model)
}

export const Models = part((redraw, signal) => {
  const follow = following(redraw, signal)
  let find = '', column = 'state', down = true, order = null, known = '', machines = []
  // Sorted when asked, not each second: rows that jump cannot be read.
  const sort = () => { order = null; redraw() }
  const search = event => { find = event.target.value; sort() }
  const Heading = ([id, text, kind]) => {
    const here = column === id, by = () => { down = here ? !down : true; column = id; sort() }
    return html`<th scope="col" class=${kind} aria-sort=${here ? (down ? 'descending' : 'ascending') : null}>
      <button type="button" .onclick=${by}>${text}<i aria-hidden="true">${here && (down ? '↓' : '↑')}</i></button></th>`
  }
  return ({ data: { models, applications, members, now }, item }) => {
    if (!models.length) return Empty('No model yet', html`<p>Drop an ONNX file anywhere on this page. It is stored safely, loaded by the workers that have room, and answers on every machine.</p>
      ${Command({ text: 'idunno deploy digits examples/digits/digits.onnx' })}${Choose('Choose a file')}`)
    if (machines.length !== members.length || members.some((m, i) => m.name !== machines[i])) machines = members.map(m => m.name) // kept while it is the same, so that rows are too
    const names = models.map(m => m.model).join()
    if (!order || known !== names) order = sorted(models, find, column, down)
    known = names
    const by = new Map(models.map(m => [m.model, m])), chosen = by.get(item), failed = models.filter(m => m.state !== 'deployed').length
    const rows = follow(order.map(name => by.get(name)).filter(Boolean), 'model')
    return html`<div class="title"><h1>${many(models.length, 'model')}</h1><p>${failed ? `${failed} ${failed === 1 ? 'does' : 'do'} not serve.` : 'All serve.'} The small ring shows on which machines.</p>
        <div class="tools"><input type="search" placeholder="Find a model" aria-label="Find a model" .value=${find} .oninput=${search}>${Choose('Deploy')}</div></div>
      <div class="split ${chosen ? 'open' : ''} ${models.length > 16 ? 'long' : ''}"><div class="wrap list"><table class=${models.length > 40 ? 'dense' : ''}><thead><tr><th><span class="hidden">Machines</span></th>
        ${COLUMNS.map(Heading)}</tr></thead>
        <tbody>${list(rows, m => m.model, m => Row({ m, machines, open: m.model === chosen?.model }))}</tbody></table>
        ${!rows.length && html`<p class="none">No model has “${find}” in its name.</p>`}${applications.length > 0 && Applications(applications)}</div>
      ${list(chosen ? [chosen] : [], m => m.model, m => Details({ m, machines, now }))}</div>`
  }
})
