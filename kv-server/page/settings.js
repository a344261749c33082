/** The settings that this server started with, and where each came from: as `flotilla config show --origin` prints them. */

import { html, useState } from "./others/preact.js";
import { visible } from "./bytes.js";
import { ask } from "./gateway.js";
import { Failure, Panel, Title, Wide, useAnswer } from "./parts.js";

/** @typedef {{ name: string, value: string, origin: string }} Setting */

export function Settings() {
  const { answer, error, again } = useAnswer((signal) => ask("settings", {}, signal), []);
  const [all, showAll] = useState(false);
  const settings = /** @type {Setting[]} */ (answer?.settings ?? []);
  const changed = settings.filter((one) => one.origin !== "default");
  const shown = all ? settings : changed;
  const more = html`<button class="small" aria-pressed=${all} onClick=${() => showAll(!all)}>Show defaults</button>`;
  return html`<${Title} title="Settings" note="The settings that this server was started with." />
    ${error ? html`<${Failure} error=${error} again=${again} />` : null}
    ${answer
      ? html`<${Panel} title=${all ? "All" : "Changed"} note=${`${shown.length} of ${settings.length}`} more=${more}>
          ${shown.length === 0 ? html`<p class="empty">All settings are at their defaults.</p>` : html`<${Wide} label="Settings"><table>
            <thead><tr><th>Option</th><th>Value</th><th>Source</th></tr></thead>
            <tbody>${shown.map((one) => html`<tr key=${one.name}><td class="mono">--${one.name}</td>
              <td class="mono value">${visible(one.value) || html`<span class="dim">empty</span>`}</td><td class="dim">${visible(one.origin)}</td></tr>`)}</tbody>
          </table><//>`}
        <//>
        <p class="dim foot">The same in a terminal: <code>flotilla config show --origin</code></p>`
      : null}`;
}
