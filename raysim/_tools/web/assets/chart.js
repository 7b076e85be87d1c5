// One chart: a metric of several runs, drawn by uPlot.

import {unitOf} from "./numbers.js";
import uPlot from "./vendor/uplot.js";
import {isDark} from "./view.js";

const HEIGHT = 17; // in units of the font size
const MARKED = 12; // lines with at most so many points show each of them
const NEAR = 30; // pixels between the pointer and the line that it selects
const FAINT = 0.25;
const LEAST = 8; // pixels to drag for zooming
const [THIN, THICK] = [2, 3.4];

const paths = uPlot.paths.linear();

/** The title and scale of an axis, in a unit that fits its largest value. */
export function axisOf(metric, values) {
  let largest = 0;
  for (const some of values) for (const value of some) largest = Math.max(largest, Math.abs(value));
  const unit = unitOf(metric, largest);
  return {divisor: unit.divisor, names: metric.ticks ?? [], title: unit.name ? `${metric.label}, ${unit.name}` : metric.label};
}

/** The range of an axis, with a margin unless it is logarithmic. */
function range(values, log) {
  let [low, high] = [Infinity, -Infinity];
  for (const some of values) {
    for (const value of some) {
      if (value < low) low = value;
      if (value > high) high = value;
    }
  }
  if (low > high) return log ? [0.1, 1] : [0, 1];
  if (log) return low === high ? [low / 2, high * 2] : [low / 1.05, high * 1.05];
  const room = (high - low || Math.abs(high) || 1) * 0.04;
  return [low - room, high + room];
}

/** The range of a loss, without the first tenth of each curve if that would take most of the axis. */
function rangeOfLoss(values) {
  const later = values.map((some) => some.slice(Math.ceil((some.length - 1) / 10)));
  const least = values.map((some) => some.reduce((a, b) => (b < a ? b : a), Infinity)).filter(Number.isFinite);
  const [whole, cut] = [range(values, false), range([...later, least], false)];
  return later.some((some) => some.length > 2) && cut[1] - cut[0] < (whole[1] - whole[0]) / 2 ? cut : whole;
}

/** The range of an axis that may have categories or limits. Values beyond a limit do not widen the margins. */
function rangeWithin(values, log, {ticks, limits: [low, high] = []}) {
  if (ticks?.length) return [-0.5, ticks.length - 0.5];
  const clamp = (value) => Math.min(Math.max(value, low ?? -Infinity), high ?? Infinity);
  return range(values.map((some) => some.map(clamp)), log);
}

/** Draws curves into an element until `destroy`. */
export class Chart {
  /**
   * @param element the container.
   * @param light called with the id of the line below the pointer, or null.
   */
  constructor(element, light) {
    Object.assign(this, {element, light, given: null, window: null, scales: "", curves: [], lit: null, ticks: {}, near: null});
    this.resize = new ResizeObserver(() => this.plot?.setSize(this.size));
    this.resize.observe(element);
  }

  get size() {
    return {width: Math.max(200, this.element.clientWidth), height: HEIGHT * this.letter};
  }

  get letter() {
    return parseFloat(getComputedStyle(this.element).fontSize);
  }

  /**
   * Draw curves.
   *
   * @param curves from `lines.js` or `job_figures.js`. With `scatter`, points are not joined, and have bars for a band.
   * @param x, y metrics of the axes, `{label, units, loss}`, optionally with `limits` and the `ticks` of categories.
   * @param logs whether each axis is logarithmic.
   */
  draw(curves, x, y, logs) {
    const given = [isDark(), devicePixelRatio, ...curves];
    if (this.given?.length === given.length && given.every((each, i) => each === this.given[i])) return;
    this.given = given;
    if (!curves.length) return this.clear();
    const axes = [axisOf(x, curves.map((c) => c.xs)), axisOf(y, curves.map((c) => c.ys))];
    const scaled = (values, i) => values && Array.from(values, (value) => value / axes[i].divisor);
    this.curves = curves.map((c) => ({
      ...c,
      ...{xs: scaled(c.xs, 0), ys: scaled(c.ys, 1), raw: scaled(c.raw, 1)},
      band: c.band && {low: scaled(c.band.low, 1), high: scaled(c.band.high, 1)},
      divisors: axes.map((axis) => axis.divisor),
    }));
    this.axes = axes;
    const ys = this.curves.flatMap((c) => [c.ys, ...(c.raw ? [c.raw] : []), ...(c.band ? [c.band.low, c.band.high] : [])]);
    const across = rangeWithin(this.curves.map((c) => c.xs), logs[0], x);
    const up = y.loss && !logs[1] ? rangeOfLoss(ys) : rangeWithin(ys, logs[1], y);
    this.full = [across, up];
    const shape = JSON.stringify([isDark(), devicePixelRatio, logs, axes, this.curves.map((c) => [c.id, c.colour, c.dash, c.scatter, !!c.raw])]);
    if (this.plot && shape === this.shape) {
      this.plot.setData(this.data(), false); // the same lines with new points
      this.fit();
    } else {
      this.shape = shape;
      const scales = JSON.stringify([logs, axes]);
      if (scales !== this.scales) this.window = null;
      this.scales = scales;
      this.make(logs);
    }
  }

  /** The points of every line. Smoothed lines follow their raw values, which are drawn faintly. */
  data() {
    const pairs = this.curves.flatMap((c) => (c.raw ? [[c.xs, c.raw], [c.xs, c.ys]] : [[c.xs, c.ys]]));
    return [null, ...pairs];
  }

  make(logs) {
    this.plot?.destroy();
    const style = getComputedStyle(this.element);
    const [ink, grid] = [style.color, style.outlineColor];
    const letter = this.letter;
    const font = `${Math.round(0.85 * letter)}px ${style.fontFamily}`; // uPlot scales only whole sizes by the pixel ratio
    const axis = (i) => ({
      ...{stroke: ink, font, labelFont: font, label: this.axes[i].title, labelSize: 1.5 * letter, size: (i ? 4 : 2.2) * letter},
      ...{grid: {stroke: grid, width: 1}, ticks: {show: false}},
      values: (_, splits) => (this.ticks[i ? "y" : "x"] = {splits, texts: splits.map((at) => this.axes[i].names[at] ?? tick(at))}).texts,
      ...(logs[i] ? ofLogs : {}),
      ...(this.axes[i].names.length ? {splits: () => [...this.axes[i].names.keys()]} : {}),
    });
    const ofLogs = {splits: (_, __, low, high) => rounded(low, high), filter: (_, splits) => splits};
    const scale = (i) => ({time: false, distr: logs[i] ? 3 : 1, auto: false, range: () => this.window?.[i] ?? this.full[i]});
    const series = this.curves.flatMap((c) => (c.raw ? [this.series(c, FAINT), this.series(c, 1)] : [this.series(c, 1)]));
    const options = {
      ...{...this.size, mode: 2, padding: [10, 12, 0, 0], legend: {show: false}},
      scales: {x: scale(0), y: scale(1)},
      axes: [{scale: "x", ...axis(0)}, {scale: "y", ...axis(1)}],
      series: [null, ...series],
      cursor: {x: false, y: false, points: {show: false}, drag: {x: true, y: true, setScale: false}},
      hooks: {drawAxes: [() => this.bands()], draw: [() => this.points()], setSelect: [() => this.zoom()], setCursor: [() => this.point()]},
    };
    this.plot = new uPlot(options, this.data(), this.element);
    this.plot.over.addEventListener("dblclick", () => this.look(null));
    this.plot.over.addEventListener("mouseleave", () => this.point(true));
  }

  series(curve, alpha) {
    return {
      ...{id: curve.id, paths: curve.scatter ? () => null : paths, alpha, width: THIN, pxAlign: 0, points: {show: false}},
      dash: curve.dash.map((length) => length * devicePixelRatio), // uPlot scales widths, but not dashes
      facets: [{scale: "x", auto: false}, {scale: "y", auto: false}],
      stroke: () => this.ink(curve),
    };
  }

  /** A line's colour, paler while another line is highlighted. */
  ink(curve) {
    return this.lit && this.lit !== curve.id && this.curves.some((c) => c.id === this.lit) ? `${curve.colour}55` : curve.colour;
  }

  /** Highlight a line. */
  highlight(id) {
    if (this.lit === id) return;
    this.lit = id;
    if (!this.plot) return;
    for (const series of this.plot.series.slice(1)) series.width = series.id === id ? THICK : THIN;
    this.plot.redraw(false);
  }

  // ---- zoom: drag to select a part, double-click to reset ----

  zoom() {
    const {left, top, width, height} = this.plot.select;
    const before = this.window ?? this.full;
    const part = (scale, from, to) => [this.plot.posToVal(from, scale), this.plot.posToVal(to, scale)];
    this.plot.setSelect({left: 0, top: 0, width: 0, height: 0}, false);
    const across = width < LEAST ? before[0] : part("x", left, left + width);
    const up = height < LEAST ? before[1] : part("y", top + height, top);
    if (width >= LEAST || height >= LEAST) this.look([across, up]);
  }

  look(window) {
    this.window = window;
    this.fit();
  }

  fit() {
    const [[x0, x1], [y0, y1]] = this.window ?? this.full;
    this.plot.batch(() => {
      this.plot.setScale("x", {min: x0, max: x1});
      this.plot.setScale("y", {min: y0, max: y1});
    });
    this.plot.redraw(true);
  }

  // ---- marks that uPlot does not draw ----

  /** Draw within the axes, and within a margin of some pixels around them. */
  clip(margin) {
    const {ctx, bbox} = this.plot;
    ctx.save();
    ctx.beginPath();
    ctx.rect(bbox.left - margin, bbox.top - margin, bbox.width + 2 * margin, bbox.height + 2 * margin);
    ctx.clip();
    return ctx;
  }

  bands() {
    const ctx = this.clip(0);
    for (const {band, xs, colour, scatter} of this.curves) {
      if (!band || scatter) continue;
      ctx.beginPath();
      xs.forEach((x, i) => ctx.lineTo(...this.place(x, band.low[i])));
      for (let i = xs.length - 1; i >= 0; i--) ctx.lineTo(...this.place(xs[i], band.high[i]));
      ctx.fillStyle = colour + (this.curves.length > 3 ? "1a" : "30"); // many overlapping bands would hide the lines
      ctx.fill();
    }
    ctx.restore();
  }

  /** The points of short lines, and a cross where a run diverged. */
  points() {
    const r = 3 * devicePixelRatio;
    const ctx = this.clip(2 * r);
    ctx.setLineDash([]);
    for (const curve of this.curves) {
      ctx.fillStyle = ctx.strokeStyle = this.ink(curve);
      for (const i of marked(curve)) ctx.fill(new Path2D(symbol(curve, ...this.place(curve.xs[i], curve.ys[i]), r)));
      ctx.lineWidth = devicePixelRatio;
      ctx.stroke(new Path2D(bars(curve, (x, y) => this.place(x, y))));
      if (!curve.lost) continue;
      const [x, y] = this.place(curve.xs.at(-1), curve.ys.at(-1));
      ctx.lineWidth = 2 * devicePixelRatio;
      ctx.stroke(new Path2D(cross(x, y, 2 * r)));
    }
    ctx.restore();
  }

  place(x, y) {
    return [this.plot.valToPos(x, "x", true), this.plot.valToPos(y, "y", true)];
  }

  /** Find the line below the pointer. */
  point(left = false) {
    const {left: x, top: y} = this.plot.cursor;
    const found = left || x < 0 ? null : this.nearest(x, y);
    if (found?.curve.id !== this.near?.curve.id) this.light(found?.curve.id ?? null);
    this.near = found;
    this.element.dispatchEvent(new CustomEvent("near", {detail: found}));
  }

  nearest(x, y) {
    let best = null;
    const at = this.plot.posToVal(x, "x");
    for (const curve of this.curves) {
      for (const i of curve.scatter ? curve.xs.keys() : [closest(curve.xs, at)]) {
        const [dx, dy] = [this.plot.valToPos(curve.xs[i], "x") - x, this.plot.valToPos(curve.ys[i], "y") - y];
        const far = Math.hypot(dx / 4, dy); // the points of a line may be far apart horizontally
        if (far < NEAR && (!best || far < best.far)) best = {curve, i, far, x: x + dx, y: y + dy};
      }
    }
    return best;
  }

  clear() {
    this.plot?.destroy();
    [this.plot, this.shape] = [null, null];
  }

  destroy() {
    this.resize.disconnect();
    this.clear();
  }
}

/** The points to mark: all if there are few, if no line joins them, or if each is a trial. */
export const marked = ({xs, scatter, trials}) => (scatter || trials || xs.length <= MARKED ? xs.map((_, i) => i) : []);

/** A point as an SVG path: a dot, or a larger diamond if it is chosen. */
export function symbol({chosen}, x, y, r = 3) {
  const d = 2.5 * r;
  if (chosen) return `M${x - d} ${y}l${d} ${-d}l${d} ${d}l${-d} ${d}z`;
  return `M${x - r} ${y}a${r} ${r} 0 1 0 ${2 * r} 0a${r} ${r} 0 1 0 ${-2 * r} 0`;
}

/** The error bars of scattered points as an SVG path; `place` converts values to pixels. */
export function bars({xs, band, scatter}, place) {
  return scatter && band ? xs.map((x, i) => `M${place(x, band.low[i])}L${place(x, band.high[i])}`).join("") : "";
}

/** A cross as an SVG path. */
export const cross = (x, y, r) => `M${x - r} ${y - r}L${x + r} ${y + r}M${x - r} ${y + r}L${x + r} ${y - r}`;

/** The index of the closest value in a sorted array. */
function closest(values, wanted) {
  let [low, high] = [0, values.length - 1];
  while (high - low > 1) {
    const middle = (low + high) >> 1;
    if (values[middle] < wanted) low = middle;
    else high = middle;
  }
  return Math.abs(values[low] - wanted) <= Math.abs(values[high] - wanted) ? low : high;
}

/** Ticks of a logarithmic axis: powers of ten, and multiples by two and five if those are few. */
function rounded(low, high) {
  const [first, last] = [Math.floor(Math.log10(low)), Math.ceil(Math.log10(high))];
  const decades = last - first;
  const digits = decades <= 1 ? [1, 1.5, 2, 3, 4, 5, 7] : decades <= 3 ? [1, 2, 5] : [1];
  const found = [];
  for (let power = first; power <= last; power += Math.max(1, Math.ceil(decades / 8))) {
    for (const digit of digits) found.push(digit * 10 ** power);
  }
  const inside = found.filter((value) => value >= low && value <= high);
  if (inside.length > 2) return inside;
  const step = 10 ** Math.floor(Math.log10((high - low) / 2)); // a short logarithmic axis is nearly linear
  const fine = [1, 2, 5].map((digit) => digit * step).findLast((size) => (high - low) / size >= 2);
  return Array.from({length: Math.floor(high / fine) - Math.ceil(low / fine) + 1}, (_, i) => (Math.ceil(low / fine) + i) * fine);
}

function tick(value) {
  const large = Math.abs(value) >= 1e6 || (value !== 0 && Math.abs(value) < 1e-4);
  return large ? value.toExponential().replace("e+", "e") : String(Number(value.toPrecision(6)));
}
