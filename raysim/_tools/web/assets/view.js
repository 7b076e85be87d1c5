// Shared by all components: templates, hooks, and text to copy.

import {h} from "./vendor/preact.js";
import {useRef, useState} from "./vendor/hooks.js";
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

const DOUBLE_CLICK = 500; // milliseconds

/** Returns `act`, guarded against being called again while it is under way or just after, and whether that is so. */
export function useSingleAction(act) {
  const isLocked = useRef(false); // a state would change only when the component is drawn again
  const [isBusy, setBusy] = useState(false);
  const lock = (now) => setBusy((isLocked.current = now));
  const guarded = async () => {
    if (isLocked.current) return;
    lock(true);
    try {
      await act();
    } finally {
      setTimeout(() => lock(false), DOUBLE_CLICK);
    }
  };
  return [guarded, isBusy];
}

/** A button for what must not happen twice. */
export function ActionButton({act, disabled, children, ...attributes}) {
  const [guarded, isBusy] = useSingleAction(act);
  return html`<button ...${attributes} disabled=${disabled} aria-disabled=${disabled || isBusy} onClick=${guarded}>${children}</button>`;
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
