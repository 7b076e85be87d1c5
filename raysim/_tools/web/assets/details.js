// Details of a run, and figures of runs, sweeps and probes of regimes.

import {show} from "./address.js";
import {get, post} from "./asking.js";
import {again} from "./compare.js";
import {worded} from "./fields.js";
import {titled} from "./folders.js";
import {metric, server} from "./runs.js";
import {shown} from "./numbers.js";
import {ActionButton, Copied, html, useEffect, useState} from "./view.js";

/** A run; `runs` are its seeds, and `fields` those in which the runs of its folder differ. */
export function Details({run, runs, fields}) {
  const own = fields.filter((field) => field in run.config);
  const metrics = Object.entries(run.metrics);
  return html`
    <section class="details" aria-label=${`details of ${run.name}`}>
      <h2>
        ${run.name} <span class="status ${run.status}">${run.status}</span>
        <${Stop} run=${run} />
        <button title="close" aria-label="close details" onClick=${() => show({run: ""})}>×</button>
      </h2>
      ${runs.length > 1 && html`
        <p class="quiet">
          seeds ${runs.map((other) => html`
            <button aria-pressed=${other === run} onClick=${() => show({run: other.path}, true)}>${other.config.seed}</button>
          `)}
        </p>
      `}
      ${run.message && html`<pre class="said">${run.message}</pre>`}
      ${own.length > 0 && html`
        <p class="differs"><span class="quiet">differs in </span>${own.map((field) => `${field}: ${worded(run.config[field])}`).join(", ")}</p>
      `}
      <div class="columns">
        <div class="scrolled some" tabindex="0"><table>
          <thead><tr><th>metric</th><th class="number">last</th><th class="number">best</th></tr></thead>
          <tbody>
            ${metrics.map(([name, values]) => html`
              <tr>
                <th>${metric(name).label}</th>
                <td class="number">${shown(metric(name), values.last)}</td><td class="number">${shown(metric(name), values.best)}</td>
              </tr>
            `)}
          </tbody>
        </table></div>
        ${!server.report && run.kind === "run" && html`<${Experiment} run=${run} key=${run.path} />`}
      </div>
      <${Copied} title="run it again" text=${again(run)} />
      <${Pictures} path=${run.path} changed=${run.status} />
    </section>
  `;
}

/** The experiment as YAML, which can be edited and started again. */
function Experiment({run}) {
  const [text, setText] = useState("");
  useEffect(() => {
    get(`api/experiment?path=${encodeURIComponent(run.path)}`).then(setText, (error) => setText(`# ${error.message}`));
  }, []);
  const change = () => {
    const draft = sessionStorage.getItem("experiment");
    if (draft && draft !== sessionStorage.getItem("loaded") && !confirm("Discard the experiment you are editing?")) return;
    sessionStorage.setItem("loaded", text);
    sessionStorage.setItem("experiment", text);
    show({tab: "start"}, true);
  };
  return html`
    <div>
      <pre class="experiment" tabindex="0">${text}</pre>
      ${text && html`<button onClick=${change}>edit and run</button>`}
    </div>
  `;
}

function Stop({run}) {
  const [said, setSaid] = useState("");
  const stop = () => post("api/runs/stop", {path: run.path}).then(({message}) => setSaid(message), (error) => setSaid(error.message));
  const goes = (["running", "waiting", "starting"].includes(run.status) || run.kind === "queued") && !server.report;
  const word = run.status === "failed" ? "remove" : "stop";
  return html`${goes && html`<${ActionButton} class="stop" act=${stop}>${word}<//>`} ${said && html`<span role="status">${said}</span>`}`;
}

/**
 * Figures drawn by the server on request, or stored in a report.
 *
 * @param changed changes when the figures may have changed.
 * @param first whether to show the first figure at once.
 */
export function Pictures({path, changed, first = false}) {
  const [kinds, setKinds] = useState([]);
  const [open, setOpen] = useState("");
  useEffect(() => {
    if (server.report) setKinds(server.report.pictures[path] ?? []);
    else get(`api/pictures?path=${encodeURIComponent(path)}`).then(setKinds, () => setKinds([]));
  }, [changed]);
  const chosen = kinds.find(({kind}) => kind === open) ?? (first ? kinds[0] : null);
  return html`
    <div class="pictures">
      ${kinds.map(({kind, title}) => html`<button aria-pressed=${kind === chosen?.kind} onClick=${() => setOpen(kind)}>${title}</button>`)}
      ${chosen && html`<${Picture} key=${`${chosen.kind} ${changed}`} ...${{path, chosen, changed}} />`}
    </div>
  `;
}

function Picture({path, chosen, changed}) {
  const address = chosen.image ?? `api/picture?path=${encodeURIComponent(path)}&kind=${chosen.kind}&of=${encodeURIComponent(changed)}`;
  const [state, setState] = useState("Drawing …");
  const failed = () =>
    get(address).then(() => setState("This figure cannot be shown."), (error) => setState(error.message));
  return html`
    ${state && html`<p class="quiet" role="status">${state}</p>`}
    <img src=${address} alt=${chosen.title} onLoad=${() => setState("")} onError=${failed} />
  `;
}

/** The figures of a sweep or a probe of regimes. Its tables and verdict are on the page of its job. */
export function Folder({path, changed}) {
  const best = server.folders[path]?.best;
  return html`
    <section class="folder" aria-label=${path}>
      <h2>${titled(path)}</h2>
      <${Pictures} first ...${{path, changed}} />
      ${best && html`<${Copied} title="the best one as YAML" text=${best} />`}
    </section>
  `;
}
