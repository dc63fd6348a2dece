"""Prints what programs can rely on in a binary, one fact a line: surface.py BINARY DIR PORT PORT

It asks the binary itself: its --help, its errors about cluster.toml, and a cluster of two nodes in DIR.
"""

import json
import re
import sys
import time

from local import DEADLINE_SECONDS, Local


def commands(local, words=()):
    text = local.run(*words, "--help")
    name = " ".join(["quoring", *words])
    yield f"command {name}"
    for short, long in re.findall(r"^ {2,6}(?:(-\w), )?(--[\w-]+)", text.partition("Options:")[2], re.MULTILINE):
        yield from (f"flag {name} {flag}" for flag in (short, long) if flag)
    yield from (f"variable {name} {variable}" for variable in re.findall(r"\[env:\s+(\w+)", text))
    listed = "".join(re.findall(r"^(?:[\w ]+ c|C)ommands:\n((?:.+\n)+)", text, re.MULTILINE))
    yield from (f"command {name} {alias}" for alias in re.findall(r"\[alias(?:es)?:\s+(\w+)", listed))
    for word in re.findall(r"^  (\w[\w-]*)", listed, re.MULTILINE):
        if word != "help":
            yield from commands(local, (*words, word))


def settings(local):
    def complaint(section, key):
        # No setting is a table, so nothing is started or stopped.
        (local.dir / "probe.toml").write_text(f"{section}\n{key} = {{}}\n")
        return local.attempt("down", "--config", "probe.toml").stderr

    for section in ["[cluster]", "[tls]", "[[coordinator]]", "[[worker]]", "[[node]]"]:
        for word in set(re.findall(r"[a-z_]+", complaint(section, "unheard_of"))):
            if "unknown key" not in complaint(section, word):
                yield f"setting {section} {word}"


def described(document, schema, path=""):
    """Yields the path of every member that a schema allows."""
    if "$ref" in schema:
        schema = document["components"]["schemas"][schema["$ref"].rpartition("/")[2]]
    for name, member in schema.get("properties", {}).items():
        yield f"{path}.{name}"
        yield from described(document, member, f"{path}.{name}")
    for keyword, step in [("items", "[]"), ("additionalProperties", ".*")]:
        if isinstance(schema.get(keyword), dict):
            yield from described(document, schema[keyword], path + step)
    for choice in schema.get("anyOf", []):
        yield from described(document, choice, path)


def routes(document):
    def members(part):
        schemas = (media.get("schema", {}) for media in part.get("content", {}).values())
        return (path for schema in schemas for path in described(document, schema))

    for path, item in document["paths"].items():
        for method, operation in item.items():
            name = f"{method.upper()} {path}"
            yield f"route {name}"
            yield from (f"parameter {name} {it['in']} {it['name']}" for it in operation["parameters"])
            yield from (f"takes {name} {member}" for member in members(operation.get("requestBody", {})))
            for status, response in operation["responses"].items():
                answer = f"{name} {status}" if status < "400" else "a problem"
                yield from (f"returns {answer} {member}" for member in members(response))
                yield from (f"header {answer} {header}" for header in response.get("headers", {}))


def present(value, path=""):
    """Yields the path of every member that a value has."""
    if isinstance(value, list):
        for item in value:
            yield from present(item, path + "[]")
    elif isinstance(value, dict):
        for name, member in value.items():
            inner = f"{path}.{'*' if name.isdigit() else name}"
            yield inner
            yield from present(member, inner)


def whole_status(local):
    """Returns /cluster with its member `index`, which a busy node leaves out."""
    deadline = time.monotonic() + DEADLINE_SECONDS
    while not (status := local.get("/cluster")).get("index") and time.monotonic() < deadline:
        time.sleep(0.1)
    return status


def running(local, ports):
    local.call("PUT", "/kv/key?ttl=1h", b"value", {"Content-Type": "text/plain"})
    yield from routes(local.get("/openapi.json"))
    yield from (f"answers GET /cluster {member}" for member in present(whole_status(local)))
    for path in ["/cluster/coordinators", "/ring?key=key", "/data", "/data/kv", "/kv"]:
        yield from (f"answers GET {path} {member}" for member in present(local.get(path)))
    yield from (f"prints status --json {member}" for member in present(json.loads(local.run("status", "--json"))))
    for port in ports:
        text = local.call("GET", "/metrics", port=port)[0].decode()
        yield from (f"metric {name} {kind}" for name, kind in re.findall(r"^# TYPE (\w+) (\w+)", text, re.MULTILINE))
        for name, labels in re.findall(r"^(\w+)\{(.*)\} ", text, re.MULTILINE):
            yield from (f"label {name} {label}" for label in re.findall(r'(\w+)="', labels))


def surface(local, ports):
    facts = {*commands(local), *settings(local)}
    local.configure("", ports[:1], ports[1:])
    try:
        local.run("up", "--detach", "--wait")
        return facts | set(running(local, ports))
    finally:
        local.run("down")


if __name__ == "__main__":
    print("\n".join(sorted(surface(Local(*sys.argv[1:3]), [int(port) for port in sys.argv[3:5]]))))
