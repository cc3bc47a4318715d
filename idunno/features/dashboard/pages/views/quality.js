// A model's last days: whether it was asked or answered otherwise than before, and in which column.
import { html } from '../dom.js'
import { State, many, percent } from '../ui.js'

const figure = x => Number(x.toPrecision(4))

function Day({ day, version, rows, compared, differences }, isFirst) {
  const verdict = differences.length ? State('differs') : html`<span class="quiet">${compared ? 'as before' : isFirst ? 'the first day' : 'too few rows'}</span>`
  return html`<li><p><span>${day}</span><span class="quiet">v${version}, ${many(rows, 'row')}</span>${verdict}</p>
    ${differences.slice(0, 5).map(({ column, side, how }) => html`<p class="how"><b>${column}</b> <span class="quiet">(${side})</span>: ${how.replaceAll(' %', '\u00a0%')}</p>`)}
    ${differences.length > 5 && html`<p class="how quiet">and ${many(differences.length - 5, 'more column')}</p>`}</li>`
}

function Column({ column, side, missing, low, median, high, labels }) {
  const said = [low !== null && `${figure(low)} to ${figure(high)}, median ${figure(median)}`,
    Object.entries(labels).sort((a, b) => b[1] - a[1]).slice(0, 4).map(([label, share]) => `“${label}” ${percent(share)}`).join(', '), missing > 0 && `${percent(missing)} missing`]
  return html`<dt>${side === 'answer' && '→ '}${column}</dt><dd>${said.filter(Boolean).join('; ') || 'many different texts'}</dd>`
}

export function Quality({ days, columns, unreachable }) {
  return html`<section class="quality" aria-label="Asked and answered"><h3>Asked and answered</h3>
    ${!days.length ? html`<p class="note">Nothing in the last week. From its second day on, you see here when a column changes.</p>`
      : html`<ul>${days.map(day => Day(day, day.day === days.at(-1).day))}</ul><details><summary>The columns on ${days[0].day}</summary><dl>${columns.map(Column)}</dl></details>`}
    ${days.length > 0 && unreachable.length > 0 && html`<p class="note">Without the rows of ${unreachable.join(', ')}.</p>`}</section>`
}
