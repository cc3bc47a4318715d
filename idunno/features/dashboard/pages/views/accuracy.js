// A tracked model's accuracy, or its errors, on the newest days with labels.
import { html } from '../dom.js'
import { Command, count, many } from '../ui.js'

const DAYS_SHOWN = 14
const rounded = x => x === null ? '–' : Number(x.toPrecision(4))
const SCORES = {
  classification: [['Correct', day => `${(100 * day.accuracy).toFixed(1)} %`]],
  regression: [['MAE', day => rounded(day.mae)], ['RMSE', day => rounded(day.rmse)], ['No prediction', day => count(day.unanswered)]],
}

export function Accuracy({ model, task, days, tracking }) {
  const title = task === 'regression' ? 'Error' : 'Accuracy', scores = SCORES[task]
  const Day = day => html`<tr><td>${day.day}</td>${day.version > 0 && html`<td>v${day.version}</td>`}<td class="n">${count(day.rows)}</td>${scores.map(([, of]) => html`<td class="n">${of(day)}</td>`)}</tr>`
  return html`<section class="accuracy" aria-label=${title}><h3>${title}</h3>
    ${days.length ? html`<table><thead><tr><th scope="col">Day</th>${days[0].version > 0 && html`<th scope="col">Version</th>`}<th scope="col" class="n">Labels</th>${scores.map(([name]) => html`<th scope="col" class="n">${name}</th>`)}</tr></thead>
      <tbody>${days.slice(0, DAYS_SHOWN).map(Day)}</tbody></table>` : Command({ text: `idunno feedback ${model} labels.csv` })}
    <p class="note">${days.length ? 'By the day of the prediction, in UTC.' : 'No labels yet.'} Predictions are kept for ${many(tracking.days, 'day')}.</p></section>`
}
