// A form to try a model with an image, a string, a row or raw data, depending on its signature.
import { html, part } from '../dom.js'
import { callExactly } from '../store.js'
import { Contributions } from './contributions.js'
import { Score } from './score.js'
import { Bar, Command, percent, took, quoted, WITH_KEY } from '../ui.js'

const FIELDS_MAX = 40

// Receives dropped files while a model of images or recordings is open.
export const imageTarget = { current: null, takesAudio: false }

function paint(canvas, image) {
  const pen = canvas.getContext('2d'), scale = Math.min(canvas.width / image.width, canvas.height / image.height)
  pen.imageSmoothingEnabled = scale < 2
  pen.drawImage(image, (canvas.width - image.width * scale) / 2, (canvas.height - image.height * scale) / 2, image.width * scale, image.height * scale)
}

const ImageInput = part((redraw, signal) => {
  const canvas = document.createElement('canvas')
  let name = '', predict
  const take = async file => {
    if (!file) return
    predict(file, file.type || 'application/octet-stream')
    name = file.name
    redraw()
    const image = await createImageBitmap(file).catch(() => null)
    canvas.width = canvas.height = 160 // also empties it
    if (image) paint(canvas, image)
  }
  imageTarget.current = take
  signal.onabort = () => { if (imageTarget.current === take) imageTarget.current = null }
  return given => {
    const isAudio = imageTarget.takesAudio = given.takesAudio
    predict = given.predict
    return html`<label class="image"><input type="file" accept=${isAudio ? 'audio/*,video/*' : 'image/*'} .onchange=${event => take(event.target.files[0])}>
      ${name && !isAudio ? canvas : ''}<span>${name || html`<b>Drop ${isAudio ? 'a recording' : 'an image'}</b> or choose one`}</span></label>`
  }
})

// The values of a row as [{name, text, named}]; null if there are too many, or their number varies.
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
// Encoders may refuse an empty string or 0, so a column starts with a value that the model knows.
const firstCells = (fields, samples) => fields.map(({ name, text, named }) => named && typeof samples[name] === (text ? 'string' : 'number') ? `${samples[name]}` : text ? '' : '0')

const Cells = part(redraw => {
  let cells
  return ({ fields, samples, predict, fail }) => {
    cells ||= firstCells(fields, samples)
    const send = event => {
      event.preventDefault()
      const wrong = cells.findIndex((cell, i) => !fields[i].text && (cell.trim() === '' || !isFinite(cell)))
      if (wrong < 0) predict(rowOf(fields, cells))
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
      <button type="submit" class="main">Predict</button></form>`
  }
})

// A row for a model that takes a DataFrame, as JSON; '' if its columns are unknown.
const EXAMPLES = { text: '', bytes: '', bool: false, datetime: '2025-01-31', json: null }
function exampleOf([{ type, columns }], schema, samples) {
  const types = new Map([...columns.map(name => [name, 'json']), ...schema.map(({ name, type }) => [name, type])])
  const cells = [...types].map(([name, type]) => `${JSON.stringify(name)}: ${JSON.stringify(Object.hasOwn(samples, name) ? samples[name] : type in EXAMPLES ? EXAMPLES[type] : 0)}`)
  return type === 'json' && cells.length ? `{${cells.join(', ')}}` : ''
}

function TextInput(label, predict, example = '') {
  const send = event => { event.preventDefault(); predict(event.target.elements.text.value) }
  return html`<form class="words" .onsubmit=${send}><textarea name="text" rows="3" aria-label=${label} placeholder=${label} .value=${example} required></textarea>
    <button type="submit" class="main">Predict</button></form>`
}

// The top five of an output that has a score for each label, as [{label, score}]; else undefined.
function scoresOf(value, labels) {
  if (!value || typeof value !== 'object') return
  const all = value[0]?.label !== undefined ? value : Object.entries(value).map(([label, score]) => ({ label: value.length === labels.length ? labels[label] : label, score }))
  if (!all.every(one => typeof one?.score === 'number')) return
  const areShares = all.every(one => one.score >= 0) && Math.abs(all.reduce((sum, one) => sum + one.score, 0) - 1) < .02
  if (all === value || (all.length > 1 && areShares)) return [...all].sort((a, b) => b.score - a.score).slice(0, 5)
}

// A regression usually returns [3.2].
const alone = value => Array.isArray(value) && value.length === 1 && value[0]?.label === undefined ? alone(value[0]) : value
const cut = (text, most) => text.length > most ? `${text.slice(0, most)}…` : text

function Prediction({ outputs, version, note, seconds, explained }, labels) {
  const out = alone(outputs[0]), isPlain = value => value === null || typeof value !== 'object' || JSON.isRawJSON?.(value)
  const parts = isPlain(out) || Array.isArray(out) || scoresOf(out, labels) ? [out] : Object.values(out).map(alone), top = parts.map(one => scoresOf(one, labels)).find(Boolean)
  const result = outputs.length > 1 ? `${outputs.length} predictions` : parts.find(isPlain) ?? top?.[0].label ?? ''
  const shares = top?.every(({ score }) => score >= 0 && score <= 1)
  return html`<p class="result"><b>${cut(typeof result === 'string' ? result : JSON.stringify(result), 300)}</b> <span class="quiet">by version ${version} in ${took(seconds)}</span></p>
    ${top && outputs.length === 1 && html`<ul>${top.map(({ label, score }) => html`<li><span>${label}</span>${Bar({ value: shares ? score : Math.exp(score - top[0].score) })}
      <span class="n">${shares ? percent(score) : score.toFixed(2)}</span></li>`)}</ul>`}
    ${explained && outputs.length === 1 && Contributions({ row: explained[0], labels })}
    <details open=${!top && (outputs.length > 1 || !isPlain(out))}><summary>As JSON</summary><code>${cut(JSON.stringify(explained ?? outputs), 2000)}</code></details>
    ${note && html`<p class="note">${note}</p>`}`
}

function withoutContributions({ contributions, base_value, ...rest }) {
  return Object.keys(rest).join() === 'output' ? rest.output : rest
}

export const Try = part(redraw => {
  let response = null, name, fields, explains, sent = 0
  const show = given => { response = given; redraw() }
  const fail = error => show({ error })
  const predict = async (body, type = 'text/plain') => {
    const began = performance.now(), mine = ++sent
    const ask = query => callExactly(`/api/try/${encodeURIComponent(name)}${query}`, { method: 'POST', body, headers: { 'Content-Type': type } }).catch(error => ({ error: error.message }))
    let given = await ask(explains ? '?contributions=true' : '')
    if (explains && given.error) given = { note: given.error, ...await ask('') } // a canary may have none
    else if (explains && given.outputs[0]?.contributions && 'base_value' in given.outputs[0]) given = { ...given, explained: given.outputs, outputs: given.outputs.map(withoutContributions) }
    if (mine === sent) show({ ...given, seconds: (performance.now() - began) / 1000 })
  }
  return ({ model, inputs, schema = [], samples = {}, images, takesAudio, labels, contributions }) => {
    name = model
    explains = contributions
    if (fields === undefined) fields = fieldsOf(inputs)
    const isText = fields?.length === 1 && fields[0].text, takesImages = images || inputs.some(input => input.type === 'bytes' && input.meaning === 'picture')
    const example = exampleOf(inputs, schema, samples), takesTables = !takesImages && inputs.every(input => input.type !== 'bytes')
    const box = takesImages || takesAudio ? ImageInput({ predict, takesAudio }) : isText ? TextInput('Input text', text => predict(rowOf(fields, [text]))) : fields ? Cells({ fields, samples, predict, fail }) : TextInput('A row as JSON, or rows as CSV', predict, example)
    const data = takesAudio ? '--data-binary @talk.mp3' : takesImages ? '--data-binary @image.png' : fields ? `-d ${quoted(rowOf(fields, firstCells(fields, samples)))}` : example ? `-d ${quoted(example)}` : '--data-binary @rows.json'
    return html`<section class="try" aria-label="Try it"><h3>Try it</h3>${box}
      <div class="answer" aria-live="polite">${response && (response.error ? html`<p class="bad">✕ ${response.error}</p>` : Prediction(response, labels))}</div>
      ${Command({ text: `curl ${location.origin}/models/${encodeURIComponent(model)} ${WITH_KEY}${data}` })}
      <p class="note"><a href="/docs">API documentation</a> has an example request for each model.</p></section>
      ${takesTables && Score({ model, isText })}`
  }
})
