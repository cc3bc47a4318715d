// Deploy by dropping a file or a folder anywhere; an image or a table goes to the model that is open.
import { html, part } from './dom.js'
import { upload } from './store.js'
import { State, Bar, bytes, many, percent } from './ui.js'
import { ofDrop, ofFiles } from './upload.js'
import { Ring } from './ring.js'
import { tableTarget } from './views/score.js'
import { imageTarget } from './views/try.js'

const nameOf = ({ name, files }) => (files ? name : name.replace(/\.[a-z0-9]+$/i, '')).toLowerCase().replace(/[^a-z0-9._-]+/g, '-').slice(0, 63).replace(/^[-._]+|[-._]+$/g, '') || 'model'
const hasFiles = event => [...event.dataTransfer?.types || []].includes('Files')
const deployer = { start: null }

// A file chooser, as an alternative to dragging.
export function Choose(text) {
  const take = event => { if (event.target.files[0]) deployer.start(ofFiles([...event.target.files])); event.target.value = '' }
  return html`<label class="choose"><input type="file" multiple .onchange=${take}><span>${text}</span></label>`
}

function Target({ members, may, you }) {
  const [title, more] = imageTarget.current ? ['Drop to try', 'or a model, to deploy it'] : tableTarget.current ? ['Drop a table to score', 'or a model, to deploy it'] : may ? ['Drop to deploy', `on ${members.filter(m => m.state === 'active').length} machines`] : you.name ? ['Readers cannot deploy', 'ask an admin'] : ['Sign in to deploy', 'idunno dashboard']
  return html`<div class="over">${Ring({ members: members.map(m => ({ ...m, load: 1 })), size: 380, hub: html`<b>${title}</b><span>${more}</span>` })}</div>`
}

export const Drop = part((redraw, signal) => {
  let over = 0, pending = null, name = '', sent = null, error = '', done = null, sending = null, keepOwner = false
  const dialog = () => document.getElementById('deploy'), close = () => dialog().close()

  deployer.start = chosen => {
    [pending, name, sent, done, error, keepOwner] = [chosen, nameOf(chosen), null, null, '', false]
    redraw()
    if (!dialog().open) dialog().showModal()
  }

  const enter = by => event => { if (hasFiles(event)) { over = Math.max(0, over + by); redraw() } }
  const drop = async event => {
    if (!hasFiles(event)) return
    event.preventDefault()
    over = 0
    redraw()
    if (!event.dataTransfer.files.length) return
    const dropped = await ofDrop(event.dataTransfer)
    if (imageTarget.current && (imageTarget.takesAudio ? dropped.isAudio : dropped.isImage)) imageTarget.current(dropped.body)
    else if (dropped.isTable && tableTarget.current) tableTarget.current(dropped)
    else deployer.start(dropped)
  }
  addEventListener('dragenter', enter(1), { signal })
  addEventListener('dragleave', enter(-1), { signal })
  addEventListener('dragover', event => { if (hasFiles(event)) event.preventDefault() }, { signal })
  addEventListener('drop', drop, { signal })

  const rename = event => { name = event.target.value; redraw() }
  const deploy = async event => {
    event.preventDefault()
    const good = /^[a-z0-9][a-z0-9._-]{0,62}$/.test(name), mine = pending
    error = !good ? 'Use up to 63 lowercase letters, digits, dots and dashes.'
      : pending.problem && `${pending.problem}: use idunno deploy ${name} PATH.`
    sent = error ? null : 0
    redraw()
    if (error) return
    const progress = share => { if (mine === pending) { sent = share; redraw() } }
    sending = new AbortController()
    const response = await upload(`/api/deploy/${encodeURIComponent(name)}`, { ...pending.args, keep_owner: keepOwner }, pending.body, progress, sending.signal).catch(problem => ({ error: problem.message }))
    if (mine !== pending) return
    sent = null
    error = response.error || ''
    done = response.error ? null : response
    redraw()
  }

  const cancel = () => { if (sent < 1) sending?.abort() } // a completed upload is deployed

  const Hint = models => html`<h2 id="deploy-title">${pending.name} is ${pending.isImage ? 'an image' : 'a table'}</h2><p>Open a model that accepts ${pending.isImage ? 'images' : 'tables'}, then drop it there.</p>
    <ul class="takers">${models.filter(m => !m.takes_pictures === !pending.isImage).slice(0, 8).map(m => html`<li><a href="#/models/${encodeURIComponent(m.model)}" .onclick=${close}>${m.model}</a></li>`)}</ul>
    <p class="actions"><button type="button" .onclick=${close}>Close</button></p>`

  const Done = () => html`<h2 id="deploy-title">${done.model} is deployed</h2><p>${State('deployed', `version ${done.version}`)} on ${done.workers.join(', ')} after ${done.seconds.toFixed(1)} s.</p>
    ${done.previous_owner && done.previous_owner !== done.owner && html`<p class="note">It has passed from ${done.previous_owner} to you. A rollback returns it.</p>`}
    <p class="actions"><button type="button" .onclick=${close}>Close</button><a class="main" href="#/models/${encodeURIComponent(done.model)}" .onclick=${close}>Try it</a></p>`

  const Form = (may, you, scheduler, old) => html`<form .onsubmit=${deploy}><h2 id="deploy-title">Deploy ${pending.name}</h2>
    <label class="field"><span>Name</span><input .value=${name} .oninput=${rename} required autocomplete="off" spellcheck="false"></label>
    <p class="note">${!you.name ? 'Sign in to deploy: idunno dashboard prints a link.' : !may ? 'You are signed in as a reader: ask an admin to deploy.' : !scheduler ? 'The cluster has no scheduler, so nothing can be deployed now.' : old ? `Replaces version ${old.version}${old.state === 'deployed' ? ', which serves until the new one is ready' : ''}.` : `A new model, ${pending.files ? `${many(pending.files, 'file')}, ` : ''}${bytes(pending.size)}.`}</p>
    ${old && you.role === 'admin' && old.owner !== you.name && !old.co_owners.length && html`<p class="note"><label><input type="checkbox" .checked=${keepOwner} .onchange=${event => { keepOwner = event.target.checked }}> Leave it to its owner, ${old.owner}. Otherwise it becomes yours.</label></p>`}
    ${error && html`<p class="bad" role="alert">✕ ${error}</p>`}
    ${sent !== null && html`<p class="sent">${Bar({ value: sent, label: 'sent' })}</p>`}
    <p class="actions"><button type="button" .onclick=${close}>Cancel</button>
      <button type="submit" class="main" disabled=${sent !== null || !may || !scheduler}>${sent === null ? 'Deploy' : sent < 1 ? `Uploading, ${percent(sent)}` : 'Loading on workers…'}</button></p></form>`

  return ({ data: { members, models, status, you } }) => {
    const may = you.role !== 'reader'
    return html`${over > 0 && Target({ members, may, you })}<dialog id="deploy" aria-labelledby="deploy-title" .onclose=${cancel}>
      ${pending && (pending.isImage || pending.isTable ? Hint(models) : done ? Done() : Form(may, you, status.scheduler, models.find(m => m.model === name)))}</dialog>`
  }
})
