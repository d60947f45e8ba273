// Shortens the labels of keys, and keeps what distinguishes each from its neighbours.

// Characters kept behind a difference, if there is room.
const CONTEXT = 2;

/**
 * Returns the position of the first difference, or `undefined` without a neighbour or a difference.
 * @param {string[]} own
 * @param {string[] | undefined} other
 */
function difference(own, other) {
  const at = own.findIndex((character, at) => character !== other?.[at]);
  if (!other || (at < 0 && other.length === own.length)) return undefined;
  return at < 0 ? own.length - 1 : at;
}

/**
 * Returns the text in these ascending ranges, with an ellipsis for each part that is left out.
 * @param {string[]} all
 * @param {number[][]} ranges
 */
function excerpt(all, ranges) {
  let [text, end] = ["", 0];
  for (const [from, to] of ranges) {
    text += (from > end ? "…" : "") + all.slice(Math.max(from, end), to).join("");
    end = to;
  }
  return end < all.length ? `${text}…` : text;
}

/**
 * Shortens keys in ascending order to at most `length` characters each.
 * @param {string[]} keys
 * @param {number} length At least 11.
 */
export function shorten(keys, length) {
  const split = keys.map((it) => [...it]);
  return split.map((all, at) => {
    if (all.length <= length) return keys[at];
    const places = [split[at - 1], split[at + 1]].map((it) => difference(all, it)).filter((it) => it !== undefined);
    const [low, high] = places.length ? [Math.min(...places), Math.max(...places)] : [0, 0];
    if (high < length - 1) return excerpt(all, [[0, length - 1]]);
    const end = Math.min(all.length, high + 1 + CONTEXT);
    if (end - low <= length - 2) return excerpt(all, [[end - (length - 2), end]]);
    const first = Math.max(0, low - 1);
    return excerpt(all, [[first, first + 4], [end - (length - 7), end]]);
  });
}
