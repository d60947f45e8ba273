// The selection on the map, and its form in the URL, as in `#region=12&window=8,24`.

/**
 * @typedef {object} Selection
 * @property {number[]} [window] The id of the first region shown, and the number of regions.
 * @property {string} [key] A key as it was typed.
 * @property {number} [region] With a key, the chosen one of its regions.
 * @property {number} [store]
 * @property {boolean} [unfolded] Whether the empty built-in regions are shown.
 */

const KEY_LENGTH_MAX = 500;

/**
 * Reads a URL's fragment. Invalid parts are ignored, and at most one thing is selected.
 * @param {string} fragment
 * @returns {Selection}
 */
export function parseSelection(fragment) {
  const parts = new URLSearchParams(fragment.replace(/^#/, ""));
  /** @param {string} name */
  const numbers = (name) => parts.get(name)?.match(/^\d{1,15}(,\d{1,15})?$/)?.[0].split(",").map(Number) ?? [];
  const [key, [region], [store], window] = [parts.get("key"), numbers("region"), numbers("store"), numbers("window")];
  const unfolded = parts.has("unfolded") || undefined;
  if (key) return { key: key.slice(0, KEY_LENGTH_MAX), region, unfolded };
  return { ...(region ? { region } : { store }), window: window[1] ? window : undefined, unfolded };
}

/**
 * Returns the fragment for a selection, which is empty if nothing is selected.
 * @param {Selection} selection
 */
export function formatSelection({ key, region, store, window, unfolded }) {
  const parts = [
    key && new URLSearchParams({ key }),
    region && `region=${region}`,
    store && `store=${store}`,
    window && `window=${window}`,
    unfolded && "unfolded",
  ].filter(Boolean);
  return parts.length ? `#${parts.join("&")}` : "";
}
