// Charts of the ticked runs, or of the first ones in the table: one chart for each chosen metric.

import {show, view} from "./address.js";
import {Card, Legend} from "./card.js";
import {fetchCurves} from "./curves.js";
import {differing} from "./fields.js";
import {columnNames, curve, marks} from "./lines.js";
import {metric as described} from "./runs.js";
import {html} from "./view.js";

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
  const drawn = lines.filter((line) => line.result.rows).slice(0, ticked ? MOST : FIRST);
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
  const lines = drawing.drawn.map((line) => ({...line, ...drawing.looks.get(line.runs[0].path)}));
  return html`
    <section class="charts" aria-label="charts">
      <${Controls} drawing=${drawing} />
      <${Legend} ...${{lines, lit, light}}>${drawing.of || "first runs of the table; tick runs to choose others"}<//>
      <div class="grid">
        ${metrics.map((name) => html`<${MetricCard} key=${name} ...${{name, metrics, drawing, lit, light}} />`)}
      </div>
      <select aria-label="add a chart" value="" onChange=${(event) => show({charts: [...metrics, event.target.value]})}>
        <option value="">add a chart …</option>
        ${others.map((name) => html`<option value=${name}>${described(name).label}</option>`)}
      </select>
    </section>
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

function MetricCard({name, metrics, drawing, lit, light}) {
  const {drawn, looks, against} = drawing;
  const x = described(against);
  const y = described(name);
  const logs = [view.logx, view.logy];
  const curves = () => {
    fetchCurves(drawn.map((line) => line.result), [...new Set(drawn.flatMap((line) => columnNames(line, name, against)))]);
    return drawn.map((line) => curve(line, looks.get(line.runs[0].path), name, against, logs, view.smooth)).filter(Boolean);
  };
  const remove = () => show({charts: metrics.filter((other) => other !== name)});
  const title = `${y.label} against ${x.label}${view.smooth ? `, smoothed (${view.smooth})` : ""}`;
  return html`
    <${Card} heading=${y.label} ...${{title, curves, x, y, logs, lit, light}}>
      ${metrics.length > 1 && html`
        <button title="remove this chart" aria-label=${`remove the chart of ${y.label}`} onClick=${remove}>×</button>
      `}
    <//>
  `;
}
