// The view is stored in the URL after the #, so it can be shared.

import {html, settled} from "./view.js";

const DEFAULTS = {
  tab: "runs", // or "start", "cluster"
  job: "", // path of the job whose page is open
  search: "", // the variant whose trials that page shows
  unfold: false, // list the runs of the jobs too
  only: [], // paths of the runs behind a cell of a job's table
  filter: "",
  folder: "", // to show; "" for all
  metric: "", // "" for accuracy if measured, else loss
  sort: "", // a column's name; "" for the latest first, and the best of a sweep
  up: false, // ascending
  page: 0,
  group: false, // merge runs that differ only in their seed
  ticked: [], // paths of runs
  run: "", // path of the run with open details
  charts: [], // metrics; [] for a default choice
  against: "round",
  logx: false,
  logy: false,
  smooth: 0, // weight of earlier values, 0 to 0.99
  colour: "", // a field
  dash: "",
};

const listeners = new Set();

export const view = {...DEFAULTS, ...read()};

/** Change the view. With `step`, the browser's back button returns to the previous one. */
export function show(changes, step = false) {
  Object.assign(view, changes);
  for (const listener of listeners) listener();
  if (step) history.pushState(null, "", `#${written(view)}`);
  else keep();
}

/** Change the view at once, but draw it only after a pause. The page may be drawn sooner, and must keep what was typed. */
export function showTyped(changes) {
  Object.assign(view, changes);
  showAfterPause();
}

const showAfterPause = settled(() => show({}), 150);

// Browsers reject frequent changes of the URL, as when a slider moves.
const keep = settled(() => history.replaceState(null, "", `#${written(view)}`), 200);

/** A link to another view, in which everything but `to` has its default. */
export function Link({to, title, children}) {
  return html`<a href=${`#${written(to)}`} title=${title} onClick=${() => setTimeout(() => scrollTo(0, 0))}>${children}</a>`;
}

export function onView(listener) {
  listeners.add(listener);
}

addEventListener("popstate", () => {
  Object.assign(view, DEFAULTS, read());
  for (const listener of listeners) listener();
});

function read() {
  const found = {};
  for (const [name, text] of new URLSearchParams(location.hash.slice(1))) {
    const like = DEFAULTS[name];
    if (Array.isArray(like)) found[name] = [...(found[name] ?? []), text];
    else if (typeof like === "boolean") found[name] = text === "1";
    else if (typeof like === "number") found[name] = Math.max(0, Number(text) || 0);
    else if (typeof like === "string") found[name] = text;
  }
  return found;
}

function written(values) {
  const query = new URLSearchParams();
  for (const [name, value] of Object.entries(values)) {
    if (Array.isArray(value)) value.forEach((entry) => query.append(name, entry));
    else if (value !== DEFAULTS[name]) query.set(name, value === true ? "1" : value);
  }
  return query.toString();
}
