// The jobs and nodes of a cluster.

import {get, post} from "./asking.js";
import {duration, shown} from "./numbers.js";
import {metric} from "./runs.js";
import {ActionButton, html, useEffect, useState} from "./view.js";

const PAUSE = 5000; // milliseconds between two requests

export function Cluster() {
  const [found, setFound] = useState(null);
  const [said, setSaid] = useState("");
  const ask = () => get("api/cluster").then(setFound, (error) => setFound({error: error.message}));
  useEffect(() => {
    ask();
    const timer = setInterval(() => document.hidden || ask(), PAUSE);
    return () => clearInterval(timer);
  }, []);
  if (!found) return html`<p class="quiet">Loading …</p>`;
  if (found.error) return html`<p class="wrong" role="status">${found.error}</p>`;
  const act = (what, id) => {
    setSaid(`${what} ${id} …`);
    return post(`api/cluster/${what}`, {id}).then(({message}) => setSaid(message), (error) => setSaid(error.message)).then(ask);
  };
  // The answer stands below the table. Above, it would move another job's button under the second click of a double click.
  return html`
    <section class="cluster" aria-label="cluster">
      <h2>${found.address}</h2>
      <${Nodes} nodes=${found.nodes} />
      <h3>Jobs${found.waiting > 0 && html` <span class="quiet">${found.waiting} waiting</span>`}</h3>
      ${found.jobs.length ? html`<${Jobs} jobs=${found.jobs} act=${act} />` : html`<p class="quiet">No runs have been submitted yet.</p>`}
      ${said && html`<p role="status">${said}</p>`}
    </section>
  `;
}

function Nodes({nodes}) {
  const part = (used, all) => (all ? `${typeof used === "number" ? Number(used.toFixed(1)) : "?"} of ${all}` : "–");
  const share = (used, all) => (all && typeof used === "number" ? `${Math.round((100 * used) / all)} %` : "–");
  return html`
    <div class="scrolled">
      <table>
        <thead><tr><th>node</th><th>CPUs in use</th><th>GPUs in use</th><th>memory in use</th></tr></thead>
        <tbody>
          ${nodes.map((node) => html`
            <tr class=${node.alive ? "" : "quiet"}>
              <td>${node.name}${!node.alive && " (gone)"}</td>
              <td>${part(node.cpus_used, node.cpus)}</td>
              <td>${part(node.gpus_used, node.gpus)} ${node.gpu_names.join(", ")}</td>
              <td>${share(node.memory_used, node.memory)}</td>
            </tr>
          `)}
        </tbody>
      </table>
    </div>
  `;
}

function Jobs({jobs, act}) {
  const button = (what, id) => html`<${ActionButton} key=${what} act=${() => act(what, id)}>${what}<//>`;
  const goes = (job) => ["RUNNING", "WAITING"].includes(job.state);
  return html`
    <div class="scrolled">
      <table>
        <thead>
          <tr>
            <th>run</th><th>state</th><th class="number">round</th><th class="number">loss</th><th class="number">accuracy</th>
            <th>since</th><th></th>
          </tr>
        </thead>
        <tbody>
          ${jobs.map((job) => html`
            <tr key=${job.id}>
              <td title=${job.folder}>${job.id}</td>
              <td>
                <span class="status ${job.state.toLowerCase()}">${job.state.toLowerCase()}</span>${" "}
                <span class="message" title=${job.error || job.waits}>${job.error || job.waits}</span>
              </td>
              <td class="number">${job.round ?? ""}${job.rounds ? ` / ${job.rounds}` : ""}</td>
              <td class="number">${shown(metric("loss"), job.loss)}</td>
              <td class="number">${shown(metric("accuracy"), job.accuracy)}</td>
              <td>${typeof job.since === "number" ? duration(Date.now() / 1000 - job.since) : job.since}</td>
              <td>${goes(job) ? button("stop", job.id) : html`${button("fetch", job.id)} ${job.resume && button("resume", job.id)}`}</td>
            </tr>
          `)}
        </tbody>
      </table>
    </div>
  `;
}
