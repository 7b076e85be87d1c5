// The tables of a job's report; see _report/formatted_table.py.

import {Link} from "./address.js";
import {html} from "./view.js";

/** A table whose cells lead to their runs; `path` is the job's folder. */
export function WrittenTable({table, path}) {
  const {title, columns, rows, numbers, keys = 1, sums = 0, groups = [], notes = [], bold = [], underlined = [], runs = []} = table;
  const marks = new Map([...underlined.map((place) => [`${place}`, "unbeaten"]), ...bold.map((place) => [`${place}`, "best"])]);
  const runsOfCell = new Map(runs.map(([i, j, paths]) => [`${i},${j}`, paths]));
  const side = (j) => (numbers && j >= keys ? "number" : "");
  const cell = (text, i, j) => {
    const only = runsOfCell.get(`${i},${j}`)?.map((run) => joinPath(path, run));
    const content = only?.length ? html`<${Link} to=${{folder: path, only}} title="show its runs">${text}<//>` : text;
    return html`<td class="${side(j)} ${marks.get(`${i},${j}`) ?? ""}">${content}</td>`;
  };
  return html`
    <div class="written">
      ${title && html`<h3>${title}</h3>`}
      <div class="scrolled some" tabindex="0">
        <table>
          <thead>
            ${groups.map((_, depth) => html`
              <tr>${mergeHeadings(groups, depth, keys).map(({text, span, j}) => html`<th colspan=${span} class=${text && j >= keys ? "group" : "bare"}>${text}</th>`)}</tr>
            `)}
            <tr>${columns.map((text, j) => html`<th class=${side(j)}>${text}</th>`)}</tr>
          </thead>
          <tbody>
            ${rows.map((row, i) => html`<tr class=${i === rows.length - sums ? "sums" : ""}>${row.map((text, j) => cell(text, i, j))}</tr>`)}
          </tbody>
        </table>
      </div>
      ${notes.length > 0 && html`<p class="quiet">${notes.join(" ")}</p>`}
    </div>
  `;
}

/** A run's path in the served folder. A trial of the job's own sweep is "#TRIAL-SEED". */
const joinPath = (job, run) => (!job || /^#\d+-\d+$/.test(run) ? job + run : `${job}/${run}`);

/** A row of headings, in which neighbours are one if they and all above them are equal. */
function mergeHeadings(groups, depth, keys) {
  const merged = [];
  groups[depth].forEach((text, j) => {
    if (j > keys && groups.slice(0, depth + 1).every((row) => row[j] === row[j - 1])) merged.at(-1).span++;
    else merged.push({text, span: 1, j});
  });
  return merged;
}
