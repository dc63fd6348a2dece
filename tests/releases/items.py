"""Records the public Rust items of a release, once: items.py DIRECTORY_OF_RUSTDOC_JSON > COMMIT/items.txt

docs/internals/testing.md has the command that writes the JSON. tests/it/releases/items.rs has the macros.
"""

import json
import sys
import textwrap
from pathlib import Path

HEADER = """\
// The public Rust items of this release, from its rustdoc. This file compiles only while each item has its
// path. It holds names and not signatures, and it leaves out generic methods.
"""


def kind_of(item):
    return next(iter(item["inner"].items()))


def is_generic(generics):
    return any("lifetime" not in parameter["kind"] for parameter in generics["params"])


class Crate:
    def __init__(self, file):
        document = json.loads(file.read_text())
        self.index, self.modules, self.types, self.seen = document["index"], {}, {}, set()
        self.walk(file.stem, self.get(document["root"]))

    def get(self, number):
        return self.index.get(str(number))

    def public(self, numbers):
        return [item for item in map(self.get, numbers) if item["visibility"] == "public"]

    def walk(self, path, module):
        for item in self.public(module["inner"]["module"]["items"]):
            kind, inner = kind_of(item)
            if kind == "use" and inner["is_glob"]:
                self.walk(path, self.get(inner["id"]))
            elif kind == "use":
                self.add(path, inner["name"], self.get(inner["id"]))
            elif item["name"]:
                self.add(path, item["name"], item)

    def add(self, path, name, item):
        self.modules.setdefault(path, set()).add(name)
        # An item of another crate has no entry.
        kind, inner = kind_of(item) if item else (None, None)
        if kind == "module":
            self.walk(f"{path}::{name}", item)
        elif kind in ("struct", "enum") and item["id"] not in self.seen:
            self.seen.add(item["id"])
            self.types[f"{path}::{name}"] = self.parts(inner)

    def parts(self, inner):
        shape = inner.get("kind")
        fields = shape["plain"]["fields"] if isinstance(shape, dict) and "plain" in shape else []
        parameters = [parameter["kind"].get("type") for parameter in inner["generics"]["params"]]
        if any(parameter and parameter["default"] is None for parameter in parameters):
            fields = []
        blocks = [self.get(number)["inner"]["impl"] for number in inner["impls"]]
        blocks = [block for block in blocks if not block["trait"] and not is_generic(block["generics"])]
        members = [member for block in blocks for member in self.public(block["items"])]
        return {
            "items": [self.get(number)["name"] for number in inner.get("variants", [])],
            "fields": [self.get(number)["name"] for number in fields],
            "members": [
                member["name"]
                for member in members
                if "function" not in member["inner"] or not is_generic(member["inner"]["function"]["generics"])
            ],
        }


def show(macro, path, names):
    if names:
        line = f"{macro}!({path}: {' '.join(names)});"
        print(textwrap.fill(line, 110, subsequent_indent="    ", break_long_words=False))


def main():
    crates = [Crate(file) for file in sorted(Path(sys.argv[1]).glob("*.json"))]
    print(HEADER)
    for crate in crates:
        for path, names in sorted(crate.modules.items()):
            show("items", path, sorted(names))
        for path, parts in sorted(crate.types.items()):
            for macro, names in parts.items():
                show(macro, path, names)


if __name__ == "__main__":
    main()
