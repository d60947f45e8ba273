// Keys in the syntax of tinykv-ctl, and commands that can be copied as they are.

/** @typedef {import("./map.js").Page["tag"]} Tag */

const ESCAPES = { n: "\n", t: "\t", r: "\r", "\\": "\\" };

/**
 * Returns the bytes of a key that has the escapes of tinykv-ctl, or the reason why that rejects it.
 * @param {string} text
 * @returns {{bytes?: number[], error?: string}}
 */
export function parseKey(text) {
  const bytes = [];
  for (const [all, hex, letter, unknown] of text.matchAll(/\\x([\da-fA-F]{2})|\\([ntr\\])|(\\.?)|./gsu)) {
    if (unknown) return { error: `Unknown escape ${unknown}; the valid escapes are \\\\ \\n \\t \\r and \\xNN` };
    const character = letter ? ESCAPES[/** @type {keyof typeof ESCAPES} */ (letter)] : all;
    bytes.push(...(hex ? [parseInt(hex, 16)] : new TextEncoder().encode(character)));
  }
  return { bytes };
}

/** @param {string} word */
export const shellQuote = (word) => (/^[\w/.:,-]+$/.test(word) ? word : `'${word.replaceAll("'", "'\\''")}'`);

/** Returns the address at which the browser reaches this member, with its port. */
export const ownAddress = () => `${location.hostname}:${location.port || (location.protocol === "https:" ? 443 : 80)}`;

/**
 * Returns a command that a click or the Tab key selects. It names the cluster, because the default one may be
 * another. A comment stands beside it, because not every shell accepts one.
 * @param {Tag} tag
 * @param {string} line
 * @param {string[]} addresses
 */
export function command(tag, line, addresses = [ownAddress()]) {
  const members = shellQuote(addresses.join(","));
  const [words, comment] = line.split(/ {2}# (?=[^']*$)/);
  const text = words
    .replace(/^tinykv-ctl /, () => `tinykv-ctl -u ${members} `)
    .replace(/^tinykv-store --data-dir DIR --placement HOST:PORT$/, () => `tinykv-store --data-dir store-1 --placement ${members}`);
  const code = Object.assign(tag("code", "", text), { tabIndex: 0 });
  return tag("span", "command", code, comment ? tag("span", "quiet", comment) : "");
}
