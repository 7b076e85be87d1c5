// All runs, received from the server: each run once, then only changes.

import {number} from "./numbers.js";

export const runs = new Map(); // by path
export const groups = new Map(); // of runs that differ only in their seed; see _tools/web/index/seed_groups.py

/** Facts about the server. */
export const server = {
  root: "", // the folder's name
  cluster: false, // whether it shows one
  looked: false, // whether the folder has been scanned
  trouble: "",
  connected: true,
  ahead: 0, // seconds by which its clock is ahead
  metrics: {}, // label, direction and units by name
  folders: {}, // by the path of a sweep: the order of its trials and its best experiment, or its variants
  jobs: new Map(), // studies, sweeps and searches of regimes by their path
  report: null, // content of a report, which has no server
};

let base = {};
let listener = () => {};

/** Start receiving; `changed` is called after each change. */
export function follow(changed) {
  listener = changed;
  const text = document.getElementById("report")?.textContent;
  if (text) {
    server.report = JSON.parse(text);
    server.report.messages.forEach(take);
    return;
  }
  addEventListener("visibilitychange", listen);
  listen();
}

let events = null;
let last = ""; // id of the last message

/** Receive only while the page is visible: browsers limit connections to a server, and other tabs need some. */
function listen() {
  events?.close();
  events = null;
  if (document.hidden) return;
  events = new EventSource(`api/events?since=${last}`);
  events.onmessage = (event) => {
    last = event.lastEventId;
    take(JSON.parse(event.data));
  };
  events.onopen = () => connected(true);
  events.onerror = () => {
    connected(false);
    if (events?.readyState === EventSource.CLOSED) setTimeout(again, 3000); // otherwise the browser reconnects itself
  };
}

/** After a rejected request: a restarted server may need its new token. */
async function again() {
  const answer = await fetch(".", {method: "HEAD"}).catch(() => null);
  if (answer?.redirected) location.reload();
  else listen();
}

function connected(now) {
  if (server.connected === now) return;
  server.connected = now;
  listener();
}

function take(message) {
  if (message.all) {
    runs.clear();
    groups.clear();
    server.folders = {};
  }
  if (message.base) base = message.base;
  for (const name of ["root", "cluster", "looked", "trouble"]) if (name in message) server[name] = message[name];
  if (message.clock) server.ahead = message.clock - Date.now() / 1000;
  Object.assign(server.metrics, message.metrics);
  Object.assign(server.folders, message.folders);
  if ("root" in message) server.jobs.clear(); // every connection begins with all jobs
  for (const [path, job] of Object.entries(message.jobs ?? {})) {
    if (job.kind) server.jobs.set(path, {...job, path});
    else server.jobs.delete(path);
  }
  for (const path of message.gone ?? []) runs.delete(path) || groups.delete(path);
  for (const row of message.rows ?? []) runs.set(row.path, completed(row));
  for (const group of message.groups ?? []) groups.set(group.path, {...group, metrics: metricsOf(group)});
  if (Object.keys(message).length) listener();
}

/** Complete a row's configuration, which is sent as differences from the first run. */
function completed(row) {
  const config = {...base, ...row.config};
  for (const path of row.without) delete config[path];
  return {...row, config, metrics: metricsOf(row)};
}

/** The last and best value of each metric. A group has their means, and `texts` with the spread or why there is none. */
function metricsOf(row) {
  const named = ([last, best, ...texts]) =>
    ({last: number(last), best: best === null ? undefined : number(best), texts: {last: texts[0], best: texts[1]}});
  return Object.fromEntries(Object.entries(row.metrics).map(([name, values]) => [name, named(values)]));
}

/** A metric's label, direction and units; defaults for unknown metrics. */
export function metric(name) {
  return server.metrics[name] ?? {label: name.replaceAll("_", " "), mode: null, units: [[0, 1, ""]]};
}

/** Seconds since a run last wrote to its folder. */
export const silence = (run) => Date.now() / 1000 + server.ahead - run.changed;

/** Estimated seconds until a run ends, at its average speed so far. */
export function timeLeft(run) {
  const seconds = run.metrics.seconds?.last;
  if (run.status !== "running" || !run.rounds || !run.round || !(seconds > 0)) return undefined;
  return ((run.rounds - run.round) * seconds) / run.round;
}
