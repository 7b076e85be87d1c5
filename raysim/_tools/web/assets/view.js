// Shared by all components: templates, hooks, and text to copy.

import {h} from "./vendor/preact.js";
import {useState} from "./vendor/hooks.js";
import htm from "./vendor/htm.js";

export {Component, render} from "./vendor/preact.js";
export {useEffect, useLayoutEffect, useMemo, useRef, useState} from "./vendor/hooks.js";

export const html = htm.bind(h);

/** Delay calls of `act`, and merge those that follow each other quickly. */
export function settled(act, milliseconds) {
  let timer;
  return (...values) => {
    clearTimeout(timer);
    timer = setTimeout(() => act(...values), milliseconds);
  };
}

/** Whether the page is dark, by its own button or the system's setting. */
export function isDark() {
  const theme = document.documentElement.dataset.theme;
  return theme ? theme === "dark" : matchMedia("(prefers-color-scheme: dark)").matches;
}

/** A sentence of raysim's, with what stands between backticks set as code. */
export const withCode = (text) => text.split(/`([^`]+)`/).map((piece, i) => (i % 2 ? html`<code>${piece}</code>` : piece));

/** Text with a button that copies it. */
export function Copied({title, text}) {
  const [done, setDone] = useState(false);
  const copy = async () => {
    await navigator.clipboard.writeText(text);
    setDone(true);
    setTimeout(() => setDone(false), 1500);
  };
  return html`
    <details class="copied">
      <summary>${title} ${navigator.clipboard && html`<button onClick=${copy}>${done ? "copied" : "copy"}</button>`}</summary>
      <pre tabindex="0">${text}</pre>
    </details>
  `;
}
