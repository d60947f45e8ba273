// The table of use by prefix.

/**
 * @typedef {{regions: number, size_bytes: number, keys: number, read_bytes_per_second: number,
 *   written_bytes_per_second: number}} Usage
 * @typedef {{prefix: string, usage: Usage | null}} Rule
 */

/**
 * Shows the rules' prefixes, largest first. Those without figures come last.
 * @param {import("./map.js").Page} page
 * @param {{rules?: Rule[], prefix_names?: Record<string, import("./map.js").Name | undefined>}} state
 */
export function showPrefixes({ byId, tag, update, bytes, number, bound }, { rules = [], prefix_names = {} }) {
  /** @param {Rule} rule */
  const size = (rule) => rule.usage?.size_bytes ?? -1;
  /** @param {Rule} rule */
  const name = ({ prefix }) => (Object.hasOwn(prefix_names, prefix) ? bound("", prefix_names[prefix]) : prefix);
  // The cluster's rule has no prefix.
  const measured = rules.filter((it) => it.prefix).sort((one, other) => size(other) - size(one));
  byId("use").hidden = !measured.length;
  if (!measured.length) return;
  const [largest, unknown] = [measured[0], measured.filter((it) => !it.usage).length];
  const answer = size(largest) > 0 ? `${name(largest)} with ${bytes(size(largest))}` : "No data";
  const caveat = unknown ? `; ${number(unknown)} not measured yet` : "";
  update(byId("largest"), [new Text(largest.usage ? answer + caveat : "Not measured yet")]);
  update(byId("prefixes"), measured.map((rule) => {
    const { usage } = rule;
    const head = tag("th", "", tag("bdi", "", name(rule)));
    if (!usage) return tag("tr", "", head, Object.assign(tag("td", "quiet", "not measured yet"), { colSpan: 5 }));
    const meter = tag("div", "meter p50");
    meter.style.setProperty("--used", `${Math.round((100 * usage.size_bytes) / size(largest)) || 0}%`);
    head.append(meter);
    const cells = [bytes(usage.size_bytes), number(usage.keys), number(usage.regions), bytes(usage.read_bytes_per_second), bytes(usage.written_bytes_per_second)];
    return tag("tr", "", head, ...cells.map((it) => tag("td", "", it)));
  }));
}
