// Why a row has its score: the largest contributions, as bars to both sides of the base value.
import { html, part } from '../dom.js'
import { many } from '../ui.js'

const FEATURES_SHOWN = 10
const sum = pairs => pairs.reduce((all, [, value]) => all + value, 0)
const rounded = x => `${Number(x.toPrecision(4))}`.replace('-', '−')

export const Contributions = part(redraw => {
  let chosen, shownFor
  return ({ row, labels }) => {
    // A model with a score for each class starts with the highest one.
    const classes = row.base_value && typeof row.base_value === 'object' ? Object.keys(row.base_value) : null
    const scoreOf = name => row.base_value[name] + sum(Object.entries(row.contributions[name]))
    if (row !== shownFor) chosen = classes?.reduce((best, name) => scoreOf(name) > scoreOf(best) ? name : best)
    shownFor = row
    const base = Number(classes ? row.base_value[chosen] : row.base_value)
    const all = Object.entries(classes ? row.contributions[chosen] : row.contributions).map(([name, value]) => [name, Number(value)]).sort((a, b) => Math.abs(b[1]) - Math.abs(a[1]))
    const rest = all.slice(FEATURES_SHOWN), shown = rest.length > 1 ? [...all.slice(0, FEATURES_SHOWN), [many(rest.length, 'other'), sum(rest)]] : all
    const largest = Math.max(...shown.map(([, value]) => Math.abs(value))) || 1
    const Feature = ([name, value]) => html`<li class="feature"><span title=${name}>${name}</span>
      <svg viewBox="-1 0 2 1" preserveAspectRatio="none" aria-hidden="true"><rect class=${value < 0 ? 'lowers' : 'raises'} x=${Math.min(0, value / largest)} y=".25" width=${Math.abs(value) / largest} height=".5"></rect><path d="M0 0V1"></path></svg>
      <span class="n">${value > 0 && '+'}${rounded(value)}</span></li>`
    const Total = (name, value) => html`<li class="total"><span>${name}</span><span></span><span class="n">${rounded(value)}</span></li>`
    const choose = event => { chosen = event.target.value; redraw() }
    return html`<section class="contributions" aria-label="Contributions"><h3>Why this score</h3>
      ${classes && html`<select aria-label="Class" .onchange=${choose}>${classes.map(name => html`<option value=${name} .selected=${name === chosen}>${name}</option>`)}</select>`}
      <ul>${Total('Base value', base)}${shown.map(Feature)}${Total('Raw score', base + sum(all))}</ul>
      ${!classes && labels.length === 2 && html`<p class="note">Positive values favour the class ${labels[1]}.</p>`}</section>`
  }
})
