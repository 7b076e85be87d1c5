// A chart with its caption and buttons, and the legend that several charts share.

import {Chart, symbol} from "./chart.js";
import {shown} from "./numbers.js";
import {save} from "./save.js";
import {ActionButton, html, useEffect, useRef, useState} from "./view.js";

/** `lines` have {id, name, colour, dash}; `children` follow them. */
export function Legend({lines, lit, light, children}) {
  return html`
    <ul class="legend">
      ${lines.map((line) => html`
        <li key=${line.id} class=${lit === line.id ? "lit" : ""} onMouseEnter=${() => light(line.id)} onMouseLeave=${() => light(null)}>
          <svg width="28" height="8" aria-hidden="true">
            ${line.scatter
              ? html`<path d=${symbol(line, 16, 4)} fill=${line.colour} />`
              : html`<path d="M0 4H24" stroke=${line.colour} stroke-width="3" stroke-dasharray=${line.dash.join(" ")} />`}
          </svg>
          ${line.name}
        </li>
      `)}
      <li class="quiet">${children}</li>
    </ul>
  `;
}

/**
 * One chart, drawn only while it is visible.
 *
 * @param title of the saved files.
 * @param curves returns the curves to draw; see `Chart.draw`, also for `x`, `y` and `logs`.
 * @param children further buttons.
 */
export function Card({heading, title, curves, x, y, logs, lit, light, children}) {
  const place = useRef();
  const chart = useRef();
  const [seen, setSeen] = useState(false);
  const [count, setCount] = useState(null); // number of lines; null before the first drawing
  const [near, setNear] = useState(null);

  useEffect(() => {
    // A busy page gets several changes in one call, and only the last one still holds.
    const watch = new IntersectionObserver((entries) => setSeen(entries.at(-1).isIntersecting), {rootMargin: "200px"});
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
      const found = curves();
      chart.current.draw(found, x, y, logs);
      setCount(found.length);
    });
    return () => clearTimeout(timer);
  });
  useEffect(() => chart.current.highlight(lit), [lit]);

  return html`
    <figure class="card">
      <figcaption>
        <span>${heading}</span>
        <span class="tools">
          ${["png", "svg", "csv"].map((kind) => html`
            <${ActionButton} disabled=${!count} title=${`save as ${kind.toUpperCase()}`}
              act=${() => save(chart.current, title, kind)}>${kind}<//>
          `)}
          ${children}
        </span>
      </figcaption>
      <div class="plot" ref=${place} role="img" aria-label=${title}></div>
      ${count === 0 && html`<p class="quiet none">No values to draw${logs.includes(true) ? " on a logarithmic axis" : ""}.</p>`}
      <${Near} ...${{near, x, y}} />
    </figure>
  `;
}

/** The values below the pointer. */
function Near({near, x, y}) {
  if (!near) return html`<p class="near quiet">drag to zoom, double-click to reset</p>`;
  const {curve, i} = near;
  const text = (axis, value) => `${axis.label} ${axis.ticks?.[value] ?? shown(axis, value)}`;
  return html`<p class="near"><b>${curve.name}</b> ${text(x, curve.xs[i] * curve.divisors[0])}, ${text(y, curve.ys[i] * curve.divisors[1])}</p>`;
}
