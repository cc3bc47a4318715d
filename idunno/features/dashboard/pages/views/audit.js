// The audit log: who has changed what, the newest first.
import { html, list, part } from '../dom.js'
import { call } from '../store.js'
import { Empty, SignIn, withCode } from '../ui.js'

const REFRESH_S = 5
const PERIODS = [[0, 'any time'], [3600, 'last hour'], [86400, 'last day'], [604800, 'last week'], [2592000, 'last 30 days']]

const Row = ({ time, actor, key, action, object, detail }) => html`<tr><td>${time.slice(0, 19).replace('T', ' ')}</td>
  <td>${actor}${key && html` <span class="quiet">key ${key}</span>`}</td><td>${action}</td><td>${object}</td><td class="quiet">${detail}</td></tr>`

function Entries({ entries, more }) {
  if (!entries.length) return html`<p class="none">No change matches.</p>`
  return html`<div class="wrap"><table class="audit"><thead><tr>${['Time (UTC)', 'Actor', 'Action', 'Object', 'Detail'].map(name => html`<th scope="col">${name}</th>`)}</tr></thead>
    <tbody>${list(entries, entry => entry.id, Row)}</tbody></table></div>
    ${more && html`<p class="note">These are the newest ${entries.length}. <code>idunno audit --json</code> lists all.</p>`}`
}

export const Audit = part((redraw, signal) => {
  let filters = { user: '', object: '', action: '', back: '0' }, page = null, fetchedFor = ''
  const load = async (wanted, now) => {
    const { back, ...names } = filters, since = +back ? Math.floor(now - back) : ''
    const response = await call('/api/audit', { ...names, since }, { signal }).catch(error => ({ error: error.message }))
    if (wanted !== fetchedFor) return
    page = response
    redraw()
  }
  const submit = event => {
    event.preventDefault()
    filters = Object.fromEntries([...new FormData(event.target)].map(([name, value]) => [name, value.trim()]))
    redraw()
  }
  const Field = label => html`<input type="search" name=${label.toLowerCase()} placeholder=${label} aria-label=${label}>`
  return ({ data: { you, now } }) => {
    if (!you.name) return SignIn('the audit log')
    if (you.role === 'reader') return Empty('No access', html`<p>Only users and admins can read the audit log.</p>`)
    const wanted = JSON.stringify([you.name, filters, Math.floor(now / REFRESH_S)])
    if (wanted !== fetchedFor) load(fetchedFor = wanted, now)
    return html`<div class="title"><h1>Audit log</h1><p>${you.role === 'admin' ? 'The changes of all users.' : 'Your changes, and those to what you own.'}</p></div>
      <section class="logs" aria-label="Changes"><form role="search" .onsubmit=${submit}>${['Object', 'User', 'Action'].map(Field)}
        <select name="back" aria-label="Time">${PERIODS.map(([seconds, text]) => html`<option value=${seconds}>${text}</option>`)}</select>
        <button type="submit" class="main">Filter</button></form>
      ${page && (page.error ? html`<p class="bad" role="alert">✕ ${withCode(page.error)}</p>` : Entries(page))}</section>`
  }
})
