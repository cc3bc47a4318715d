// Formatting and small components that all views share.
import { html, part } from './dom.js'

const whole = new Intl.NumberFormat('en', { maximumFractionDigits: 0 })
const WORDS = ['No', 'One', 'Two', 'Three', 'Four', 'Five', 'Six', 'Seven', 'Eight', 'Nine']

export const count = n => whole.format(n)
export const sum = values => values.reduce((a, b) => a + b, 0)
export const word = n => WORDS[n] || count(n)
export const many = (n, one, more = one + 's') => `${count(n)} ${n === 1 ? one : more}`
export const rate = n => n >= 100 ? whole.format(n) : n.toFixed(1)
export const percent = x => `${Math.round(x * 100)} %`
// In powers of ten, as the commands print them.
export const bytes = n => n >= 1e12 ? `${(n / 1e12).toFixed(1)} TB` : n >= 1e9 ? `${(n / 1e9).toFixed(n < 1e10 ? 1 : 0)} GB` : n >= 1e6 ? `${Math.round(n / 1e6)} MB` : `${Math.ceil(n / 1e3)} kB`
export const quoted = text => `'${text.replaceAll("'", "'\\''")}'` // for a shell
// A loopback address works only on its own machine.
export const isLocal = address => /^(127\.|localhost\b|\[::1\])/.test(address)
// A TLS address is reachable from other machines, so `curl` needs a key.
export const WITH_KEY = location.protocol === 'https:' ? "-H 'Authorization: Bearer KEY' " : ''
export const clock = at => new Date(at * 1000).toLocaleTimeString('en-GB')
// The node's messages put commands in backticks.
export const withCode = text => text.split(/`([^`]+)`/).map((piece, i) => i % 2 ? html`<code>${piece}</code>` : html`${piece}`)

export function took(seconds) {
  if (seconds === null || seconds === undefined) return '–'
  const ms = seconds * 1000
  return ms < 10 ? `${ms.toFixed(1)} ms` : ms < 1000 ? `${Math.round(ms)} ms` : `${seconds.toFixed(1)} s`
}

export function span(seconds) {
  const s = Math.max(0, Math.round(seconds))
  if (s < 90) return `${s} s`
  if (s < 5400) return `${Math.round(s / 60)} min`
  if (s < 129600) return `${Math.round(s / 3600)} h`
  return `${Math.round(s / 86400)} days`
}

// A state is a shape and a word; colour only repeats it.
const SHAPES = {
  active: ['●', 'good'], deployed: ['●', 'good'], running: ['▶', 'good'], success: ['✓', 'quiet'], kept: ['○', 'quiet'],
  loading: ['◐', 'quiet'], starting: ['◐', 'quiet'], held: ['◐', 'warn'], suspicious: ['◐', 'warn'], differs: ['◐', 'warn'], degraded: ['◐', 'warn'], asleep: ['○', 'good'], paused: ['○', 'quiet'], stopped: ['○', 'quiet'], left: ['○', 'quiet'], undeployed: ['○', 'quiet'], cancelled: ['○', 'quiet'], failed: ['✕', 'bad'], failing: ['✕', 'bad'],
}
const hasProblem = (model, ...kinds) => model.problems.some(problem => kinds.includes(problem.kind))
export const isFailing = model => hasProblem(model, 'model-failing', 'public-address')
// Errors show at once, while a problem takes some time to open.
export const isDegraded = model => model.error_rate >= 0.05 || hasProblem(model, 'model-crashes', 'model-settings', 'model-setup', 'host-name')
export const wakesIn = ({ wake_s: s }) => s ? `wakes in ${s < 10 ? `${Math.max(s, 0.1).toFixed(1)} s` : span(s)}` : ''
export function State(is, text = is === 'differs' ? 'drift' : is) {
  const [shape, tone] = SHAPES[is] || ['○', 'quiet']
  return html`<span class="state ${tone}"><i aria-hidden="true">${shape}</i> ${text}</span>`
}

export function Bar({ value, tone = '', label = percent(value) }) {
  return html`<span class="bar ${tone}" role="img" aria-label=${label}><i .style=${`width: ${Math.min(1, value) * 100}%`}></i></span>`
}

// A command to copy: pages on plain http in a local network have no clipboard API, there the text is selected instead.
export const Command = part(redraw => {
  let done = ''
  const say = text => { done = text; redraw() }
  const copy = async event => {
    const code = event.currentTarget.previousElementSibling
    try {
      await navigator.clipboard.writeText(code.textContent)
      say('Copied')
    } catch {
      getSelection().selectAllChildren(code)
      say('Selected')
    }
    setTimeout(say, 1600, '')
  }
  return ({ text }) => html`<span class="command"><code>${text}</code>
    <button type="button" .onclick=${copy} aria-label="Copy: ${text}"><span aria-live="polite">${done || 'Copy'}</span></button></span>`
})

// In a long table, only rows in or near the window are updated; the others are when they scroll
// into view.
export function following(redraw, signal) {
  const shown = new Map()
  addEventListener('scroll', redraw, { passive: true, signal })
  return (rows, key) => {
    const { top, height } = document.querySelector('main tbody')?.getBoundingClientRect() || { top: 0, height: 0 }
    return rows.map((row, i) => {
      const y = top + height * i / rows.length
      if (!shown.has(row[key]) || (y > -100 && y < innerHeight + 100)) shown.set(row[key], row)
      return shown.get(row[key])
    })
  }
}

export function SignIn(what) {
  return Empty('Sign in', html`<p>Sign in to see ${what}. This command prints a sign-in link:</p>${Command({ text: 'idunno dashboard' })}`)
}

export function Empty(title, content) {
  return html`<div class="empty"><h2>${title}</h2>${content}</div>`
}
