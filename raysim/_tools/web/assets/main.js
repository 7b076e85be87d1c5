// The page: the table of runs, details, charts, and the pages for jobs, new runs and the cluster.

import {onView, show, showTyped, view} from "./address.js";
import {get} from "./asking.js";
import {Charts, drawingOf, usualOf} from "./charts.js";
import {Cluster} from "./cluster.js";
import {Compare} from "./compare.js";
import {onCurves} from "./curves.js";
import {Details, Folder} from "./details.js";
import {differing, filter, linesOf} from "./fields.js";
import {foldersOf, isFolded, rankedBy, runsIn, titled} from "./folders.js";
import {Job} from "./job.js";
import {Jobs, ROOT, jobsAt} from "./jobs.js";
import {whole} from "./numbers.js";
import {follow, metric, runs, server} from "./runs.js";
import {Start} from "./start.js";
import {Table, columns, sorted} from "./table.js";
import {html, isDark, render, useEffect, useState} from "./view.js";

function App() {
  useKeys();
  return html`
    <${Head} />
    ${view.tab === "start" && !server.report && html`<${Start} cluster=${server.cluster} />`}
    ${view.tab === "cluster" && server.cluster && html`<${Cluster} />`}
    ${view.tab === "runs" && view.job && html`<${Job} key=${view.job} path=${view.job === ROOT ? "" : view.job} />`}
    ${view.tab === "runs" && !view.job && html`<${Runs} />`}
  `;
}

function Runs() {
  const [lit, light] = useState(null);
  const all = [...runs.values()].filter((run) => run.kind !== "regimes");
  const folders = foldersOf([...runs.values()]);
  const {here, tuning, folded} = runsToList(all);
  const {runPasses, linePasses, unclear} = filter(view.filter, here);
  const passed = linesOf(here.filter(runPasses), view.group, view.folder).filter(linePasses);
  const found = passed.flatMap((line) => line.runs);
  const names = [...new Set(here.flatMap((run) => Object.keys(run.metrics)))].sort();
  const usual = usualOf(here, names);
  const ranked = rankedBy(here);
  const first = names.includes(ranked) && metric(ranked).mode ? ranked : usual[0]; // costs have their own columns
  const chosen = names.includes(view.metric) ? view.metric : (first ?? "loss");
  const heads = columns(found, chosen);
  const ticked = new Set(view.ticked);
  const tickedRuns = all.filter((run) => ticked.has(run.path));
  const [lines, tickedLines] = [passed, linesOf(tickedRuns, view.group, view.folder)].map((some) => sorted(some, heads));
  const drawing = drawingOf(tickedRuns.length ? tickedLines : lines, tickedRuns.length, names);
  const open = runs.get(view.run);
  const collection = view.only.length ? 0 : collectionOf(view.folder);
  const jobs = jobsAt(view.folder);
  return html`
    <main>
      ${jobs.length > 0 && html`<${Jobs} jobs=${jobs} />`}
      <${Search} ...${{folders, names, chosen, unclear, folded}} found=${found.length} all=${here.length} />
      ${here.length > 0 && html`<${Table} ...${{lines, lit, light}} columns=${heads} looks=${drawing.looks} />`}
      ${[...tuning].map(([folder, trials]) => html`<${Tuning} key=${folder} ...${{folder, trials}} />`)}
      ${!here.length && !collection && !(jobs.length && server.looked) && html`<${Nothing} />`}
      ${open && html`<${Details} key=${open.path} run=${open} runs=${groupOf(open, lines)} fields=${differing(besides(open, all))} />`}
      ${collection > 0 && html`<${Folder} key=${view.folder} path=${view.folder} changed=${collection} />`}
      ${here.length > 0 && html`<${Charts} ...${{drawing, names, usual, lit, light}} />`}
      <${Compare} lines=${tickedLines} />
    </main>
  `;
}

/**
 * The runs of the view; see `runsIn`. Those of a job are left out, unless the user searches for them or has chosen them.
 *
 * @returns also `folded`, whether there are such runs.
 */
function runsToList(all) {
  if (view.only.length) return {here: view.only.map((path) => runs.get(path)).filter(Boolean), tuning: [], folded: false};
  const inFolder = runsIn(all, view.folder);
  const folded = !view.filter && inFolder.here.some((run) => isFolded(run, view.folder));
  if (view.unfold || !folded) return {...inFolder, folded};
  const chosen = new Set([...view.ticked, view.run]);
  return {...runsIn(all.filter((run) => chosen.has(run.path) || !isFolded(run, view.folder)), view.folder), folded};
}

/** All runs in the same line of the table. */
const groupOf = (run, lines) => lines.find((line) => line.runs.includes(run))?.runs ?? [run];

/** The runs in a run's folder, such as those of its study. */
const besides = (run, all) => all.filter((other) => other.folder === run.folder);

/** A link to the trials that tuned a study, which the table leaves out. */
function Tuning({folder, trials}) {
  const open = (event) => {
    event.preventDefault();
    show({folder, page: 0}, true);
  };
  return html`
    <p class="quiet tuning">
      ${whole(trials)} tuning run${trials === 1 ? " is" : "s are"} in <a href=${`#folder=${encodeURIComponent(folder)}`} onClick=${open}>${folder}</a>
    </p>
  `;
}

/** When a sweep or probe of regimes in a folder last changed; 0 if there is none. */
function collectionOf(folder) {
  const own = [...runs.values()].filter((run) => (run.kind === "trial" ? run.folder : run.kind === "regimes" && run.path) === folder);
  return folder ? own.reduce((latest, run) => Math.max(latest, run.changed), 0) : 0;
}

function Head() {
  const tab = (name, title) => html`
    <a href=${`#tab=${name}`} aria-current=${view.tab === name && !view.job ? "page" : undefined}
      onClick=${(event) => (event.preventDefault(), show({tab: name, job: "", search: "", only: []}, true))}>${title}</a>
  `;
  return html`
    <header>
      <h1>raysim</h1>
      <nav aria-label="pages">
        ${tab("runs", "runs")} ${!server.report && tab("start", "new run")} ${server.cluster && tab("cluster", "cluster")}
      </nav>
      <span class="quiet folder">folder: ${server.root}</span>
      ${!server.connected && html`<span class="wrong" role="status">The server does not answer. The data may be out of date.</span>`}
      ${server.trouble && html`<span class="wrong" role="status">${server.trouble}</span>`}
      <button class="theme" onClick=${() => setTheme(isDark() ? "light" : "dark")}>${isDark() ? "light" : "dark"}</button>
    </header>
  `;
}

function Search({folders, names, chosen, unclear, folded, found, all}) {
  const choose = (name, more) => (event) => show({[name]: event.target.value, page: 0, ...more});
  return html`
    <form class="search" role="search" onSubmit=${(event) => event.preventDefault()}>
      <input id="filter" type="search" value=${view.filter} onInput=${(event) => showTyped({filter: event.target.value, page: 0})}
        placeholder="words, or local.optimizer.lr>0.1 ( / )" aria-label="filter runs" />
      <span class=${unclear ? "wrong" : "quiet"} role="status">
        ${unclear || (found === all ? `${whole(all)} ${folded && !view.unfold ? "other " : ""}run${all === 1 ? "" : "s"}` : `${found} of ${all} runs`)}
      </span>
      ${folders.length > 0 && html`
        <label>in <select name="folder" onChange=${choose("folder", {only: []})}>
          <option value="" selected=${!view.folder}>all folders</option>
          ${folders.map((name) => html`<option value=${name} selected=${name === view.folder}>${titled(name)}</option>`)}
        </select></label>
      `}
      ${names.length > 0 && html`
        <label>by <select name="metric" onChange=${choose("metric")}>
          ${names.map((name) => html`<option value=${name} selected=${name === chosen}>${metric(name).label}</option>`)}
        </select></label>
      `}
      <label title="merge runs that differ only in their seed (g)">
        <input type="checkbox" name="group" checked=${view.group} onChange=${(event) => show({group: event.target.checked, page: 0})} /> group seeds
      </label>
      ${folded && html`
        <label>
          <input type="checkbox" checked=${view.unfold} onChange=${(event) => show({unfold: event.target.checked, page: 0})} /> runs of studies and sweeps
        </label>
      `}
      ${view.only.length > 0 && html`<button type="button" onClick=${() => show({only: []}, true)}>show all runs</button>`}
      ${view.ticked.length > 0 && html`<button type="button" onClick=${() => show({ticked: []})}>untick ${view.ticked.length}</button>`}
    </form>
  `;
}

function Nothing() {
  if (!server.looked) return html`<p class="quiet" role="status">Loading runs …</p>`;
  return html`
    <div class="nothing">
      <p>There are no runs in ${server.root} yet.</p>
      <p class="quiet">Start one under <b>new run</b>, or in a terminal:</p>
      <pre>raysim new && raysim run quickstart.yaml --folder ${server.root}/first</pre>
    </div>
  `;
}

/** "/" selects the filter, "g" groups seeds, Escape closes details. */
function useKeys() {
  useEffect(() => {
    const pressed = (event) => {
      if (event.ctrlKey || event.metaKey || event.altKey) return;
      const writing = event.target.closest("input:not([type=checkbox]), textarea, select");
      if (event.key === "Escape" && view.run) show({run: ""});
      if (writing) return;
      if (event.key === "/") {
        event.preventDefault();
        document.getElementById("filter")?.focus();
      }
      if (event.key === "g") show({group: !view.group, page: 0});
    };
    addEventListener("keydown", pressed);
    return () => removeEventListener("keydown", pressed);
  }, []);
}

const PAUSE = 300; // milliseconds between updates from the server; user actions update at once
let [due, drawn] = [false, 0];

/** Draw the page once for all changes before the next frame. */
function draw() {
  if (due) return;
  due = true;
  requestAnimationFrame(() => {
    [due, drawn] = [false, performance.now()];
    render(html`<${App} />`, document.getElementById("page"));
  });
}

let waiting = 0;
let isStarting = !location.hash;

/** If the served folder is itself a job's, an address without a view opens that job's page. */
function openRootJob() {
  if (!location.hash) show({job: ROOT});
  isStarting = false;
}

function news() {
  if (isStarting && server.jobs.has("")) openRootJob();
  if (server.looked) isStarting = false;
  waiting ||= setTimeout(() => {
    waiting = 0;
    draw();
  }, Math.max(0, drawn + PAUSE - performance.now()));
}

/** The theme is stored in the browser, not in the shared URL. */
function setTheme(theme) {
  localStorage.setItem("theme", theme);
  document.documentElement.dataset.theme = theme;
  draw();
}

document.documentElement.dataset.theme = localStorage.getItem("theme") ?? "";
matchMedia("(prefers-color-scheme: dark)").addEventListener("change", draw);
onView(draw);
onCurves(news);
follow(news);
// A stored report arrives before the server has listed all folders. If this request fails, `news` still opens the job.
if (isStarting && !server.report) get("api/report/stored").then((report) => report && openRootJob(), () => {});
draw();
setInterval(() => document.hidden || draw(), 30000); // updates durations
