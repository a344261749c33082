/** A lesson, one step at a time: what happened, a question, and what the cluster does next. */

import { html } from "./others/preact.js";

/** @typedef {import("./demo-picture.js").Picture} Picture */
/** @typedef {import("./demo-picture.js").Question} Question */
/** @typedef {(order: unknown) => void} Send */

/** @param {{ of: Question, send: Send, mayAct: boolean }} props */
function Ask({ of, send, mayAct }) {
  const sign = (/** @type {number} */ at) => {
    if (of.answer) return at === of.answer[0] ? "✓" : at === of.chosen ? "✕" : "○";
    return at === of.chosen ? "●" : "○";
  };
  return html`<fieldset class="ask" disabled=${!mayAct || of.answer !== null}><legend>${of.question}</legend>
    ${of.choices.map(
      (choice, at) => html`<label key=${choice} class=${`${at === of.chosen ? "mine" : ""} ${of.answer?.[0] === at ? "right" : ""}`}>
        <input class="unseen" type="radio" name="answer" checked=${at === of.chosen} onChange=${() => send({ steer: { choose: at } })} /><span aria-hidden="true">${sign(at)}</span>${choice}</label>`,
    )}
    ${of.answer ? html`<p role="status">${of.answer[1]}</p>` : null}</fieldset>`;
}

/** @param {{ of: Picture, send: Send, mayAct: boolean }} props */
export function Lesson({ of, send, mayAct }) {
  const { lesson } = of;
  if (!lesson) {
    return html`<section class="lesson"><h1>What would you like to know?</h1>
      <p class="dim">Each lesson runs an experiment on the live cluster and explains the result.</p>
      <ol class="titles">${of.lessons.map((title, at) => html`<li key=${title}><button disabled=${!mayAct} onClick=${() => send({ lesson: at })}><kbd>${"1234567890P"[at]}</kbd>${title}</button></li>`)}</ol></section>`;
  }
  const isOpen = lesson.ask !== null && lesson.ask.answer === null;
  // A button that is disabled would lose the focus.
  const isReady = lesson.next !== null && (!isOpen || lesson.ask?.chosen !== null);
  const next = () => send({ steer: "next" });
  return html`<section class="lesson">
    <div class="dots" aria-hidden="true">${of.lessons.map((_, at) => html`<i class=${at + 1 < lesson.number ? "done" : at + 1 === lesson.number ? "now" : ""}></i>`)}</div>
    <span class="dim">Lesson ${lesson.number} of ${of.lessons.length}${lesson.step ? ` · step ${lesson.step} of ${lesson.steps}` : ""}</span>
    <h1>${lesson.title}</h1>
    <p aria-live="polite">${lesson.text}</p>
    ${lesson.rows.length ? html`<dl class="bytes">${lesson.rows.map((row) => html`<dt>${row.name}</dt><dd><b>${row.value}</b><code>${row.hex}</code></dd>`)}</dl>` : null}
    ${lesson.ask ? html`<${Ask} of=${lesson.ask} send=${send} mayAct=${mayAct} />` : null}
    ${of.held ? html`<p class="held dim">The picture is paused until you answer. The cluster keeps running.</p>` : null}
    <div class="go"><button class="main" disabled=${!mayAct} aria-disabled=${!isReady} onClick=${next}>${lesson.next === null ? "Running …" : isOpen ? "Answer" : lesson.next}</button>
      <button disabled=${!mayAct} onClick=${() => send({ steer: "leave" })}>Leave</button></div>
    <p class="closer dim">Read more: ${lesson.closer}</p></section>`;
}
