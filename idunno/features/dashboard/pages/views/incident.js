// What a model's owners and admins have in an incident: its log, and the actions on it.
import { html, list, part } from '../dom.js'
import { call } from '../store.js'
import { clock, withCode } from '../ui.js'

const PRINTS_MAX = 500
const ERROR_LINES_MAX = 4000
const sourceOf = line => `${clock(Date.parse(line.time) / 1000)} ${line.node} v${line.version}${line.process ? ` [${line.process}]` : ''}`

// Prints never push errors out.
function withNewestPrints(lines) {
  const prints = new Set(lines.filter(line => !line.isError).slice(-PRINTS_MAX))
  return lines.filter(line => line.isError || prints.has(line))
}

// New lines are fetched at each `tick`, so a hidden page asks for none.
export const Log = part((redraw, signal) => {
  let lines = [], last = null, error = '', hint = '', isCut = false, isLoading = false, fetchedFor = null, onlyErrors = false, shown = []
  const load = async model => {
    isLoading = true
    try {
      // In a flood of errors it starts again, because only the nodes know which ones are repetitions.
      const continues = lines.length <= PRINTS_MAX + ERROR_LINES_MAX
      last = await call(`/api/models/${encodeURIComponent(model)}/log`, continues ? last?.cursor : {}, { signal })
      const all = [...continues ? lines : [], ...last.lines.map(line => ({ source: sourceOf(line), text: line.text, isError: line.is_error }))]
      lines = withNewestPrints(all)
      isCut ||= last.truncated || lines.length < all.length
      if (last.hint || last.lines.some(line => line.is_error)) hint = last.hint
      error = ''
    } catch (failure) { error = failure.message }
    isLoading = false
    redraw()
  }
  const Line = ({ source, text }, i) => html`<li>${source !== shown[i - 1]?.source && html`<span class="quiet">${source}</span>`}<p>${text}</p></li>`
  const Filter = (text, value) => html`<button type="button" aria-pressed=${onlyErrors === value} .onclick=${() => { onlyErrors = value; redraw() }}>${text}</button>`
  return ({ model, tick }) => {
    if (tick !== fetchedFor && !isLoading) { fetchedFor = tick; load(model) }
    const silent = Object.keys(last?.unreachable || {})
    const errors = lines.filter(line => line.isError)
    shown = onlyErrors && errors.length ? errors : lines
    return html`${errors.length > 0 && html`<p class="periods note">${Filter('All', false)}${Filter('Errors', true)}</p>`}
      ${lines.length ? html`<div class="printed" tabindex="0" role="region" aria-label="Log of ${model}"><ol>${list(shown, line => line, Line)}</ol></div>`
      : last && html`<p class="note">It has printed nothing since its workers started.</p>`}
      ${hint && html`<p class="note warn">${withCode(hint)}</p>`}
      ${isCut && html`<p class="note">These are the newest lines, and earlier errors. <code>idunno logs --model ${model}</code> prints all that are kept.</p>`}
      ${silent.length > 0 && html`<p class="note warn">No response from ${silent.join(', ')}.</p>`}
      ${error && html`<p class="note bad">✕ ${withCode(error)}</p>`}`
  }
})

const restart = () => ({
  route: 'restart', verb: 'Restart', doing: 'Restarting…', done: ({ nodes }) => nodes.length ? `Restarted on ${nodes.join(', ')}.` : 'No process was running.',
  effect: 'Its processes are replaced one by one, and lose what they hold in memory.',
})
const rollback = ({ version, owner, rollback_to: to }) => ({
  route: 'rollback', args: { to }, verb: 'Roll back', doing: 'Rolling back…',
  done: info => `Rolled back to version ${info.version}.${info.owner === owner ? '' : ` The model now belongs to ${info.owner}.`}`,
  effect: to === version ? `The rollout of the new version ends, and version ${to} gets all requests.` : `Version ${to} replaces version ${version} as soon as it has loaded.`,
})
const stop = () => ({
  route: 'stop', verb: 'Stop', doing: 'Stopping…', done: () => 'Stopped.',
  effect: 'Its processes end, and lose what they hold in memory. Requests get 503 and jobs wait, until it is started again.',
})
const start = () => ({ route: 'start', doing: 'Starting…', done: () => 'Started.' })

// The action is fixed when its dialog opens: the model may change before the user confirms.
export const Actions = part(redraw => {
  let action = null, outcome = null, isRunning = false
  const dialog = () => document.getElementById('confirm')
  const ask = chosen => { action = chosen; redraw(); dialog().showModal() }
  const run = async model => {
    dialog().close()
    isRunning = true
    redraw()
    outcome = await call(`/api/${action.route}/${encodeURIComponent(model)}`, action.args, { method: 'POST' })
      .then(action.done, error => html`<span class="bad">✕ ${withCode(error.message)}</span>`)
    isRunning = false
    redraw()
  }
  const Button = (name, text, onclick) => html`<button type="button" name=${name} disabled=${isRunning} .onclick=${onclick}>${text}</button>`
  const Running = m => html`${Button('restart', 'Restart', () => ask(restart()))}${Button('stop', 'Stop', () => ask(stop()))}
    ${m.rollback_to > 0 && Button('rollback', `Roll back to v${m.rollback_to}`, () => ask(rollback(m)))}`
  return ({ m }) => html`<p class="actions">${m.stopped ? Button('start', 'Start', () => { action = start(); run(m.model) }) : Running(m)}</p>
    <p class="note" role="status">${isRunning ? action.doing : outcome}</p>
    <dialog id="confirm" aria-labelledby="confirm-title">${action?.verb && html`<h2 id="confirm-title">${action.verb} ${m.model}?</h2><p>${action.effect}</p>
      <p class="actions"><button type="button" .onclick=${() => dialog().close()}>Cancel</button><button type="button" class="main" .onclick=${() => run(m.model)}>${action.verb}</button></p>`}</dialog>`
})
