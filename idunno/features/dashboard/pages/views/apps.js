// Web apps with the links that work in this browser, or with what is missing.
import { html, list } from '../dom.js'
import { State, isFailing, isLocal, many, wakesIn, withCode } from '../ui.js'

const PORTS_SHOWN = 3
const isOnNode = location.protocol === 'http:' && isLocal(location.host)

const Link = (url, note) => html`<li><a href=${url} target="_blank" rel="noopener noreferrer">${url}</a> <span class="quiet">${note}</span></li>`
const Missing = (text, tone = 'quiet') => html`<li class=${tone}>${withCode(text)}</li>`

function Host({ host, url, state, error, public: isPublic }) {
  const access = isPublic ? 'public' : 'needs a key'
  if (!url) return Link(`https://${host}/`, `${access}; only through a load balancer with its certificate`)
  return state === 'ready' ? Link(`${url}/`, access) : Missing(`${host} has no certificate: ${error || 'it is being ordered'}`, 'warn')
}

const Port = url => isOnNode || !isLocal(new URL(url).host) ? Link(`${url}/`, 'its own port') : Missing(`${url}/ only on a node's machine`)

// `ports` are the URLs of the app's own ports.
export function Addresses({ model, state, hosts }, ports = []) {
  const hasLink = hosts.some(host => host.url && host.state === 'ready')
  return html`<ul class="addresses" aria-label="Addresses of ${model}">${hosts.map(Host)}
    ${ports.slice(0, PORTS_SHOWN).map(Port)}
    ${ports.length > PORTS_SHOWN && Missing(`and ${many(ports.length - PORTS_SHOWN, 'more port')}`)}
    ${isOnNode && model.split('.').every(Boolean) && Link(`http://${model.toLowerCase()}.localhost:${location.port || 80}/`, 'on this machine')}
    ${!hasLink && (isOnNode ? Link(`${location.origin}/web/${model}/`, '') : Missing(`Programs with a key call \`${location.origin}/web/${model}/\`.`))}
    ${!isOnNode && !hosts.length && state === 'deployed' && Missing(`A browser needs a host name. An admin gives one to all apps with \`idunno domain set\`, or to this one with \`idunno config ${model} --host HOST\`.`)}</ul>`
}

const Unusual = m => m.stopped ? State('stopped') : m.state !== 'deployed' ? State(m.state) : isFailing(m) ? State('failing') : m.asleep && State('asleep', m.wake_s ? `asleep, ${wakesIn(m)}` : 'asleep')

export function Apps(models) {
  const apps = models.filter(m => m.runtime === 'web')
  const Row = m => html`<dt><a href="#/models/${encodeURIComponent(m.model)}">${m.model}</a> ${Unusual(m)}</dt><dd>${Addresses(m)}</dd>`
  return apps.length > 0 && html`<section class="apps"><h2>${many(apps.length, 'web app')}</h2><dl>${list(apps, m => m.model, Row)}</dl></section>`
}
