// Fills the page from the cluster's state. Text from the cluster only ever becomes text nodes.

import { SAMPLE_MS, drawHeat, drawLatency, drawRates } from "./charts.js";
import { command, ownAddress, shellQuote } from "./commands.js";
import { Feed } from "./feed.js";
import { MapView } from "./map.js";
import { showPrefixes } from "./prefixes.js";
import { StoreCharts } from "./store.js";
import { bound, bytes, clock, count, duration, key, latency, number, prefix } from "./text.js";

const DAY_MS = 86_400_000;
const OPERATORS_MAX = 8;
// A watcher that is further behind gets a warning.
const LAG_MS_MAX = 10_000;

const byId = (id) => document.getElementById(id);
const choice = (name) => document.querySelector(`[name=${name}]:checked`).value;

let samples = [];
let cells = [];
// The addresses of all members, as last known.
let members = [];
// The cell that the reader has chosen, and the one that is described.
let pinned, shown;

function tag(name, className, ...children) {
  const element = Object.assign(document.createElement(name), { className });
  element.append(...children);
  return element;
}

// Leaves equal nodes alone, so that a selection survives the next event.
function update(parent, children) {
  children.forEach((child, at) => {
    const old = parent.childNodes[at];
    if (!old) parent.append(child);
    else if (old.cloneNode().isEqualNode(child.cloneNode())) update(old, [...child.childNodes]);
    else old.replaceWith(child);
  });
  while (parent.childNodes.length > children.length) parent.lastChild.remove();
}

function say(id, text, className = "") {
  byId(id).className = className;
  update(byId(id), [new Text(text)]);
}

const figure = ([name, value, mood = ""]) => tag("div", "", tag("dt", "", name), tag("dd", mood, value));
const figures = (id, all) => update(byId(id), all.map(figure));
const bar = (left, right) => tag("div", "bar", tag("span", "", ...left), right);
/** @param {string} section An anchor of docs/troubleshooting.md. */
const help = (section) => Object.assign(tag("a", "help", "What to do"), { href: `dashboard/troubleshooting#${section}` });
const advice = (text, aside, line, section) => tag("li", "", bar([text], tag("span", "quiet", aside)), command(tag, line), section ? help(section) : "");
const withoutScheme = (url) => url.replace(/^\w+:\/\//, "");

function showHealth({ verdict, problems, since_ms, now_ms }) {
  const mood = verdict.state === "unavailable" ? "bad" : problems.length || verdict.degraded || verdict.state === "closed" ? "warn" : "good";
  say("verdict", verdict.text, `answer ${mood}`);
  document.title = problems.length ? `(${problems.length}) TinyKV` : "TinyKV";
  const since = (ms) => `since ${clock(ms)}, for ${duration(now_ms - ms)}`;
  update(byId("problems"), problems.map((it) => advice(it.text, since(since_ms[it.id]), it.command, it.section)));
}

function showSafety({ verdict, regions, regions_unavailable, replicas, backup_age_ms, verified_age_ms, backup_url, backup_error, archive, integrity, rules = [] }) {
  const fewest = Math.min(replicas, ...rules.map((it) => it.replicas));
  const [lacking, isVerified] = [verdict.degraded, (verified_age_ms ?? Infinity) < 8 * DAY_MS];
  if (regions_unavailable) say("risk", `${count(regions_unavailable, "region")} unavailable`, "answer bad");
  else if (integrity?.damaged_replicas) say("risk", `${count(integrity.damaged_replicas, "replica")} damaged`, "answer warn");
  else if (lacking) say("risk", `${count(lacking, "region")} with fewer replicas than wanted`, "answer warn");
  else if (fewest < 2) say("risk", "Yes, with a single disk", "answer warn");
  else say("risk", `Every key is on ${rules.some((it) => it.replicas !== replicas) ? "at least " : ""}${fewest} stores`, "answer");
  const age = (ms) => (ms == null ? "none" : `${duration(ms)} old`);
  const pass = (name, last, finding) => {
    if (!last) return [name, "off", "warn"];
    const text = last.age_ms == null ? "not yet" : `${duration(last.age_ms)} ago`;
    return [name, last.found ? `${text}, ${number(last.found)} ${finding}` : text, last.found || last.is_overdue ? "warn" : ""];
  };
  figures("safety", [
    ["healthy regions", `${number(Math.max(0, regions - lacking - regions_unavailable))} of ${number(regions)}`],
    [archive?.role === "standby" ? "standby's data" : "archive", age(archive?.cut_age_ms), archive?.error ? "warn" : ""],
    ["last backup", age(backup_age_ms)],
    ["last verified backup", age(verified_age_ms), isVerified ? "good" : "warn"],
    pass("files verified", integrity?.verification, "damaged"),
    pass("replicas compared", integrity?.comparison, "different"),
  ]);
  // Only a schedule has a known location.
  const place = backup_url && shellQuote(backup_url);
  const advices = [
    backup_error && [`The last backup failed: ${backup_error}`, `create ${place ? `${place} --wait` : "--help"}`],
    backup_age_ms == null && !archive && ["Replicas do not undo a wrong delete.", place ? `create ${place} --wait` : "schedule --help"],
    backup_age_ms != null && !isVerified && ["No recent backup was shown to restore.", `verify ${place || "--help"}`],
  ].filter(Boolean);
  update(byId("backup-advice"), advices.map(([text, words]) => advice(text, "", `tinykv-ctl backup ${words}`)));
}

function showDisks({ stores, can_forecast }) {
  const left = (store) => (store.is_full ? 0 : (store.full_in_ms ?? Infinity));
  const mood = (store) => (left(store) < DAY_MS ? "bad" : left(store) < 7 * DAY_MS ? "warn" : "");
  const first = stores.filter((it) => left(it) < Infinity).sort((one, other) => left(one) - left(other))[0];
  if (!first) say("fills", can_forecast ? "Not within 30 days" : "The forecast needs 15 minutes", "answer");
  else say("fills", `Store ${first.id} ${first.is_full ? "is full" : `in ${duration(left(first))}, at the recent rate`}`, `answer ${mood(first)}`);
  update(byId("stores"), stores.map((store) => {
    const meter = tag("div", `meter ${mood(store) || "p50"}`);
    // The size of a disk is 0 if its store cannot read it.
    const size = store.disk_bytes || store.capacity_bytes;
    meter.style.setProperty("--used", `${Math.round(100 - (100 * store.free_bytes) / size) || 0}%`);
    const state = tag("span", `state ${{ up: "good", offline: "warn" }[store.state] ?? "bad"}`, store.state);
    const held = `${bytes(store.free_bytes)} of ${bytes(size)} free · holds ${bytes(Math.max(0, store.used_bytes - store.garbage_bytes))} in ${count(store.regions, "region")} · leads ${number(store.leaders)} · ${bytes(store.garbage_bytes)} garbage · ${bytes(store.log_bytes)} log`;
    const name = [tag("b", "", `Store ${store.id} `), tag("span", "quiet", store.address)];
    return tag("li", "", bar(name, state), meter, tag("p", "quiet", held));
  }));
}

function showProcesses({ members = [], stores, usages = {} }) {
  const all = [...members, ...stores.map((it) => ({ ...it, name: `Store ${it.id}` }))];
  update(byId("processes"), all.map(({ name, address, state }) => {
    const mood = { leader: "good", follower: "good", up: "good", silent: "bad", disconnected: "bad", down: "bad" }[state] ?? "warn";
    const usage = mood !== "bad" && usages[address];
    const load = usage ? `CPU ${usage.cpu_percent === null ? "–" : `${number(usage.cpu_percent)} %`} · memory ${bytes(usage.resident_bytes)}` : "no sample";
    const place = [withoutScheme(address), usage?.version?.split(" ")[0]].filter(Boolean).join(" · ");
    return tag("li", "", bar([tag("b", "", name)], tag("span", `state ${mood}`, state)), tag("p", "", load), tag("p", "quiet", place));
  }));
}

function showOperators({ operators }) {
  const running = operators.filter((it) => it.state === "running").length;
  say("moving", running ? count(running, "region") : "Nothing at the moment", "answer");
  update(byId("operators"), operators.slice(0, OPERATORS_MAX).map(({ id, sentence, reason, step, state, ms }) => {
    const until = ms ? `about ${duration(ms)} to go` : "takes longer than expected";
    const mood = { running: "p50", success: "quiet" }[state] ?? "warn";
    const when = tag("span", `state ${mood}`, state === "running" ? until : `${state}, ${duration(ms)} ago`);
    return tag("li", "", bar([sentence ?? reason], when), tag("p", "quiet", `operator ${id}${step ? ` · ${step}` : ""}`));
  }));
}

function showRules({ rules = [], prefix_names = {} }) {
  byId("placement").hidden = !rules.length;
  const unmet = rules.filter((it) => !it.is_met).length;
  say("placed", unmet ? `No: ${number(rules.length - unmet)} of ${count(rules.length, "rule")} met` : "Yes", unmet ? "answer warn" : "answer");
  update(byId("rules"), rules.map((rule) => {
    const parts = [count(rule.replicas, "replica"), rule.required && `only on ${rule.required}`, rule.leaders && `leaders on ${rule.leaders}`];
    const [text, mood] = rule.is_met ? ["met", "good"] : rule.is_possible ? ["pending", "warn"] : ["impossible", "bad"];
    const named = Object.hasOwn(prefix_names, rule.prefix) && bound("", prefix_names[rule.prefix]);
    const name = [tag("b", "", `${named || rule.prefix || "Cluster"} `), parts.filter(Boolean).join(" · ")];
    return tag("li", "", bar(name, tag("span", `state ${mood}`, text)), tag("p", "quiet", rule.is_met ? `${count(rule.regions, "region")}, without those of longer prefixes` : rule.state));
  }));
}

/**
 * Returns the state of a store that does not run, to be shown in place of its outdated lag.
 * @param {{id: number, state: string}[]} stores
 * @param {number} id
 */
function silentState(stores, id) {
  const state = stores.find((it) => it.id === id)?.state;
  return ["up", "offline"].includes(state) ? undefined : tag("span", "state bad", `${state ?? "gone"}, lag unknown`);
}

function showNetwork({ network, stores }) {
  if (!network) return;
  const broken = network.stores.reduce((sum, store) => sum + store.broken_links.length, 0);
  if (broken) say("connected", `No: ${count(broken, "broken link")}`, "answer warn");
  else if (network.stores.some((store) => store.elections === null)) say("connected", "Not all of them report", "answer warn");
  else say("connected", "Yes", "answer");
  const warnings = [...network.zone_warnings, ...network.link_warnings, ...network.refusals];
  update(byId("links"), [...warnings.map((text) => tag("li", "warn", text)), ...network.stores.map((store) => {
    const links = [
      ...store.broken_links.map((id) => `cannot reach ${id}`),
      ...Object.entries(store.round_trips_us).map(([id, us]) => `${latency(us)} to ${id}`),
      store.elections === null ? "no report" : count(store.elections, "election"),
    ];
    const lag = silentState(stores, store.id) ?? tag("span", `state ${store.lag_bytes ? "warn" : "good"}`, `lag ${bytes(store.lag_bytes)}`);
    return tag("li", "", bar([tag("b", "", `Store ${store.id} `), store.zone ?? ""], lag), tag("p", "quiet", links.join(" · ")));
  })]);
}

function showFeeds({ feeds, stores }) {
  byId("feeds").hidden = !feeds;
  if (!feeds) return;
  const lag = ({ lag_ms }) => (lag_ms < 1000 ? `${lag_ms} ms` : duration(lag_ms));
  const mood = ({ lag_ms }) => (lag_ms > LAG_MS_MAX ? "warn" : "good");
  if (feeds.lag_ms > LAG_MS_MAX) say("lag", `The slowest is ${lag(feeds)} behind`, "answer warn");
  else say("lag", feeds.watchers ? "Yes" : "None is reading at the moment", "answer");
  figures("feed-totals", [
    ["watchers, counted per region", number(feeds.watchers)],
    ["lag", lag(feeds), mood(feeds)],
    ["regions with a journal", number(feeds.regions)],
    ["size of journals", bytes(feeds.journal_bytes)],
  ]);
  update(byId("journals"), feeds.stores.map((store) => {
    const more = store.regions - store.region_ids.length;
    const regions = `${store.regions === 1 ? "region" : "regions"} ${store.region_ids.join(", ")}${more > 0 ? ` and ${number(more)} more` : ""}`;
    const held = store.regions ? `${bytes(store.journal_bytes)} in ${regions} · oldest record ${duration(store.oldest_ms)}` : "no journal";
    const name = [tag("b", "", `Store ${store.id} `), count(store.watchers, "watcher")];
    return tag("li", "", bar(name, silentState(stores, store.id) ?? tag("span", `state ${mood(store)}`, `lag ${lag(store)}`)), tag("p", "quiet", held));
  }));
}

function showCharts() {
  const [last, kind] = [samples.at(-1), choice("kind")];
  const to = last?.at_ms ?? Date.now();
  const from = Math.max(to - choice("minutes") * 60_000, Math.min((samples[0]?.at_ms ?? to) - SAMPLE_MS, to - 60_000));
  const view = { from, to, samples: samples.filter((sample) => sample.at_ms > from) };
  if (!view.samples.includes(pinned?.sample)) pinned = undefined;
  const busy = view.samples.findLast((sample) => sample.bands.length);
  const chosen = pinned?.band ?? busy?.bands.reduce((most, band) => (band[kind] > most[kind] ? band : most));
  const at = pinned?.sample ?? last;
  figures("speed", [
    ["reads p50", latency(at?.reads.p50_us), "p50"],
    ["reads p99 ┄", latency(at?.reads.p99_us), "p50"],
    ["writes p50", latency(at?.writes.p50_us), "p99"],
    ["writes p99 ┄", latency(at?.writes.p99_us), "p99"],
    [pinned ? `calls/s at ${clock(at.at_ms)}` : "calls/s", number(at?.calls_per_s ?? 0)],
    ["▲ leader changes", number(view.samples.reduce((sum, it) => sum + it.leader_changes, 0)), "warn"],
  ]);
  drawLatency(byId("latency"), view);
  figures("throughput", [
    ["reads/s", number(at?.reads.per_s ?? 0), "p50"],
    ["writes/s", number(at?.writes.per_s ?? 0), "p99"],
    ["errors/s", number(at?.failed_per_s ?? 0), "bad"],
  ]);
  drawRates(byId("rates"), view);
  storeCharts.show(view);
  const heat = drawHeat(byId("heat"), view, kind, chosen);
  [cells, shown] = [heat.cells, heat.cells.find((cell) => cell.band === chosen)];
  say("brightest", `${number(heat.brightest)} keys/s`);
  byId("cell").ariaLive = pinned ? "polite" : "off";
  figures("cell", !shown ? [["traffic", "none in this time"]] : [
    [`prefix at ${clock(shown.sample.at_ms)}`, prefix(chosen)],
    ["keys", `${bound(chosen.start, chosen.names?.[0]) || "first"} to ${bound(chosen.end, chosen.names?.[1]) || "last"}`],
    [chosen.regions > 1 ? `busiest of ${chosen.regions} regions` : "region", chosen.region],
    ["leader", `store ${chosen.leader}`],
    ["keys read/s", number(chosen.reads)],
    ["keys written/s", number(chosen.writes)],
    ["clients", chosen.clients.join(", ") || "not sampled"],
  ]);
}

function pinNearest(candidates, x, y) {
  const outside = (point, from, size) => Math.max(from - point, point - from - size, 0);
  const distance = ({ box }) => Math.hypot(outside(x, box[0], box[2]), outside(y, box[1], box[3]));
  pinned = candidates.reduce((best, cell) => (distance(cell) < distance(best) ? cell : best), candidates[0]) ?? shown;
}

function onKey(event) {
  const [across, down] = { ArrowLeft: [-1, 0], ArrowRight: [1, 0], ArrowUp: [0, -1], ArrowDown: [0, 1] }[event.key] ?? [];
  if (event.key === "Escape") pinned = undefined;
  else if (shown && down) pinned = [cells[cells.indexOf(shown) + down]].find((it) => it?.sample === shown.sample) ?? shown;
  else if (shown && across) {
    const beyond = cells.filter((it) => Math.sign(it.sample.at_ms - shown.sample.at_ms) === across);
    pinNearest(beyond, shown.box[0], shown.box[1] + shown.box[3] / 2);
  } else return;
  event.preventDefault();
  showCharts();
}

// Old figures must not pass for the present.
function showOutage({ kind, reason }, ageMs) {
  const [verdict, remedy] = {
    silent: ["This member does not answer", "Clients that know their routes keep reading and writing raw keys."],
    leaderless: ["Keys cannot be located: the placement driver has no leader", "Clients that know their routes keep reading and writing raw keys."],
    refused: [`This member gives no state: ${reason}`, "The page keeps asking."],
    denied: [`Access has ended: ${reason}`, "Reload the page to log in again."],
  }[kind];
  say("live", "not live", "state bad");
  say("verdict", verdict, "answer bad");
  document.title = "(not live) TinyKV";
  const age = ageMs === undefined ? "" : ` The figures below are ${duration(ageMs)} old.`;
  const others = kind === "denied" ? [] : members.filter((it) => it !== ownAddress());
  const links = others.map((it) => Object.assign(tag("a", "help", it), { href: `//${it}/dashboard${location.hash}` }));
  update(byId("problems"), [
    tag("li", "", bar([remedy + age], ""), command(tag, "tinykv-ctl status", [...others, ownAddress()]), kind === "leaderless" ? help("placement-has-no-leader") : ""),
    ...(links.length ? [tag("li", "", "Other members:", ...links)] : []),
  ]);
  document.querySelector("main").className = "outdated";
}

function showState(state) {
  const known = samples.at(-1)?.at_ms ?? 0;
  samples = [...samples, ...state.samples.filter((it) => it.at_ms > known)].slice(-3_600_000 / SAMPLE_MS);
  members = state.members.map((it) => withoutScheme(it.address));
  say("cluster", `cluster ${state.cluster_id}`, "quiet");
  for (const show of [showHealth, showProcesses, showSafety, showDisks, showOperators, showRules, showNetwork, showFeeds]) show(state);
  map.show(state);
  showPrefixes(page, state);
  if (storeCharts.record(state) || state.samples.length) showCharts();
  say("live", "live", "state good");
  document.querySelector("main").className = "";
}

function refresh() {
  // A store's samples come with the cluster's, so its charts need those of the period again.
  feed.restart(Math.max(0, (samples.at(-1)?.at_ms ?? 0) - (map.store ? choice("minutes") * 60_000 : 0)));
}

const page = { byId, tag, update, figures, bound, bytes, count, duration, key, latency, number, drawLatency, drawRates };
const map = new MapView(page, refresh);
const storeCharts = new StoreCharts(page);
const feed = new Feed({ query: () => map.query(), onState: showState, onOutage: showOutage });

byId("profile").hidden = location.protocol !== "https:";
// The keyboard selects a command as a click does.
addEventListener("focusin", ({ target }) => target.tagName === "CODE" && getSelection().selectAllChildren(target));
byId("heat").addEventListener("keydown", onKey);
byId("heat").addEventListener("click", ({ offsetX, offsetY }) => {
  pinNearest(cells, offsetX, offsetY);
  showCharts();
});
addEventListener("change", showCharts);
addEventListener("change", ({ target }) => target.name === "minutes" && map.store && refresh());
matchMedia("(prefers-color-scheme: dark)").addEventListener("change", showCharts);
new ResizeObserver(showCharts).observe(byId("heat"));
refresh();
