// What the node has found to be wrong, each with its remedy.

import { h } from "../base/dom.js";
import { sentence, visibleText } from "../base/format.js";
import { badge, card } from "../base/parts.js";
import { findings, fresh } from "./live.js";
import { isRisk, LEVELS } from "./reading.js";

const item = ({ severity, detail, remedy }) => h("li",
  badge(LEVELS[severity], h("strong", severity)),
  h("div", h("p", sentence(detail)), h("p.muted", `To fix this, ${visibleText(remedy)}.`)));

function list(title, isListed) {
  const listed = findings().filter(isListed);
  return listed.length > 0 && fresh(card(title, null, h("ul.findings", listed.map(item))));
}

export const urgentFindings = () => list("Findings", (it) => it.severity !== "notice" && !isRisk(it));

/** These come and go, or last for ever, so they stand where they push nothing important away. */
export const otherFindings = () => [
  list("Single points of failure", isRisk),
  list("Notices", (it) => it.severity === "notice" && !isRisk(it)),
];
