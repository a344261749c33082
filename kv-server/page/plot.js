/** Lines over time, with what happened drawn into them, and the same numbers as a table for screen readers. */

import { html, useEffect, useRef, useState } from "./others/preact.js";
import { NONE, hour, moment, second } from "./format.js";

/** `colour` is a variable of `flotilla.css`. @typedef {{ name: string, colour: string, values: (number | null)[], dash?: number[] }} Series */
/** @typedef {{ at: number, note: string }} Mark */
/**
 * `times` are seconds since 1970, one for each value; `span` is how many of them the plot is wide, also while there are fewer.
 * @typedef {{ title: string, unit: string, times: number[], span: number, series: Series[], marks: Mark[], least: number }} Plotted
 */

const HEIGHT = 122;
/** A whole number: uPlot multiplies only the digits just before `px` by the pixel ratio. */
const FONT_PX = 11;
/** Rows of the table. */
const ROWS = 6;
/** A plot that is not wider has seconds at its foot. */
const SHORT = 300;

/** The colour of a variable as a canvas needs it. @param {string} variable */
function colour(variable) {
  const probe = document.createElement("i");
  probe.style.color = `var(${variable})`;
  document.body.append(probe);
  const found = getComputedStyle(probe).color;
  probe.remove();
  return found;
}

/** The next number above whose half is round as well. @param {number} value */
export function roundUp(value) {
  const unit = 10 ** Math.floor(Math.log10(value));
  return ([1, 2, 4, 6, 8].find((step) => step * unit >= value) ?? 10) * unit;
}

/** @param {number} value */
const label = (value) => (value >= 1e6 ? `${value / 1e6} M` : value >= 1000 ? `${value / 1000} k` : `${Number(value.toPrecision(3))}`);

/** @param {uPlot} plot @param {Mark[]} marks @param {string} ink */
function drawMarks(plot, marks, ink) {
  const { ctx, bbox } = plot;
  const scale = devicePixelRatio;
  ctx.save();
  ctx.strokeStyle = ctx.fillStyle = ink;
  ctx.lineWidth = scale;
  ctx.font = `${FONT_PX * scale}px system-ui, sans-serif`;
  ctx.textBaseline = "top";
  for (const { at, note } of marks) {
    const x = Math.round(plot.valToPos(at, "x", true));
    if (x < bbox.left || x > bbox.left + bbox.width) continue;
    ctx.setLineDash([2 * scale, 3 * scale]);
    ctx.beginPath();
    ctx.moveTo(x, bbox.top);
    ctx.lineTo(x, bbox.top + bbox.height);
    ctx.stroke();
    const isLate = x + ctx.measureText(note).width + 6 * scale > bbox.left + bbox.width;
    ctx.textAlign = isLate ? "right" : "left";
    ctx.fillText(note, x + (isLate ? -5 : 5) * scale, bbox.top);
  }
  ctx.restore();
}

/** @param {Plotted} given */
const dataOf = ({ times, series }) => [times, ...series.map((one) => one.values)];

/** @param {Plotted} given */
export function Plot(given) {
  const { title, unit, times, series } = given;
  const place = useRef(/** @type {HTMLElement | null} */ (null));
  const drawn = useRef(/** @type {uPlot | null} */ (null));
  const latest = useRef(given);
  latest.current = given;
  const [pointed, point] = useState(/** @type {number | null} */ (null));
  const shape = series.map((one) => one.name + one.colour).join();
  useEffect(() => {
    const into = place.current;
    if (!into) return;
    /** @type {Map<string, string>} */
    let colours = new Map();
    const of = (/** @type {string} */ name) => {
      if (!colours.has(name)) colours.set(name, colour(name));
      return colours.get(name);
    };
    const top = () => {
      const { least, marks, series } = latest.current;
      const most = Math.max(least, ...series.flatMap((one) => one.values.map((value) => value ?? 0)));
      return roundUp(marks.some((mark) => mark.note) ? 1.2 * most : most);
    };
    const axis = { stroke: () => of("--dim"), font: `${FONT_PX}px system-ui, sans-serif`, ticks: { show: false } };
    const plot = new uPlot(
      {
        width: into.clientWidth,
        height: HEIGHT,
        // Half of the last time fits on the right.
        padding: [6, 26, 0, 0],
        legend: { show: false },
        cursor: { y: false, drag: { x: false, y: false }, points: { show: false } },
        scales: {
          x: { range: () => [(latest.current.times.at(-1) ?? 0) - latest.current.span, latest.current.times.at(-1) ?? 0] },
          y: { range: () => [0, top()] },
        },
        axes: [
          { ...axis, size: 18, gap: 3, space: 70, grid: { show: false }, values: (/** @type {uPlot} */ _, /** @type {number[]} */ at) => at.map(latest.current.span > SHORT ? hour : second) },
          {
            ...axis,
            size: 38,
            gap: 6,
            grid: { stroke: () => of("--soft"), width: 1 },
            splits: () => [0, top() / 2, top()],
            values: (/** @type {uPlot} */ _, /** @type {number[]} */ at) => at.map(label),
          },
        ],
        series: [{}, ...series.map((one) => ({ stroke: () => of(one.colour), width: 1.25, dash: one.dash, points: { show: false } }))],
        hooks: {
          draw: [(/** @type {uPlot} */ plot) => drawMarks(plot, latest.current.marks, of("--dim") ?? "")],
          setCursor: [(/** @type {{ cursor: { idx: number | null } }} */ plot) => point(plot.cursor.idx ?? null)],
        },
      },
      dataOf(latest.current),
      into,
    );
    drawn.current = plot;
    const resized = new ResizeObserver(() => plot.setSize({ width: into.clientWidth, height: HEIGHT }));
    resized.observe(into);
    const repaint = () => {
      colours = new Map();
      plot.redraw(false);
    };
    const system = matchMedia("(prefers-color-scheme: dark)");
    system.addEventListener("change", repaint);
    addEventListener("theme", repaint);
    return () => {
      resized.disconnect();
      system.removeEventListener("change", repaint);
      removeEventListener("theme", repaint);
      plot.destroy();
      drawn.current = null;
    };
  }, [shape]);
  useEffect(() => drawn.current?.setData(dataOf(given)), [times, shape]);
  const value = (/** @type {Series} */ one, /** @type {number} */ at) => {
    const found = one.values[at];
    return found === null || found === undefined ? NONE : label(found);
  };
  const rows = Array.from({ length: Math.min(ROWS, times.length) }, (_, row) => times.length - 1 - Math.floor((row * times.length) / ROWS));
  return html`<figure class="plot">
    <figcaption><b>${title}</b><span>${pointed === null ? unit : moment(times[pointed] ?? 0, times.at(-1) ?? 0)}</span>
      <span class="v">${series.map((one) => html`<span class="k" style=${{ "--c": `var(${one.colour})` }}>${one.name}${pointed === null ? "" : ` ${value(one, pointed)}`}</span>`)}</span></figcaption>
    <div class="lines" aria-hidden="true" ref=${place}></div>
    <div class="unseen"><table><caption>${title}${unit ? `, ${unit}` : ""}</caption>
      <thead><tr><th scope="col">Time</th>${series.map((one) => html`<th scope="col">${one.name}</th>`)}</tr></thead>
      <tbody>${rows.map((at) => html`<tr><th scope="row">${second(times[at] ?? 0)}</th>${series.map((one) => html`<td>${value(one, at)}</td>`)}</tr>`)}</tbody></table></div>
  </figure>`;
}
