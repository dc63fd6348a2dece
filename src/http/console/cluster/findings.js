// What the node has found to be wrong, each with its remedy.

import { session } from "../base/api.js";
import { h } from "../base/dom.js";
import { sentence, visibleText } from "../base/format.js";
import { badge, card } from "../base/parts.js";
import { findings, fresh } from "./live.js";
import { isRisk, LEVELS } from "./reading.js";

/** A command in backticks. Its quoted arguments may have further ones. */
const COMMAND = /`((?:[^`'\\]|'[^']*'|\\.)+)`/;

/** Adds what the page knows of the way to the cluster. The shell's variables must supply the rest. */
function complete(command) {
  if (command.startsWith("curl ")) {
    const ca = command.includes("https://") ? ' --cacert "$QUORING_CA"' : "";
    return `${command}${ca}${session.token ? ' --oauth2-bearer "$QUORING_TOKEN"' : ""}`;
  }
  if (!/^quoring (?!cert )/.test(command) || command.includes(" --server ")) return command;
  return `${command} --server ${location.origin.includes("[") ? `'${location.origin}'` : location.origin}`;
}

const withCommands = (text) =>
  text.split(COMMAND).map((part, index) => (index % 2 ? h("code.command", complete(part)) : part));

function item([{ severity, detail: headline, remedy }, ...effects]) {
  const further = effects.map(({ detail }) => detail).filter((effect) => !headline.includes(effect));
  return h("li",
    badge(LEVELS[severity], h("strong", severity)),
    h("div",
      [headline, ...further].map((text) => h("p", withCommands(sentence(text)))),
      h("p.muted", withCommands(`To fix this, ${visibleText(remedy)}.`))));
}

function variablesNote() {
  const names = [location.protocol === "https:" && "QUORING_CA", session.token && "QUORING_TOKEN"].filter(Boolean);
  return names.length > 0 && h("small", `commands need ${names.join(" and ")} in your shell`);
}

/** The findings of one cause are one item, and the first of them has the remedy. */
function list(title, isListed) {
  const causes = Map.groupBy(findings(), (finding) => finding.cause ?? finding);
  const listed = [...causes.values()].filter(([first]) => isListed(first));
  return listed.length > 0 && fresh(card(title, variablesNote(), h("ul.findings", listed.map(item))));
}

export const urgentFindings = () => list("Findings", (it) => it.severity !== "notice" && !isRisk(it));

/** These come and go, or last for ever, so they stand where they push nothing important away. */
export const otherFindings = () => [
  list("Single points of failure", isRisk),
  list("Notices", (it) => it.severity === "notice" && !isRisk(it)),
];
