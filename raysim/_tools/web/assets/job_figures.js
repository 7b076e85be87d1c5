// The figures of a job's report; see _report/chart_data.py.

import {show, view} from "./address.js";
import {Card, Legend} from "./card.js";
import {DASHES, dashesOf, lookOf} from "./lines.js";
import {html, useMemo, useState} from "./view.js";

/** Panels with one legend; `children` replace the title. */
export function Figure({figure, children}) {
  const [lit, light] = useState(null);
  const [whole, setWhole] = useState(false);
  const panels = useMemo(() => figure.charts.map((chart) => panelOf(chart, figure, whole)), [figure, whole]);
  const lines = new Map(panels.flatMap((panel) => panel.curves()).filter((curve) => curve.name).map((curve) => [curve.id, curve]));
  const isCut = figure.charts.some(({x, y}) => [x.low, x.high, y.low, y.high].some((limit) => limit !== null));
  return html`
    <section class="panels ${panels.length === 1 ? "single" : ""}" aria-label=${figure.title}>
      <h3>${children ?? figure.title} <small class="quiet">${figure.caption}</small></h3>
      <${Legend} lines=${[...lines.values()]} ...${{lit, light}}>
        ${isCut && html`<label><input type="checkbox" checked=${whole} onChange=${() => setWhole(!whole)} /> whole range</label>`}
      <//>
      <div class="grid" style=${{"--columns": Math.max(1, Math.min(panels.length, figure.columns))}}>
        ${panels.map((panel) => html`<${Card} key=${`${whole} ${panel.title}`} ...${panel} ...${{lit, light}} />`)}
      </div>
    </section>
  `;
}

/** One search at a time, since a study may have dozens. */
export function Searches({searches}) {
  const figure = searches.find(({title}) => title === view.search) ?? searches[0];
  return html`
    <${Figure} figure=${figure}>
      <label>
        Trials of
        <select name="search" onChange=${(event) => show({search: event.target.value})}>
          ${searches.map(({title}) => html`<option value=${title} selected=${title === figure.title}>${title}</option>`)}
        </select>
      </label>
    <//>
  `;
}

/** The properties of a chart's `Card`. */
function panelOf(chart, figure, whole) {
  const axis = ({title, ticks, low, high}) => ({label: title, units: [], ticks, limits: whole ? [] : [low, high]});
  const curves = chart.series.map((series) => curveOf(series, chart, figure)).filter((curve) => curve.xs.length);
  const subject = chart.title || (["search", "regimes"].includes(figure.kind) && figure.title); // other titles name the axes
  return {
    heading: chart.title,
    title: [subject, `${chart.y.title} against ${chart.x.title}`].filter(Boolean).join(": "),
    x: axis(chart.x),
    y: axis(chart.y),
    logs: [chart.x.is_log, chart.y.is_log],
    curves: () => curves,
  };
}

/** A series as `Chart` draws it, without the points that its axes cannot show. */
function curveOf({label, xs, ys, low, high, style, colour}, {x, y}, {kind}) {
  const fits = (value, axis) => value !== null && (!axis.is_log || value > 0);
  const kept = [...xs.keys()].filter((i) => fits(xs[i], x) && fits(ys[i], y));
  const edge = (values) => kept.map((i) => (fits(values[i], y) ? values[i] : ys[i]));
  return {
    id: label,
    name: label,
    ...lookOf(colour, kind === "search" || kind === "sweep" ? undefined : dashesOf(colour)),
    ...(style === "dashed" && {dash: DASHES[1]}),
    scatter: style === "points" || style === "chosen",
    trials: kind === "search" || kind === "sweep",
    chosen: style === "chosen",
    xs: kept.map((i) => xs[i]),
    ys: kept.map((i) => ys[i]),
    band: low.length ? {low: edge(low), high: edge(high)} : null,
  };
}
