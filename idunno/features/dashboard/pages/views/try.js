// A box to try a model: a picture, a text, a row, or anything that `curl` could send, as its contract says.
import { html, part } from '../dom.js'
import { callExactly } from '../store.js'
import { Bar, Command, percent, took, quoted, WITH_KEY } from '../ui.js'

const FIELDS_MAX = 40

// Where a dropped picture goes while a model that takes pictures is open.
export const taker = { current: null }

function paint(canvas, picture) {
  const pen = canvas.getContext('2d'), scale = Math.min(canvas.width / picture.width, canvas.height / picture.height)
  pen.imageSmoothingEnabled = scale < 2
  pen.drawImage(picture, (canvas.width - picture.width * scale) / 2, (canvas.height - picture.height * scale) / 2, picture.width * scale, picture.height * scale)
}

const Picture = part((redraw, signal) => {
  const canvas = document.createElement('canvas')
  let name = '', ask
  const take = async file => {
    if (!file) return
    ask(file, file.type || 'application/octet-stream')
    name = file.name
    redraw()
    const picture = await createImageBitmap(file).catch(() => null)
    canvas.width = canvas.height = 160 // also empties it
    if (picture) paint(canvas, picture)
  }
  taker.current = take
  signal.onabort = () => { if (taker.current === take) taker.current = null }
  return given => {
    ask = given.ask
    return html`<label class="picture"><input type="file" accept="image/*" .onchange=${event => take(event.target.files[0])}>
      ${name ? canvas : ''}<span>${name || html`<b>Drop a picture</b> or choose one`}</span></label>`
  }
})

// The values of a row as [{name, text, named}]; null if they are too many, or their number is open.
function fieldsOf(inputs) {
  const fields = []
  for (const { name, type, shape, batch_axis, columns } of inputs) {
    const size = shape.filter((_, axis) => axis !== batch_axis).reduce((all, n) => all * (n ?? Infinity), 1), text = type === 'text'
    const names = columns.length ? columns : size === 1 && inputs.length > 1 ? [name] : null
    if (['json', 'bytes', 'bool'].includes(type) || (!names && (inputs.length > 1 || size > FIELDS_MAX))) return null
    fields.push(...names ? names.map(name => ({ name, text, named: true })) : Array.from({ length: size }, (_, i) => ({ name: `${i + 1}`, text })))
  }
  return fields.length && fields.length <= FIELDS_MAX ? fields : null
}

// Numbers are passed on as they were typed: JavaScript would round long ones.
function numberOf(cell) {
  const typed = cell.trim().replace(/^\+?(-?)0*(?=\d)/, '$1')
  return /^-?\d+(\.\d+)?(e[-+]?\d+)?$/i.test(typed) ? typed : `${Number(cell)}`
}
function rowOf(fields, cells) {
  const values = cells.map((cell, i) => fields[i].text ? JSON.stringify(cell) : numberOf(cell))
  return fields[0].named ? `{${values.map((value, i) => `${JSON.stringify(fields[i].name)}: ${value}`).join(', ')}}` : `[${values.join(', ')}]`
}
const blank = fields => fields.map(field => field.text ? '' : '0')

const Cells = part(redraw => {
  let cells
  return ({ fields, ask, fail }) => {
    cells ||= blank(fields)
    const send = event => {
      event.preventDefault()
      const wrong = cells.findIndex((cell, i) => !fields[i].text && (cell.trim() === '' || !isFinite(cell)))
      if (wrong < 0) ask(rowOf(fields, cells))
      else fail(cells[wrong].trim() ? `${fields[wrong].name}: “${cells[wrong]}” is not a number` : `${fields[wrong].name} is empty`)
    }
    // A whole row, copied from a table, fills all fields.
    const paste = event => {
      const text = event.clipboardData.getData('text').trim().replace(/^\[|\]$/g, '')
      const row = [/\t/, /;/, /,/, / +/].map(between => text.split(between)).find(row => row.length === fields.length)
      if (row && row.length > 1) { event.preventDefault(); cells = row.map(cell => cell.trim()); redraw() }
    }
    return html`<form class="cells ${fields[0].named ? 'named' : ''}" .onsubmit=${send}>${fields.map(({ name, text }, i) => html`<label><span>${name}</span>
      <input inputmode=${text ? 'text' : 'decimal'} .value=${cells[i]} .oninput=${event => { cells[i] = event.target.value; redraw() }} .onpaste=${paste}></label>`)}
      <button type="submit" class="main">Ask</button></form>`
  }
})

function Words(label, ask) {
  const send = event => { event.preventDefault(); ask(event.target.elements.text.value) }
  return html`<form class="words" .onsubmit=${send}><textarea name="text" rows="3" aria-label=${label} placeholder=${label} required></textarea>
    <button type="submit" class="main">Ask</button></form>`
}

// The five best of an output that has a score for each label, as [{label, score}]; else undefined.
function scoresOf(value, labels) {
  if (!value || typeof value !== 'object') return
  const all = value[0]?.label !== undefined ? value : Object.entries(value).map(([label, score]) => ({ label: value.length === labels.length ? labels[label] : label, score }))
  if (!all.every(one => typeof one?.score === 'number')) return
  const areShares = all.every(one => one.score >= 0) && Math.abs(all.reduce((sum, one) => sum + one.score, 0) - 1) < .02
  if (all === value || (all.length > 1 && areShares)) return [...all].sort((a, b) => b.score - a.score).slice(0, 5)
}

// A regression mostly answers [3.2].
const alone = value => Array.isArray(value) && value.length === 1 && value[0]?.label === undefined ? alone(value[0]) : value
const cut = (text, most) => text.length > most ? `${text.slice(0, most)}…` : text

function Answer({ outputs, version, note, seconds }, labels) {
  const out = alone(outputs[0]), isPlain = value => value === null || typeof value !== 'object' || JSON.isRawJSON?.(value)
  const parts = isPlain(out) || Array.isArray(out) || scoresOf(out, labels) ? [out] : Object.values(out).map(alone), top = parts.map(one => scoresOf(one, labels)).find(Boolean)
  const said = outputs.length > 1 ? `${outputs.length} answers` : parts.find(isPlain) ?? top?.[0].label ?? ''
  const shares = top?.every(({ score }) => score >= 0 && score <= 1)
  return html`<p class="said"><b>${cut(typeof said === 'string' ? said : JSON.stringify(said), 300)}</b> <span class="quiet">by version ${version} in ${took(seconds)}</span></p>
    ${top && outputs.length === 1 && html`<ul>${top.map(({ label, score }) => html`<li><span>${label}</span>${Bar({ value: shares ? score : Math.exp(score - top[0].score) })}
      <span class="n">${shares ? percent(score) : score.toFixed(2)}</span></li>`)}</ul>`}
    <details open=${!top && (outputs.length > 1 || !isPlain(out))}><summary>As JSON</summary><code>${cut(JSON.stringify(outputs), 2000)}</code></details>
    ${note && html`<p class="note">${note}</p>`}`
}

export const Try = part(redraw => {
  let answer = null, name, fields, asked = 0
  const say = given => { answer = given; redraw() }
  const fail = error => say({ error })
  const ask = async (body, type = 'text/plain') => {
    const began = performance.now(), mine = ++asked
    const given = await callExactly(`/api/try/${encodeURIComponent(name)}`, { method: 'POST', body, headers: { 'Content-Type': type } }).catch(error => ({ error: error.message }))
    if (mine === asked) say({ ...given, seconds: (performance.now() - began) / 1000 })
  }
  return ({ model, inputs, pictures, labels }) => {
    name = model
    if (fields === undefined) fields = fieldsOf(inputs)
    const isText = fields?.length === 1 && fields[0].text, takesPictures = pictures || inputs.some(input => input.type === 'bytes' && input.meaning === 'picture')
    const box = takesPictures ? Picture({ ask }) : isText ? Words('A text', text => ask(rowOf(fields, [text]))) : fields ? Cells({ fields, ask, fail }) : Words('A row as JSON, or rows as CSV', ask)
    const data = takesPictures ? '--data-binary @picture.png' : fields ? `-d ${quoted(rowOf(fields, blank(fields)))}` : '--data-binary @rows.json'
    return html`<section class="try" aria-label="Try it"><h3>Try it</h3>${box}
      <div class="answer" aria-live="polite">${answer && (answer.error ? html`<p class="bad">✕ ${answer.error}</p>` : Answer(answer, labels))}</div>
      ${Command({ text: `curl ${location.origin}/models/${encodeURIComponent(model)} ${WITH_KEY}${data}` })}</section>`
  }
})
