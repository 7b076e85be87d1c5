// Save charts as SVG, PNG or CSV.

import {bars, cross, marked, symbol} from "./chart.js";

const [WIDTH, HEIGHT] = [720, 420];
const EDGE = {left: 70, right: 20, top: 22, bottom: 50}; // the title comes on top
const [FONT, TITLE_FONT] = [12, 15];
const LINE = 18; // height of a line of the title or the legend
const [SAMPLE, GAP] = [30, 16]; // widths before and after a name in the legend

/** Save a chart; `kind` is "svg", "png" or "csv". */
export async function save(chart, title, kind) {
  const name = `${title.replace(/[^\w.+=-]+/g, "-")}.${kind}`;
  if (kind === "csv") return download(name, new Blob([table(chart)], {type: "text/csv"}));
  const picture = new Blob([drawing(chart, title)], {type: "image/svg+xml"});
  download(name, kind === "svg" ? picture : await painted(picture));
}

function download(name, content) {
  const link = document.createElement("a");
  link.href = URL.createObjectURL(content);
  link.download = name;
  link.click();
  setTimeout(() => URL.revokeObjectURL(link.href), 10000);
}

/** Convert an SVG to PNG at twice its size, for print. */
async function painted(picture) {
  const image = new Image();
  const address = URL.createObjectURL(picture);
  image.src = address;
  await image.decode();
  const canvas = document.createElement("canvas");
  [canvas.width, canvas.height] = [2 * image.width, 2 * image.height];
  canvas.getContext("2d").drawImage(image, 0, 0, canvas.width, canvas.height);
  URL.revokeObjectURL(address);
  return new Promise((done) => canvas.toBlob(done, "image/png"));
}

const ruler = document.createElement("canvas").getContext("2d");

function widthOf(text, size) {
  ruler.font = `${size}px sans-serif`;
  return 1.1 * ruler.measureText(text).width; // the file may be opened with a wider font
}

/** A text as lines of at most some width, broken after spaces and slashes where that is enough. */
function wrapped(text, size, width) {
  const words = text.split(/(?<=[ /])/).flatMap((word) => (widthOf(word, size) > width ? [...word] : [word]));
  const lines = [""];
  for (const word of words) {
    if (widthOf(lines.at(-1) + word.trimEnd(), size) > width) lines.push("");
    lines[lines.length - 1] += word;
  }
  return lines;
}

/** The legend as SVG, in as many columns as its longest name allows, and the place where it ends. */
function legendOf(curves, top) {
  const named = curves.filter(({name}) => name);
  const labels = named.map(({name, seeds}) => (seeds > 1 ? `${name} (n = ${seeds})` : name));
  const width = WIDTH - EDGE.left - EDGE.right;
  const column = Math.min(width, SAMPLE + GAP + Math.max(0, ...labels.map((label) => widthOf(label, FONT))));
  const columns = Math.floor(width / column);
  let [y, end] = [top, top];
  const entries = named.map(({colour, dash, scatter, chosen}, i) => {
    if (i % columns === 0) y = end;
    const x = EDGE.left + (i % columns) * Math.floor(width / columns);
    const lines = wrapped(labels[i], FONT, width - SAMPLE);
    end = y + LINE * lines.length;
    const sample = scatter
      ? `<path d="${symbol({chosen}, x + 12, y)}" fill="${colour}"/>`
      : `<path d="M${x} ${y}h24" stroke="${colour}" stroke-width="2" stroke-dasharray="${dash}"/>`;
    const texts = lines.map((text, j) => `<text x="${x + SAMPLE}" y="${y + 4 + LINE * j}">${escaped(text)}</text>`);
    return `<g>${sample}${texts.join("")}</g>`;
  });
  return {legend: `<g class="legend">${entries.join("")}</g>`, end};
}

/** The visible part of a chart as SVG, black on white. */
export function drawing(chart, title) {
  const {plot, curves, axes, ticks} = chart;
  const titles = wrapped(title, TITLE_FONT, WIDTH - 2 * EDGE.right);
  const [left, right, top, bottom] = [EDGE.left, WIDTH - EDGE.right, EDGE.top + LINE * titles.length, HEIGHT - EDGE.bottom];
  const inner = {width: right - left, height: bottom - top};
  const share = (value, scale) => {
    const {min, max, distr} = plot.scales[scale];
    return distr === 3 ? Math.log(value / min) / Math.log(max / min) : (value - min) / (max - min);
  };
  const x = (value) => (left + inner.width * share(value, "x")).toFixed(1);
  const y = (value) => (top + inner.height * (1 - share(value, "y"))).toFixed(1);
  const line = (xs, ys) => xs.map((value, i) => `${i ? "L" : "M"}${x(value)} ${y(ys[i])}`).join("");
  const labelled = ({splits, texts}) => splits.map((at, i) => [at, escaped(texts[i])]).filter(([, text]) => text);
  const across = labelled(ticks.x).map(([at, text]) =>
    `<path d="M${x(at)} ${top}V${bottom}" stroke="#ddd"/><text x="${x(at)}" y="${bottom + 16}" text-anchor="middle">${text}</text>`);
  const up = labelled(ticks.y).map(([at, text]) =>
    `<path d="M${left} ${y(at)}H${right}" stroke="#ddd"/><text x="${left - 6}" y="${y(at)}" dy="4" text-anchor="end">${text}</text>`);
  const drawn = curves.map((curve) => {
    const {xs, ys, raw, band, colour, dash} = curve;
    const dots = marked(curve).map((i) => `<path d="${symbol(curve, x(xs[i]), y(ys[i]))}" fill="${colour}"/>`).join("");
    if (curve.scatter) return `${dots}<path d="${bars(curve, (a, b) => [x(a), y(b)])}" stroke="${colour}"/>`;
    const end = curve.lost && `<path d="${cross(Number(x(xs.at(-1))), Number(y(ys.at(-1))), 5)}" stroke="${colour}" stroke-width="2"/>`;
    const around = band && line(xs, band.low) + line([...xs].reverse(), [...band.high].reverse()).replace("M", "L");
    const area = band && `<path d="${around}Z" fill="${colour}" fill-opacity="0.18"/>`;
    const faint = raw && `<path d="${line(xs, raw)}" fill="none" stroke="${colour}" stroke-opacity="0.25"/>`;
    const main = `<path d="${line(xs, ys)}" fill="none" stroke="${colour}" stroke-width="1.8" stroke-dasharray="${dash}"/>`;
    return [area, faint, main, dots, end].filter(Boolean).join("");
  });
  const {legend, end} = legendOf(curves, HEIGHT);
  const heading = titles.map((text, i) =>
    `<text x="${WIDTH / 2}" y="${EDGE.top + LINE * i}" font-size="${TITLE_FONT}" text-anchor="middle">${escaped(text)}</text>`);
  return `<svg xmlns="http://www.w3.org/2000/svg" width="${WIDTH}" height="${end + 10}" font-family="sans-serif" font-size="${FONT}">
<rect width="100%" height="100%" fill="white"/>
${heading.join("")}
${across.join("")}${up.join("")}
<clipPath id="inside"><rect x="${left}" y="${top}" width="${inner.width}" height="${inner.height}"/></clipPath>
<g clip-path="url(#inside)" stroke-linejoin="round">${drawn.join("\n")}</g>
<text x="${left + inner.width / 2}" y="${bottom + 36}" text-anchor="middle">${escaped(axes[0].title)}</text>
<text transform="translate(16 ${top + inner.height / 2}) rotate(-90)" text-anchor="middle">${escaped(axes[1].title)}</text>
${legend}
</svg>`;
}

const escaped = (text) => text.replace(/[&<>"]/g, (sign) => `&#${sign.charCodeAt(0)};`);

// As in _core/files/tables/csv_writer.py:
const FORMULA = /^'*\s*[=+\-@＝＋－＠]/;
const NUMBER = /^\s*[+-]([$€£]?[.,]?[0-9]([.,'’\s]?[0-9])*[.,]?([eE][+-]?[0-9]+)?(\s?[%$€£])?)?\s*$/;

/** Quote text for CSV. An apostrophe keeps spreadsheets from reading it as a formula. */
function quoted(text) {
  const cell = FORMULA.test(text) && !NUMBER.test(text) ? `'${text}` : text;
  return /[",\r\n]/.test(cell) ? `"${cell.replaceAll('"', '""')}"` : cell;
}

/** All points as CSV: measured values, and smoothed ones in another column. */
export function table({curves, axes}) {
  const [smooth, seeds] = [curves.some((c) => c.raw), curves.some((c) => c.band)];
  const rows = curves.flatMap(({name, xs, ys, raw, band}) =>
    xs.map((x, i) => {
      const more = [...(smooth ? [ys[i]] : []), ...(seeds ? [band?.low[i] ?? "", band?.high[i] ?? ""] : [])];
      return [quoted(name), quoted(axes[0].names[x] ?? "") || x, (raw ?? ys)[i], ...more].join(",");
    }));
  const head = ["run", quoted(axes[0].title), quoted(axes[1].title), ...(smooth ? ["smoothed"] : []), ...(seeds ? ["least", "largest"] : [])];
  return `${[head.join(","), ...rows].join("\n")}\n`;
}
