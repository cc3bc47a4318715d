// The task stream: a row for each worker, a bar for each task. The timeline is split into tiles of
// five seconds on a strip. Each second the strip moves to the left, and only tiles where a bar grew
// or is new are drawn again.
import { html, list, part } from '../dom.js'
import { store, listen } from '../store.js'
import { many, took } from '../ui.js'

const SECONDS = 60, TILE = 5, LEFT = 44, colours = new Map()
// A model keeps its colour while the page is open; from the ninth on they share the last one.
export const colour = model => {
  if (!colours.has(model)) colours.set(model, Math.min(colours.size + 1, 9))
  return colours.get(model)
}

const add = (parent, name, properties) => parent.appendChild(Object.assign(document.createElement(name), properties))

// Lengths are in device pixels (`scale` per CSS pixel), so that a moved tile stays sharp.
class Timeline {
  element = document.createElement('div')
  frame = add(this.element, 'canvas')
  strip = add(add(this.element, 'div', { className: 'strip' }), 'div')
  tiles = new Map()

  show({ width, workers, tasks, now, only, dark }) {
    const state = [width, devicePixelRatio, dark, only, ...workers].join(' ')
    if (state !== this.state || now < this.now) this.start(state, width, workers, only, now)
    this.now = now
    // Tasks keep their identity while nothing changes in them: what was drawn with its end stays as it is.
    let since = now
    for (const task of tasks) {
      if (!this.drawn.has(task)) since = Math.min(since, task.start)
      if (task.end) this.drawn.add(task)
    }
    const from = Math.floor((now - SECONDS - this.epoch) / TILE), to = Math.floor((now - this.epoch) / TILE)
    for (const [index, tile] of this.tiles) if (index < from) { tile.canvas.remove(); this.tiles.delete(index) }
    for (let index = from; index <= to; index++) {
      if (!this.tiles.has(index) || this.epoch + (index + 1) * TILE > since) this.drawTile(index, tasks)
    }
    this.strip.style.transform = `translateX(${(this.x(this.epoch + SECONDS) - this.x(now)) / this.scale}px)`
  }

  // Redraws everything after a change of size, rows or colours.
  start(state, width, workers, only, now) {
    const css = getComputedStyle(document.documentElement), scale = devicePixelRatio || 1, row = workers.length > 40 ? 9 : workers.length > 14 ? 18 : 28, known = {}
    Object.assign(this, { state, workers, only, scale, row, epoch: now, font: css.fontFamily, drawn: new WeakSet(), second: (width - LEFT) * scale / SECONDS })
    this.ink = name => known[name] ||= css.getPropertyValue(name).trim()
    this.index = new Map(workers.map((name, i) => [name, i]))
    this.tiles.clear()
    this.strip.replaceChildren()
    this.strip.parentNode.style.height = `${workers.length * row}px`
    this.element.style.height = `${workers.length * row + 22}px`
    this.drawFrame(width, workers.length * row + 22)
  }

  // Where a moment lies on the strip. Rounded here alone, so that bars and tiles meet.
  x(at) { return Math.round((at - this.epoch) * this.second) }

  size(canvas, width, height) {
    Object.assign(canvas, { width, height }) // also empties it
    Object.assign(canvas.style, { width: `${width / this.scale}px`, height: `${height / this.scale}px` })
    return canvas.getContext('2d')
  }

  drawFrame(width, height) {
    const { scale, row, workers } = this, per = (width - LEFT) / SECONDS, pen = this.size(this.frame, Math.round(width * scale), Math.round(height * scale))
    pen.scale(scale, scale)
    pen.textBaseline = 'middle'
    pen.font = `12px ${this.font}`
    pen.fillStyle = this.ink('--soft')
    workers.forEach((name, i) => { if (row > 12 || i % 5 === 0) pen.fillText(name, 0, i * row + row / 2) })
    for (let s = 0; s <= SECONDS; s += width < 500 ? 20 : 10) {
      pen.fillRect(Math.min(width - 1, LEFT + s * per), height - 20, 1, 4)
      pen.textAlign = s === SECONDS ? 'right' : s ? 'center' : 'left'
      pen.fillText(s === SECONDS ? 'now' : `${s - SECONDS} s`, LEFT + s * per, height - 7)
    }
  }

  addTile(left, width, height) {
    const canvas = add(this.strip, 'canvas'), pen = this.size(canvas, width, height)
    canvas.style.left = `${left / this.scale}px`
    pen.translate(-left, 0)
    pen.textBaseline = 'middle'
    pen.font = `${11 * this.scale}px ${this.font}`
    return { canvas, pen }
  }

  drawTile(index, tasks) {
    const { scale, row, workers, epoch } = this, start = epoch + index * TILE, left = this.x(start), right = this.x(start + TILE)
    if (!this.tiles.has(index)) this.tiles.set(index, this.addTile(left, right - left, Math.round(workers.length * row * scale)))
    const { pen } = this.tiles.get(index), gap = Math.round((row > 12 ? 3 : 1) * scale), high = Math.round(row * scale) - 2 * gap, y = i => Math.round(i * row * scale) + gap
    pen.globalAlpha = 1
    pen.fillStyle = this.ink('--track')
    workers.forEach((_, i) => pen.fillRect(left, y(i), right - left, high))
    for (const task of tasks) {
      const i = this.index.get(task.node), end = task.end || this.now
      if (i !== undefined && task.start < start + TILE && end > start - 1) this.drawBar(pen, task, this.x(task.start), this.x(end), y(i), high)
    }
  }

  drawBar(pen, task, a, b, y, high) {
    const { scale, row } = this, long = Math.max(2, b - a - scale), failed = !!task.reason, line = 1.5 * scale
    pen.globalAlpha = this.only && this.only !== task.model ? .15 : 1
    pen.fillStyle = this.ink(failed ? '--page' : `--c${colour(task.model)}`)
    pen.fillRect(a, y, long, high)
    if (failed) {
      pen.strokeStyle = pen.fillStyle = this.ink('--bad')
      pen.lineWidth = line
      pen.strokeRect(a + line / 2, y + line / 2, long - line, high - line)
      if (long > 12 * scale && row > 12) pen.fillText('✕', a + long / 2 - 5 * scale, y + high / 2 + scale)
    } else if (row > 20 && long > 30 * scale) {
      pen.save()
      pen.beginPath()
      pen.rect(a, y, long - 2 * scale, high)
      pen.clip()
      pen.fillStyle = this.ink('--on-colour')
      pen.fillText(task.model, a + 5 * scale, y + high / 2 + scale / 2)
      pen.restore()
    }
  }

  // The task under the pointer.
  find(tasks, { clientX, clientY }) {
    const box = this.element.getBoundingClientRect(), at = this.now - (box.right - clientX) * this.scale / this.second, node = this.workers[Math.floor((clientY - box.top) / this.row)]
    return clientX < box.left + LEFT ? null : tasks.find(t => t.node === node && t.start <= at && at <= (t.end || this.now)) || null
  }
}

function About(task) {
  return html`<b>${task.model}</b> on ${task.node}, job ${task.job.slice(0, 8)}, ${task.tasks > 1 && `${task.tasks} tasks, `}${many(task.queries, 'row')}, ${task.end ? took(task.end - task.start) : 'running'}${task.reason && html`, <span class="bad">failed: ${task.reason}</span>`}`
}

// In a large cluster, workers that did nothing for a minute have no row.
function rowsOf({ members, tasks, now }) {
  const all = members.filter(m => m.state === 'active' || m.state === 'suspicious').map(m => m.name)
  if (all.length <= 24) return { all, workers: all }
  const active = new Set(tasks.filter(t => (t.end || now) > now - SECONDS).map(t => t.node))
  return { all, workers: all.filter(name => active.has(name)) }
}

export const Stream = part((redraw, signal) => {
  const timeline = new Timeline(), dark = matchMedia('(prefers-color-scheme: dark)')
  let only = '', pointed = null, width = 0
  const paint = () => {
    const { tasks, now } = store.data
    if (width) timeline.show({ width, workers: rowsOf(store.data).workers, tasks, now, only, dark: dark.matches })
  }
  const size = new ResizeObserver(([{ contentRect }]) => { if (contentRect.width !== width) { width = contentRect.width; paint() } })
  const stop = listen(paint) // each second, more often than the text around it
  size.observe(timeline.element)
  signal.onabort = () => { size.disconnect(); stop() }
  dark.addEventListener('change', paint, { signal })

  const point = task => { if (task !== pointed) { pointed = task; redraw() } }
  const choose = model => { only = only === model ? '' : model; paint(); redraw() }
  const Model = ([model, n]) => html`<li><button type="button" aria-pressed=${only === model} .onclick=${() => choose(model)}>
    <i class="c${colour(model)}"></i>${model} <span class="quiet">${n}</span></button></li>`

  return ({ data }) => {
    const { tasks, now } = data, { all, workers } = rowsOf(data), hidden = all.length - workers.length, share = new Map()
    for (const t of tasks) if ((t.end || now) > now - SECONDS) share.set(t.model, (share.get(t.model) || 0) + t.tasks)
    const models = [...share].sort((a, b) => colour(a[0]) - colour(b[0])), busy = new Set(tasks.filter(t => (t.end || now) > now - 1).map(t => t.node)).size
    return html`<section class="stream" aria-label="Tasks of the last minute">
      <ul class="legend">${list(models, ([model]) => model, Model)}</ul>
      <div class="tasks" role="img" aria-label="${busy} of ${all.length} workers are busy" .onmousemove=${event => point(timeline.find(store.data.tasks, event))} .onmouseleave=${() => point(null)}>${timeline.element}</div>
      <p class="note">${pointed ? About(pointed) : `${busy} of ${all.length} machines are busy${hidden ? `, ${hidden} that were idle for a minute are hidden` : ''}. Hover over a bar for details; a failed task has a red outline and is retried elsewhere.`}</p></section>`
  }
})
