// The list of jobs: each study, sweep and search of regimes is one entry. See _tools/web/index/job_list.py.

import {Link} from "./address.js";
import {isIn} from "./folders.js";
import {server} from "./runs.js";
import {html} from "./view.js";

/** The served folder in an address, where "" means that no job is open. */
export const ROOT = ".";

export const nameOf = (path) => path || server.root.split("/").findLast(Boolean);

/** The jobs below a folder or around it: running ones first, and then the latest. */
export function jobsAt(folder) {
  const time = (job) => (job.state === "running" ? Infinity : job.changed);
  const found = [...server.jobs.values()].filter(({path}) => isIn(path, folder) || isIn(folder, path));
  return found.sort((a, b) => time(b) - time(a) || a.path.localeCompare(b.path));
}

export function Jobs({jobs}) {
  return html`
    <ul class="jobs" aria-label="studies and sweeps">
      ${jobs.map((job) => html`
        <li key=${job.path}>
          <div class="state">
            <${Link} to=${{job: job.path || ROOT}}>${nameOf(job.path)}<//>
            <${State} job=${job} />
          </div>
          ${job.verdict && html`<p>${job.verdict}</p>`}
        </li>
      `)}
    </ul>
  `;
}

/** A job's kind and progress. Earlier releases stored no progress. */
export function State({job}) {
  return html`
    <span class="quiet">${job.kind}</span>
    ${job.state && html`
      <span class="status ${job.state}">${job.state}</span>
      ${job.state !== "finished" && html`<${Bar} job=${job} />`}
      <span class="quiet">${job.summary}</span>
    `}
  `;
}

/** A job's share is whole once the runs that it first planned have ended, although a study may take further looks. */
function Bar({job}) {
  if (job.share < 1) return html`<progress key="known" value=${job.share} aria-label="progress"></progress>`;
  return html`${job.state === "running" && html`<progress aria-label="progress"></progress>`}<span>more runs may follow</span>`;
}
