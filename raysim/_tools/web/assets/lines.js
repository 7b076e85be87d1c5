// Convert metrics to lines of a chart: one per run, or a group's mean with its range over seeds.

import {columnsOf} from "./curves.js";
import {worded} from "./fields.js";

// Colours that colour-blind readers can distinguish (Petroff 2021, https://arxiv.org/abs/2107.02270).
const COLOURS = [
  "#3f90da", "#ffa90e", "#bd1f01", "#009e73", "#832db6", "#a96b59", "#e76300", "#b9ac70", "#717581", "#92dadd",
];
export const DASHES = [[], [7, 6], [2, 3], [10, 3, 2, 3], [4, 7], [6, 2, 2, 2, 2, 2]]; // for the 60 lines that a chart may have

/** The number of a line's dashes. It differs from its neighbours', so that coinciding lines both show. */
export const dashesOf = (line) => (line % COLOURS.length) + Math.floor(line / COLOURS.length);

/** A style by the numbers of its colour and its dashes. By default, the dashes change when the colours repeat. */
export function lookOf(colour, dash = Math.floor(colour / COLOURS.length)) {
  return {colour: COLOURS.at(colour % COLOURS.length), dash: DASHES.at(dash % DASHES.length)};
}

/**
 * The styles of lines in charts and table: by the value of a field, or a different one for each.
 *
 * @param lines the lines to draw.
 * @param colour a field, or "" for a different colour for each line.
 * @param dash a field, or "".
 * @returns {colour, dash} by the path of each run.
 */
export function marks(lines, colour, dash) {
  const place = (field) => {
    const values = [...new Set(lines.map((line) => worded(line.runs[0].config[field])))];
    values.sort((a, b) => a.localeCompare(b, "en", {numeric: true}));
    return (line) => values.indexOf(worded(line.runs[0].config[field]));
  };
  const [ofColour, ofDash] = [colour && place(colour), dash && place(dash)];
  const looks = new Map();
  lines.forEach((line, i) => {
    const c = ofColour ? ofColour(line) : i;
    const d = ofDash ? ofDash(line) : ofColour ? 0 : dashesOf(i);
    const look = lookOf(c, d);
    for (const run of line.runs) looks.set(run.path, look);
  });
  return looks;
}

/** The columns that a line's curve needs: both axes and, for a group, the edges of its band. */
export const columnNames = (line, metric, against) =>
  [against, metric, ...(line.runs.length > 1 ? [`min of ${metric}`, `max of ${metric}`] : [])];

const made = new Map(); // curves by everything except their numbers
const MOST = 1000; // curves to keep

/**
 * The curve of a line of the table; the same object as before if nothing has changed.
 *
 * @param line a line of the table.
 * @param look its style.
 * @param metric the column to draw.
 * @param against the column for the horizontal axis.
 * @param logs [x, y], whether each axis is logarithmic; such axes omit values up to zero.
 * @param smooth weight of earlier values, 0 for none.
 * @returns the points and, for several runs, the range over them; null without data.
 */
export function curve(line, look, metric, against, logs, smooth) {
  const columns = columnsOf(line.result, columnNames(line, metric, against));
  if (!columns) return null;
  const key = JSON.stringify([line.id, line.name, look, line.runs.length, metric, against, logs, smooth]);
  const before = made.get(key);
  if (before?.columns.every((column, i) => column === columns[i])) return before.curve;
  if (made.size > MOST) made.clear();
  const found = drawn(line, look, columns, logs, smooth);
  made.set(key, {columns, curve: found});
  return found;
}

function drawn(line, look, columns, logs, smooth) {
  const all = {xs: columns[0], ys: columns[1], low: columns[2], high: columns[3]};
  const there = (x, y) => Number.isFinite(x) && Number.isFinite(y) && (!logs[0] || x > 0) && (!logs[1] || y > 0);
  const keep = [];
  for (let i = 0; i < all.xs.length; i++) if (there(all.xs[i], all.ys[i])) keep.push(i);
  if (!keep.length) return null;
  const picked = (values) => keep.map((i) => values[i]);
  const [xs, raw] = [picked(all.xs), picked(all.ys)];
  const shown = (values) => (smooth ? smoothed(picked(values), smooth) : picked(values));
  return {
    ...{id: line.id, name: line.name, ...look, xs, ys: shown(all.ys), seeds: line.result.seeds},
    band: all.low ? {low: shown(all.low), high: shown(all.high)} : null,
    raw: smooth ? raw : null,
    lost: !Number.isFinite(all.ys.at(-1)) && line.runs.some((run) => run.status === "diverged"),
  };
}

/** Exponential moving average, corrected for the bias towards the first value. */
function smoothed(values, share) {
  let [sum, weight] = [0, 0];
  return values.map((value) => {
    sum = share * sum + (1 - share) * value;
    weight = share * weight + 1 - share;
    return sum / weight;
  });
}
