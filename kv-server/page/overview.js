/** Is it well, what should I do, since when: the answers from top to bottom. */

import { html, useMemo, useState } from "./others/preact.js";
import { NONE, bytes, count, exactly, millis, moment, rate, sentence, span } from "./format.js";
import { about, ask } from "./gateway.js";
import { Quota } from "./keyspaces.js";
import { Command, Panel, Wide, useAnswer, useCluster, useEvery } from "./parts.js";
import { Plot } from "./plot.js";
import { Slowest } from "./requests.js";

/** @typedef {import("./cluster.js").Cluster} Cluster */
/** @typedef {import("./cluster.js").Member} Member */

export const WORDS = /** @type {const} */ ({ healthy: ["Healthy", "ok"], degraded: ["Degraded", "warn"], unavailable: ["Unavailable", "bad"] });
/** Colours of members, the first for the first. Past them a line is broken. */
const COLOURS = ["--accent", "--warn", "--ok", "--bad"];
/** What happened: at first, and when all is asked for. */
const [FEED, FEED_ALL] = [8, 200];

/** Texts of the server begin with small letters, as names do. @param {Cluster} of */
const speaker = (of) => {
  const names = [...of.members, ...of.keyspaces].map((one) => one.name);
  return (/** @type {string} */ text) => sentence(text, names);
};

/** @param {{ of: Cluster, isConnected: boolean, age: number }} props */
function Verdict({ of, isConnected, age }) {
  const say = speaker(of);
  const { performance: all } = of;
  const [word, kind] = isConnected ? WORDS[of.overall] : ["Unreachable", "bad"];
  const spare = Math.max(0, Math.ceil(of.voters / 2) - 1);
  const requests = all.reads_per_second === null || all.writes_per_second === null ? null : all.reads_per_second + all.writes_per_second;
  const facts = [
    [spare === 0 ? "none" : `${of.may_fail} of ${spare}`, "more may fail"],
    [all.current_leader ?? "nobody", `leads${all.term === null ? "" : `, term ${all.term}`}`],
    [rate(requests), "requests"],
    [millis(all.put_p99_ms), "put p99"],
  ];
  return html`<section class=${`panel verdict ${kind}`}>
    <h1>${word}</h1>
    <div aria-live="polite">${isConnected
      ? html`<p>${say(of.verdict)}</p>${of.effect ? html`<p>${say(of.effect)}</p>` : null}`
      : html`<p>${of.seen_from ?? "The server"} is not responding. The page retries automatically.</p><p>The data below is from ${span(age)} ago.</p>`}</div>
    <div class="facts">${facts.map(([value, name]) => html`<div><b>${value}</b><span>${name}</span></div>`)}</div>
  </section>`;
}

/** @param {{ of: Cluster }} props */
function Alerts({ of }) {
  const say = speaker(of);
  const all = of.active_alerts;
  return html`<${Panel} title="Active alerts" note=${`${all.length} of ${of.rules} rules`}>
    ${all.length === 0 ? html`<p class="empty">None.</p>` : null}
    ${all.map((alert) => html`<div class="alert" key=${`${alert.name} ${alert.subject}`}>
      <span class=${`tag ${alert.level === "critical" ? "bad" : "warn"}`}>${alert.level === "critical" ? "■" : "▲"} ${alert.level}</span>
      <h3>${alert.title ?? say(alert.what)}</h3><span class="since" title=${exactly(alert.since)}>${span(of.now - alert.since)}</span>
      <p>${say(alert.what)} ${alert.effect ? say(alert.effect) : ""}</p>
      ${alert.command
        ? html`<${Command} before=${say(alert.advice).replace(/\.$/, ":")} text=${alert.command} />`
        : alert.advice && html`<div class="do"><span>${say(alert.advice)}</span></div>`}</div>`)}
  <//>`;
}

const ROLES = /** @type {const} */ ({ leader: ["★ leader", "lead"], follower: ["follower", ""], learner: ["learner", ""], silent: ["▲ unreachable", "warn"] });

/** @param {{ of: Member }} props */
function Row({ of }) {
  const [role, kind] = ROLES[of.role] ?? [of.role, ""];
  const isSilent = of.role === "silent";
  const aged = (/** @type {string} */ text) => (isSilent && text !== NONE ? `${text}, ${span(of.age)} ago` : text);
  return html`<tr class=${isSilent ? "off" : ""}><td><b>${of.name}</b></td><td><span class=${`tag ${kind}`} title=${of.trouble ?? ""}>${role}</span></td>
    <td class="num">${of.behind ? `${count(of.behind)} ${of.behind === 1 ? "entry" : "entries"}` : count(of.behind)}</td>
    <td class="num">${isSilent ? NONE : millis(of.sync_p99_ms)}</td>
    <td class="num">${of.here ? html`<span class="dim">here</span>` : isSilent ? NONE : millis(of.round_trip_ms)}</td>
    <td class="num">${aged(bytes(of.disk_free_bytes))}</td><td class="num">${isSilent ? NONE : bytes(of.memory_bytes)}</td>
    <td>${of.version ?? NONE}</td><td class="num">${isSilent ? NONE : span(of.up_seconds)}</td></tr>`;
}

/** @param {{ of: Cluster }} props */
const Members = ({ of }) => html`<${Panel} title="Members"><${Wide} label="Members"><table>
  <thead><tr><th>Name</th><th>Role</th><th class="num">Behind</th><th class="num">Log sync p99</th><th class="num">Round trip</th>
    <th class="num">Disk free</th><th class="num">Memory</th><th>Version</th><th class="num">Uptime</th></tr></thead>
  <tbody>${of.members.map((member) => html`<${Row} key=${member.id} of=${member} />`)}</tbody></table><//><//>`;

/** How far back the plots go at most: words, in which list, how many of its values, and the seconds between two. */
const SPANS = /** @type {const} */ ([
  ["15 min", "seconds", 900, 1],
  ["2 h", "minutes", 120, 60],
  ["24 h", "minutes", 1_440, 60],
]);
/** Values that a plot has room for at least, however short the past is. */
const LEAST = 60;

/** @param {number} seconds */
function words(seconds) {
  const [count, unit] = seconds <= 5_400 ? [Math.ceil(seconds / 60), "minute"] : [Math.ceil(seconds / 3600), "hour"];
  return `${count} ${unit}s`;
}

/** Changes of the leader, and how long there was none. @param {Cluster} of */
function marksOf(of) {
  const changes = of.events.filter((event) => event.kind === "leader").slice(-20);
  return changes.map(({ at, text }) => {
    const gap = /for ([\d.,]+ m?s) there was no leader/.exec(text);
    return { at, note: gap ? `${gap[1]} without a leader` : "" };
  });
}

/** @param {{ of: Cluster }} props */
function Plots({ of }) {
  const [at, choose] = useState(0);
  const [, from, most, step] = SPANS[at] ?? SPANS[0];
  const past = of.plots[from];
  const end = past.end;
  // It fills from the start of the server on, and moves once it is full.
  const span = step * Math.min(most, Math.max(LEAST, past.reads.length));
  const plots = useMemo(() => {
    const length = Math.min(most, past.reads.length);
    const times = Array.from({ length }, (_, index) => end - (length - 1 - index) * step);
    // A member that came later has fewer values.
    const cut = (/** @type {(number | null)[] | undefined} */ line = []) => {
      const last = line.slice(-length);
      return [...Array(length - last.length).fill(null), ...last];
    };
    const members = of.members.map((member, index) => ({ member, colour: COLOURS[index % COLOURS.length] ?? "", ...(index >= COLOURS.length && { dash: [4, 3] }) }));
    const each = (/** @type {"sync_p99_ms" | "behind"} */ name, /** @type {(member: Member) => boolean} */ isShown) =>
      members.filter(({ member }) => isShown(member)).map(({ member, ...look }) => ({ name: member.name, ...look, values: cut(past.members[member.id]?.[name]) }));
    const marks = marksOf(of);
    const silent = marks.map((mark) => ({ ...mark, note: "" }));
    return [
      { title: "Requests", unit: "per second", least: 10, marks, series: [
        { name: "reads", colour: "--accent", values: cut(past.reads) }, { name: "writes", colour: "--warn", values: cut(past.writes) }] },
      { title: "Put latency", unit: "ms", least: 1, marks: silent, series: [
        { name: "p99", colour: "--accent", values: cut(past.put_p99_ms) }, { name: "p50", colour: "--dim", values: cut(past.put_p50_ms) }] },
      { title: "Log sync p99", unit: "ms", least: 1, marks: silent, series: each("sync_p99_ms", () => true) },
      { title: "Follower lag", unit: "entries", least: 10, marks: silent, series: each("behind", (member) => member.role !== "leader") },
    ].filter(({ series }) => series.length > 0).map((plot) => ({ ...plot, times, span }));
  }, [end, at]);
  const spans = SPANS.map(([name], index) => html`<button class="link" aria-pressed=${index === at} onClick=${() => choose(index)}>${name}</button>`);
  return html`<${Panel} title=${`The last ${words(step * most)}`} note=${span < step * most ? "since this server started" : "all reachable members"} more=${html`<span class="spans">${spans}</span>`}>
    <div class="plots">${plots.map((plot) => html`<${Plot} key=${plot.title} ...${plot} />`)}</div><//>`;
}

/** What counts most in a line has more weight: a new leader, and an alert. @param {string} kind @param {string} text */
function withWeight(kind, text) {
  if (kind === "alert") return html`<span>Alert: <b>${text}</b></span>`;
  const [, leads, rest] = /^(.{1,80}? leads)\b(.*)$/s.exec(text) ?? [];
  return leads ? html`<span><b>${leads}</b>${rest}</span>` : html`<span>${text}</span>`;
}

/** @param {{ of: Cluster }} props */
function Feed({ of }) {
  const say = speaker(of);
  const [all, showAll] = useState(false);
  const shown = of.events.slice(all ? -FEED_ALL : -FEED).reverse();
  const more = of.events.length > FEED ? html`<button class="link" aria-pressed=${all} onClick=${() => showAll(!all)}>${all ? "Fewer" : "All"}</button>` : null;
  return html`<${Panel} title="What happened" more=${more}>
    ${shown.length === 0 ? html`<p class="empty">Nothing yet.</p>` : null}
    <ol class="feed">${shown.map((event) => {
      const text = event.kind === "alert" ? event.text : say(event.text);
      return html`<li key=${`${event.at} ${text}`}><time title=${exactly(event.at)}>${moment(event.at, of.now)}</time>${withWeight(event.kind, text)}</li>`;
    })}</ol><//>`;
}

/** The ranged keyspaces and SQL databases. @param {AbortSignal} signal @returns {Promise<{ name: string, ranges: number }[]>} */
async function rangedKeyspaces(signal) {
  /** @type {import("./ranges.js").Ranged[]} */
  const all = (await about).ranges ? ((await ask("ranges", {}, signal)).keyspaces ?? []) : [];
  /** @type {{ name: string, keyspace: string }[]} */
  const databases = all.length > 0 ? ((await ask("sql", {}, signal).catch(() => ({}))).databases ?? []) : [];
  const names = new Map(databases.map((one) => [one.keyspace, `sql:${one.name}`]));
  return all.map((one) => ({ name: names.get(one.name) ?? one.name, ranges: one.ranges?.length ?? 0 }));
}

/** The total is unknown to a user who may not list the ranged keyspaces. @param {{ of: Cluster }} props */
function SomeKeyspaces({ of }) {
  const { answer, error, isAsking, again } = useAnswer(rangedKeyspaces, []);
  useEvery(() => error || isAsking || again(), 10_000);
  const rows = [
    ...of.keyspaces.map((one) => html`<tr key=${one.name}><td><b>${one.name}</b></td><td>${one.leader ?? NONE}</td><td class="num">${bytes(one.size_bytes)}</td>
      <td class="num q"><${Quota} of=${one} /></td></tr>`),
    ...(answer ?? []).map((one) => html`<tr key=${`ranged:${one.name}`}><td><b>${one.name}</b></td>
      <td class="dim" colspan="3">${count(one.ranges)} ${one.ranges === 1 ? "range" : "ranges"}</td></tr>`),
  ];
  return html`<${Panel} title="Keyspaces" more=${html`<a href="#/keyspaces">${answer ? `All ${rows.length}` : "All"}</a>`}>
    <table><thead><tr><th>Name</th><th>Leader</th><th class="num">Size</th><th class="num">Quota</th></tr></thead>
      <tbody>${rows.slice(0, 5)}</tbody></table><//>`;
}

export function Overview() {
  const { cluster, isConnected, age } = useCluster();
  if (!cluster) return html`<section class="panel verdict"><h1>Loading …</h1><div aria-live="polite"><p>Requesting the cluster’s health from this server.</p></div></section>`;
  return html`<${Verdict} of=${cluster} isConnected=${isConnected} age=${age} />
    <div class="col"><${Alerts} of=${cluster} /><${Members} of=${cluster} /><${Plots} of=${cluster} /></div>
    <div class="col"><${Feed} of=${cluster} /><${SomeKeyspaces} of=${cluster} /><${Slowest} of=${cluster} /></div>`;
}
