/** The slowest requests of the last hour, and what else happened while they ran. */

import { html } from "./others/preact.js";
import { bytes, count, exactly, millis, moment } from "./format.js";
import { ask } from "./gateway.js";
import { Failure, Panel, Title, Wide, useAnswer, useCluster, useEvery } from "./parts.js";

/** @typedef {{ at: number, took_ms: number, call: string, sync_ms: number, keys: number | null, bytes: number | null }} Slow */

/** How often the list is asked for, in milliseconds. */
const EVERY_MS = 10_000;
/** A range of so many keys takes its time. */
const MANY = 1_000;

/** @param {Slow} request @param {import("./cluster.js").Happening[]} events */
export function reason(request, events) {
  const begun = request.at - request.took_ms / 1000;
  const election = events.find((event) => event.kind === "leader" && event.at >= begun - 1 && event.at <= request.at + 1);
  const gap = election && /for ([\d.,]+ m?s) there was no leader/.exec(election.text);
  if (gap) return `no leader for ${gap[1]}`;
  if (election) return "leader change";
  if (request.sync_ms > request.took_ms / 3) return `log sync ${millis(request.sync_ms)}`;
  if ((request.keys ?? 0) >= MANY) return `${count(request.keys)} keys read`;
  if ((request.bytes ?? 0) > 1 << 20) return `${bytes(request.bytes)} read`;
  return "";
}

const look = async (/** @type {AbortSignal} */ signal) => /** @type {Slow[]} */ ((await ask("requests", {}, signal)).requests);

/** For the overview: a few of them, where they may be seen. @param {{ of: import("./cluster.js").Cluster }} props */
export function Slowest({ of }) {
  const { answer, again } = useAnswer(look, []);
  useEvery(again, EVERY_MS);
  if (!answer) return null;
  const shown = answer.slice(0, 5);
  return html`<${Panel} title="Slowest requests" note="last hour" class="slow" more=${html`<a href="#/requests">All</a>`}>
    ${shown.length === 0
      ? html`<p class="empty">No request took 10 ms or more.</p>`
      : html`<table><thead><tr><th class="num">Took</th><th>Method</th><th>Likely cause</th></tr></thead>
          <tbody>${shown.map((one) => html`<tr><td class="num">${millis(one.took_ms)}</td><td>${one.call}</td>
            <td class="dim">${reason(one, of.events) || "no single cause"}</td></tr>`)}</tbody></table>`}<//>`;
}

export function Requests() {
  const { cluster } = useCluster();
  const { answer, error, again } = useAnswer(look, []);
  useEvery(() => error || again(), EVERY_MS);
  const events = cluster?.events ?? [];
  return html`<${Title} title="Requests" note="This member’s slowest requests of the last hour (10 ms or more)." />
    ${error ? html`<${Failure} error=${error} again=${again} />` : null}
    ${answer
      ? html`<${Panel} title="Slowest" note=${count(answer.length)}>${answer.length === 0
          ? html`<p class="empty">No request took 10 ms or more.</p>`
          : html`<${Wide} label="Slowest requests"><table><thead><tr><th class="num">Took</th><th>Method</th><th>Likely cause</th>
              <th class="num">Slowest concurrent sync</th><th class="num">Keys</th><th class="num">Response</th><th class="num">Finished</th></tr></thead><tbody>${answer.map((one) => html`<tr>
              <td class="num"><b>${millis(one.took_ms)}</b></td><td>${one.call}</td>
              <td>${reason(one, events) || html`<span class="dim">no single cause</span>`}</td><td class="num">${one.sync_ms ? millis(one.sync_ms) : "–"}</td>
              <td class="num">${count(one.keys)}</td><td class="num">${bytes(one.bytes)}</td>
              <td class="num dim" title=${exactly(one.at)}>${moment(one.at, Date.now() / 1000)}</td></tr>`)}</tbody></table><//>`}<//>`
      : null}`;
}
