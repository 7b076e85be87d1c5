// Start a run from YAML, which is checked while you type.

import {show, view} from "./address.js";
import {post} from "./asking.js";
import {html, settled, useEffect, useMemo, useRef, useSingleAction, useState} from "./view.js";

const PAUSE = 400; // milliseconds after the last key

const EXAMPLE = `data: Digits
partition: {name: Dirichlet, clients: 100, alpha: 0.3}
model: {name: MLP, hidden: [32]}
local: {optimizer: {name: SGD, lr: 0.1}, steps: 5, batch_size: 16}
rule: Averaging
cohort: 20
rounds: 50
`;

/** The last text, or an example. */
function draft() {
  const before = sessionStorage.getItem("experiment");
  if (!before) sessionStorage.setItem("loaded", EXAMPLE);
  return before ?? EXAMPLE;
}

/** The table with a new run at its top. Charts show only ticked runs if there are any, so it joins them. */
function viewOfNewRun(path) {
  const ticked = view.ticked.length ? [...view.ticked, path] : [];
  return {tab: "runs", run: path, ticked, sort: "", page: 0, filter: "", folder: "", only: []};
}

export function Start({cluster}) {
  const [text, setText] = useState(draft);
  const [found, setFound] = useState(null);
  const [where, setWhere] = useState("here");
  const latest = useRef(0);

  const check = useMemo(() => settled(async (written) => {
    const mine = ++latest.current;
    const answer = await post("api/experiment/check", {text: written}).catch((error) => ({ok: false, message: error.message}));
    if (mine === latest.current) setFound(answer);
  }, PAUSE), []);
  useEffect(() => {
    sessionStorage.setItem("experiment", text);
    setFound(null);
    check(text);
  }, [text]);

  const [start, isStarting] = useSingleAction(async () => {
    try {
      const {path, id} = await post("api/experiment/start", {text, where});
      show(where === "here" ? viewOfNewRun(path) : {tab: "cluster", run: id}, true);
    } catch (error) {
      setFound({ok: false, message: error.message, line: error.line});
    }
  });
  const keys = (event) => {
    if (event.key === "Enter" && (event.ctrlKey || event.metaKey) && found?.ok) start();
  };
  return html`
    <section class="start" aria-label="a new run">
      <h2>A new run</h2>
      <p class=${found?.ok === false ? "wrong" : "quiet"} role="status" id="checked">
        ${found === null ? "Checking …" : found.ok ? found.summary : `${found.line ? `line ${found.line}: ` : ""}${found.message}`}
      </p>
      <p>
        ${cluster && html`
          <label>run it <select value=${where} onChange=${(event) => setWhere(event.target.value)}>
            <option value="here">on this machine</option><option value="cluster">on the cluster</option>
          </select></label>
        `}
        <button class="main" disabled=${!found?.ok || isStarting} onClick=${start}>start</button> ${isStarting && found?.ok && "Starting …"}
      </p>
      <${Editor} ...${{text, setText, keys}} line=${found?.ok === false ? found.line : null} />
      <p class="quiet">List all components and their fields with <code>raysim describe</code>.</p>
      <p class="quiet">Experiments with your own code or files run in a terminal: <code>raysim run FILE</code>.</p>
    </section>
  `;
}

/** A text field with line numbers, one of which may mark a mistake. */
function Editor({text, setText, keys, line}) {
  const numbers = useRef();
  const scrolled = (event) => (numbers.current.scrollTop = event.target.scrollTop);
  const lines = text.split("\n");
  return html`
    <div class="editor">
      <div class="numbers" ref=${numbers} aria-hidden="true">
        ${lines.map((_, i) => html`<span class=${i + 1 === line ? "wrong" : ""}>${i + 1}</span>`)}
      </div>
      <textarea
        aria-label="experiment as YAML" aria-describedby="checked" spellcheck=${false} wrap="off"
        rows=${Math.min(40, Math.max(12, lines.length + 1))} value=${text}
        onInput=${(event) => setText(event.target.value)} onScroll=${scrolled} onKeyDown=${keys}
      ></textarea>
    </div>
  `;
}
