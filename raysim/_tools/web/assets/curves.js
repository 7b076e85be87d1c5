// Metrics by round. Only rows that the page does not have are requested.

import {server} from "./runs.js";

const RUNS = 500; // per request

const kept = new Map(); // by path: {version, columns: {name: numbers}}
let listener = () => {};
let asking = false;

export function onCurves(changed) {
  listener = changed;
}

/** The columns of a run or a group of seeds, as far as they have been loaded. */
export function columnsOf(run, names) {
  const found = server.report ? embedded(run.path) : kept.get(run.path)?.columns;
  return found && names.every((name) => found[name]) ? names.map((name) => found[name]) : null;
}

/** Load missing rows of runs. The listener is called when they arrive. */
export async function fetchCurves(wanted, names) {
  if (asking || server.report) return;
  const lacking = wanted.filter((run) => run.rows > rowsOf(run, names)).slice(0, RUNS);
  if (!lacking.length) return;
  asking = true;
  let came = 0;
  try {
    const asked = lacking.map((run) => [run.path, kept.get(run.path)?.version ?? -1, rowsOf(run, names)]);
    const answer = await fetch("api/curves", {
      method: "POST",
      headers: {"Content-Type": "application/json"},
      body: JSON.stringify({columns: names, runs: asked}),
    });
    if (!answer.ok) throw Object.assign(new Error(await answer.text()), {refused: true});
    came = take(await answer.arrayBuffer(), names);
  } catch (error) {
    console.warn(`Curves cannot be fetched: ${error.message}`);
    if (error.refused && server.trouble !== error.message) {
      server.trouble = error.message;
      setTimeout(listener);
    }
  } finally {
    asking = false;
  }
  if (came) listener(); // otherwise the next change of the runs causes another request
}

/** The number of rows loaded for all these columns, in the run's current version. */
function rowsOf(run, names) {
  const own = kept.get(run.path);
  if (!own || own.version !== run.version) return 0;
  return Math.min(...names.map((name) => own.columns[name]?.length ?? 0));
}

/** Store an answer (see `packed` in run_routes.py). Returns the number of runs in it. */
function take(buffer, names) {
  const length = new DataView(buffer).getUint32(0, true);
  const header = JSON.parse(new TextDecoder().decode(new Uint8Array(buffer, 4, length)));
  let at = 4 + length;
  for (const [path, version, first, rows] of header) {
    let own = kept.get(path);
    if (own?.version !== version) kept.set(path, (own = {version, columns: {}}));
    for (const name of names) {
      const part = new Float64Array(buffer, at, rows);
      const before = (own.columns[name] ?? new Float64Array()).subarray(0, first);
      const whole = new Float64Array(before.length + rows);
      whole.set(before);
      whole.set(part, before.length);
      own.columns[name] = whole;
      at += 8 * rows;
    }
  }
  return header.length;
}

/** Columns from a report, in base64. */
function embedded(path) {
  const own = kept.get(path);
  if (own) return own.columns;
  const texts = server.report.columns[path] ?? {};
  const numbers = (text) => new Float64Array(Uint8Array.from(atob(text), (c) => c.charCodeAt(0)).buffer);
  const columns = Object.fromEntries(Object.entries(texts).map(([name, text]) => [name, numbers(text)]));
  kept.set(path, {version: 0, columns});
  return columns;
}
