// Asks the member for the cluster's state, and notices when the state on the page gets old.

/**
 * @typedef {object} Outage The reason why the page is not live.
 * @property {"silent" | "leaderless" | "refused" | "denied"} kind Only `denied` ends the requests.
 * @property {string} [reason] The member's own words.
 * @typedef {object} Listener
 * @property {() => string} query Returns the request for the map.
 * @property {(state: any) => void} onState
 * @property {(outage: Outage, ageMs: number | undefined) => void} onOutage Gets the age of the last state, and
 *   is called again every second.
 */

const INTERVAL_MS = 1000;
const RETRY_MS = 2000;
// The age at which a state is no longer live, whatever has become of the requests.
const AGE_MS_MAX = 5000;
const TIMEOUT_MS = 15_000;

export class Feed {
  #listener;
  /** The time of the last sample that the page has. */
  #after = 0;
  /** @type {number | undefined} The time at which the last state was shown. */
  #shownAt;
  /** @type {Outage | undefined} */
  #outage;
  /** Cancels the current series of requests. */
  #series = new AbortController();

  /** @param {Listener} listener */
  constructor(listener) {
    this.#listener = listener;
    setInterval(() => this.#checkAge(), INTERVAL_MS);
    // The timers of a hidden tab may run only once a minute.
    document.addEventListener("visibilitychange", () => {
      this.#checkAge();
      if (!document.hidden) this.restart(this.#after);
    });
  }

  /**
   * Asks at once, and drops the answer to an earlier request.
   * @param {number} after The time after which the page wants the samples.
   */
  restart(after) {
    if (this.#outage?.kind === "denied") return;
    this.#series.abort();
    this.#series = new AbortController();
    this.#after = after;
    this.#poll(this.#series.signal);
  }

  /** @param {AbortSignal} cancelled */
  async #poll(cancelled) {
    if (cancelled.aborted) return;
    const { event, outage } = await this.#request(AbortSignal.any([cancelled, AbortSignal.timeout(TIMEOUT_MS)]));
    if (cancelled.aborted) return;
    if (outage?.kind !== "denied") setTimeout(() => this.#poll(cancelled), outage ? RETRY_MS : event.has_more ? 0 : INTERVAL_MS);
    if (outage) {
      this.#outage = outage;
      this.#checkAge();
      return;
    }
    this.#after = event.after;
    // A state that cannot be shown must not count as the latest.
    this.#listener.onState(event.state);
    [this.#outage, this.#shownAt] = [undefined, Date.now()];
  }

  /**
   * @param {AbortSignal} signal
   * @returns {Promise<{event?: any, outage?: Outage}>}
   */
  async #request(signal) {
    // The page's own URL may have a password, which `fetch` rejects.
    const url = new URL("dashboard/events", location.origin + location.pathname);
    url.search = `${new URLSearchParams({ after: `${this.#after}`, map: this.#listener.query() })}`;
    try {
      const response = await fetch(url, { signal });
      if (response.ok) {
        const event = await response.json();
        return event.state ? { event } : { outage: { kind: "leaderless" } };
      }
      // A proxy may answer with a whole page.
      const isText = response.headers.get("content-type")?.startsWith("text/plain");
      const reason = (isText && (await response.text()).trim()) || `status ${response.status}`;
      return { outage: { kind: [401, 403].includes(response.status) ? "denied" : "refused", reason } };
    } catch {
      return { outage: { kind: "silent" } };
    }
  }

  #checkAge() {
    // Unlike the timers, this clock also runs while the computer sleeps.
    const ageMs = this.#shownAt && Math.abs(Date.now() - this.#shownAt);
    if (ageMs && ageMs > AGE_MS_MAX) this.#outage ??= { kind: "silent" };
    if (this.#outage) this.#listener.onOutage(this.#outage, ageMs);
  }
}
