// Models: the state of each; the selected one is shown beside the list, with a form to try it.
import { html, list, part } from '../dom.js'
import { Where } from '../ring.js'
import { State, Command, Empty, following, isDegraded, isFailing, bytes, percent, many, rate, took, count, span, wakesIn, withCode } from '../ui.js'
import { Choose } from '../drop.js'
import { call } from '../store.js'
import { Try } from './try.js'
import { Chat } from './chat.js'
import { Accuracy } from './accuracy.js'
import { Drift } from './drift.js'
import { Issue } from './now.js'
import { Actions, Log } from './incident.js'
import { Running } from './running.js'

const COLUMNS = [['model', 'Model', ''], ['state', 'State', 'word'], ['rate', 'Queries/s', 'n'], ['error_rate', 'Errors', 'n'], ['median', 'p50', 'n extra'], ['p99', 'p99', 'n wide'], ['waiting', 'Waiting', 'n extra'], ['memory', 'Memory', 'n extra'], ['restarts', 'Restarts', 'n extra']]
const stateOf = m => m.stopped ? 'stopped' : m.state !== 'deployed' ? m.state : isFailing(m) ? 'failing' : isDegraded(m) ? 'degraded' : m.differs ? 'differs' : m.asleep ? 'asleep' : m.state
const isDown = m => !m.stopped && (m.state !== 'deployed' || isFailing(m))
const sleepOf = m => m.why_awake ? `It does not sleep: ${m.why_awake}.` : `It sleeps after ${span(m.sleep_after_s)} without work${m.wake_s ? `, and ${wakesIn(m)}` : ''}.`
const quietZero = html`<span class="quiet">0</span>`
const Errors = ({ error_rate: share }) => share === null ? '–' : html`<span class=${share ? 'bad' : 'quiet'}>${share > 0 && share < 0.01 ? '< 1 %' : percent(share)}</span>`
const memoryOf = m => m.memory ? bytes(m.memory) : '–'

const Row = part(() => ({ m, machines, open }) => {
  const off = m.state !== 'deployed', label = m.workers.length ? `on ${m.workers.join(', ')}` : 'on no machine'
  return html`<tr class="${open ? 'selected' : ''} ${off ? 'off' : ''}">
    <td class="glyph">${Where({ on: machines.map(name => m.workers.includes(name)), label })}</td>
    <th scope="row"><a class="name" href="#/models/${encodeURIComponent(m.model)}" aria-current=${open ? 'true' : null}>${m.model}</a> <span class="quiet">v${m.version}</span>${stateOf(m) !== 'deployed' && html`<span class="narrow">${State(stateOf(m))}</span>`}</th>
    <td class="word">${State(stateOf(m))}</td>
    <td class="n">${off ? '–' : m.rate ? rate(m.rate) : quietZero}</td><td class="n">${Errors(m)}</td><td class="n extra">${off ? '–' : took(m.median)}</td><td class="n wide">${off ? '–' : took(m.p99)}</td>
    <td class="n extra">${m.waiting ? count(m.waiting) : quietZero}</td><td class="n extra">${memoryOf(m)}</td><td class="n extra">${m.restarts ? count(m.restarts) : quietZero}</td></tr>`
})

const Machines = names => names.length ? names.map((name, i) => html`${i > 0 && ', '}<a href="#/machines/${encodeURIComponent(name)}">${name}</a>`) : 'none'
const specOf = ({ name, type, shape, batch_axis, meaning, columns }) => type === 'json' ? (meaning === 'columns' ? `a table${columns.length ? `: ${columns.join(', ')}` : ''}` : 'any JSON value') : `${name}: ${type}${shape.length === 1 && batch_axis === 0 ? '' : ` ${shape.map((n, axis) => axis === batch_axis ? 'n' : n ?? '?').join(' × ')}`}`

// The open model's signature, accuracy and drift are fetched each minute, and when its version or
// state changes.
const Details = part((redraw, signal) => {
  let about = null, fetchedFor = ''
  const load = async (m, wanted) => {
    const response = await call(`/api/models/${encodeURIComponent(m.model)}`, {}, { signal }).catch(error => ({ error: error.message }))
    if (wanted !== fetchedFor) return
    // The form keeps its values as long as the inputs are the same.
    const form = JSON.stringify([response.inputs, response.schema, response.samples, response.labels, response.chat, response.audio, response.contributions, response.route])
    about = response.error && about ? about : form === about?.form ? { ...about, quality: response.quality, accuracy: response.accuracy, source: response.source } : { ...response, form }
    redraw()
  }
  return ({ m, machines, now, you }) => {
    const wanted = `${m.version} ${m.state} ${Math.floor(now / (about?.error || about?.inputs === null ? 3 : 60))}`, why = m.why || `${many(m.workers.length, 'worker')} can serve it`
    if (wanted !== fetchedFor) load(m, fetchedFor = wanted)
    const owns = you.role === 'admin' || (Boolean(you.name) && [m.owner, ...m.co_owners].includes(you.name))
    const isApp = m.runtime === 'web', takesRows = !isApp || Boolean(about?.route)
    const incident = html`<div class="health"><div><h3>Health</h3><dl><dt>Errors</dt><dd>${m.requests > m.rejected ? html`${Errors(m)} of ${many(m.requests - m.rejected, 'request')}` : 'none'} in the last minute</dd>
      ${m.rejected > 0 && html`<dt>Bad requests</dt><dd>${count(m.rejected)} (refused, or failed by their own rows)</dd>`}
      <dt>Memory</dt><dd>${memoryOf(m)}</dd>
      <dt>Disk</dt><dd>${bytes(m.stored + m.on_workers)}${m.on_workers > 0 && `, with ${bytes(m.on_workers)} on its workers`}${m.stored_shared > 0 && `; other models share ${bytes(m.stored_shared)} in the file store`}</dd>
      <dt>Restarts</dt><dd>${count(m.restarts)}${m.restarts > 0 && ', after a crash or a kill'}</dd></dl>
      ${owns && you.role !== 'reader' && Actions({ m })}</div>
      <div><h3>Log</h3>${owns ? Log({ model: m.model, tick: Math.floor(now / 3) }) : html`<p class="note">Its owners and admins can read the log, restart it, stop it and roll it back.${!you.name && html` Sign in with <code>idunno dashboard</code>.`}</p>`}</div></div>`
    return html`<aside class="model" aria-label=${m.model}>
      <div class="top">${Where({ size: 52, on: machines.map(name => m.workers.includes(name)), label: '' })}
        <div><h2>${m.model}</h2><p>${State(stateOf(m))} version ${m.version}</p></div><a class="close" href="#/models" aria-label="Close ${m.model}">✕</a></div>
      ${m.problems.length > 0 && html`<ul class="issues">${m.problems.map(problem => Issue(problem, now))}</ul>`}
      <p class="why ${m.state}" hidden=${isFailing(m) && !m.why}>${withCode(/^[a-z]+ /.test(why) ? why[0].toUpperCase() + why.slice(1) : why)}.</p>
      ${m.sleep_after_s > 0 && !m.stopped && html`<p class="why sleep">${withCode(sleepOf(m))}</p>`}
      ${isApp ? Running({ m, now, you, owns, incident }) : incident}
      ${about?.error && html`<p class="bad">✕ ${about.error}</p>`}
      <div class="parts"><div>${list(m.state === 'deployed' && about?.inputs && takesRows ? [about] : [], a => a.form, a => a.chat ? Chat({ model: m.model }) : Try({ model: m.model, inputs: a.inputs, schema: a.schema, samples: a.samples, images: a.pictures, takesAudio: a.audio, labels: a.labels, contributions: a.contributions }))}</div>
      <div>${about?.accuracy?.task && Accuracy(about.accuracy)}
      ${about?.quality && Drift(about.quality)}</div>
      <div><h3>Deployment</h3><dl><dt>Owner</dt><dd>${m.owner}${m.co_owners.length > 0 && `, shared with ${m.co_owners.join(', ')}`}</dd><dt>Workers</dt><dd>${Machines(m.workers)}</dd><dt>Loaded on</dt><dd>${Machines(m.loaded)}</dd>
        ${about?.inputs && takesRows && html`<dt>Inputs</dt><dd>${about.inputs.slice(0, 6).map(specOf).join('; ')}${about.inputs.length > 6 && ` and ${about.inputs.length - 6} more`}</dd>`}
        ${about?.source && html`<dt>Source</dt><dd>${about.source.replace(/(@[0-9a-f]{8})[0-9a-f]{32}$/, '$1')}</dd>`}
        <dt>Kind, weight</dt><dd>${m.runtime}, ${m.weight}</dd><dt>Served</dt><dd>${many(m.queries_done, 'row')}${m.batch_size > 0 && `, ${count(m.batch_size)} per task`}</dd></dl>
      <h3>Versions</h3><ul class="versions">${m.versions.slice(0, 6).map(v => html`<li><b>${v.version}</b> ${State(v.state, v.state === 'deployed' ? 'serving' : v.state)} <span class="quiet">${span(now - v.created)} ago${v.deployer && `, by ${v.deployer}`}</span></li>`)}</ul></div></div>
      ${!isApp && Running({ m, now, you, owns })}</aside>`
  }
})

// A tracked application's accuracy is fetched when it is opened.
const Tracked = part((redraw, signal) => {
  let found = null
  const load = async name => {
    found = await call(`/api/applications/${encodeURIComponent(name)}`, {}, { signal }).catch(error => ({ error: error.message }))
    redraw()
  }
  return ({ name }) => html`<details .ontoggle=${event => event.target.open && load(name)}><summary>Tracked</summary>
    ${found?.error ? html`<p class="bad">✕ ${found.error}</p>` : found?.accuracy.task && Accuracy(found.accuracy)}</details>`
})

function Applications(applications) {
  return html`<h2 class="part">${many(applications.length, 'application')}</h2>
    <dl class="applications">${list(applications, a => a.name, a => html`<dt>${a.name}</dt><dd>${a.stages.join(' → ')}${a.rate > 0 && html` <span class="quiet">${rate(a.rate)} queries/s</span>`}${a.tracked && Tracked({ name: a.name })}</dd>`)}</dl>`
}

// The names of the models that contain `find`, in the selected order.
function sorted(models, find, column, down) {
  const trouble = m => isDown(m) ? 0 : isDegraded(m) || m.differs ? 1 : 2, sign = down ? -1 : 1
  return models.filter(m => m.model.includes(find.trim().toLowerCase())).sort((a, b) => column === 'model' ? -sign * a.model.localeCompare(b.model)
    : column === 'state' ? -sign * (trouble(a) - trouble(b)) || a.model.localeCompare(b.model) : sign * (a[column] - b[column])).map(m => m.model)
}

export const Models = part((redraw, signal) => {
  const follow = following(redraw, signal)
  let find = '', column = 'state', down = true, order = null, known = '', machines = []
  // Sorted on demand, not each second: moving rows cannot be read.
  const sort = () => { order = null; redraw() }
  const search = event => { find = event.target.value; sort() }
  const Heading = ([id, text, kind]) => {
    const here = column === id, by = () => { down = here ? !down : true; column = id; sort() }
    return html`<th scope="col" class=${kind} aria-sort=${here ? (down ? 'descending' : 'ascending') : null}>
      <button type="button" .onclick=${by}>${text}<i aria-hidden="true">${here && (down ? '↓' : '↑')}</i></button></th>`
  }
  return ({ data: { models, applications, members, now, you }, item }) => {
    if (!models.length) return Empty('No model yet', html`<p>Drop a model's file or folder anywhere on this page. It is replicated, loaded by workers with enough memory, and served by every machine.</p>
      ${Command({ text: 'idunno deploy digits examples/digits/digits.onnx' })}${Choose('Choose a file')}`)
    if (machines.length !== members.length || members.some((m, i) => m.name !== machines[i])) machines = members.map(m => m.name) // kept while it is the same, so that rows are too
    const names = models.map(m => m.model).join()
    if (!order || known !== names) order = sorted(models, find, column, down)
    known = names
    const by = new Map(models.map(m => [m.model, m])), chosen = by.get(item), failed = models.filter(isDown).length, stopped = models.filter(m => m.stopped).length
    // A web app's page needs the whole width, so it replaces a list that is not short.
    const layout = models.length + applications.length <= 5 ? 'short' : chosen?.runtime === 'web' && !find ? 'short alone' : models.length > 16 ? 'long' : ''
    const rows = follow(order.map(name => by.get(name)).filter(Boolean), 'model')
    return html`<div class="title"><h1>${many(models.length, 'model')}</h1><p>${failed ? `${failed} ${failed === 1 ? 'is' : 'are'} failing or not serving.` : stopped ? `${stopped} ${stopped === 1 ? 'is' : 'are'} stopped.` : 'All are serving.'} The small ring shows where each runs.</p>
        <div class="tools"><input type="search" placeholder="Find a model" aria-label="Find a model" .value=${find} .oninput=${search}>${Choose('Deploy')}</div></div>
      <div class="split ${chosen ? 'open' : ''} ${layout}"><div class="wrap list"><table class=${models.length > 40 ? 'dense' : ''}><thead><tr><th><span class="hidden">Machines</span></th>
        ${COLUMNS.map(Heading)}</tr></thead>
        <tbody>${list(rows, m => m.model, m => Row({ m, machines, open: m.model === chosen?.model }))}</tbody></table>
        ${!rows.length && html`<p class="none">No model has “${find}” in its name.</p>`}${applications.length > 0 && Applications(applications)}</div>
      ${list(chosen ? [chosen] : [], m => m.model, m => Details({ m, machines, now, you }))}</div>`
  }
})
