// Numbers and keys as people read them.

export const number = (value) => value.toLocaleString("en", { maximumFractionDigits: value < 10 ? 1 : 0 });
export const count = (value, noun) => `${number(value)} ${noun}${value === 1 ? "" : "s"}`;
export const clock = (ms) => new Date(ms).toLocaleTimeString("en-GB");

function scaled(value, units) {
  const [unit, size] = Object.entries(units).findLast(([, size], at) => at === 0 || value >= size);
  return `${number(value / size)} ${unit}`;
}

export const bytes = (value) => scaled(value, { B: 1, KiB: 2 ** 10, MiB: 2 ** 20, GiB: 2 ** 30, TiB: 2 ** 40 });
export const duration = (ms) => scaled(Math.ceil(ms / 1000), { s: 1, min: 60, h: 3600, d: 86400 });
export const latency = (us) => (us == null ? "–" : scaled(us, { µs: 1, ms: 1e3, s: 1e6 }));

// A key in hexadecimal, with the escapes of tinykv-ctl.
export function key(hex) {
  const characters = /[cd].[89ab].|e.(?:[89ab].){2}|f.(?:[89ab].){3}|../g;
  return hex.replace(characters, (digits) => {
    const text = new TextDecoder().decode(Uint8Array.from(digits.match(/../g), (byte) => parseInt(byte, 16)));
    if (/^[^\p{C}\ufffd\\]$/u.test(text)) return text;
    return { "5c": "\\\\", "0a": "\\n", "09": "\\t", "0d": "\\r" }[digits] ?? digits.replace(/../g, "\\x$&");
  });
}

/**
 * Returns a region's bound, with its key space in words if placement has named it.
 * @param {string} hex
 * @param {{space: string, key: string} | null} [name]
 */
export const bound = (hex, name) => (name ? `‹${name.space}› ${key(name.key)}`.trimEnd() : key(hex));

// The beginning that all keys of a band share, or else its first key.
export function prefix({ start, end, names }) {
  if (names?.[0]) return `from ${bound(start, names[0])}`;
  let shared = 0;
  while (shared < start.length && start.slice(shared, shared + 2) === end.slice(shared, shared + 2)) shared += 2;
  return shared ? `${key(start.slice(0, shared))}…` : `from ${key(start) || "the first key"}`;
}
