// The latency, the requests and the errors of the last hour, as the nodes remember them.

import { h } from "../base/dom.js";
import { count, number } from "../base/format.js";
import { card } from "../base/parts.js";
import { poll } from "./live.js";

const HOUR_MS = 3_600_000;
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

/** Returns the least of 1, 2, 5, 10, 20… that is at least `peak`. */
function ceiling(peak) {
  const power = 10 ** Math.floor(Math.log10(Math.max(peak, 1)));
  return power * ([1, 2, 5].find((step) => step * power >= peak) ?? 10);
}

/** The samples end now, and `null` is a gap. A sample between two gaps becomes a dot. */
function path(samples, top) {
  const point = (sample, index) => {
    if (sample === null) return "";
    const x = WIDTH * (1 - ((samples.length - 1 - index) * history.interval_ms) / HOUR_MS);
    const move = (samples[index - 1] ?? null) === null ? "M" : "L";
    return `${move}${x.toFixed(1)},${(HEIGHT * (1 - sample / top)).toFixed(1)}h0`;
  };
  return samples.map(point).join("");
}

/** `series` maps each label to the class of its line and to its member of the history. */
function chart(title, unit, series) {
  const lines = Object.entries(series)
    .map(([label, [style, name]]) => ({ label, style, samples: history?.[name] ?? [] }));
  const peak = Math.max(0, ...lines.flatMap(({ samples }) => samples));
  const top = ceiling(peak);
  const legend = ({ label, style, samples }) =>
    h("small.key", { class: style }, `${label} ${samples.at(-1) == null ? "–" : number(samples.at(-1)) + unit}`);
  const missing = history?.unreached.length > 0 && `without ${count(history.unreached.length, "node")}`;
  return card(title, lines.map(legend), h("div.chart",
    h("div.scale", [top, top / 2, 0].map((value) => h("small", number(value) + unit))),
    h("svg", { viewBox: `0 0 ${WIDTH} ${HEIGHT}`, preserveAspectRatio: "none", role: "img" },
      h("title", `${title} in the last hour: at most ${number(peak)}${unit}`),
      h("path.grid", { d: [0, HEIGHT / 2, HEIGHT].map((y) => `M0,${y}H${WIDTH}`).join("") }),
      lines.map(({ style, samples }) => h("path.line", { class: style, d: path(samples, top) }))),
    h("div.times", h("small", "an hour ago"), h("small", missing || "30 min"), h("small", "now"))));
}

export const charts = () => h("div.charts",
  chart("Latency", " ms", { median: ["first", "p50_ms"], p99: ["second", "p99_ms"] }),
  chart("Requests and errors", "/s", {
    requests: ["first", "requests_per_second"],
    errors: ["errors", "errors_per_second"],
  }));
