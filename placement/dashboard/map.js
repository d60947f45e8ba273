// The map of regions on stores, and the details of the selected region or store.

/**
 * @typedef {{replicas: number, leaders: number, faulty: number, arriving: number, leaving: number}} Cell
 * @typedef {{start: string, end: string, bytes: number}} KeyRange
 * @typedef {KeyRange & {region: number, regions: number, degraded: number, unavailable: number,
 *   is_selected: boolean, cells: Record<number, Cell | undefined>}} Column
 * @typedef {{id: number, notes: string[], events: {text: string, state: string, age_ms: number}[]}} Details
 * @typedef {{first: number, count: number, total: number, columns: Column[], store: Details | null,
 *   region: (Details & KeyRange & {keys: number}) | null}} RegionMap
 * @typedef {{id: number, address: string, state: string, regions: number, leaders: number}} Store
 * @typedef {{map?: RegionMap, stores: Store[], network: {stores: {id: number, zone: string | null}[]}}} State
 * @typedef {{window?: number[], key?: number[], region?: number, store?: number}} Selection
 * @typedef {object} Page The page's functions for elements and text.
 * @property {(id: string) => HTMLElement} byId
 * @property {(name: string, className: string, ...children: (Node | string)[]) => HTMLElement} tag
 * @property {(parent: Node, children: Node[]) => void} update
 * @property {(value: number) => string} bytes
 * @property {(value: number) => string} number
 * @property {(value: number, noun: string) => string} count
 * @property {(ms: number) => string} duration
 * @property {(hex: string) => string} key
 */

const COLUMN_PX_MIN = 46;
const NAMES_PX = 130;
// Narrower columns have their keys written upwards.
const LEVEL_KEY_PX_MIN = 92;
const TYPING_PAUSE_MS = 200;

/**
 * Returns the bytes of a key that has the escapes of tinykv-ctl.
 * @param {string} text
 */
function parseKey(text) {
  return [...text.matchAll(/\\x([\da-fA-F]{2})|\\([ntr\\])|./gsu)].flatMap(([character, hex, letter]) => {
    if (hex) return [parseInt(hex, 16)];
    return [...new TextEncoder().encode(letter ? "\n\t\r\\"["ntr\\".indexOf(letter)] : character)];
  });
}

/** @param {string} word */
const shellQuote = (word) => (/^[\w/.:-]+$/.test(word) ? word : `'${word.replaceAll("'", "'\\''")}'`);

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
  #page;
  #input;

  /**
   * @param {Page} page
   * @param {() => void} onChange Called when `query` has a new result.
   */
  constructor(page, onChange) {
    this.#page = page;
    this.#input = /** @type {HTMLInputElement} */ (page.byId("find"));
    let [timer, requested] = [0, this.query()];
    const refresh = () => {
      if (requested === this.query()) return;
      requested = this.query();
      onChange();
    };
    const refreshSoon = () => {
      clearTimeout(timer);
      timer = window.setTimeout(refresh, TYPING_PAUSE_MS);
    };
    this.#input.addEventListener("input", () => {
      this.#selection = this.#input.value ? { key: parseKey(this.#input.value) } : {};
      refreshSoon();
    });
    page.byId("regions").addEventListener("click", ({ target }) => {
      const selection = /** @type {Element} */ (target).closest("[data-selects]")?.getAttribute("data-selects");
      if (!selection) return;
      [this.#selection, this.#input.value] = [JSON.parse(selection), ""];
      refresh();
    });
    addEventListener("resize", refreshSoon);
  }

  /** Returns the request for the part of the map that fits. */
  query() {
    const columns = Math.max(8, Math.floor(this.#width() / COLUMN_PX_MIN));
    return JSON.stringify({ columns, ...this.#selection });
  }

  /** @param {State} state */
  show({ map, stores, network }) {
    const { byId, tag, update, count, number } = this.#page;
    byId("regions").hidden = !map;
    if (!map) return;
    const window = map.count < map.total ? [map.first, map.count] : undefined;
    const shared = map.columns[0]?.regions ?? 1;
    const part = window ? `${number(map.first + 1)} to ${number(map.first + map.count)} of ` : "";
    byId("extent").textContent = `${part}${count(map.total, "region")} on ${count(stores.length, "store")}`;
    byId("zoom").textContent = shared > 1 ? `A column has up to ${number(shared)} regions; click to zoom in. Numbers are replicas, and bars their leaders.` : "Click a region or a store.";
    byId("whole").hidden = !window;

    const selections = map.columns.map((it, at) =>
      it.regions > 1 ? { window: [map.first + at * shared, it.regions] } : { window, region: it.region });
    const zones = new Map(network.stores.map((it) => [it.id, it.zone ?? ""]));
    const rows = [...new Set(zones.values())].sort().flatMap((zone, _, all) => [
      ...(all.length > 1 ? [tag("tr", "", tag("th", "zone", zone || "no zone"))] : []),
      ...stores.filter((it) => zones.get(it.id) === zone).map((store) => {
        const name = tag("button", "", tag("b", `state ${store.state === "up" ? "" : store.state === "offline" ? "warn" : "bad"}`, `Store ${store.id}`), tag("span", "quiet", store.address));
        const cells = map.columns.map((column, at) => this.#selects(this.#cell(column, store), selections[at]));
        return tag("tr", "", tag("th", "", this.#selects(name, { window, store: store.id })), ...cells);
      }),
    ]);
    const heads = map.columns.map((column, at) => tag("th", column.is_selected ? "selected" : "", this.#selects(this.#head(column), selections[at])));
    byId("map").className = this.#width() < LEVEL_KEY_PX_MIN * map.columns.length ? "narrow" : "";
    update(byId("map"), [tag("tr", "keys", tag("th", "quiet", "from key"), ...heads), ...rows, this.#sizes(map.columns)]);
    update(byId("details"), this.#details(map, stores));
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

  /** @param {KeyRange} range */
  #describe({ start, end, bytes }) {
    const { key } = this.#page;
    return `from ${key(start) || "the first key"} to ${key(end) || "the last"}, ${this.#page.bytes(bytes)}`;
  }

  /** @param {Column} column */
  #head(column) {
    const { tag, key, count } = this.#page;
    const health = column.unavailable ? "unavailable" : column.degraded ? "degraded" : "healthy";
    // The end of a key tells it from its neighbours, so the middle is left out.
    const all = [...(key(column.start) || "first")];
    const head = tag("button", health, tag("bdi", "", (all.length > 13 ? [...all.slice(0, 4), "…", ...all.slice(-8)] : all).join("")));
    const name = column.regions > 1 ? `${count(column.regions, "region")}, ${column.unavailable || column.degraded || "all"}` : `Region ${column.region},`;
    head.title = `${name} ${health}, ${this.#describe(column)}`;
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

  /**
   * @param {RegionMap} map
   * @param {Store[]} stores
   */
  #details({ region, store }, stores) {
    const { tag, count, duration, key } = this.#page;
    const details = region ?? store;
    if (!details) return this.#selection.key || this.#selection.region ? [tag("p", "", "There is no such region.")] : [];
    const { id, notes, events } = details;
    const typed = key((this.#selection.key ?? []).map((it) => it.toString(16).padStart(2, "0")).join(""));
    const at = region && typed && typed !== key(region.start) ? `${typed.startsWith("-") ? "-- " : ""}${shellQuote(typed)}` : `--region ${id}`;
    const held = stores.find((it) => it.id === id);
    const [title, facts, commands] = region
      ? [`Region ${id}`, `${this.#describe(region)}, about ${count(region.keys, "key")}`, [`region split --wait ${at}`, `region move ${id} --wait`, `timeline region ${id}`]]
      : [`Store ${id}`, `at ${held?.address}, ${count(held?.regions ?? 0, "replica")}, ${count(held?.leaders ?? 0, "leader")}`, [`region move KEY --to ${id} --wait`, `store evict-leader ${id} --dry-run`, `store drain ${id} --dry-run`]];
    const program = location.host === "127.0.0.1:2379" ? "tinykv-ctl" : `tinykv-ctl -u ${shellQuote(location.host)}`;
    return [
      tag("p", "", tag("b", "", `${title} `), facts),
      tag("p", "", notes.map((it) => `${it[0].toUpperCase()}${it.slice(1)}.`).join(" ")),
      tag("p", "", ...commands.map((it) => tag("code", "", `${program} ${it}`))),
      tag("ul", "", ...events.map((it) => tag("li", "bar", tag("span", "", it.text), tag("span", "quiet", `${it.state}, ${duration(it.age_ms)} ago`)))),
    ];
  }
}
