// The latency, the requests and the errors of the last hour, as the nodes remember them.

import { h } from "../base/dom.js";
import { count, number } from "../base/format.js";
import { card } from "../base/parts.js";
import { poll } from "./live.js";

/** The charts of a young cluster show the shortest of these spans that holds all its samples. */
const SPANS_MINUTES = [5, 15, 60];
const [WIDTH, HEIGHT] = [360, 100];
/** The pause after a failure. */
const RETRY_MS = 2000;

let history = null;
let dueAt = 0;

/** Fetches the history, once per interval. */
export async function refreshCharts() {
  if (performance.now() < dueAt) return;
  const answer = await poll("/cluster/history").catch(() => null);
  history = answer ?? history;
  dueAt = performance.now() + (answer?.interval_ms ?? RETRY_MS);
}

/** A scale has the values of its top, middle and bottom, and gives the share of its height for a value. */
function linear(peak) {
  const power = 10 ** Math.floor(Math.log10(Math.max(peak, 1)));
  const top = power * ([1, 2, 5].find((step) => step * power >= peak) ?? 10);
  return { marks: [top, top / 2, 0], share: (value) => value / top };
}

/** One slow second must not flatten the rest of the hour. The bottom is 0.1 ms. */
function logarithmic(peak) {
  const power = Math.ceil(Math.log10(Math.max(peak, 10)));
  const share = (value) => Math.max(0, (Math.log10(value) + 1) / (power + 1));
  return { marks: [power, (power - 1) / 2, -1].map((exponent) => 10 ** exponent), share };
}

const latency = (ms) => (ms < 1000 ? `${number(ms)} ms` : `${number(ms / 1000)} s`);
const rate = (perSecond) => `${number(perSecond)}/s`;

/** The samples end now, and `null` is a gap. A sample between two gaps becomes a dot. */
function path(samples, share, minutes) {
  const point = (sample, index) => {
    if (sample === null) return "";
    const x = WIDTH * (1 - ((samples.length - 1 - index) * history.interval_ms) / (60_000 * minutes));
    const move = (samples[index - 1] ?? null) === null ? "M" : "L";
    return `${move}${x.toFixed(1)},${(HEIGHT * (1 - share(sample))).toFixed(1)}h0`;
  };
  return samples.map(point).join("");
}

/** `series` maps each label to the class of its line and to its member of the history. */
function chart(title, scale, show, series) {
  const lines = Object.entries(series)
    .map(([label, [style, name]]) => ({ label, style, samples: history?.[name] ?? [] }));
  const peak = Math.max(0, ...lines.flatMap(({ samples }) => samples));
  const { marks, share } = scale(peak);
  const knownMs = lines[0].samples.length * (history?.interval_ms ?? 0);
  const minutes = SPANS_MINUTES.find((span) => 60_000 * span >= knownMs) ?? SPANS_MINUTES.at(-1);
  const legend = ({ label, style, samples }) =>
    h("small.key", { class: style }, `${label} ${samples.at(-1) == null ? "–" : show(samples.at(-1))}`);
  const missing = history?.unreached.length > 0 && `without ${count(history.unreached.length, "node")}`;
  return card(title, lines.map(legend), h("div.chart",
    h("div.scale", marks.map((value) => h("small", show(value)))),
    h("svg", { viewBox: `0 0 ${WIDTH} ${HEIGHT}`, preserveAspectRatio: "none", role: "img" },
      h("title", `${title} in the last ${minutes} minutes: at most ${show(peak)}`),
      h("path.grid", { d: [0, HEIGHT / 2, HEIGHT].map((y) => `M0,${y}H${WIDTH}`).join("") }),
      lines.map(({ style, samples }) => h("path.line", { class: style, d: path(samples, share, minutes) }))),
    h("div.times", h("small", `${minutes} min ago`), h("small", missing), h("small", "now"))));
}

export const charts = () => h("div.charts",
  chart("Latency", logarithmic, latency, { median: ["first", "p50_ms"], p99: ["second", "p99_ms"] }),
  chart("Traffic", linear, rate, { requests: ["first", "requests_per_second"] }),
  chart("Errors", linear, rate, { errors: ["errors", "errors_per_second"] }));
