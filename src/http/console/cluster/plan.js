// Every order takes the same way: plan, see what would move and whether it is safe, apply.

import { may, request } from "../base/api.js";
import { openDialog } from "../base/dialog.js";
import { h } from "../base/dom.js";
import { duration, size } from "../base/format.js";
import { badge, button, empty, facts, table } from "../base/parts.js";
import { workerName } from "./live.js";

const MAX_MOVES_SHOWN = 50;
const VERDICTS = { safe: ["good", "Safe"], risky: ["warn", "Risky"], refused: ["bad", "Refused"] };

const names = (ids) => (ids.length ? ids.map((id) => workerName(id)) : "–");

function consequences({ moves, moves_total, bytes, seconds, workers }) {
  const shown = moves.slice(0, MAX_MOVES_SHOWN);
  const time = `${duration(seconds.min)} to ${duration(seconds.max)}`;
  return [
    facts({ Moves: moves_total, "Data to copy": size(bytes), Time: time }),
    moves_total > 0 && table({
      Worker: ["", ({ id }) => workerName(id)],
      Copies: ["number", ({ before, after }) => `${before.holds} → ${after.holds}`],
      Data: ["number", ({ before, after }) => `${size(before.bytes)} → ${size(after.bytes)}`],
    }, workers),
    moves_total > 0 && table({
      Shard: ["", (move) => move.shard],
      From: ["", (move) => names(move.from)],
      To: ["", (move) => names(move.to)],
      Data: ["number", (move) => size(move.bytes)],
    }, shown),
    moves_total > shown.length && h("p.muted", `And ${moves_total - shown.length} more.`),
  ];
}

function show(plan) {
  const [level, verdict] = VERDICTS[plan.verdict];
  return [
    h("div.verdict", { class: level, role: "status" },
      badge(level, verdict),
      [...new Set([plan.reason, ...plan.risks])].map((sentence) => h("p", sentence))),
    plan.verdict !== "refused" && consequences(plan),
  ];
}

/** `orders` returns the body of `POST /plan`, from the fields of the `question` if there is one. */
function openPlan(title, orders, question) {
  let plan;
  let isSpent = false;
  async function makePlan(fields) {
    plan = await request("POST", "/plan", { body: orders(fields) });
    isSpent = false;
  }
  async function apply() {
    try {
      await request("POST", plan.apply, { headers: { "If-Match": plan.etag } });
      return { done: `Applied: ${plan.orders.join(", ")}.` };
    } catch (problem) {
      // After an unknown outcome, the same plan is safe to repeat. A new one might split a shard twice.
      isSpent = !problem.isUnknown;
      problem.isUnknown = plan.mayBeApplied ||= problem.isUnknown;
      throw problem;
    }
  }
  openDialog(title, () => {
    if (!plan) return { body: question ?? empty("Planning changes nothing."), label: "Plan", run: makePlan };
    const body = [question, show(plan)];
    if (isSpent || !plan.apply) return { body, label: "Plan again", run: makePlan };
    const label = plan.verdict === "risky" ? "Apply despite the risk" : "Apply";
    return { body, locked: true, label, run: apply, changes: true };
  }, { runsAtOnce: !question });
}

/** Returns the button of an order, such as "Drain" for "worker a", if the caller may give it. */
export function order(verb, object, orders, { question, disabled } = {}) {
  const title = `${verb} ${object}`;
  return may("operate") && button(`${verb}…`, () => openPlan(title, orders, question), { "aria-label": title, disabled });
}
