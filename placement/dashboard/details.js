// The details of the selected region or store, with the commands that it would accept now.

import { command, parseKey, shellQuote } from "./commands.js";

/**
 * @typedef {import("./map.js").Page} Page
 * @typedef {import("./map.js").RegionMap} RegionMap
 * @typedef {import("./map.js").Store} Store
 * @typedef {import("./selection.js").Selection} Selection
 * @typedef {keyof typeof KINDS} Kind
 * @typedef {{title: string, facts: string, commands: (string | false | null | undefined)[]}} Summary
 */

// The name and the flags of each kind of keys.
const KINDS = {
  raw: ["raw key", "--raw"],
  transactional: ["transactional key", "--txn"],
  keyspace_raw: ["raw key of keyspace DEFAULT", "--raw --keyspace DEFAULT"],
  keyspace_transactional: ["transactional key of keyspace DEFAULT", "--txn --keyspace DEFAULT"],
};

/**
 * Describes the bounds and the size of regions.
 * @param {Page} page
 * @param {import("./map.js").KeyRange} range
 */
export function describe(page, { start, end, names, bytes }) {
  return `from ${page.bound(start, names?.[0]) || "the first key"} to ${page.bound(end, names?.[1]) || "the last"}, ${page.bytes(bytes)}`;
}

/**
 * @param {Page} page
 * @param {NonNullable<RegionMap["region"]>} region
 * @param {number[]} typed The bytes of the typed key.
 * @returns {Summary}
 */
function summarizeRegion(page, region, typed) {
  const { id, offers } = region;
  // A leading dash would begin a flag.
  const key = shellQuote(page.key(typed.map((it) => it.toString(16).padStart(2, "0")).join("")).replace(/^-/, "\\x2d"));
  const kinds = offers?.splits ?? [];
  // Without a flag, a split cuts for both of these.
  const isForBoth = kinds.includes("raw") && kinds.includes("transactional");
  const flags = isForBoth ? [""] : kinds.map((it) => `${KINDS[it][1]} `);
  const commands = [
    ...flags.map((it) => `region split --wait ${it}${key}`),
    !flags.length && offers?.can_halve && `region split --wait --region ${id}`,
    offers?.can_move && `region move ${id} --wait`,
    `timeline region ${id}`,
  ];
  return { title: `Region ${id}`, facts: `${describe(page, region)}, about ${page.count(region.keys, "key")}`, commands };
}

/**
 * @param {Page} page
 * @param {NonNullable<RegionMap["store"]>} store
 * @param {Store[]} stores
 * @returns {Summary}
 */
function summarizeStore({ count }, { id, movable_region: region }, stores) {
  const [title, held] = [`Store ${id}`, stores.find((it) => it.id === id)];
  if (!held) return { title, facts: "has left the cluster", commands: [] };
  const commands = [
    !!region && `region move ${region} --to ${id} --wait`,
    held.state === "up" && held.leaders > 0 && stores.length > 1 && `store evict-leader ${id} --dry-run`,
    held.state !== "offline" && !held.is_needed && `store drain ${id} --dry-run`,
    `explain store ${id}`,
  ];
  return { title, facts: `at ${held.address}, ${count(held.regions, "replica")}, ${count(held.leaders, "leader")}`, commands };
}

/**
 * Returns a button for each region of the typed key, unless there is no choice.
 * @param {Page} page
 * @param {RegionMap} map
 * @param {string | undefined} key
 */
function choices({ tag }, { matches = [], region }, key) {
  const byRegion = Map.groupBy(matches, (it) => it.region);
  if (byRegion.size < 2) return [];
  const buttons = [...byRegion].map(([id, found]) => {
    const names = found.map((it) => KINDS[it.kind][0]).join(" or ");
    const button = tag("button", "", `${names}: region ${id}${found[0].has_data ? "" : ", empty"}`);
    Object.assign(button.dataset, { selects: JSON.stringify({ key, region: id }), item: `match ${found[0].kind}` });
    button.setAttribute("aria-pressed", `${id === region?.id}`);
    return button;
  });
  // Only a region's size is known, not whose keys it holds, so the choice stays with the user.
  const isEmpty = matches.some((it) => it.region === region?.id && !it.has_data);
  const other = matches.find((it) => it.has_data);
  const hint = isEmpty && other ? [tag("p", "", `This region is empty. As a ${KINDS[other.kind][0]}, the key is in region ${other.region}, which has data.`)] : [];
  return [Object.assign(tag("p", "", ...buttons), { id: "kinds" }), ...hint];
}

/**
 * Returns the contents of the details.
 * @param {Page} page
 * @param {{map: RegionMap, stores: Store[]}} state
 * @param {Selection} selection
 */
export function details(page, { map, stores }, selection) {
  const { tag, duration } = page;
  const { bytes = [], error } = parseKey(selection.key ?? "");
  if (error) return [tag("p", "bad", error)];
  const { region, store } = map;
  const summary = region ? summarizeRegion(page, region, bytes) : store && summarizeStore(page, store, stores);
  const subject = region ?? store;
  if (!summary || !subject) {
    if (selection.store) return [tag("p", "", "There is no such store.")];
    return selection.key || selection.region ? [tag("p", "", "There is no such region.")] : [];
  }
  const commands = summary.commands.filter(Boolean).map((it) => command(tag, `tinykv-ctl ${it}`));
  return [
    ...choices(page, map, selection.key),
    tag("p", "", tag("b", "", `${summary.title} `), summary.facts),
    tag("p", "", subject.notes.map((it) => `${it[0].toUpperCase()}${it.slice(1)}.`).join(" ")),
    tag("p", "", ...commands),
    tag("ul", "", ...subject.events.map((it) => tag("li", "bar", tag("span", "", it.text), tag("span", "quiet", `${it.state}, ${duration(it.age_ms)} ago`)))),
  ];
}
