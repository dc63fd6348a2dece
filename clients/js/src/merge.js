// JSON merge patches (RFC 7396), for a function that reads its own merge.
//
// The result has the bytes that a shard computes. What a patch does not touch is copied as it is written, because
// `JSON.parse` would round long numbers, and reorder names that look like integers.

/** @type {(text: string, start: number) => number} Returns where the string ends that begins at `start`. */
function endOfString(text, start) {
  let at = start + 1;
  while (text[at] !== '"') at += text[at] === "\\" ? 2 : 1;
  return at + 1;
}

/**
 * Splits valid JSON into the texts of its members, by their decoded names. Only an object has members.
 * @type {(text: string) => Map<string, { name: string, value: string }>}
 */
function membersOf(text) {
  const members = new Map();
  if (text[0] !== "{") return members;
  for (let [at, start, colon, depth] = [1, 1, 0, 0]; at < text.length; ) {
    const character = text[at];
    if (depth === 0 && character === ":") colon = at;
    else if (depth === 0 && colon > start && (character === "," || character === "}")) {
      const name = text.slice(start, colon).trim();
      const decoded = JSON.parse(name);
      members.set(decoded, { name: members.get(decoded)?.name ?? name, value: text.slice(colon + 1, at).trim() });
      start = at + 1;
    } else if (character === "{" || character === "[") depth++;
    else if (character === "}" || character === "]") depth--;
    at = character === '"' ? endOfString(text, at) : at + 1;
  }
  return members;
}

/** @type {(value: string, patch: string) => string} Both are valid JSON, without white space at their ends. */
function merged(value, patch) {
  if (patch[0] !== "{") return patch;
  const members = membersOf(value);
  for (const [decoded, change] of membersOf(patch)) {
    const { name = change.name, value: old = "null" } = members.get(decoded) ?? {};
    if (change.value === "null") members.delete(decoded);
    else members.set(decoded, { name, value: merged(old, change.value) });
  }
  return `{${Array.from(members.values(), (member) => `${member.name}:${member.value}`).join(",")}}`;
}

/** @type {(value: Uint8Array | undefined, patch: Uint8Array) => string | null} `null` if the value is no JSON. */
export function mergePatch(value, patch) {
  const decoder = new TextDecoder("utf-8", { fatal: true });
  let text;
  try {
    text = value ? decoder.decode(value) : "null";
    JSON.parse(text);
  } catch {
    return null;
  }
  return merged(text.trim(), decoder.decode(patch));
}
