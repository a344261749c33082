/** Parts of the frame that all pages have. */

import { html, useEffect, useState } from "./others/preact.js";

const THEMES = /** @type {const} */ ([
  ["", "◐", "system default"],
  ["light", "○", "light"],
  ["dark", "●", "dark"],
]);

export function Theme() {
  const [at, choose] = useState(0);
  const [name, sign, words] = THEMES[at] ?? THEMES[0];
  useEffect(() => {
    if (name) document.documentElement.dataset.theme = name;
    else delete document.documentElement.dataset.theme;
    dispatchEvent(new Event("theme"));
  }, [name]);
  return html`<button aria-label=${`Theme: ${words}`} title=${`Theme: ${words}`} onClick=${() => choose((at + 1) % THEMES.length)}>${sign}</button>`;
}

export const Sails = () => html`<svg width="22" height="18" viewBox="0 0 22 18" aria-hidden="true">
  <g fill="currentColor"><path d="M8 1v11H1z" opacity=".45"/><path d="M14.5 3.5V12H9.4z" opacity=".7"/><path d="M21 6v6h-4z"/></g>
  <path d="M1 15.2h20" stroke="currentColor" stroke-width="1.6" stroke-linecap="round"/></svg>`;

/** A button that copies a text. @param {{ text: string, what: string, say?: string }} props */
export function Copy({ text, what, say: name = "Copy" }) {
  const [said, say] = useState("");
  useEffect(() => {
    if (!said) return;
    const timer = setTimeout(() => say(""), 2_000);
    return () => clearTimeout(timer);
  }, [said]);
  const copy = async () => {
    try {
      await navigator.clipboard.writeText(text);
      say("Copied");
    } catch {
      say("Copy it manually");
    }
  };
  return html`<button class="small" onClick=${copy} aria-label=${`${said || name}: ${what}`}>${said || name}</button>`;
}
