// A period as a small chart: an area under a line, or bars. Drawn as SVG that stretches, so sizes and colours are left to the style sheet.
import { html, svg, part } from './dom.js'

export const PERIODS = { recent: '15 min', history: '24 h' }
export const time = (at, step = 60) => new Date(at * 1000).toLocaleTimeString('en-GB', { hour: '2-digit', minute: '2-digit', second: step < 60 ? '2-digit' : undefined })

// Runs of values with none missing, as [first index, values].
function runs(values) {
  const out = []
  values.forEach((value, i) => {
    if (value === null) return
    if (i && values[i - 1] !== null) out[out.length - 1][1].push(value)
    else out.push([i, [value]])
  })
  return out
}

// One unit to the right is one step; 0 is the top and 100 the bottom.
function shape(values, kind) {
  const top = (Math.max(0, ...values, kind === 'bars' ? 5 : 0) || 1) * 1.08, y = value => (100 - 100 * value / top).toFixed(1)
  if (kind === 'bars') return { top, line: values.map((value, i) => value ? `M${i} 100V${y(value)}` : '').join('') }
  const parts = runs(values).map(([start, run]) => ({ start, end: start + run.length - 1, line: run.map((value, i) => `${start + i} ${y(value)}`).join('L') }))
  return { top, line: parts.map(p => `M${p.line}${p.start === p.end ? 'V100' : ''}`).join(''), area: parts.map(p => `M${p.start} 100L${p.line}V100Z`).join('') }
}

// Every sixth hour of the clock, or every fifth minute, as [time, place in %].
function ticks({ start, step }, length) {
  const period = i => Math.floor(step < 60 ? (start + i * step) / 300 : new Date((start + i * step) * 1000).getHours() / 6)
  return Array.from({ length }, (_, i) => i).filter(i => i && period(i) !== period(i - 1)).map(i => [time(start + i * step), 100 * i / (length - 1)]).filter(([, x]) => x < 94)
}

// `at` is the selected index, or null; `onPoint` is called when the pointer or a key selects
// another. An invisible slider over the chart handles the keys: arrows, Page Up, Home, End.
export const Chart = part(() => {
  let known, drawn, marks
  return ({ history, field, title, format, kind = 'line', at, onPoint }) => {
    const values = history[field], last = values.length - 1, value = at === null ? null : values[at]
    if (known !== history) {
      known = history
      drawn = shape(values, kind)
      marks = ticks(history, values.length)
    }
    const read = event => onPoint(Math.round(Math.max(0, Math.min(1, event.offsetX / event.currentTarget.clientWidth)) * last))
    return html`<div class="day ${kind}"><svg viewBox="0 0 ${last} 100" preserveAspectRatio="none" aria-hidden="true">
        ${drawn.area && svg`<path class="area" d=${drawn.area} />`}<path class="line" d=${drawn.line} /></svg>
      ${marks.map(([text, x]) => html`<span .style=${`left: ${x}%`} aria-hidden="true">${text}</span>`)}
      ${at !== null && html`<i class="cursor" .style=${`left: ${100 * at / last}%`}>${value !== null && html`<i .style=${`top: ${100 - 100 * value / drawn.top}%`}></i>`}</i>`}
      <input type="range" min="0" max=${last} .value=${at ?? last} aria-label="${title}" aria-valuetext="${values[at ?? last] === null ? 'no data' : format(values[at ?? last])} at ${time(history.start + (at ?? last) * history.step, history.step)}"
        .oninput=${event => onPoint(+event.target.value)} .onfocus=${event => event.target.matches(':focus-visible') && onPoint(at ?? last)} .onblur=${() => onPoint(null)}
        .onpointermove=${read} .onpointerleave=${() => onPoint(null)}></div>`
  }
})
