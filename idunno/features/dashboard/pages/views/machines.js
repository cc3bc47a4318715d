// Machines: the ring, monitoring links, roles, load, memory, models on each, missing copies.
import { html, list, part } from '../dom.js'
import { Ring } from '../ring.js'
import { State, Bar, Command, following, percent, bytes, count, many, span } from '../ui.js'

const pick = name => { history.replaceState(null, '', `#/machines/${encodeURIComponent(name)}`); dispatchEvent(new HashChangeEvent('hashchange')) }

// A machine that is down reports no statistics.
const Meter = (share, label, warns) => html`<td class="meter">${share === null ? '–' : html`${Bar({ value: share, tone: warns && share > .9 ? 'bad' : '', label })}<span>${percent(share)}</span>`}</td>`
const shareOf = of => of && of.used / of.total, amount = of => of ? `${bytes(of.used)} of ${bytes(of.total)}` : '–'
const stateOf = m => m.paused && m.state === 'active' ? 'paused' : m.state

const Row = part(() => ({ m, away, selected }) => {
  return html`<tr class=${selected ? 'selected' : ''}>
    <th scope="row"><button type="button" class="name" aria-pressed=${selected} .onclick=${() => pick(m.name)}>${m.name}</button>${m.role === 'scheduler' && html`<span class="scheduler"><i aria-hidden="true"></i><span>scheduler</span></span>`}</th>
    <td>${State(stateOf(m))}</td>${away >= 0 ? html`<td colspan="3" class="warn">${away ? many(away, 'copy', 'copies') : 'its copies are'} unreachable</td>`
      : html`${Meter(m.load, 'load')}${Meter(shareOf(m.memory), 'memory', true)}${Meter(shareOf(m.disk), 'disk', true)}`}
    <td class="n extra">${m.models.length || '–'}</td></tr>`
})

const ModelLink = name => html`<a href="#/models/${encodeURIComponent(name)}">${name}</a>`
const holdersOf = g => [
  ...g.holders.map(h => html`${ModelLink(h.model)} version ${h.version}${h.memory_bytes < g.memory_bytes && ` (${bytes(h.memory_bytes)})`}`),
  ...g.loaded.map(name => html`${ModelLink(name)} (loaded)`),
]

const GpuRow = part(() => ({ node, number, g }) => {
  const holders = holdersOf(g), used = g.used_bytes === null ? '–' : g.used_bytes ? bytes(g.used_bytes) : '0'
  return html`<tr><th scope="row">${node}</th><td class="extra" title=${g.id}>${number}: ${g.name}</td>
    <td class="holders">${holders.map((holder, i) => html`${i > 0 && ', '}${holder}`)}${!holders.length && 'none'}</td>
    <td class="n">${used} of ${bytes(g.memory_bytes)}</td>${Meter(g.utilization, 'busy')}</tr>`
})

function Gpus(members) {
  const rows = members.flatMap(m => m.gpus.map((g, number) => ({ node: m.name, number, g })))
  return rows.length > 0 && html`<section class="wrap gpus"><h2>${many(rows.length, 'GPU')}</h2>
    <table><thead><tr><th scope="col">Machine</th><th scope="col" class="extra">GPU</th><th scope="col">Holders</th><th scope="col" class="n">Memory used</th><th scope="col" class="load">Busy</th></tr></thead>
      <tbody>${list(rows, row => `${row.node} ${row.g.id}`, GpuRow)}</tbody></table></section>`
}

const Details = part(redraw => {
  let all = false
  const showAll = () => { all = true; redraw() }
  return ({ m, members, now }) => {
    const by = members.filter(x => x.watches.includes(m.name)).map(x => x.name), gone = m.state === 'failed' || m.state === 'stopped'
    const shown = all ? m.models : m.models.slice(0, 12), more = m.models.length - shown.length
    return html`<section class="details" aria-label=${m.name}><h2>${m.name} ${State(m.state, m.since ? `${m.state} for ${span(now - m.since)}` : m.state)}</h2>
      <dl>
        ${!gone && html`<dt>Monitors</dt><dd>${m.watches.join(', ') || 'none'}</dd><dt>Monitored by</dt><dd>${by.join(', ') || 'none'}</dd>`}
        <dt>Address</dt><dd>${m.address}</dd>
        <dt>Memory</dt><dd>${amount(m.memory)}${m.cores && `, ${many(m.cores, 'core')}`}</dd>
        ${m.gpus.length > 0 && html`<dt>GPUs</dt><dd>${m.gpus.map(g => `${g.name} (${bytes(g.memory_bytes)})`).join(', ')}</dd>`}
        ${m.containers && html`<dt>Containers</dt><dd>${m.containers}</dd>`}
        ${m.labels?.length > 0 && html`<dt>Labels</dt><dd>${m.labels.join(', ')}</dd>`}
        <dt>Disk</dt><dd>${amount(m.disk)}</dd>${m.paused && html`<dt>Paused</dt><dd>${m.paused}</dd>`}
        <dt>Version</dt><dd>idunno ${m.version}${m.zone && ` in ${m.zone}`}</dd>
        <dt>Models</dt><dd>${shown.map((name, i) => html`${i > 0 && ', '}${ModelLink(name)}`)}${!m.models.length && 'none'}
          ${more > 0 && html` <button type="button" class="more" .onclick=${showAll}>and ${more} more</button>`}</dd>
      </dl>
      ${(gone || members.some(x => x.role === 'scheduler')) && Command({ text: gone ? `idunno grep -i ${m.name} --since 1h` : m.paused ? `idunno resume ${m.name}` : m.state === 'active' ? `idunno pause ${m.name}` : `idunno explain ${m.name}` })}</section>`
  }
})

const some = names => names.length > 6 ? `${names.slice(0, 5).join(', ')} and ${names.length - 5} more` : names.join(', ')

function Copies({ blocks, lost, is_mending: isRepairing, seconds, away, full }) {
  const absent = Object.keys(away), fixes = [absent.length > 0 && `restart ${some(absent)}`, full.length > 0 && `free space on ${some(full)}`].filter(Boolean)
  const progress = isRepairing ? `Repair is in progress${seconds ? `, about ${span(seconds)} left` : ''}. ` : ''
  const step = (lost > 0 || !isRepairing) && fixes.length > 0 ? `To restore them, ${fixes.join(', or ')}. ` : ''
  return html`<p class="copies ${lost ? 'lost-blocks' : ''}">${many(blocks, 'block lacks', 'blocks lack')} a copy${lost > 0 && html`, and <b class="bad">${count(lost)} of them cannot be read</b>`}. ${progress}${step}<code>idunno repair</code> shows details.</p>`
}

export const Machines = part((redraw, signal) => {
  const follow = following(redraw, signal)
  return ({ data, item }) => {
    const { members, status, now } = data, up = members.filter(m => m.state === 'active').length, missing = status.copies_missing
    const chosen = members.find(m => m.name === item) || members.find(m => m.state === 'failed') || members.find(m => m.role === 'scheduler') || members[0]
    return html`<div class="title"><h1>${up === members.length ? many(up, 'machine') : `${up} of ${many(members.length, 'machine')}`}</h1>
        <p>${!status.scheduler ? 'There is no scheduler, so missing copies are not counted.' : `${status.scheduler} is the scheduler. ${missing ? `${many(missing, 'copy is', 'copies are')} missing.` : missing === null ? 'The copies are being counted.' : 'No copy is missing.'}`}</p></div>
      ${status.shortfall && Copies(status.shortfall)}
      <div class="machines"><div class="around">
        ${Ring({ members, watching: true, selected: chosen.name, onPick: pick })}
        <p class="key"><span><i class="leader"></i>scheduler</span>${chosen.watches.length > 0 && html`<span><i class="line"></i>${chosen.name} monitors</span><span><i class="line dashed"></i>monitors ${chosen.name}</span>`}<span>fill shows load</span></p></div>
      ${list([chosen], m => m.name, m => Details({ m, members, now }))}
      <div class="wrap"><table class=${members.length > 16 ? 'dense' : ''}><thead><tr><th scope="col">Machine</th><th scope="col">State</th><th scope="col" class="load">Load</th><th scope="col" class="load">Memory</th><th scope="col" class="load">Disk</th><th scope="col" class="n extra">Models</th></tr></thead>
        <tbody>${list(follow(members, 'name'), m => m.name, m => Row({ m, away: status.shortfall?.away[m.name], selected: m.name === chosen.name }))}</tbody></table></div>
      ${Gpus(members)}</div>`
  }
})
