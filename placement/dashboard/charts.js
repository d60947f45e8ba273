// The charts of latency and throughput, and the heat map. All have the same axis of time.

import { shorten } from "./labels.js";
import { bound as boundText, clock, latency, number } from "./text.js";

export const SAMPLE_MS = 5000;
const HEAT = [[27, 23, 64], [106, 35, 130], [200, 67, 107], [249, 142, 60], [252, 243, 168]];

const colour = (name) => getComputedStyle(document.body).getPropertyValue(`--${name}`);

// Sorts behind every key in hexadecimal.
const endOf = (band) => band.end || "z";

// Clears a canvas and draws the axis of time.
function frame(canvas, { from, to }) {
  const [width, height] = [canvas.clientWidth, canvas.clientHeight];
  [canvas.width, canvas.height] = [width * devicePixelRatio, height * devicePixelRatio];
  const pen = canvas.getContext("2d");
  pen.scale(devicePixelRatio, devicePixelRatio);
  const [left, top, bottom] = [width < 600 ? 84 : 150, 8, height - 22];
  const x = (ms) => Math.max(left, Math.round(left + ((ms - from) / (to - from)) * (width - left)));
  Object.assign(pen, { font: "11px Inter, system-ui, sans-serif", textBaseline: "middle", textAlign: "center" });
  pen.fillStyle = colour("quiet");
  const step = [15e3, 30e3, 6e4, 12e4, 3e5, 6e5].find((ms) => x(from + ms) - left > 80) ?? 12e5;
  for (let ms = Math.ceil(from / step) * step; x(ms) < width - 26; ms += step) {
    pen.fillText(clock(ms).slice(0, step < 6e4 ? 8 : 5), x(ms), height - 8);
  }
  const label = (text, y) => {
    Object.assign(pen, { textAlign: "right", fillStyle: colour("quiet") }).fillText(text, left - 8, y, left - 10);
  };
  const fill = (style, ...box) => Object.assign(pen, { fillStyle: style }).fillRect(...box);
  return { pen, left, width, top, bottom, x, label, fill };
}

export function drawLatency(canvas, view) {
  const { pen, left, width, top, bottom, x, label, fill } = frame(canvas, view);
  const powers = view.samples.flatMap((it) => [it.reads, it.writes]).flatMap((it) => [it.p50_us, it.p99_us]).filter(Boolean).map(Math.log10);
  const [low, high] = [Math.floor(Math.min(2, ...powers)), Math.ceil(Math.max(4, ...powers))];
  const y = (us) => bottom - ((Math.log10(us) - low) / (high - low)) * (bottom - top);
  for (let power = low; power <= high; power++) {
    fill(colour("line"), left, Math.round(y(10 ** power)), width, 1);
    label(latency(10 ** power), y(10 ** power));
  }
  for (const sample of view.samples.filter((it) => it.leader_changes)) {
    const at = x(sample.at_ms - SAMPLE_MS / 2);
    fill(`${colour("warn")}55`, at, top, 1, bottom - top);
    pen.fillStyle = colour("warn");
    pen.fill(new Path2D(`M${at + 0.5} ${bottom - 8}l5 8h-10z`));
  }
  for (const [kind, name] of [["reads", "p50"], ["writes", "p99"]]) {
    const height = (us) => (us ? y(us) : undefined);
    drawLine({ pen, x }, view, name, [], (sample) => height(sample[kind].p50_us));
    drawLine({ pen, x }, view, name, kind === "reads" ? [6, 5] : [1, 5], (sample) => height(sample[kind].p99_us));
  }
}

export function drawRates(canvas, view) {
  const { pen, left, width, top, bottom, x, label, fill } = frame(canvas, view);
  const series = { p50: (it) => it.reads.per_s, p99: (it) => it.writes.per_s, bad: (it) => it.failed_per_s };
  const most = Math.max(10, ...Object.values(series).flatMap((rate) => view.samples.map(rate)));
  const power = 10 ** Math.floor(Math.log10(most));
  const high = Math.ceil(most / power) * power;
  const y = (rate) => bottom - (rate / high) * (bottom - top);
  for (const rate of [0, high / 2, high]) {
    fill(colour("line"), left, Math.round(y(rate)), width, 1);
    label(`${number(rate)}/s`, y(rate));
  }
  for (const [name, rate] of Object.entries(series)) {
    drawLine({ pen, x }, view, name, name === "bad" ? [4, 6] : [], (sample) => (rate(sample) ? y(rate(sample)) : undefined));
  }
}

// Draws a line through the samples for which `height` is defined, with gaps between them.
function drawLine({ pen, x }, view, name, dashes, height) {
  // Reads are drawn first and wider, so that an equal line of writes leaves them visible.
  Object.assign(pen, { strokeStyle: colour(name), lineWidth: name === "p50" && !dashes.length ? 5 : 2, lineJoin: "round", lineCap: "round" }).beginPath();
  pen.setLineDash(dashes);
  let last = 0;
  for (const sample of view.samples.filter((it) => height(it) !== undefined)) {
    const point = [x(sample.at_ms - SAMPLE_MS / 2), height(sample)];
    if (sample.at_ms - last > 1.8 * SAMPLE_MS) pen.moveTo(point[0] - 2, point[1]);
    pen.lineTo(...point);
    last = sample.at_ms;
  }
  pen.stroke();
}

function glow(share) {
  const at = Math.min(Math.sqrt(share), 0.999) * (HEAT.length - 1);
  const [dark, bright] = HEAT.slice(Math.floor(at));
  return `rgb(${dark.map((part, channel) => part + (bright[channel] - part) * (at % 1))})`;
}

// Rows lie between all bounds in view, so keys without traffic take little room. Returns the cells, and the rate of the
// brightest.
export function drawHeat(canvas, view, kind, chosen) {
  const { pen, left, width, top, bottom, x, label, fill } = frame(canvas, view);
  const bands = view.samples.flatMap((sample) => sample.bands);
  const bounds = [...new Set(bands.flatMap((band) => [band.start, endOf(band)]))].sort();
  const y = new Map(bounds.map((bound, at) => [bound, Math.round(top + (at / (bounds.length - 1)) * (bottom - top))]));
  const brightest = bands.reduce((most, band) => Math.max(most, band[kind]), 1);
  fill("#0e0d22", left, top, width, bottom - top);
  const cells = view.samples.flatMap((sample, at) => {
    const before = view.samples[at - 1]?.at_ms;
    const from = x(sample.at_ms - before < 2 * SAMPLE_MS ? before : sample.at_ms - SAMPLE_MS);
    return sample.bands.map((band) => {
      const size = [x(sample.at_ms) - from, y.get(endOf(band)) - y.get(band.start)].map((it) => Math.max(it, 1));
      return { sample, band, box: [from, y.get(band.start), ...size] };
    });
  });
  // The brightest last: a hot spot shows even where cells share a pixel.
  for (const { band, box } of cells.toSorted((one, other) => one.band[kind] - other.band[kind])) {
    if (band[kind] > 0) fill(glow(band[kind] / brightest), ...box);
  }
  const names = new Map(bands.flatMap((band) => (band.names ? [[band.end, band.names[1]]] : [])));
  for (const band of bands.filter((it) => it.names)) names.set(band.start, band.names[0]);
  const text = (bound) => boundText(bound, names.get(bound)) || "first key";
  const labelled = [];
  for (const bound of bounds.slice(0, -1)) {
    // The bounds on both sides of a keyspace have the same name.
    const last = labelled.at(-1);
    const isFree = last === undefined || (y.get(bound) >= y.get(last) + 22 && text(bound) !== text(last));
    if (isFree && y.get(bound) <= bottom - 10) labelled.push(bound);
  }
  const texts = shorten(labelled.map(text), left < 100 ? 13 : 24);
  labelled.forEach((bound, at) => {
    label(texts[at], y.get(bound) + 6);
    fill(colour("quiet"), left - 4, y.get(bound), 4, 1);
  });
  for (const { box } of cells.filter((cell) => cell.band === chosen)) {
    Object.assign(pen, { strokeStyle: "#3fe0ff", lineWidth: 2 }).strokeRect(...box);
  }
  return { cells, brightest };
}
