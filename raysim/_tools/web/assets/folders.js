// Folders of runs: the labels of a sweep's variants, the ranks of its trials, and the sweeps that tuned a study.

import {server} from "./runs.js";

const above = (path) => path.slice(0, Math.max(0, path.lastIndexOf("/")));

/** Whether a path is a folder or lies below it; "" is the served folder. */
export const isIn = (path, folder) => !folder || path === folder || path.startsWith(`${folder}/`);

/** The label of the variant whose sweep is in a folder, if there is one. */
export function variantOf(folder) {
  const variants = server.folders[above(folder)]?.variants ?? [];
  return variants.find(([, name]) => name === folder.slice(folder.lastIndexOf("/") + 1))?.[0];
}

/** A folder's path, or its end, with the label of its variant in place of the last name. */
export const titled = (folder, path = folder) => path.replace(/[^/]*$/, (name) => variantOf(folder) ?? name);

/** The folder of a trial's whole sweep, with all variants. */
export const sweepOf = (run) => (variantOf(run.folder) === undefined ? run.folder : above(run.folder));

/** The folders to choose from: those with runs, and sweeps with variants. */
export function foldersOf(runs) {
  const own = (run) => (run.kind === "regimes" ? [run.path] : run.kind === "trial" ? [run.folder, sweepOf(run)] : [run.folder]);
  return [...new Set(runs.flatMap(own))].filter(Boolean).sort();
}

/**
 * The runs to list in a folder. The trials that tuned a study are left out, once the study has runs of its own.
 *
 * @returns `here`, these runs, and `tuning`, the number of trials that are left out by the folder that shows them.
 */
export function runsIn(runs, folder) {
  const studies = new Set(runs.filter((run) => run.label).map((run) => run.folder));
  const [here, tuning] = [[], new Map()];
  for (const run of runs.filter((each) => isIn(each.folder, folder))) {
    const sweep = run.kind === "trial" ? sweepOf(run) : run.folder;
    const tuned = sweep !== run.folder && /(^|\/)tuning$/.test(sweep) && studies.has(above(sweep));
    if (tuned && isIn(above(sweep), folder)) tuning.set(sweep, (tuning.get(sweep) ?? 0) + 1);
    else here.push(run);
  }
  return {here, tuning};
}

/** Whether a run belongs to a job below a folder, whose entry is listed in its place. */
export function isFolded(run, folder) {
  for (let path = run.folder; path.length > folder.length; path = above(path)) if (server.jobs.has(path)) return true;
  return false;
}

const UNRANKED = {rank: undefined, score: undefined, text: ""};
const places = new WeakMap(); // by the order of a sweep

/** A trial's rank in its sweep, from 1, its score, of which less is better, and its result as text. See _tools/web/index/sweep_trials.py. */
export function placeOf(run) {
  const order = run.kind === "trial" && server.folders[run.folder]?.order;
  if (!order) return UNRANKED;
  if (!places.has(order)) places.set(order, new Map(order.map(([trial, score, text], i) => [trial, {rank: i + 1, score, text}])));
  return places.get(order).get(run.trial) ?? UNRANKED;
}

/** The metric that ranks all of these runs, if they are trials and there is one. */
export function rankedBy(runs) {
  const metrics = new Set(runs.map((run) => (run.kind === "trial" ? server.folders[run.folder]?.metric : undefined)));
  return metrics.size === 1 ? [...metrics][0] : undefined;
}
