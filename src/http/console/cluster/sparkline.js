// The last ten minutes of one number, from zero to its peak.

import { h } from "../base/dom.js";
import { number } from "../base/format.js";

const SPAN_MS = 600_000;
const [WIDTH, HEIGHT] = [120, 24];

/** `samples` end now, and `null` is a gap. A peak below `floor` stays low, so that noise looks like noise. */
export function sparkline(what, samples, intervalMs, floor) {
  const peak = Math.max(0, ...samples);
  const runs = [[]];
  samples.forEach((sample, index) => {
    const x = WIDTH * (1 - ((samples.length - 1 - index) * intervalMs) / SPAN_MS);
    const y = HEIGHT * (1 - sample / Math.max(peak, floor));
    if (sample == null) runs.push([]);
    else runs.at(-1).push([x.toFixed(1), y.toFixed(1)]);
  });
  const draw = (end) => runs.filter((run) => run.length).map((run) => `M${run.join("L")}${end(run)}`).join("");
  return h("svg.sparkline", { viewBox: `0 0 ${WIDTH} ${HEIGHT}`, preserveAspectRatio: "none", role: "img" },
    h("title", samples.length ? `${what} in the last ten minutes: at most ${number(peak)}` : `${what}: no history`),
    h("path.axis", { d: `M0,${HEIGHT}H${WIDTH}` }),
    h("path.area", { d: draw((run) => `V${HEIGHT}H${run[0][0]}Z`) }),
    h("path.line", { d: draw(() => "h0") }));
}
