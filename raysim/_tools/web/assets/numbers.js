// Format numbers as `raysim/_report/column_formatting.py` does in the terminal.

const WHOLE = new Intl.NumberFormat("en", {maximumFractionDigits: 0}); // slow to create

/** A whole number: "1,000". */
export const whole = (value) => WHOLE.format(value);

/** The divisor and name of the unit for a metric's values. */
export function unitOf(metric, largest) {
  const [, divisor, name] = metric.units.find(([least]) => Math.abs(largest) >= least) ?? [0, 1, ""];
  return {divisor, name};
}

/** A value of a metric with its unit: "1.25 MB", "93.4 %", "0.2130". */
export function shown(metric, value) {
  if (value === undefined || value === null) return "";
  if (!Number.isFinite(value)) return "not finite";
  if (metric.count) return whole(value);
  const unit = unitOf(metric, value);
  return `${digits(value / unit.divisor, unit.name)} ${unit.name}`.trim();
}

function digits(value, unit) {
  if (unit === "%") return value.toFixed(1);
  if (value === 0 || unit === "bytes") return value.toFixed(0);
  if (Math.abs(value) >= 999.5) return whole(value);
  return unit ? String(Number(value.toPrecision(3))) : small(value);
}

function small(value) {
  return Math.abs(value) < 1e-4 ? value.toExponential(2) : value.toPrecision(4);
}

/** Seconds as "40 s", "12 min", "3.5 h", "2 days". */
export function duration(seconds) {
  if (!(seconds >= 0)) return "";
  for (const [least, divisor, unit] of [[172800, 86400, "days"], [10800, 3600, "h"], [180, 60, "min"]]) {
    if (seconds >= least) return `${Number((seconds / divisor).toPrecision(2))} ${unit}`;
  }
  return seconds >= 1 ? `${Math.round(seconds)} s` : `${Math.round(1000 * seconds)} ms`;
}

/** A number from JSON, where text stands for infinite values and NaN. */
export function number(value) {
  if (typeof value === "number") return value;
  return value === "inf" ? Infinity : value === "-inf" ? -Infinity : NaN;
}
