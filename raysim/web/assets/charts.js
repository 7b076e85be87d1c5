// Charts of the ticked runs, or of the first ones in the table: one chart for each chosen metric.

import {show, view} from "./address.js";
import {Chart} from "./chart.js";
import {fetchCurves} from "./curves.js";
import {differing} from "./fields.js";
import {curve, marks} from "./lines.js";
import {shown} from "./numbers.js";
import {metric as described} from "./runs.js";
import {save} from "./save.js";
import {html, useEffect, useRef, useState} from "./view.js";

const FIRST = 10; // lines to draw if nothing is ticked
const MOST = 60; // lines to draw at most
const USUAL = ["accuracy", "loss", "train_loss", "consensus"];
const OF_CLIENTS = ["client_accuracy", "client_loss"];
const AXES = ["round", "bits_up", "seconds", "sim_seconds", "client_updates"]; // other totals follow

/**
 * The settings that all charts share.
 *
 * @param lines the ticked lines of the table, or all of them, in its order.
 * @param ticked number of ticked runs.
 * @param names metrics of these runs.
 * @returns the lines to draw, each run's style by its path, and those settings of the view that apply to them.
 */
export function drawingOf(lines, ticked, names) {
  const drawn = lines.filter((line) => line.runs.some((run) => run.rows)).slice(0, ticked ? MOST : FIRST);
  const fields = differing(drawn.flatMap((line) => line.runs));
  const [colour, dash] = [view.colour, view.dash].map((field) => (fields.includes(field) ? field : ""));
  const totals = [...new Set([...AXES, ...names.filter((name) => described(name).total)])];
  const axes = totals.filter((name) => name === "round" || names.includes(name));
  const against = axes.includes(view.against) ? view.against : "round";
  const of = ticked ? `${drawn.length === lines.length ? lines.length : `${drawn.length} of ${lines.length}`} ticked` : "";
  return {drawn, looks: marks(drawn, colour, dash), fields, axes, colour, dash, against, of};
}

/** The two metrics to show by default: those of the clients' own models if a run is personal and all measure them. */
export function usualOf(runs, names) {
  const begun = runs.filter((run) => run.rows);
  const shared = OF_CLIENTS.filter((name) => begun.every((run) => name in run.metrics));
  if (shared.length && begun.some((run) => run.personal)) return shared;
  return USUAL.filter((name) => names.includes(name)).slice(0, 2);
}

/** All charts, with their controls and legend. */
export function Charts({drawing, names, usual, lit, light}) {
  if (!names.length) return html`<p class="quiet">No metrics yet.</p>`;
  const wanted = view.charts.filter((name) => names.includes(name));
  const metrics = wanted.length ? wanted : usual.length ? usual : names.slice(0, 1);
  const others = names.filter((name) => !metrics.includes(name) && name !== "round");
  return html`
    <section class="charts" aria-label="charts">
      <${Controls} drawing=${drawing} />
      <${Legend} ...${{drawing, lit, light}} />
      <div class="grid">
        ${metrics.map((name) => html`<${Card} key=${name} ...${{name, metrics, drawing, lit, light}} />`)}
      </div>
      <select aria-label="add a chart" value="" onChange=${(event) => show({charts: [...metrics, event.target.value]})}>
        <option value="">add a chart …</option>
        ${others.map((name) => html`<option value=${name}>${described(name).label}</option>`)}
      </select>
    </section>
  `;
}

/** The legend, which includes runs on other pages of the table. */
function Legend({drawing, lit, light}) {
  return html`
    <ul class="legend">
      ${drawing.drawn.map((line) => {
        const {colour, dash} = drawing.looks.get(line.runs[0].path);
        return html`
          <li key=${line.id} class=${lit === line.id ? "lit" : ""} onMouseEnter=${() => light(line.id)} onMouseLeave=${() => light(null)}>
            <svg width="24" height="8" aria-hidden="true">
              <path d="M0 4H24" stroke=${colour} stroke-width="3" stroke-dasharray=${dash.join(" ")} />
            </svg>
            ${line.name}
          </li>
        `;
      })}
      <li class="quiet">${drawing.of || "first runs of the table; tick runs to choose others"}</li>
    </ul>
  `;
}

function Controls({drawing}) {
  const {axes, fields} = drawing;
  const box = (name, text) => html`
    <label><input type="checkbox" checked=${view[name]} onChange=${(event) => show({[name]: event.target.checked})} /> ${text}</label>
  `;
  const choice = (name, title, values, none) => html`
    <label>
      ${title}
      <select name=${name} value=${drawing[name]} onChange=${(event) => show({[name]: event.target.value})}>
        ${none && html`<option value="">${none}</option>`}
        ${values.map(([value, text]) => html`<option value=${value} selected=${value === drawing[name]}>${text}</option>`)}
      </select>
    </label>
  `;
  const asTheyAre = (values) => values.map((value) => [value, value]);
  return html`
    <div class="controls">
      ${choice("against", "against", axes.map((name) => [name, described(name).label]))}
      ${box("logx", "log x")} ${box("logy", "log y")}
      <label>
        smooth
        <input type="range" name="smooth" min="0" max="0.99" step="0.01" value=${view.smooth}
          onInput=${(event) => show({smooth: Number(event.target.value)})} />
      </label>
      ${choice("colour", "colour by", asTheyAre(fields), "run")} ${choice("dash", "dashes by", asTheyAre(fields), "run")}
    </div>
  `;
}

/** One chart, drawn only while it is visible. */
function Card({name, metrics, drawing, lit, light}) {
  const {drawn, looks, against} = drawing;
  const [place, chart] = [useRef(), useRef()];
  const [seen, setSeen] = useState(false);
  const [count, setCount] = useState(null); // number of lines; null before the first drawing
  const [near, setNear] = useState(null);
  const [x, y] = [described(against), described(name)];
  const logs = [view.logx, view.logy];

  useEffect(() => {
    const watch = new IntersectionObserver(([entry]) => setSeen(entry.isIntersecting), {rootMargin: "200px"});
    watch.observe(place.current);
    chart.current = new Chart(place.current, light);
    place.current.addEventListener("near", (event) => setNear(event.detail));
    return () => {
      watch.disconnect();
      chart.current.destroy();
    };
  }, []);

  useEffect(() => {
    if (!seen) return undefined;
    const timer = setTimeout(() => { // one chart at a time, so that the page stays responsive
      fetchCurves(drawn.flatMap((line) => line.runs), [...new Set(["round", against, name])]);
      const curves = drawn.map((line) => curve(line, looks.get(line.runs[0].path), name, against, logs, view.smooth)).filter(Boolean);
      chart.current.draw(curves, x, y, logs);
      setCount(curves.length);
    });
    return () => clearTimeout(timer);
  });
  useEffect(() => chart.current.highlight(lit), [lit]);

  const remove = () => show({charts: metrics.filter((other) => other !== name)});
  const title = `${y.label} against ${x.label}${view.smooth ? `, smoothed (${view.smooth})` : ""}`;
  return html`
    <figure class="card">
      <figcaption>
        ${y.label}
        <span class="tools">
          ${["png", "svg", "csv"].map((kind) => html`
            <button disabled=${!count} title=${`save as ${kind.toUpperCase()}`}
              onClick=${() => save(chart.current, title, kind)}>${kind}</button>
          `)}
          ${metrics.length > 1 && html`
            <button title="remove this chart" aria-label=${`remove the chart of ${y.label}`} onClick=${remove}>×</button>
          `}
        </span>
      </figcaption>
      <div class="plot" ref=${place} role="img" aria-label=${title}></div>
      ${count === 0 && html`<p class="quiet none">No values to draw${view.logy || view.logx ? " on a logarithmic axis" : ""}.</p>`}
      <${Near} ...${{near, x, y}} />
    </figure>
  `;
}

/** The values below the pointer. */
function Near({near, x, y}) {
  if (!near) return html`<p class="near quiet">drag to zoom, double-click to reset</p>`;
  const {curve: line, i} = near;
  const [across, up] = [shown(x, line.xs[i] * line.divisors[0]), shown(y, line.ys[i] * line.divisors[1])];
  return html`<p class="near"><b>${line.name}</b> ${x.label} ${across}, ${y.label} ${up}</p>`;
}
