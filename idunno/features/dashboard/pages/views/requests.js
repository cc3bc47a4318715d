// Requests and logs: the latency breakdown of recent requests, and a search of all logs.
// A filter searches all that the gateways remember.
// The list is paused while the pointer is on it or a request is open.
import { html, list, part } from '../dom.js'
import { call, store } from '../store.js'
import { Command, Empty, SignIn, clock, took, many } from '../ui.js'

const SHOWN = 14, REFRESH_S = 3
const STATUSES = [['5xx', 'server errors'], ['4xx', 'client errors'], ['3xx', 'redirects'], ['2xx', 'successes']]
const STAGES = [['read', 'read'], ['wait', 'queue'], ['way', 'transit'], ['compute', 'compute'], ['answer', 'respond']]

const Row = part(() => ({ r, open, toggle }) => {
  const bad = r.status >= 400, label = STAGES.map(([id, text]) => `${text} ${took(r.stages[id])}`).join(', ')
  return html`<tr class=${open ? 'selected' : ''}><td class="quiet extra">${clock(r.at)}</td>
    <th scope="row"><button type="button" class="name" aria-expanded=${open} .onclick=${() => toggle(r.request)}>${r.model}</button>${bad && html`<span class="bad narrow">✕ ${r.status}</span>`}${r.method && html` <code class="target quiet">${r.method} ${r.path}</code>`}</th>
    <td class="extra">${r.client}</td><td class="extra">${!r.worker || r.node === r.worker ? r.node : `${r.node} → ${r.worker}`}</td>
    <td class="extra"><span class=${bad ? 'bad' : 'quiet'}>${bad && '✕ '}${r.status}</span></td>
    <td class="stages"><span role="img" aria-label=${label}>${STAGES.map(([id]) => html`<i class=${id} .style=${`width: ${100 * r.stages[id] / (r.seconds || 1)}%`}></i>`)}</span></td>
    <td class="n">${took(r.seconds)}</td></tr>
    ${open && html`<tr class="more selected"><td colspan="7">${r.method && html`<p><code>${r.method} ${r.path}</code></p>`}${r.error && html`<p class="bad">${r.error}</p>`}
      <p>${STAGES.filter(([id]) => r.stages[id]).map(([id, text]) => html`<span><i class="dot ${id}"></i>${text} <b>${took(r.stages[id])}</b></span>`)}</p>${Command({ text: `idunno trace ${r.request}` })}</td></tr>`}`
})

// Highlights the match. The node's regex syntax differs slightly: a pattern that is invalid here is
// not highlighted.
function marked(text, pattern) {
  let hit
  try { hit = text.match(new RegExp(pattern, 'i')) } catch { return text }
  return hit?.[0] ? html`${text.slice(0, hit.index)}<mark>${hit[0]}</mark>${text.slice(hit.index + hit[0].length)}` : text
}

function Found({ matches, counts, truncated, seconds, unreachable, gone, pattern }) {
  const all = Object.values(counts).reduce((a, b) => a + b, 0), silent = Object.keys(unreachable), copied = Object.keys(gone)
  return html`<div aria-live="polite"><p class="note">${truncated ? 'Too many lines match, so the newest may be missing: choose a shorter time. Searched' : all > matches.length ? `The newest ${matches.length} of ${many(all, 'line')},` : many(all, 'line')} in ${took(seconds)}.
      ${silent.length > 0 && html` <span class="warn">◐ ${silent.join(', ')} did not respond.${copied.length > 0 && ` The lines of ${copied.join(', ')} come from copies on other machines.`}</span>`}</p></div>
    ${matches.length > 0 && html`<ol class="lines" tabindex="0" aria-label="Matching lines">${matches.map(l => html`<li class=${l.level}><span title=${l.time}>${l.time && clock(Date.parse(l.time) / 1000)}</span><b class=${l.gone ? 'warn' : ''}>${l.node}</b><code>${marked(l.text, pattern)}</code></li>`)}</ol>`}`
}

const Logs = part(redraw => {
  let pattern = '', node = '', back = 3600, found = null
  const search = async () => {
    const asked = pattern
    found = await call('/api/logs', { pattern, node, since: back ? Math.floor(store.data.now - back) : '' }).catch(error => ({ error: error.message }))
    found.pattern = asked
    redraw()
  }
  const submit = event => { event.preventDefault(); search() }
  const Often = text => html`<button type="button" class="more" .onclick=${() => { pattern = text; search() }}>${text}</button>`
  return ({ machines }) => html`<section class="logs" aria-label="Logs"><h2 class="part">Logs of all machines</h2>
    <form role="search" .onsubmit=${submit}><input type="search" placeholder="A word or pattern" aria-label="Search the logs" .value=${pattern} .oninput=${event => { pattern = event.target.value; redraw() }}>
      <select aria-label="Machine" .onchange=${event => { node = event.target.value }}><option value="">all machines</option>${machines.split(' ').map(name => html`<option value=${name}>${name}</option>`)}</select>
      <select aria-label="Time" .onchange=${event => { back = +event.target.value }}><option value="300">5 minutes</option><option value="3600" selected>last hour</option><option value="86400">last day</option><option value="0">any time</option></select>
      <button type="submit" class="main">Search</button></form>
    ${!found && html`<p class="note">Common searches: ${['warning|error', 'failed', 'leader'].map(Often)}</p>`}
    ${found && (found.error ? html`<p class="bad" role="alert">✕ ${found.error}</p>` : Found(found))}</section>`
})

function Reach({ requests, has_more, lacks }) {
  return html`${!requests.length && html`<p class="none">No recent request matches.</p>`}
    ${has_more && html`<p class="note">These are the newest ${requests.length} that match.</p>`}
    ${Object.entries(lacks).map(([name, why]) => html`<p class="note warn">◐ Requests of ${name} may be missing: ${why}.</p>`)}`
}

export const Requests = part((redraw, signal) => {
  let open = '', held = null, pinned = false, rows
  let filter = { model: '', status: '' }, found = null, loading = null, fetchedFor = null
  const toggle = id => { open = open === id ? '' : id; pinned = !!open; held = rows; redraw() }
  const hold = () => { pinned = !held; held = held ? null : rows; open = ''; redraw() }
  const point = on => () => { if (!pinned) { held = on ? rows : null; redraw() } }
  const load = async () => {
    const asked = loading = filter
    const response = await call('/api/requests', asked, { signal }).catch(error => ({ error: error.message }))
    if (asked !== filter) return
    if (!found) held = null // the pointer may have come before the first rows
    found = response
    loading = null
    redraw()
  }
  const choose = name => event => {
    filter = { ...filter, [name]: event.target.value }
    found = held = loading = fetchedFor = null
    pinned = false
    open = ''
    redraw()
  }
  return ({ data: { requests, models, applications, members, you, now } }) => {
    if (!you.name) return SignIn('requests and logs')
    const logs = Logs({ machines: members.map(m => m.name).join(' ') })
    const isFiltered = !!(filter.model || filter.status), tick = Math.floor(now / REFRESH_S)
    if (isFiltered && !loading && !(held && found) && tick !== fetchedFor) { fetchedFor = tick; load() }
    rows = held || (isFiltered ? found?.requests || [] : requests.slice(0, SHOWN))
    const names = [...new Set([...models.map(m => m.model), ...applications.map(a => a.name), filter.model])].filter(Boolean)
    const filters = html`<div class="filters" role="search" aria-label="Filter the requests">
      <select aria-label="App or model" .onchange=${choose('model')}><option value="">all apps and models</option>${list(names, name => name, name => html`<option value=${name} selected=${name === filter.model}>${name}</option>`)}</select>
      <select aria-label="Status" .onchange=${choose('status')}><option value="">any status</option>${STATUSES.map(([status, text]) => html`<option value=${status} selected=${status === filter.status}>${status}: ${text}</option>`)}</select></div>`
    // A user's own requests may all be older than those of the snapshot.
    if (!requests.length && !isFiltered) return html`${Empty('No request yet', html`<p>Each request appears here with its latency breakdown.</p>
      ${Command({ text: models.length ? `idunno predict ${models[0].model} image.png` : 'idunno deploy digits examples/digits/digits.onnx' })}`)}${names.length > 0 && filters}${logs}`
    return html`<div class="title"><h1>Recent requests</h1><p class="key">${STAGES.map(([id, text]) => html`<span><i class="dot ${id}"></i>${text}</span>`)}</p>
        <div class="tools"><button type="button" aria-pressed=${!!held} .onclick=${hold}>${held ? 'Resume' : 'Pause'}</button></div></div>
      ${filters}
      <div class="wrap" .onmouseenter=${point(true)} .onmouseleave=${point(false)}><table class="requests"><thead><tr><th scope="col" class="extra">Time</th><th scope="col">Model</th><th scope="col" class="extra">Client</th><th scope="col" class="extra">Machine</th><th scope="col" class="extra">Status</th><th scope="col">Latency breakdown</th><th scope="col" class="n">Total</th></tr></thead>
        <tbody>${list(rows, r => r.request, r => Row({ r, open: open === r.request, toggle }))}</tbody></table></div>
      <div aria-live="polite">${found && (found.error ? html`<p class="bad" role="alert">✕ ${found.error}</p>` : Reach(found))}</div>
      ${logs}`
  }
})
