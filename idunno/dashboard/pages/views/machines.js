// Machines: the ring, who watches whom, roles, load, memory, models on each, missing copies.
import { html, list, part } from '../dom.js'
import { Ring } from '../ring.js'
import { State, Bar, Command, following, percent, bytes, many, span } from '../ui.js'

const pick = name => { history.replaceState(null, '', `#/machines/${encodeURIComponent(name)}`); dispatchEvent(new HashChangeEvent('hashchange')) }

// A machine that is gone, or runs an earlier release, tells no figures.
const Meter = (share, label, warns) => html`<td class="meter">${share === null ? '–' : html`${Bar({ value: share, tone: warns && share > .9 ? 'bad' : '', label })}<span>${percent(share)}</span>`}</td>`
const shareOf = of => of && of.used / of.total, amount = of => of ? `${bytes(of.used)} of ${bytes(of.total)}` : '–'
const stateOf = m => m.paused && m.state === 'active' ? 'paused' : m.state

const Row = part(() => ({ m, selected }) => {
  return html`<tr class=${selected ? 'selected' : ''}>
    <th scope="row"><button type="button" class="name" aria-pressed=${selected} .onclick=${() => pick(m.name)}>${m.name}</button>${m.role === 'scheduler' && html`<span class="crown"><i aria-hidden="true"></i><span>scheduler</span></span>`}</th>
    <td>${State(stateOf(m))}</td>${Meter(m.load, 'load')}${Meter(shareOf(m.memory), 'memory', true)}${Meter(shareOf(m.disk), 'disk', true)}
    <td class="n extra">${m.models.length || '–'}</td></tr>`
})

const Details = part(redraw => {
  let all = false
  const showAll = () => { all = true; redraw() }
  return ({ m, members, now }) => {
    const by = members.filter(x => x.watches.includes(m.name)).map(x => x.name), gone = m.state === 'failed' || m.state === 'stopped'
    const shown = all ? m.models : m.models.slice(0, 12), more = m.models.length - shown.length
    return html`<section class="details" aria-label=${m.name}><h2>${m.name} ${State(m.state, m.since ? `${m.state} for ${span(now - m.since)}` : m.state)}</h2>
      <dl>
        ${!gone && html`<dt>Watches</dt><dd>${m.watches.join(', ') || 'nobody'}</dd><dt>Watched by</dt><dd>${by.join(', ') || 'nobody'}</dd>`}
        <dt>Address</dt><dd>${m.address}</dd>
        <dt>Memory</dt><dd>${amount(m.memory)}${m.cores && `, ${many(m.cores, 'core')}`}</dd>
        <dt>Disk</dt><dd>${amount(m.disk)}</dd>${m.paused && html`<dt>Paused</dt><dd>${m.paused}</dd>`}
        <dt>Runs</dt><dd>idunno ${m.version}${m.zone && ` in ${m.zone}`}</dd>
        <dt>Models</dt><dd>${shown.map((name, i) => html`${i > 0 && ', '}<a href="#/models/${encodeURIComponent(name)}">${name}</a>`)}${!m.models.length && 'none'}
          ${more > 0 && html` <button type="button" class="more" .onclick=${showAll}>and ${more} more</button>`}</dd>
      </dl>
      ${members.some(x => x.role === 'scheduler') && Command({ text: gone ? `idunno remove ${m.name}` : m.paused ? `idunno resume ${m.name}` : m.state === 'active' ? `idunno pause ${m.name}` : `idunno explain ${m.name}` })}</section>`
  }
})

export const Machines = part((redraw, signal) => {
  const follow = following(redraw, signal)
  return ({ data, item }) => {
    const { members, status, now } = data, up = members.filter(m => m.state === 'active').length, missing = status.copies_missing
    const chosen = members.find(m => m.name === item) || members.find(m => m.state === 'failed') || members.find(m => m.role === 'scheduler') || members[0]
    return html`<div class="title"><h1>${up === members.length ? many(up, 'machine') : `${up} of ${many(members.length, 'machine')}`}</h1>
        <p>${!status.scheduler ? 'There is no scheduler.' : `${status.scheduler} gives out the work. ${missing ? `${many(missing, 'copy', 'copies')} of blocks missing.` : 'No copy is missing on the machines that answer.'}`}</p></div>
      <div class="machines"><div class="around">
        ${Ring({ members, watching: true, selected: chosen.name, onPick: pick })}
        <p class="key"><span><i class="apple"></i>scheduler</span>${chosen.watches.length > 0 && html`<span><i class="line"></i>${chosen.name} watches</span><span><i class="line dashed"></i>watches ${chosen.name}</span>`}<span>a segment fills with load</span></p></div>
      ${list([chosen], m => m.name, m => Details({ m, members, now }))}
      <div class="wrap"><table class=${members.length > 16 ? 'dense' : ''}><thead><tr><th scope="col">Machine</th><th scope="col">State</th><th scope="col" class="load">Load</th><th scope="col" class="load">Memory</th><th scope="col" class="load">Disk</th><th scope="col" class="n extra">Models</th></tr></thead>
        <tbody>${list(follow(members, 'name'), m => m.name, m => Row({ m, selected: m.name === chosen.name }))}</tbody></table></div></div>`
  }
})
