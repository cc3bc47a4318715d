// The one copy of the cluster's state: a snapshot, then its changes. Nothing runs while the page is hidden.
const KEYS = { members: 'name', models: 'model', applications: 'name', streams: 'name', schedules: 'name', jobs: 'job', runs: 'job', tasks: 'task', requests: 'request' }
const byName = key => (a, b) => a[key].localeCompare(b[key], 'en', { numeric: true })
const newestFirst = (a, b) => b.submitted - a.submitted
const ORDERS = { members: byName('name'), models: byName('model'), applications: byName('name'), streams: byName('name'), schedules: byName('name'), jobs: newestFirst, runs: newestFirst, requests: (a, b) => b.at - a.at }
const SILENCE = 8000

export const store = { data: null, live: false, heard: 0, error: '', signedOut: false, expired: false }
const listeners = new Set()
const notify = () => listeners.forEach(f => f())
export const listen = f => { listeners.add(f); return () => listeners.delete(f) }

// The cookie is valid only with this proof, because servers at other ports of this host get the
// cookie too.
export let proof = ''

// A link with a key redirects to #proof=... or #expired.
function takeProof() {
  const given = location.hash.match(/^#proof=([0-9a-f]+)(.*)/)
  store.expired = location.hash === '#expired'
  if (given || store.expired) history.replaceState(null, '', `/#${given?.[2] || '/now'}`)
  proof = given?.[1] || ''
  try {
    if (proof) localStorage.proof = proof
    else proof = localStorage.proof || ''
  } catch { /* a browser that allows no storage stays signed in until the page is loaded again */ }
}
takeProof()

// Without the proof, this browser's cookie is useless at this address.
export function signOut() {
  try { delete localStorage.proof } catch { /* it was not stored */ }
  location.reload()
}

const url = (path, args = {}) => Object.keys(args).length ? `${path}?${new URLSearchParams(args)}` : path
const send = (path, options = {}) => fetch(path, { ...options, headers: { ...options.headers, ...proof && { 'X-Idunno-Proof': proof } } })

// JavaScript would round integers above 2^53, such as ids. They stay as written, where the browser
// can do that.
const exact = (key, value, { source } = {}) => JSON.rawJSON && !Number.isSafeInteger(value) && /^-?\d+$/.test(source) ? JSON.rawJSON(source) : value

async function content(response, reviver) {
  const data = await response.text().then(text => JSON.parse(text, reviver)).catch(() => ({ error: `${response.status} ${response.statusText}` }))
  if (!response.ok || data.error) throw Object.assign(new Error(data.error || `status ${response.status}`), { status: response.status })
  return data
}

export const call = async (path, args, options) => content(await send(url(path, args), options))
export const callExactly = async (path, options) => content(await send(path, options), exact)

// The events of a streamed completion. It throws unless the stream is complete.
export async function* events(path, options) {
  const response = await send(path, options)
  if (!response.ok) await content(response)
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader()
  for (let rest = '', read; !(read = await reader.read()).done;) {
    const lines = (rest + read.value).split('\n')
    rest = lines.pop()
    for (const data of lines.filter(line => line.startsWith('data: ')).map(line => line.slice(6))) {
      if (data === '[DONE]') return
      const event = JSON.parse(data)
      if (event.error) throw new Error(event.error.message)
      yield event
    }
  }
  throw new Error('the connection ended before the answer was complete')
}

// A link cannot send the proof, so the page fetches the file and hands it to the browser.
export async function download(path, args, name) {
  const response = await send(url(path, args))
  if (!response.ok) await content(response)
  const link = Object.assign(document.createElement('a'), { href: URL.createObjectURL(await response.blob()), download: name })
  link.click()
  setTimeout(() => URL.revokeObjectURL(link.href), 60000)
}

// Like call, for a file or a form: only XMLHttpRequest reports upload progress.
export function upload(path, args, body, onProgress, signal) {
  const request = new XMLHttpRequest()
  request.open('POST', url(path, args))
  if (proof) request.setRequestHeader('X-Idunno-Proof', proof)
  request.responseType = 'json'
  request.upload.onprogress = event => onProgress(event.loaded / event.total)
  signal.onabort = () => request.abort()
  return new Promise((resolve, reject) => {
    request.onload = () => request.status < 400 && request.response ? resolve(request.response) : reject(new Error(request.response?.error || `status ${request.status}`))
    request.onerror = () => reject(new Error('upload failed: the connection broke, or a file has changed since it was dropped'))
    request.onabort = () => reject(new Error('upload cancelled'))
    request.send(body)
  })
}

// Rows that did not change keep their identity, so that views can skip them.
function merged(rows, changes, gone, name) {
  const key = KEYS[name], by = new Map(rows.map(row => [row[key], row])), isNew = changes.some(change => !by.has(change[key]))
  for (const id of gone) by.delete(id)
  for (const change of changes) by.set(change[key], { ...by.get(change[key]), ...change })
  return isNew && ORDERS[name] ? [...by.values()].sort(ORDERS[name]) : [...by.values()]
}

function apply({ set, merge, gone }) {
  const next = { ...store.data, ...set }
  for (const name in merge) next[name] = merged(next[name], merge[name], gone[name], name)
  Object.assign(store, { data: next, live: true, heard: Date.now(), error: '', signedOut: false })
  notify()
}

// Server-sent events, parsed here: EventSource cannot send the proof.
async function follow(signal) {
  const response = await send('/api/events', { signal })
  if (!response.ok) await content(response)
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader()
  let rest = '', count = 0
  for (let piece; !(piece = await reader.read()).done;) {
    const events = (rest + piece.value).split('\n\n')
    rest = events.pop()
    for (const event of events) { apply(JSON.parse(event.slice('data: '.length))); count++ }
  }
  return count
}

let attempt, retry
function stop() {
  clearTimeout(retry)
  attempt?.abort()
}

export async function connect() {
  stop()
  const { signal } = attempt = new AbortController()
  store.heard = Date.now()
  try {
    if (!store.data) apply({ set: await call('/api/snapshot', {}, { signal }) })
    // A node ends a stream after an hour, and when a sign-in does.
    while (!document.hidden) if (await follow(signal) < 2) throw new Error('the node has ended the stream')
  } catch (error) {
    if (!signal.aborted) lost(error)
  }
}

function lost(error) {
  stop()
  Object.assign(store, { live: false, error: error.message, signedOut: error.status === 401 })
  if (store.signedOut) store.data = null
  else if (!document.hidden) retry = setTimeout(connect, 2000)
  notify()
}

// A machine that loses power does not close its connections, so silence counts as a failure.
setInterval(() => { if (!document.hidden && !attempt?.signal.aborted && Date.now() - store.heard > SILENCE) lost(new Error('timed out')) }, 2500)

document.addEventListener('visibilitychange', () => document.hidden ? stop() : connect())
