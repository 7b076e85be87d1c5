// Fields of experiments: differences between runs, lines of the table, and the filter.

import {titled, variantOf} from "./folders.js";
import {groups, metric, server} from "./runs.js";

// Fields that say least about a run, and so come last among the columns.
const FREE = /^(seed$|name$|placement\.|loggers|checkpoint_(every|seconds)$|keep_checkpoints$|record$)/;

/**
 * Fields that differ between runs, the most telling first: those that have several values before those that some runs
 * merely lack, and those that affect results before the others. Then come those that more runs have, with fewer values.
 */
export function differing(runs) {
  const fields = new Map();
  for (const run of runs) {
    for (const field in run.config) {
      if (!fields.has(field)) fields.set(field, {field, values: new Set(), runs: 0});
      fields.get(field).values.add(run.config[field]);
      fields.get(field).runs++;
    }
  }
  const found = [...fields.values()].filter((each) => each.values.size > 1 || each.runs < runs.length);
  const kind = ({field, values}) => (values.size === 1 ? 2 : FREE.test(field) ? 1 : 0);
  return found.sort((a, b) => kind(a) - kind(b) || b.runs - a.runs || a.values.size - b.values.size).map(({field}) => field);
}

/**
 * Lines of the table: runs, or groups of runs that differ only in their seed. A line's `result` is its run or group.
 *
 * @param runs to show.
 * @param group whether to group seeds. Runs stay single unless all seeds of their group are among `runs`.
 * @param folder the shown folder; runs in other folders and in subfolders get their folder's name as a prefix.
 */
export function linesOf(runs, group, folder) {
  const single = new Map(runs.map((run) => [run.path, run]));
  const lineOf = (some, result) => ({id: some[0].path, name: within(some[0], folder) + common(some.map((run) => run.name)), runs: some, result});
  const lines = [];
  for (const each of group ? groups.values() : []) {
    if (!each.runs.every((path) => single.has(path))) continue;
    lines.push(lineOf(each.runs.map((path) => single.get(path)), each));
    each.runs.forEach((path) => single.delete(path));
  }
  return [...lines, ...[...single.values()].map((run) => lineOf([run], run))];
}

/** The path from a folder to a run's folder. */
function within(run, folder) {
  if (run.folder === folder) return "";
  const path = run.folder.startsWith(`${folder}/`) ? run.folder.slice(folder.length + 1) : run.folder;
  return variantOf(run.folder) === undefined ? `${path}/` : `${titled(run.folder, path)}: `;
}

/** The common beginning of names, without digits of the seed and separators: "a" for a-10 and a-11, or "a, seed 10" and so on. */
function common(names) {
  if (names.length === 1) return names[0];
  let length = 0;
  while (length < names[0].length && names.every((name) => name[length] === names[0][length])) length++;
  const seed = names.some((name) => /\d/.test(name[length] ?? "")) ? /(, seed)?[-_ #]*\d*$/ : /[-_ #]+$/;
  return names[0].slice(0, length).replace(seed, "") || names[0];
}

/** A field's value as text. */
export const worded = (value) => (value === undefined ? "" : value === null ? "none" : String(value));

/** Fields by their last names, as many as needed to tell them apart: "lr" for "local.optimizer.lr". */
export function short(fields) {
  const names = {};
  for (const field of fields) {
    const parts = field.split(".");
    let count = 1;
    const ending = () => parts.slice(-count).join(".");
    while (count < parts.length && fields.some((other) => other !== field && `.${other}`.endsWith(`.${ending()}`))) count++;
    names[field] = ending();
  }
  return names;
}

const COMPARISON = /^([\w.]+)(<=|>=|!=|=|<|>)(.*)$/;

/**
 * Parse a filter. Each word must occur in a run's name, status, folder or fields, or compares a field or metric with a
 * value: `lr>0.1 rule=FedProx loss<0.5`. A metric stands for its last value, and `best.loss` for the best.
 *
 * @param text the filter.
 * @param runs the runs to filter, whose column names can be used.
 * @returns `runPasses`, a test of a run's fields; `linePasses`, a test of the metrics that a line shows; and `unclear`,
 *   a message about an ambiguous word, which is ignored.
 */
export function filter(text, runs) {
  const words = text.replace(/\s*([<>!]?=|[<>])\s*/g, "$1").split(/\s+/).filter(Boolean);
  const tests = words.map((word) => test(word, runs));
  return {
    runPasses: (run) => tests.every(({ofRun}) => !ofRun || ofRun(run)),
    linePasses: (line) => tests.every(({ofResult}) => !ofResult || ofResult(line.result)),
    unclear: tests.map((each) => each.unclear).find(Boolean) ?? "",
  };
}

function test(word, runs) {
  const parts = COMPARISON.exec(word);
  if (parts) {
    const [, name, sign, wanted] = parts;
    if (FACTS.includes(name)) return {ofRun: (run) => compared(run.config[name] ?? run[name], sign, wanted)};
    const [, which = "last", measured] = /^(?:(best|last)\.)?(.+)$/.exec(name);
    if (measured in server.metrics && Number.isFinite(parseFloat(wanted))) {
      const number = metric(measured).units[0][2] === "%" ? share(wanted) : wanted;
      return {ofResult: ({metrics}) => measured in metrics && compared(metrics[measured][which], sign, number)};
    }
    const fields = called(name, runs);
    const unclear = fields.length > 1 && `${name} is ambiguous: write ${Object.values(short(fields)).join(" or ")}`;
    if (unclear) return {unclear};
    return {ofRun: (run) => fields[0] in run.config && compared(run.config[fields[0]], sign, wanted)};
  }
  const low = word.toLowerCase();
  const names = (run) => `${run.path} ${run.name} ${variantOf(run.folder) ?? ""}`;
  return {ofRun: (run) => names(run).toLowerCase().includes(low) || run.status.includes(low) || fieldsWith(run, low)};
}

const FACTS = ["status", "round", "rounds", "folder", "name"]; // of a run, besides its fields

/** The fields that a name may mean: the one with that path, else those that end with it, if possible differing ones. */
function called(name, runs) {
  if (runs.some((run) => name in run.config)) return [name];
  const ends = (field) => field.endsWith(`.${name}`);
  const differ = differing(runs).filter(ends);
  return differ.length ? differ : [...new Set(runs.flatMap((run) => Object.keys(run.config).filter(ends)))];
}

/** A percentage as a fraction: 0.9, 90 and 90% are the same. */
const share = (text) => (text.endsWith("%") || Number(text) > 1 ? String(parseFloat(text) / 100) : text);

const fieldsWith = (run, low) =>
  Object.values(run.config).some((value) => typeof value === "string" && value.toLowerCase().includes(low));

function compared(value, sign, wanted) {
  const [a, b] = [Number(value), Number(wanted)];
  const plain = wanted !== "" && Number.isFinite(b) && value !== null && typeof value !== "boolean" && !Number.isNaN(a);
  if (sign === "=" || sign === "!=") {
    const same = plain ? a === b : worded(value).toLowerCase() === wanted.toLowerCase();
    return same === (sign === "=");
  }
  if (!plain) return false;
  return {"<": a < b, ">": a > b, "<=": a <= b, ">=": a >= b}[sign];
}
