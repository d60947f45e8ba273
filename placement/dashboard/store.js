// The charts in the details of the selected store.

/**
 * @typedef {{per_s: number, p50_us: number | null, p99_us: number | null}} CallStats
 * @typedef {{at_ms: number, reads: CallStats, writes: CallStats, failed_per_s: number}} Sample
 * @typedef {{from: number, to: number}} Period
 * @typedef {(canvas: HTMLElement, view: Period & {samples: Sample[]}) => void} Draw
 * @typedef {object} Page The page's functions for elements, text and charts.
 * @property {(id: string) => HTMLElement} byId
 * @property {(id: string, all: string[][]) => void} figures
 * @property {(value: number) => string} number
 * @property {(us: number | null | undefined) => string} latency
 * @property {Draw} drawLatency
 * @property {Draw} drawRates
 */

const RETENTION_MS = 3_600_000;

export class StoreCharts {
  /** @type {Sample[]} */
  #samples = [];
  /** @type {number | undefined} */
  #store;
  #page;

  /** @param {Page} page */
  constructor(page) {
    this.#page = page;
  }

  /**
   * Takes the selected store's samples from an event, and returns whether the charts have changed.
   * @param {{map?: {store: {id: number} | null}, store_samples: Sample[]}} state
   */
  record({ map, store_samples: added }) {
    const store = map?.store?.id;
    const isSame = store === this.#store;
    // A new connection repeats the samples of the period shown.
    const first = added[0]?.at_ms ?? Infinity;
    const kept = isSame ? this.#samples.filter((it) => it.at_ms < first && it.at_ms > (added[0]?.at_ms ?? 0) - RETENTION_MS) : [];
    [this.#store, this.#samples] = [store, [...kept, ...added]];
    this.#page.byId("store-charts").hidden = !store;
    return !isSame || added.length > 0;
  }

  /** @param {Period} period */
  show({ from, to }) {
    if (!this.#store) return;
    const { byId, figures, number, latency, drawLatency, drawRates } = this.#page;
    const view = { from, to, samples: this.#samples.filter((it) => it.at_ms > from) };
    // A silent store has no present figures.
    const now = view.samples.find((it) => it.at_ms === to);
    /** @param {number | undefined} perSecond */
    const rate = (perSecond) => (perSecond === undefined ? "–" : number(perSecond));
    figures("store-speed", [
      ["reads p50", latency(now?.reads.p50_us), "p50"],
      ["reads p99 ┄", latency(now?.reads.p99_us), "p50"],
      ["writes p50", latency(now?.writes.p50_us), "p99"],
      ["writes p99 ┄", latency(now?.writes.p99_us), "p99"],
    ]);
    figures("store-throughput", [
      ["reads/s", rate(now?.reads.per_s), "p50"],
      ["writes/s", rate(now?.writes.per_s), "p99"],
      ["errors/s", rate(now?.failed_per_s), "bad"],
    ]);
    drawLatency(byId("store-latency"), view);
    drawRates(byId("store-rates"), view);
  }
}
