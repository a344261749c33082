/** The bank of the demo: its ranges side by side, each with its leader and its accounts, and the sum of all. */

import { html } from "./others/preact.js";
import { count } from "./format.js";

/** A new range and a new amount are new elements, so that each lights up once. @param {{ of: import("./demo-picture.js").Bank }} props */
export const Bank = ({ of }) => html`<section class="bank" aria-label="The ranges of the bank">
  <div><h2>The bank’s ranges</h2>
    <b class=${of.sum === of.total ? "ok" : "bad"}>sum ${count(of.sum)}${of.sum === of.total ? "" : `, not ${count(of.total)}`}</b></div>
  <ol>${of.ranges.map(({ number, leader, accounts }) => html`<li key=${number} title=${`range ${number}`} style=${{ flexGrow: accounts.length }}>
    <span class=${`tag ${leader ? "lead" : "bad"}`}>${leader ? `★ ${leader} leads` : "▲ no leader"}</span>
    <dl>${accounts.map(([name, amount]) => html`<div key=${`${name} ${amount}`}><dt>${name}</dt><dd>${amount}</dd></div>`)}</dl></li>`)}</ol>
</section>`;
