/** A whole run at a glance: faults, who led in which term, and saved writes. A handle goes to any moment of it. */

import { html, useEffect, useMemo, useRef, useState } from "./others/preact.js";
import { BAR, SECOND, seconds } from "./film.js";

/** @typedef {import("./reel.js").Film} Film */

/** Room for names on the left, and for half a number on the right. */
const [LEFT, RIGHT] = [74, 18];
const [ROW, LANE] = [20, 38];
/** Faults at the same time are below each other, up to so many. */
const ROWS = 4;
/** Letters are about so wide. */
const LETTER = 6.6;

/** @returns {[import("./others/preact.js").Ref<HTMLElement | null>, number]} */
function useWidth() {
  const place = useRef(/** @type {HTMLElement | null} */ (null));
  const [width, know] = useState(900);
  useEffect(() => {
    const observer = new ResizeObserver(([entry]) => entry && know(Math.round(entry.contentRect.width)));
    if (place.current) observer.observe(place.current);
    return () => observer.disconnect();
  }, []);
  return [place, width];
}

/** Each fault with its row. @param {import("./reel.js").Fault[]} faults @param {number} least ticks that one takes on the screen */
function rows(faults, least) {
  const free = /** @type {number[]} */ ([]);
  return faults.map((fault) => {
    const found = free.findIndex((until) => until <= fault.at);
    const row = found >= 0 ? found : Math.min(free.length, ROWS - 1);
    free[row] = Math.max(fault.until, fault.at + least);
    return { fault, row };
  });
}

/** @param {Film} film @param {Film | null} before @param {number} width */
function draw(film, before, width) {
  const wide = Math.max(100, width - LEFT - RIGHT);
  const x = (/** @type {number} */ at) => LEFT + (wide * at) / film.end;
  /** @param {number} from @param {number} to @param {string[]} labels the first that fits is taken */
  const fitting = (from, to, ...labels) => labels.find((label) => label.length * LETTER + 10 < x(to) - x(from)) ?? "";
  const placed = rows(film.faults, (film.end * 7) / wide);
  const top = 8 + ROW * Math.max(1, ...placed.map(({ row }) => row + 1)) + 8;
  const saved = top + LANE * film.tracks.length;
  const most = Math.max(1, ...film.saved);
  const step = [1, 2, 5, 10, 20, 50, 100].find((step) => (wide * step * SECOND) / film.end > 56) ?? 200;
  const marks = Array.from({ length: Math.floor(film.end / SECOND / step) + 1 }, (_, mark) => mark * step);
  /** Two bars make one that can be seen. @type {number[]} */
  const bars = [];
  film.saved.forEach((writes, at) => (bars[at >> 1] = (bars[at >> 1] ?? 0) + writes));
  const drawing = html`
    <text class="who" x="18" y="20">Faults</text>
    ${placed.map(({ fault, row }) => {
      const until = Math.min(film.end, Math.max(fault.until, fault.at));
      return html`<g><title>${fault.text}</title><rect class=${`fault ${fault.asked ? "asked" : ""}`} x=${x(fault.at)} y=${8 + row * ROW} width=${Math.max(5, x(until) - x(fault.at) - 1)} height="17" rx="3" />
        <text x=${x(fault.at) + 6} y=${20 + row * ROW}>${fitting(fault.at, until, fault.text, `${fault.number}`)}</text></g>`;
    })}
    ${film.tracks.map((track, at) => {
      const y = top + at * LANE;
      const was = before?.tracks.find(({ name }) => name === track.name);
      return html`<g><text class="who" x="18" y=${y + 18}>${track.name}</text><rect class="lane" x=${x(track.there[0])} y=${y + 10} width=${Math.max(3, x(track.there[1]) - x(track.there[0]))} height="6" rx="3" />
        ${track.down.map(({ from, to }) => html`<rect class="down" x=${x(from)} y=${y + 8} width=${Math.max(3, x(to) - x(from) - 1)} height="10" rx="3" />`)}
        ${track.led.map(({ from, to, term }) => html`<rect class=${`led t${term % 4}`} x=${x(from)} y=${y} width=${Math.max(2, x(to) - x(from) - 1)} height="26" rx="3" />
          <text class="on" x=${x(from) + 6} y=${y + 17}>${fitting(from, to, `★ term ${term}`, `term ${term}`, `${term}`)}</text>`)}
        ${was?.led.map(({ from, to }) => html`<rect class="was" x=${x(from)} y=${y + 29} width=${Math.max(2, x(Math.min(to, film.end)) - x(from) - 1)} height="3" rx="1.5" />`)}</g>`;
    })}
    <text class="who" x="18" y=${saved + 26}>Writes</text>
    ${bars.map((writes, at) => (writes ? html`<rect class="saved" x=${x(at * 2 * BAR)} y=${saved + 38 - 10 - (13 * writes) / most} width=${Math.min(4, Math.max(1, (wide * BAR) / film.end))} height=${10 + (13 * writes) / most} />` : null))}
    ${marks.map((mark) => html`<text x=${x(mark * SECOND)} y=${saved + 70} text-anchor="middle">${mark} s</text>`)}`;
  return { drawing, height: saved + 78 };
}

/** `before` is the run without changes, if there are any. @param {{ film: Film, before: Film | null, at: number, go: (at: number) => void }} props */
export function Timeline({ film, before, at, go }) {
  const [place, width] = useWidth();
  const { drawing, height } = useMemo(() => draw(film, before, width), [film, before, width]);
  const part = at / film.end;
  const point = (/** @type {PointerEvent} */ event) => {
    if (!(event.buttons & 1)) return;
    const { left } = /** @type {Element} */ (event.currentTarget).getBoundingClientRect();
    go(Math.round(film.end * Math.min(1, Math.max(0, (event.clientX - left - LEFT) / (width - LEFT - RIGHT)))));
  };
  return html`<div class="timeline" ref=${place}>
    <svg viewBox=${`0 0 ${width} ${height}`} height=${height} aria-hidden="true" onPointerDown=${point} onPointerMove=${point}>${drawing}</svg>
    <i class="playhead" style=${{ left: `${LEFT + (width - LEFT - RIGHT) * part}px` }}></i>
    <input type="range" aria-label="Time" min="0" max=${film.end} step="1" value=${Math.round(at)} aria-valuetext=${`${seconds(at)} s`}
      onInput=${(/** @type {InputEvent} */ event) => go(Number(/** @type {HTMLInputElement} */ (event.currentTarget).value))} />
  </div>`;
}
