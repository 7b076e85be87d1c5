// The differences between ticked runs, and commands to repeat them.

import {view} from "./address.js";
import {differing, worded} from "./fields.js";
import {server} from "./runs.js";
import {Copied, html} from "./view.js";

const WORD = /^[A-Za-z][\w.+/-]*$/;

export function Compare({lines}) {
  if (lines.length < 2) return null;
  const first = lines.map((line) => line.runs[0]);
  const fields = differing(first).filter((field) => !(view.group && field === "seed"));
  return html`
    <section class="compare" aria-label="comparison">
      <h2>Differences</h2>
      ${fields.length === 0 && html`<p class="quiet">None: these runs have the same experiment.</p>`}
      <div class="scrolled">
        <table>
          <thead>
            <tr><th>field</th>${lines.map((line) => html`<th>${line.name}</th>`)}</tr>
          </thead>
          <tbody>
            ${fields.map((field) => html`<tr><th>${field}</th>${first.map((run) => html`<td>${worded(run.config[field])}</td>`)}</tr>`)}
          </tbody>
        </table>
      </div>
      <${Copied} title="as variants of a study" text=${variants(lines, fields)} />
      <${Copied} title="run them again" text=${lines.flatMap((line) => line.runs.map(again)).join("\n")} />
    </section>
  `;
}

/** The differing fields as YAML, as variants of a study. */
export function variants(lines, fields) {
  const written = lines.flatMap(({name, runs: [{config}]}) => [
    `  ${scalar(name)}:`,
    ...changes(config, fields).map(([path, value]) => `    ${path}: ${value}`),
  ]);
  return ["variants:", ...written].join("\n");
}

/** The command that repeats a run. For a trial, it is the sweep's best experiment with the trial's values. */
export function again(run) {
  const folder = [server.root, run.kind === "trial" ? run.folder : run.path].filter(Boolean).join("/");
  if (run.kind !== "trial") return `raysim run ${quoted(`${folder}/experiment.yaml`)}`;
  const values = Object.entries({...run.values, seed: run.config.seed}).map(([path, value]) => quoted(`${path}=${scalar(value)}`));
  return ["raysim run", quoted(`${folder}/best.yaml`), ...values].join(" ");
}

const quoted = (text) => (/^[\w./=+:@-]+$/.test(text) ? text : `'${text.replaceAll("'", "'\\''")}'`);

/** Fields as paths and YAML: parts come before their fields, which they would reset, and lists are complete. */
function changes(config, fields) {
  const paths = fields.filter((field) => field in config).map((field) => field.replace(/\.\d+(\..*)?$/, ""));
  return [...new Set(paths)].sort().map((path) => [path, path in config ? scalar(config[path]) : flow(config, path)]);
}

/** Everything below a path as YAML on one line. */
function flow(config, path) {
  const below = Object.keys(config).filter((field) => field.startsWith(`${path}.`)).map((field) => field.slice(path.length + 1));
  const parts = [...new Set(below.map((field) => field.split(".")[0]))].map((name) => [name, flow(config, `${path}.${name}`)]);
  if (!parts.length) return scalar(config[path]);
  if (parts.every(([name]) => /^\d+$/.test(name))) return `[${parts.map(([, value]) => value).join(", ")}]`;
  return mapping(path in config ? [["name", scalar(config[path])], ...parts] : parts);
}

const mapping = (parts) => `{${parts.map(([name, value]) => `${name}: ${value}`).join(", ")}}`;

const NOT_FINITE = {inf: ".inf", "-inf": "-.inf", nan: ".nan"}; // in YAML
const PART = /^[\w.:]+\(.*\)$/s; // a part with fields, as written by sweeps

function scalar(value) {
  if (typeof value !== "string") return JSON.stringify(value);
  if (value in NOT_FINITE) return NOT_FINITE[value];
  if (PART.test(value) || /^[[{].*[\]}]$/s.test(value)) return parsed(value); // lists are sent as text
  const plain = WORD.test(value) && !/^(yes|no|on|off|true|false|null|y|n)$/i.test(value);
  return plain ? value : JSON.stringify(value);
}

const TOKENS = /"(?:[^"\\]|\\.)*"|'(?:[^'\\]|\\.)*'|[()[\]{},=]|:(?=\s)|(?:[^()[\]{},="'\s:]|:(?!\s))+/g;
const CONSTANTS = {None: "null", True: "true", False: "false", ...NOT_FINITE};

/** Convert text such as `FedProx(mu=0.1, server=None)` to YAML on one line. */
function parsed(text) {
  const tokens = text.match(TOKENS) ?? [];
  const upTo = (end, take) => {
    const found = [];
    while (tokens.length && tokens[0] !== end) {
      found.push(take());
      if (tokens[0] === ",") tokens.shift();
    }
    tokens.shift();
    return found;
  };
  const pair = () => {
    const name = value();
    tokens.shift();
    return [name, value()];
  };
  const value = () => {
    const token = tokens.shift() ?? "";
    if (token === "[" || token === "(") return `[${upTo(token === "[" ? "]" : ")", value).join(", ")}]`;
    if (token === "{") return mapping(upTo("}", pair));
    if (/^["']/.test(token)) {
      const inner = token.startsWith('"') ? JSON.parse(token) : token.slice(1, -1).replace(/\\(.)/g, "$1");
      return PART.test(inner) ? parsed(inner) : JSON.stringify(inner);
    }
    if (tokens[0] !== "(") return CONSTANTS[token] ?? token;
    tokens.shift();
    return mapping([["name", token], ...upTo(")", pair)]);
  };
  return value();
}
