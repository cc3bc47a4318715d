// A conversation with a chat model. Its answers are shown as plain text.
import { html, part } from '../dom.js'
import { events } from '../store.js'
import { Command, many, took, quoted, WITH_KEY } from '../ui.js'

const Turn = ({ role, content, about }) => html`<li class=${role}><span class="hidden">${role}: </span><p>${content || '…'}</p>${about && html`<span class="quiet">${about}</span>`}</li>`

export const Chat = part((redraw, signal) => {
  let turns = [], error = '', running = null, name
  signal.onabort = () => running?.abort()
  const ask = async (content, box) => {
    const messages = [...turns.map(({ role, content }) => ({ role, content })), { role: 'user', content }]
    const answer = { role: 'assistant', content: '', about: '' }, began = performance.now(), log = box.closest('section').querySelector('ol')
    let isCut = false
    turns.push(messages.at(-1), answer)
    running = new AbortController()
    error = box.value = ''
    redraw()
    log.scrollTop = log.scrollHeight
    try {
      const body = JSON.stringify({ model: name, messages, stream: true, stream_options: { include_usage: true } })
      for await (const { choices, usage } of events('/api/chat', { method: 'POST', body, signal: running.signal })) {
        const isAtEnd = log.scrollHeight - log.scrollTop - log.clientHeight < 40
        answer.content += choices?.[0]?.delta?.content ?? ''
        isCut ||= choices?.[0]?.finish_reason === 'length'
        if (usage) answer.about = `${many(usage.completion_tokens, 'token')} in ${took((performance.now() - began) / 1000)}${isCut ? ', cut off at the limit' : ''}`
        redraw()
        if (isAtEnd) log.scrollTop = log.scrollHeight
      }
    } catch (failure) {
      if (running.signal.aborted) answer.about = 'stopped'
      else error = failure.message
    }
    if (!answer.content) { turns.splice(-2); box.value ||= content } // so that it can be sent again
    running = null
    redraw()
  }
  const send = event => {
    event.preventDefault()
    const box = event.target.closest('form').elements.text
    if (!running && box.value.trim()) ask(box.value, box)
  }
  const key = event => { if (event.key === 'Enter' && !event.shiftKey && !event.isComposing) send(event) }
  const clear = () => { turns = []; error = ''; redraw() }
  return ({ model }) => {
    name = model
    const example = JSON.stringify({ model, messages: [{ role: 'user', content: 'Hello' }] })
    return html`<section class="try chat" aria-label="Chat"><h3>Chat</h3><ol role="log" aria-busy=${!!running}>${turns.map(Turn)}</ol>
      <div aria-live="polite">${error && html`<p class="bad">✕ ${error}</p>`}</div>
      <form class="words" .onsubmit=${send}><textarea name="text" rows="2" aria-label="Message" placeholder="Message" .onkeydown=${key}></textarea>
        <p class="buttons">${running ? html`<button type="button" class="main" .onclick=${event => { event.preventDefault(); running.abort() }}>Stop</button>` : html`<button type="submit" class="main">Send</button>`}
          ${turns.length > 0 && !running && html`<button type="button" class="more" .onclick=${clear}>New chat</button>`}</p></form>
      ${Command({ text: `curl ${location.origin}/v1/chat/completions ${WITH_KEY}-d ${quoted(example)}` })}</section>`
  }
})
