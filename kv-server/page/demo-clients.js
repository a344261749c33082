/** What clients see: saved writes and reads of the last half minute, and the time in which nothing was saved. */

import { html } from "./others/preact.js";
import { count } from "./format.js";

const [BARS, WIDTH, HEIGHT] = [120, 6, 34];
const BAR_MS = 250;

/** A rate of writes goes over three orders of magnitude. @param {number} saved */
const height = (saved) => (saved === 0 ? 0 : Math.min(HEIGHT, 22 + 4 * Math.log10(saved)));

/** @param {{ of: import("./demo-picture.js").Clients }} props */
export function Clients({ of }) {
  const shown = of.bars.slice(-BARS);
  const from = BARS - shown.length;
  const bars = shown.map(([saved, read, waits], at) => {
    const x = (from + at) * WIDTH;
    if (waits && !saved) return html`<rect class="waits" x=${x} y=${HEIGHT - 3} width=${WIDTH} height="2" />`;
    const tall = height(saved);
    return html`${read ? html`<rect class="read" x=${x} y=${HEIGHT - 11} width="4" height="11" />` : null}
      ${tall ? html`<rect class="saved" x=${x} y=${HEIGHT - tall} width="2.5" height=${tall} />` : null}`;
  });
  // Apart from the drawing, which is stretched to its place.
  const gaps = shown.map(([, , , gap], at) => {
    const middle = from + at - gap / BAR_MS / 2;
    return gap && middle > 0 ? html`<span style=${{ left: `${(100 * middle) / BARS}%` }}>${(gap / 1000).toFixed(1)} s</span>` : null;
  });
  const wrong = of.lost + of.stale;
  return html`<section class="seen" aria-label="What clients see">
    <div><h2>What clients see</h2><span class="key"><i class="saved"></i>writes</span><span class="key"><i class="read"></i>reads</span></div>
    <div class="strip">${gaps}<svg viewBox=${`0 0 ${BARS * WIDTH} ${HEIGHT}`} preserveAspectRatio="none" role="img" aria-label=${`The longest wait was ${of.longest.toFixed(1)} seconds`}>${bars}</svg></div>
    <div class="dim"><span><b class=${wrong ? "bad" : "ok"}>${count(of.lost)} lost</b> of ${count(of.saved)} writes</span>
      <span>${count(of.stale)} stale reads</span></div>
  </section>`;
}
