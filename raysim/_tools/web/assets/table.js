// The table of runs: status, results, and the fields in which they differ.

import {show, view} from "./address.js";
import {differing, short, worded} from "./fields.js";
import {placeOf, rankedBy, sweepOf} from "./folders.js";
import {duration, shown, whole} from "./numbers.js";
import {metric as described, silence, timeLeft} from "./runs.js";
import {Component, html} from "./view.js";

const PAGE = 100; // rows per page
const FIELDS = 30; // columns for differing fields; one more names the rest
const SILENT = 300; // seconds after which a silent run is marked

/**
 * The columns of the table, with their names, sort keys and content. A line is one run, or a group of runs that differ
 * only in their seed. A column is {name, title, value(line)}, optionally with cell(line) and number. A run's data come
 * from `RunTableEntry.row` in _tools/web/index/run_entry.py.
 */
export function columns(runs, chosen) {
  const metric = described(chosen);
  const has = (name) => runs.some((run) => run.metrics[name]);
  const cost = (name, title) => has(name) && {name, title, number: true, metric: name, ...spent(name)};
  const differ = differing(runs);
  const fields = differ.filter((field) => field !== "rule" && !(view.group && field === "seed"));
  const rule = {name: "rule", title: "rule", value: (line) => worded(line.runs[0].config.rule)};
  const ranked = rankedBy(runs);
  const rank = {name: "rank", title: "rank", number: true, value: (line) => placeOf(line.runs[0]).rank};
  const result = {...rank, name: "result", title: "result", cell: (line) => placeOf(line.runs[0]).text};
  const names = short(fields);
  const left = {name: "left", title: "time left", number: true, value: longest, cell: (line) => duration(longest(line))};
  const others = fields.slice(FIELDS);
  const more = {name: "more", title: `${others.length} more fields differ`, field: others.join(", "), value: () => ""};
  const own = {number: true, best: metric.mode, metric: chosen};
  return [
    {name: "name", title: "run", value: (line) => line.name, cell: named},
    ranked && {...rank, field: `in its sweep, by ${described(ranked).label}`},
    ranked && {...result, field: `${described(ranked).label} of its configuration, as in the sweep's table`},
    {name: "status", title: "status", value: (line) => line.runs[0].status, cell: status},
    {name: "round", title: "round", number: true, value: (line) => least(line, "round"), cell: rounds},
    runs.some((run) => run.status === "running") && left,
    metric.mode && {name: "best", title: `best ${metric.label}`, ...own, ...measured(chosen, "best")},
    {name: "last", title: metric.mode ? "last" : `last ${metric.label}`, ...own, ...measured(chosen, "last")},
    cost("tokens_seen", "tokens"),
    cost("bits_up", "uplink"),
    cost("seconds", "seconds"),
    cost("sim_seconds", "simulated"),
    differ.includes("rule") && rule,
    ...fields.slice(0, FIELDS).map((field) => ({name: field, title: names[field], field, value: ofField(field)})),
    others.length > 0 && more,
    !differ.includes("rule") && rule,
  ].filter(Boolean);
}

const ofField = (field) => (line) => line.runs[0].config[field];
const least = (line, fact) => Math.min(...line.runs.map((run) => run[fact] ?? 0));
const longest = (line) => line.runs.map(timeLeft).reduce((a, b) => (b > (a ?? -1) ? b : a), undefined);

/** `which` is "last" or "best". */
function measured(name, which) {
  const value = (line) => line.result.metrics[name]?.[which];
  return {value, cell: (line) => line.result.metrics[name]?.texts[which] ?? shown(described(name), value(line))};
}

/** A cost, without its spread over seeds. */
function spent(name) {
  const {value} = measured(name, "last");
  return {value, cell: (line) => shown(described(name), value(line))};
}

function named(line) {
  const count = view.group && html`<span class="count" title="runs with different seeds">n = ${line.runs.length}</span>`;
  const open = (event) => {
    event.preventDefault();
    show({run: view.run === line.runs[0].path ? "" : line.runs[0].path}, true);
  };
  return html`<a href="#run=${encodeURIComponent(line.runs[0].path)}" onClick=${open}>${line.name}</a>${count}`;
}

function status(line) {
  const all = [...new Set(line.runs.map((run) => run.status))];
  const run = line.runs.find((each) => each.message) ?? line.runs[0];
  const silent = run.status === "running" && silence(run) > SILENT && `silent for ${duration(silence(run))}`;
  const message = run.message && html`<span class="message" title=${run.message}>${run.message}</span>`;
  return html`${all.map((word) => html`<span class="status ${word}">${word}</span> `)}${silent || message}`;
}

function rounds(line) {
  const [round, all] = [least(line, "round"), line.runs[0].rounds];
  return all ? `${whole(round)} / ${whole(all)}` : whole(round);
}

/** When a line last changed. Running ones count as equal, so that they keep their places. */
const latest = (line) => Math.max(...line.runs.map((run) => (run.status === "running" ? Infinity : run.changed)));

/**
 * The default order: the latest first, but the trials of a sweep together, with the best first. In a sweep with
 * variants, the winners of all variants come first, then all that are second, and so on.
 */
function inUsualOrder(lines) {
  const home = (line) => (line.runs[0].kind === "trial" ? `sweep ${sweepOf(line.runs[0])}` : `run ${line.id}`);
  const homes = new Map();
  for (const line of lines) {
    if (!homes.has(home(line))) homes.set(home(line), {changed: -Infinity, lines: []});
    const own = homes.get(home(line));
    own.changed = Math.max(own.changed, latest(line));
    own.lines.push({line, ...placeOf(line.runs[0]), run: line.runs[0]});
  }
  const ascending = (a, b) => (a ?? Infinity) - (b ?? Infinity) || 0;
  const better = (a, b) =>
    ascending(a.rank, b.rank) || ascending(a.score, b.score) || a.run.folder.localeCompare(b.run.folder) ||
    ascending(a.run.trial, b.run.trial) || ascending(a.run.config.seed, b.run.config.seed);
  const latestFirst = [...homes.values()].sort((a, b) => ascending(b.changed, a.changed));
  return latestFirst.flatMap((own) => own.lines.sort(better).map(({line}) => line));
}

/** Sort lines as chosen in the view. */
export function sorted(lines, columns) {
  const column = columns.find(({name}) => name === view.sort);
  if (!column) return inUsualOrder(lines);
  const direction = view.up ? 1 : -1;
  const known = (value) => value !== undefined && value !== null && !Number.isNaN(value);
  const order = (a, b) => {
    if (!known(a.key) || !known(b.key)) return known(b.key) - known(a.key); // missing values come last
    if (typeof a.key === "number" && typeof b.key === "number") return direction * (a.key - b.key);
    return direction * String(a.key).localeCompare(String(b.key), "en", {numeric: true});
  };
  return lines.map((line) => ({line, key: column.value(line)})).sort(order).map(({line}) => line);
}

/** The table. `lit` is the line below the pointer, here or in a chart; `light` sets it. */
export function Table({lines, columns, looks, lit, light}) {
  const pages = Math.ceil(lines.length / PAGE);
  const page = Math.min(view.page, Math.max(0, pages - 1));
  const some = lines.slice(page * PAGE, (page + 1) * PAGE);
  const ticked = new Set(view.ticked);
  const sort = ({name, best}) => show({sort: name, up: view.sort === name ? !view.up : best !== "max", page: 0});
  const heads = columns.map((column) => column.title).join();
  const minute = Math.floor(Date.now() / 60000);
  const state = (line) => {
    const colour = line.runs.map((run) => looks.get(run.path)?.colour).find(Boolean);
    const own = {lit: lit === line.id, ticked: line.runs.every((run) => ticked.has(run.path)), colour};
    const time = line.runs[0].status === "running" && minute;
    const {rank, text} = placeOf(line.runs[0]);
    return {...own, told: [own.lit, own.ticked, colour, line.name, line.runs.length, rank, text, time, view.run, heads].join()};
  };
  const allTicked = some.length > 0 && some.every((line) => line.runs.every((run) => ticked.has(run.path)));
  return html`
    <div class="scrolled runs" tabindex="0" role="region" aria-label="runs">
      <table>
        <thead>
          <tr>
            <th class="tick">
              <input type="checkbox" aria-label="tick all of this page" checked=${allTicked}
                onChange=${(event) => tick(some, event.target.checked)} />
            </th>
            ${columns.map((column) => html`<${Heading} key=${column.name} column=${column} sort=${sort} />`)}
          </tr>
        </thead>
        <tbody>
          ${some.map((line) => html`<${Row} key=${line.id} ...${{line, columns, light}} ...${state(line)} />`)}
        </tbody>
      </table>
    </div>
    ${pages > 1 && html`<${Pages} ...${{page, pages, number: lines.length}} />`}
  `;
}

function Heading({column, sort}) {
  const now = view.sort === column.name;
  const order = now ? (view.up ? "ascending" : "descending") : "none";
  return html`
    <th class=${column.number ? "number" : ""} aria-sort=${order} title=${column.field ?? column.metric ?? column.title}>
      <button onClick=${() => sort(column)}>${column.title}${now && (view.up ? " ↑" : " ↓")}</button>
    </th>
  `;
}

/** A line, redrawn only after a change: there may be a hundred. */
class Row extends Component {
  shouldComponentUpdate(next) {
    const {told, line} = this.props;
    return next.told !== told || next.line.result !== line.result || next.line.runs.some((run, i) => run !== line.runs[i]);
  }

  render({line, columns, colour, lit, light, ticked}) {
    const cell = (column) => (column.cell ? column.cell(line) : worded(column.value(line)));
    return html`
      <tr class=${lit ? "lit" : ""} data-run=${line.id} onMouseEnter=${() => light(line.id)} onMouseLeave=${() => light(null)}>
        <td class="tick">
          <input type="checkbox" aria-label=${`tick ${line.name}`} checked=${ticked} onChange=${(event) => tick([line], event.target.checked)} />
          <span class="mark" style=${{background: colour ?? "transparent"}}></span>
        </td>
        ${columns.map((column) => html`<td key=${column.name} class=${column.number ? "number" : ""}>${cell(column)}</td>`)}
      </tr>
    `;
  }
}

function tick(lines, on) {
  const paths = new Set(lines.flatMap((line) => line.runs.map((run) => run.path)));
  const others = view.ticked.filter((path) => !paths.has(path));
  show({ticked: on ? [...others, ...paths] : others});
}

function Pages({page, pages, number}) {
  const to = (next) => show({page: next});
  return html`
    <nav class="pages" aria-label="pages of the table">
      <button disabled=${page === 0} onClick=${() => to(page - 1)}>previous</button>
      <span>${page * PAGE + 1} to ${Math.min(number, (page + 1) * PAGE)} of ${whole(number)}</span>
      <button disabled=${page === pages - 1} onClick=${() => to(page + 1)}>next</button>
    </nav>
  `;
}
