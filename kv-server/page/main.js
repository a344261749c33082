/** The frame of the page: which part is shown, by the address behind `#`, which no server sees. */

import { html, render, useEffect, useRef, useState } from "./others/preact.js";
import { visible } from "./bytes.js";
import { Disk } from "./disk.js";
import { Sails, Theme } from "./frame.js";
import { about, countLogouts, logout } from "./gateway.js";
import { Keys } from "./keys.js";
import { Keyspaces } from "./keyspaces.js";
import { Leases } from "./leases.js";
import { Overview, WORDS } from "./overview.js";
import { useCluster, useUser } from "./parts.js";
import { span } from "./format.js";
import { Requests } from "./requests.js";
import { Services } from "./services.js";
import { Settings } from "./settings.js";
import { Sql } from "./sql.js";
import { keep } from "./state.js";
import { Watch } from "./watch.js";

/** Address, name, part, and what it needs: the API, which an address for metrics does not have, ranged keyspaces, or Consul's clients. */
const PAGES = /** @type {const} */ ([
  ["overview", "Overview", Overview, ""],
  ["keyspaces", "Keyspaces", Keyspaces, ""],
  ["keys", "Keys", Keys, "calls"],
  ["watch", "Watch", Watch, "calls"],
  ["leases", "Leases", Leases, "calls"],
  ["sql", "SQL", Sql, "ranges"],
  ["services", "Services", Services, "services"],
  ["requests", "Requests", Requests, "calls"],
  ["disk", "Log and disk", Disk, ""],
  ["settings", "Settings", Settings, "calls"],
]);

const asked = () => PAGES.find(([name]) => location.hash.split("?")[0] === `#/${name}`) ?? PAGES[0];

function User() {
  const user = useUser();
  if (!user) return null;
  return html`<span class="tag"><bdi>${visible(user.slice(0, 32))}</bdi></span><button onClick=${logout}>Log out</button>`;
}

/** Which member tells all this, and how old it is. */
function Seen() {
  const { cluster, isConnected, age } = useCluster();
  if (!cluster) return null;
  if (isConnected) return html`<span class="dim opt">seen from <b>${cluster.seen_from}</b></span>`;
  return html`<span class="tag warn" role="status">▲ ${cluster.seen_from ?? "the server"} unreachable for ${span(age)}</span>`;
}

/** The state in the name of the tab. Apart from the page, which need not be drawn again each second. @param {{ part: string, title: string }} props */
function TabName({ part, title }) {
  const { cluster, isConnected } = useCluster();
  const state = isConnected ? cluster && WORDS[cluster.overall][0] : cluster && "Unreachable";
  const name = [part === "overview" ? state : title, cluster?.seen_from, "Flotilla"].filter(Boolean).join(" · ");
  useEffect(() => {
    document.title = name;
  }, [name]);
  return null;
}

function Page() {
  const [, show] = useState(location.hash);
  const [has, know] = useState({ calls: true, services: false, ranges: false });
  const content = useRef(/** @type {HTMLElement | null} */ (null));
  useEffect(() => {
    let last = asked();
    const change = () => {
      show(location.hash);
      // Within a part, such as from one key to the next, the focus and the scroll position stay.
      if (asked() === last) return;
      last = asked();
      content.current?.focus();
      scrollTo(0, 0);
    };
    addEventListener("hashchange", change);
    about.then(({ calls, services = false, ranges = false }) => know({ calls, services, ranges }));
    return () => removeEventListener("hashchange", change);
  }, []);
  const [name, title, Part] = asked();
  // A logout replaces the part, which ends its requests and discards what it has read.
  useUser();
  const pages = PAGES.filter(([, , , need]) => !need || has[need]);
  // On a phone the menu is longer than the screen is wide.
  useEffect(() => document.querySelector("nav [aria-current]")?.scrollIntoView({ block: "nearest", inline: "center" }), [name]);
  return html`
    <a class="skip" href="#content" onClick=${(/** @type {Event} */ event) => {
      event.preventDefault();
      content.current?.focus();
    }}>Skip to content</a>
    <header class="bar">
      <span class="mark"><${Sails} />Flotilla</span>
      <nav aria-label="Pages">${pages.map(([to, words]) => html`<a key=${to} href=${`#/${to}`} aria-current=${to === name ? "page" : null}>${words}</a>`)}</nav>
      <span class="push right"><${Seen} /><span class="tag opt">read only</span><${User} /><${Theme} /></span>
    </header>
    <main id="content" ref=${content} tabindex="-1" class=${`page-${name}`}><${Part} key=${countLogouts()} /></main>
    <${TabName} part=${name} title=${title} />`;
}

render(html`<${Page} />`, document.body);
keep();
