// The map of regions on stores.

import { parseKey } from "./commands.js";
import { describe, details } from "./details.js";
import { shorten } from "./labels.js";
import { formatSelection, parseSelection } from "./selection.js";

/**
 * @typedef {{replicas: number, leaders: number, faulty: number, arriving: number, leaving: number}} Cell
 * @typedef {{space: string, key: string}} Name
 * @typedef {{start: string, end: string, names?: (Name | null)[], bytes: number}} KeyRange
 * @typedef {KeyRange & {region: number, regions: number, degraded: number, unavailable: number,
 *   window: number[], is_unused: boolean, is_selected: boolean, is_match?: boolean,
 *   cells: Record<number, Cell | undefined>}} Column
 * @typedef {{id: number, notes: string[], events: {text: string, state: string, age_ms: number}[]}} Details
 * @typedef {import("./details.js").Kind} Kind
 * @typedef {{splits: Kind[], can_halve: boolean, can_move: boolean}} Offers
 * @typedef {{first: number, count: number, total: number, idle?: number, columns: Column[],
 *   window?: number[] | null, previous?: number[] | null, next?: number[] | null,
 *   matches?: {kind: Kind, region: number, has_data: boolean}[],
 *   store: (Details & {movable_region?: number | null}) | null,
 *   region: (Details & KeyRange & {keys: number, offers?: Offers}) | null}} RegionMap
 * @typedef {{id: number, address: string, state: string, regions: number, leaders: number, is_needed?: boolean}} Store
 * @typedef {{map?: RegionMap, stores: Store[], network: {stores: {id: number, zone: string | null}[]}}} State
 * @typedef {import("./selection.js").Selection} Selection
 * @typedef {object} Page The page's functions for elements and text.
 * @property {(id: string) => HTMLElement} byId
 * @property {(name: string, className: string, ...children: (Node | string)[]) => HTMLElement} tag
 * @property {(parent: Node, children: Node[]) => void} update
 * @property {(value: number) => string} bytes
 * @property {(value: number) => string} number
 * @property {(value: number, noun: string) => string} count
 * @property {(ms: number) => string} duration
 * @property {(hex: string) => string} key
 * @property {(hex: string, name?: Name | null) => string} bound
 */

const COLUMN_PX_MIN = 46;
const NAMES_PX = 130;
// Narrower columns have their keys written upwards.
const LEVEL_KEY_PX_MIN = 102;
const LABEL_LENGTH_MAX = 13;
const TYPING_PAUSE_MS = 200;

/**
 * Returns the style and the sign of a cell.
 * @param {Cell} cell
 * @param {Column} column
 */
function appearance(cell, column) {
  if (cell.faulty) return ["faulty", "✕"];
  if (cell.arriving || cell.leaving) return ["moving", cell.arriving ? "+" : "−"];
  if (column.regions > 1) return ["replica", ""];
  return cell.leaders ? ["leader", "★"] : ["replica", ""];
}

export class MapView {
  /** @type {Selection} */
  #selection = {};
  /** Whether the selection is new, and gets the focus when it is first shown. */
  #wantsFocus = false;
  #page;
  #input;

  /**
   * @param {Page} page
   * @param {() => void} onChange Called when `query` has a new result.
   */
  constructor(page, onChange) {
    this.#page = page;
    this.#input = /** @type {HTMLInputElement} */ (page.byId("find"));
    this.#restore();
    let [timer, requested] = [0, this.query() + this.#selection.key];
    const refresh = () => {
      this.#save();
      // An invalid key has the query of no key, but other details.
      const request = this.query() + this.#selection.key;
      if (requested === request) return;
      requested = request;
      onChange();
    };
    const refreshSoon = () => {
      clearTimeout(timer);
      timer = window.setTimeout(refresh, TYPING_PAUSE_MS);
    };
    this.#input.addEventListener("input", () => {
      this.#selection = { key: this.#input.value || undefined, unfolded: this.#selection.unfolded };
      refreshSoon();
    });
    page.byId("regions").addEventListener("click", ({ target }) => {
      const selection = /** @type {Element} */ (target).closest("[data-selects]")?.getAttribute("data-selects");
      if (!selection) return;
      this.#selection = { ...JSON.parse(selection), unfolded: this.#selection.unfolded };
      this.#input.value = this.#selection.key ?? "";
      this.#wantsFocus = !this.#selection.key;
      refresh();
    });
    page.byId("fold").addEventListener("click", () => {
      this.#selection.unfolded = !this.#selection.unfolded || undefined;
      refresh();
    });
    addEventListener("popstate", () => {
      this.#restore();
      refresh();
    });
    addEventListener("resize", refreshSoon);
  }

  /** The id of the selected store. */
  get store() {
    return this.#selection.store;
  }

  /** Returns the request for the part of the map that fits. */
  query() {
    const columns = Math.max(8, Math.floor(this.#width() / COLUMN_PX_MIN));
    const { key } = this.#selection;
    return JSON.stringify({ columns, ...this.#selection, key: key && parseKey(key).bytes });
  }

  /** @param {State} state */
  show({ map, stores, network }) {
    const { byId, tag, update } = this.#page;
    byId("regions").hidden = !map;
    if (!map) return;
    const focused = document.activeElement?.getAttribute("data-item");
    const window = map.window ?? undefined;
    this.#summary(map, stores);

    const selections = map.columns.map((it) => (it.regions > 1 ? { window: it.window } : { window, region: it.region }));
    const zones = new Map(network.stores.map((it) => [it.id, it.zone ?? ""]));
    const rows = [...new Set(zones.values())].sort().flatMap((zone, _, all) => [
      ...(all.length > 1 ? [tag("tr", "", tag("th", "zone", zone || "no zone"))] : []),
      ...stores.filter((it) => zones.get(it.id) === zone).map((store) => {
        const name = tag("button", "", tag("b", `state ${store.state === "up" ? "" : store.state === "offline" ? "warn" : "bad"}`, `Store ${store.id}`), tag("span", "quiet", store.address));
        const cells = map.columns.map((column, at) => this.#selects(this.#cell(column, store), selections[at]));
        return tag("tr", "", this.#header(this.#selects(name, { window, store: store.id }), `store ${store.id}`, store.id === map.store?.id), ...cells);
      }),
    ]);
    const labels = this.#labels(map.columns);
    const heads = map.columns.map((column, at) => {
      const header = this.#header(this.#selects(this.#head(column, labels[at]), selections[at]), `region ${column.region}`, column.is_selected);
      header.classList.toggle("unused", column.is_unused);
      header.classList.toggle("match", !!column.is_match);
      return header;
    });
    byId("map").className = this.#width() < LEVEL_KEY_PX_MIN * map.columns.length ? "narrow" : "";
    update(byId("map"), [tag("tr", "keys", tag("th", "quiet", "from key"), ...heads), ...rows, this.#sizes(map.columns)]);
    update(byId("details"), details(this.#page, { map, stores }, this.#selection));
    this.#keepFocus(focused);
  }

  /** Takes the selection from the URL. */
  #restore() {
    this.#selection = parseSelection(location.hash);
    this.#input.value = this.#selection.key ?? "";
    this.#wantsFocus = true;
  }

  /** Puts a changed selection into the URL. */
  #save() {
    const [saved, fragment] = [parseSelection(location.hash), formatSelection(this.#selection)];
    if (fragment === formatSelection(saved)) return;
    // Back skips the beginnings of a typed key.
    const isTyping = saved.key && this.#selection.key && !this.#selection.region && saved.unfolded === this.#selection.unfolded;
    history[isTyping ? "replaceState" : "pushState"](null, "", location.pathname + fragment);
  }

  /**
   * Gives the focus back to a button that a refresh has replaced or moved. If the button is gone,
   * the selection or the first column gets it.
   * @param {string | null | undefined} focused The `data-item` that had the focus before the refresh.
   */
  #keepFocus(focused) {
    /** @type {(selector: string) => HTMLElement | null} */
    const find = (selector) => this.#page.byId("regions").querySelector(selector);
    const selected = find(".selected button");
    const takesFocus = this.#wantsFocus && (focused || document.activeElement === document.body);
    this.#wantsFocus = false;
    const previous = focused ? (find(`[data-item="${focused}"]:not([hidden])`) ?? selected ?? find(".keys button")) : null;
    ((takesFocus && selected) || previous)?.focus({ preventScroll: true });
  }

  /**
   * Shows the lines above and below the map.
   * @param {RegionMap} map
   * @param {Store[]} stores
   */
  #summary(map, stores) {
    const { byId, count, number } = this.#page;
    const shared = map.columns[0]?.regions ?? 1;
    const part = map.count < map.total ? `${number(map.first + 1)} to ${number(map.first + map.count)} of ` : "";
    byId("extent").textContent = `${part}${count(map.total, "region")} on ${count(stores.length, "store")}`;
    byId("zoom").textContent = shared > 1 ? `A column has up to ${number(shared)} regions; click to zoom in. Numbers are replicas, and bars their leaders.` : "Click a region or a store.";
    byId("whole").hidden = !part;
    for (const side of /** @type {const} */ (["previous", "next"])) {
      this.#selects(byId(side), { window: map[side] ?? undefined }).hidden = !map[side];
    }
    byId("fold").hidden = !map.idle;
    byId("fold").textContent = `${this.#selection.unfolded ? "Hide" : "Show"} ${count(map.idle ?? 0, "empty built-in region")}`;
  }

  #width() {
    return this.#page.byId("health").clientWidth - NAMES_PX;
  }

  /**
   * @param {HTMLElement} element
   * @param {Selection} selection
   */
  #selects(element, selection) {
    element.dataset.selects = JSON.stringify(selection);
    return element;
  }

  /**
   * Returns the header cell of a column or a row.
   * @param {HTMLElement} button
   * @param {string} item Identifies the button across refreshes.
   * @param {boolean} isSelected
   */
  #header(button, item, isSelected) {
    button.dataset.item = item;
    if (isSelected) button.setAttribute("aria-current", "true");
    return this.#page.tag("th", isSelected ? "selected" : "", button);
  }

  /**
   * Returns the key space and the key of each column's label.
   * @param {Column[]} columns
   */
  #labels(columns) {
    const keys = shorten(columns.map((it) => this.#page.key(it.names?.[0]?.key ?? it.start)), LABEL_LENGTH_MAX);
    const labels = columns.map((it, at) => ({ space: it.names?.[0]?.space ?? "", key: keys[at] }));
    // Placement sends only the beginning of a long key, which neighbours may share.
    return labels.map((label, at) => {
      const isRepeated = [labels[at - 1], labels[at + 1]].some((it) => it?.key === label.key && it.space === label.space);
      return isRepeated ? { ...label, key: `#${columns[at].region}` } : label;
    });
  }

  /**
   * @param {Column} column
   * @param {{space: string, key: string}} name
   */
  #head(column, { space, key }) {
    const { tag, count } = this.#page;
    const health = column.unavailable ? "unavailable" : column.degraded ? "degraded" : "healthy";
    const label = space ? [tag("small", key && "brief", space), key] : [key || "first"];
    const head = tag("button", health, tag("bdi", "", ...label));
    const name = column.regions > 1 ? `${count(column.regions, "region")}, ${column.unavailable || column.degraded || "all"}` : `Region ${column.region},`;
    head.title = `${name} ${health}, ${describe(this.#page, column)}`;
    return head;
  }

  /**
   * @param {Column} column
   * @param {Store} store
   */
  #cell(column, store) {
    const { tag, count } = this.#page;
    const cell = column.cells[store.id];
    if (!cell) return tag("td", "empty");
    const [style, sign] = appearance(cell, column);
    const element = tag("td", style, sign || (column.regions > 1 ? `${cell.replicas}` : ""));
    element.style.setProperty("--led", `${Math.round((100 * cell.leaders) / cell.replicas)}%`);
    element.title = `${count(cell.replicas, "replica")}, ${count(cell.leaders, "leader")}`;
    return element;
  }

  /** @param {Column[]} columns */
  #sizes(columns) {
    const { tag, bytes } = this.#page;
    return tag("tr", "sizes quiet", tag("th", "", "size"), ...columns.map((it) => tag("td", "", bytes(it.bytes))));
  }
}
