"""Reads the calls of each client, and their arguments and options, from its sources.

A surface has the words of each call, such as `{"db.put": {"key", "value", "ttl"}}`. All names are in snake case.
"""

import inspect
import re
import sys
from collections import defaultdict
from typing import NamedTuple

from drivers import ROOT

sys.path.insert(0, str(ROOT / "clients/python/src"))

import quoring  # noqa: E402

KEEP_TTL = "keep_ttl"
"""Stands for the `ttl` with the value `"keep"`."""


def split(text, separator):
    """Splits a declaration at each separator that is outside all brackets."""
    parts, depth = [""], 0
    for character in re.sub("[-=]>", " ", text):
        depth += (character in "([{<") - (character in ")]}>")
        if character == separator and not depth:
            parts.append("")
        else:
            parts[-1] += character
    return [part.strip() for part in parts if part.strip()]


def inside(text, at):
    """Returns what the bracket at an index encloses."""
    pair, depth = {"(": "()", "{": "{}"}[text[at]], 0
    for end in range(at, len(text)):
        if not (depth := depth + (text[end] == pair[0]) - (text[end] == pair[1])):
            return text[at + 1 : end]
    raise ValueError(f"a bracket is not closed: {text[at : at + 80]}")


def python():
    def words(call):
        parameters = inspect.signature(call).parameters if callable(call) else {}
        keeps = "ttl" in parameters and "keep" in parameters["ttl"].annotation
        return {*parameters, *[KEEP_TTL] * keeps} - {"self"}

    # Another test shows that the classes for asyncio have the same calls.
    owners = {"db": quoring.Client, "tx": quoring.Transaction}
    owners |= {name.lower(): getattr(quoring, name) for name in ("Lock", "Lease", "Registration", "Watch", "Mirror")}
    calls = {"connect": quoring.Client}
    for owner, kind in owners.items():
        attributes = dict.fromkeys(re.findall(r"self\.(\w+) = ", inspect.getsource(kind)))
        calls |= {f"{owner}.{name}": call for name, call in [*inspect.getmembers(kind), *attributes.items()]}
    for name, call in inspect.getmembers(quoring.ops, inspect.isfunction):
        if call.__module__ == quoring.ops.__name__:
            calls[f"ops.{name}"] = call
    return {name: words(call) for name, call in calls.items() if "._" not in name}


def javascript():
    text = (ROOT / "clients/js/types.d.ts").read_text()
    # A duration is any string, so only its comment tells of this value.
    text = re.sub(r'(/\*\*[^/]*"keep"[^/]*\*/\s*ttl\?:)', r"keepTtl?: true; \1", text)
    text = re.sub(r"/\*.*?\*/", "", text, flags=re.DOTALL)
    interfaces = {
        found[1]: (found[2] or "", inside(text, found.end() - 1))
        for found in re.finditer(r"^export (?:interface|const) (\w+)(?:<.*?>)?(?: extends (.*?))?:? {", text, re.M)
    }

    def snake(name):
        return re.sub("[A-Z]", lambda capital: "_" + capital[0].lower(), name)

    def name_of(member):
        return snake(re.match(r"(?:readonly |\.\.\.)?(\w+)", member)[1])

    def members(kind):
        if len(parts := split(kind, "&")) > 1:
            return set().union(*map(members, parts))
        if kind.startswith("{"):
            return {*map(name_of, split(inside(kind, 0), ";"))}
        if found := re.fullmatch(r"(Omit|Pick)<(\w+), (.*)>", kind):
            named = {*map(snake, re.findall(r"\w+", found[3]))}
            return members(found[2]) - named if found[1] == "Omit" else named
        parents, body = interfaces[kind]
        return members(f"{{{body}}}").union(*map(members, split(parents, ",")))

    def words(member):
        if not re.match(r"\w+[(<]", member):
            return set()
        found = members("WriteOptions") if "extends Items<" in member else set()
        for parameter in split(inside(member, member.index("(")), ","):
            name = name_of(parameter)
            found |= members(parameter.partition(":")[2].strip()) if name == "options" else {name}
        return found

    owners = {"db": "Client", "tx": "Transaction", "ops": "ops", "lock": "HeldLock"}
    owners |= {name.lower(): name for name in ("Lease", "Registration", "Watch", "Mirror")}
    calls = defaultdict(set, connect=words(re.search(r"^export function (connect\(.*)", text, re.M)[1]))
    for owner, interface in owners.items():
        for member in split(interfaces[interface][1], ";"):
            calls[f"{owner}.{name_of(member)}"] |= words(member)
    return dict(calls)


class Method(NamedTuple):
    parameters: dict[str, str]
    """The type of each parameter but `self`."""
    is_setter: bool
    """Whether it takes a value of its own type, and returns one."""


def rust(without):
    """Returns the public methods and fields of each type, in all files but these. A field counts as a setter."""
    folder, types = ROOT / "crates/client/src", defaultdict(dict)
    for path in folder.rglob("*.rs"):
        if path.relative_to(folder).parts[0] in ("tests", *without):
            continue
        text = re.sub(r"//.*", "", path.read_text())
        for name, body in re.findall(r"^pub struct (\w+)[^;\n]*{\n(.*?)^}", text, re.M | re.S):
            types[name] |= {field: Method({}, True) for field in re.findall(r"^    pub (\w+):", body, re.M)}
        for name, body in re.findall(r"^impl(?:<[^\n]*?>)? (\w+)(?:<[^\n]*>)? {\n(.*?)^}", text, re.M | re.S):
            for found in re.finditer(r"^    pub (?:const |async )?fn (\w+)[^(]*\(", body, re.M):
                written = inside(body, found.end() - 1)
                pairs = (parameter.removeprefix("mut ").partition(":") for parameter in split(written, ","))
                parameters = {word: kind for word, _, kind in pairs}
                is_setter = "self" in parameters and body.startswith(") -> Self", found.end() + len(written))
                parameters = {word: kind for word, kind in parameters.items() if not word.endswith("self")}
                types[name][found[1]] = Method(parameters, is_setter)
    return dict(types)
