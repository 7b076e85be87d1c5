// The page of a job. It draws _report/job_progress_data.py and _report/job_report_data.py, and computes no results.

import {Link, view} from "./address.js";
import {get} from "./asking.js";
import {Figure, Searches} from "./job_figures.js";
import {WrittenTable} from "./job_tables.js";
import {State, nameOf} from "./jobs.js";
import {server} from "./runs.js";
import {html, isDark, useEffect, useMemo, useRef, useState, withCode} from "./view.js";

const POLL = 500; // milliseconds
const REST = 3; // building a report takes a core from the running job, so it is followed by a pause this many times as long

export function Job({path}) {
  const job = server.jobs.get(path);
  const isUnfinished = job?.state && job.state !== "finished";
  const {report, error, checked} = useReport(path);
  // The page is drawn again whenever runs arrive, and a report has hundreds of links.
  const answer = useMemo(() => report && html`<${Report} ...${{report, path}} />`, [report, view.search, isDark()]);
  if (!job && server.looked) return html`<p class="nothing">There is no study, sweep or search of regimes in ${nameOf(path)}.</p>`;
  return html`
    <main class="job">
      <div class="state">
        <h2>${nameOf(path)}</h2>
        ${job && html`<${State} job=${job} />`}
        ${job?.kind !== "regimes" && html`<${Link} to=${{folder: path}}>all its runs<//>`}
        ${!checked && html`<span class="quiet" role="status">${report ? "Checking the runs …" : "Reading the runs …"}</span>`}
      </div>
      ${isUnfinished && html`<${Progress} job=${job} />`}
      ${error && html`<p class="wrong" role="status">${report && "This report may be out of date. "}${error}</p>`}
      ${isUnfinished && answer && html`<h3>Results so far</h3>`}
      ${answer}
    </main>
  `;
}

/** The stored report at once, and then the current one whenever the job's runs change. See job_routes.py. */
function useReport(path) {
  const [found, setFound] = useState(server.report ? {...server.report.jobs[path], checked: true} : {});
  const isOpen = useRef(true);

  async function load(which) {
    const checked = which === "current";
    try {
      const report = await get(`api/report/${which}?path=${encodeURIComponent(path)}`);
      const text = JSON.stringify(report);
      setFound((before) => ({text, checked, report: text === before.text ? before.report : report}));
    } catch (error) {
      setFound((before) => ({...before, checked, error: error.message}));
    }
  }

  async function follow() {
    await load("stored");
    let version = null;
    let due = 0;
    while (isOpen.current) {
      await new Promise((resume) => setTimeout(resume, POLL));
      const job = server.jobs.get(path);
      const began = performance.now();
      if (!server.connected) version = null;
      else if (isOpen.current && job && job.version !== version && (began >= due || job.state === "finished")) {
        version = job.version;
        await load("current");
        due = began + (1 + REST) * (performance.now() - began);
      }
    }
  }

  useEffect(() => {
    if (!server.report) follow();
    return () => (isOpen.current = false);
  }, []);
  return found;
}

function Progress({job}) {
  const [columns, ...rows] = job.methods;
  return html`
    <section aria-label="progress">
      ${job.error && html`<pre class="said wrong">${job.error}</pre>`}
      ${["stopped", "killed"].includes(job.state) && html`<p>Repeat its command to continue. Finished runs are kept.</p>`}
      ${columns && html`<${WrittenTable} table=${{columns, rows}} />`}
    </section>
  `;
}

function Report({report, path}) {
  const searches = report.figures.filter((figure) => figure.kind === "search");
  const figures = report.figures.filter((figure) => figure.kind !== "search");
  // Further grids of curves would push the chosen values far down the page.
  const folded = figures.slice(1).filter((figure) => figure.kind === "curves" && figure.charts.length > 2);
  return html`
    <p class="verdict">${report.verdict}</p>
    ${report.cautions.map((text) => html`<p class="caution">${withCode(text)}</p>`)}
    <div class="results">
      ${report.table && html`<${WrittenTable} table=${report.table} path=${path} />`}
      ${figures.filter((figure) => !folded.includes(figure)).map((figure) => html`<${Figure} figure=${figure} />`)}
      ${report.tables.map((table) => html`<${WrittenTable} ...${{table, path}} />`)}
    </div>
    ${searches.length > 0 && html`<${Searches} searches=${searches} />`}
    ${report.notes.length + report.details.length + folded.length > 0 && html`<h3>Details</h3>`}
    ${report.notes.map((text) => html`<p>${withCode(text)}</p>`)}
    ${report.details.map((table) => html`
      <details><summary>${table.title}</summary><${WrittenTable} table=${{...table, title: ""}} path=${path} /></details>
    `)}
    ${folded.map((figure) => html`<details><summary>${figure.title}</summary><${Figure} figure=${figure} /></details>`)}
  `;
}
