"""Lists public Rust items, from the directory of rustdoc's JSON.

    items.py DIRECTORY > COMMIT/items.txt                records those of a release, once
    items.py DIRECTORY --added-since COMMIT/items.txt    checks those that the release lacks

Every public item is promised from the next release on, so none may appear by accident. Outside the client and the JSON
bodies, the second form fails unless added-items.txt lists exactly the new items. With --update it rewrites that file.

An item or a module whose documentation says "not for programs" is not promised, and appears in neither list.

A type is exhaustive if a program can match it or build it by naming all its parts: an enum, or a struct with only
public fields, that is not #[non_exhaustive]. A further part breaks such a program. The second form therefore fails
if an exhaustive type of the release has gained a part or is no longer exhaustive, and if a new type is exhaustive.

.ci/items writes the JSON. tests/it/releases/items.rs has the macros.
"""

import argparse
import json
import re
import sys
import textwrap
from dataclasses import dataclass
from pathlib import Path

# The directory also has the documentation of examples.
CRATES = ("quoring", "raft_store")

# These modules exist only for tests, under the feature `samples`.
SAMPLES = "sample"

HEADER = """\
// The public Rust items of this release, from its rustdoc. This file compiles only while each item has its
// path. It holds names and not signatures, and it leaves out generic methods.
"""

# These are made for programs, so their items need no listing.
FOR_PROGRAMS = ("quoring_client::", "quoring_api::bodies::")

ADDED_FILE = Path(__file__).with_name("added-items.txt")
ADDED_HEADER = """\
# The public items that the last release's items.txt lacks, outside the client and the JSON bodies. That list has no
# generic methods and no items of traits, so all of those are here. The header of .ci/items says how to rewrite this.
"""


def kind_of(item):
    return next(iter(item["inner"].items()))


def is_internal(item: dict) -> bool:
    return "not for programs" in " ".join((item.get("docs") or "").split())


def is_generic(generics):
    return any("lifetime" not in parameter["kind"] for parameter in generics["params"])


@dataclass(eq=False)
class Type:
    """An enum or a struct. It may have several paths, of which the list names the first."""

    path: str
    kind: str
    # The names that the compiler checks, by their macro.
    parts: dict
    # All variants or public fields, also those of a generic struct or a tuple.
    shape: list
    has_private_fields: bool
    is_marked: bool

    @property
    def is_exhaustive(self):
        return not self.has_private_fields and not self.is_marked


class Crate:
    def __init__(self, file):
        document = json.loads(file.read_text())
        self.index, self.origins = document["index"], document["paths"]
        # The names in each module, the types by their ids and by their paths, and re-exports from other crates.
        self.modules, self.types, self.paths, self.foreign = {}, {}, {}, {}
        # The paths of all methods and items of traits that a release's list cannot name, by their ids.
        self.unrecorded: dict[int, str] = {}
        self.walk(file.stem, self.get(document["root"]))

    def get(self, number):
        return self.index.get(str(number))

    def public(self, numbers):
        return [item for item in map(self.get, numbers) if item["visibility"] == "public" and not is_internal(item)]

    def walk(self, path, module):
        for item in self.public(module["inner"]["module"]["items"]):
            kind, inner = kind_of(item)
            if kind == "use" and inner["is_glob"]:
                self.walk(path, self.get(inner["id"]))
            elif kind == "use":
                self.add(path, inner["name"], inner["id"])
            elif item["name"] and (kind, item["name"]) != ("module", SAMPLES):
                self.add(path, item["name"], item["id"])

    def add(self, module, name, number):
        if is_internal(self.get(number) or {}):
            return
        self.modules.setdefault(module, set()).add(name)
        path, item = f"{module}::{name}", self.get(number)
        origin = "::".join(self.origins.get(str(number), {}).get("path", [path]))
        # An item of another crate has no entry.
        kind, inner = kind_of(item) if item else (None, None)
        if kind is None:
            self.foreign[path] = origin
        elif kind == "module":
            self.walk(path, item)
        elif kind == "trait":
            for member in inner["items"]:
                self.unrecorded.setdefault(member, f"{path}::{self.get(member)['name']}")
        elif kind in ("struct", "enum"):
            if number not in self.types:
                is_marked = "non_exhaustive" in item["attrs"]
                self.types[number] = Type(path, kind, self.parts(inner), *self.shape(inner), is_marked)
                for block in (self.get(block)["inner"]["impl"] for block in inner["impls"]):
                    for member in [] if block["trait"] else self.public(block["items"]):
                        if member["name"] not in self.types[number].parts["members"]:
                            self.unrecorded[member["id"]] = f"{path}::{member['name']}"
            self.paths[path] = self.paths[origin] = self.types[number]

    def shape(self, inner):
        """Returns the names of the variants or of the public fields, and whether there are private fields."""
        if "variants" in inner:
            return [self.get(number)["name"] for number in inner["variants"]], False
        if inner["kind"] == "unit":
            return [], False
        plain = inner["kind"].get("plain", {})
        # A private field of a tuple has no id.
        numbers = plain["fields"] if plain else inner["kind"]["tuple"]
        names = [field["name"] for field in self.public(number for number in numbers if number is not None)]
        return names, len(names) < len(numbers) or plain.get("has_stripped_fields", False)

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
            "fields": [field["name"] for field in self.public(fields)],
            "members": [
                member["name"]
                for member in members
                if "function" not in member["inner"] or not is_generic(member["inner"]["function"]["generics"])
            ],
        }


def show(macro, path, names):
    line = f"{macro}!({' '.join([f'{path}:', *names])});"
    print(textwrap.fill(line, 110, subsequent_indent="    ", break_long_words=False))


def show_all(crates):
    print(HEADER)
    for crate in crates:
        for path, names in sorted(crate.modules.items()):
            show("items", path, sorted(names))
        for it in sorted(crate.types.values(), key=lambda it: it.path):
            for macro, names in it.parts.items():
                if names:
                    show(macro, it.path, names)
            if it.is_exhaustive:
                show("exhaustive", it.path, it.shape)


def find(crates, path):
    """Returns the type that a path leads to, if any. It may have moved, and be re-exported in its old place."""
    for crate in crates:
        if path in crate.paths:
            return crate.paths[path]
        for alias, origin in crate.foreign.items():
            if alias != origin and f"{path}::".startswith(f"{alias}::"):
                return find(crates, origin + path.removeprefix(alias))
    return None


def compare(crates, file):
    """Returns the paths that a release's list lacks, and the complaints about exhaustive types."""
    lines = re.findall(r"^(\w+)!\(([\w:]+):([\w\s]*)\);", file.read_text(), re.MULTILINE)
    released = {f"{path}::{name}" for _, path, names in lines for name in names.split()}
    if not any(macro == "exhaustive" for macro, _, _ in lines):
        sys.exit(f"{file} does not say which types are exhaustive")
    known = {find(crates, path): set() for path in released}
    complaints = []
    for macro, path, names in lines:
        it = find(crates, path)
        known.setdefault(it, set()).update(names.split())
        if macro == "exhaustive":
            complaints += [f"{path} was released as exhaustive, and {why}" for why in breaks(it, names.split())]

    added = set()
    for crate in crates:
        added |= {f"{path}::{name}" for path, names in crate.modules.items() for name in names} - released
        added.update(crate.unrecorded.values())
        for it in crate.types.values():
            names = {name for names in it.parts.values() for name in names}
            added |= {f"{it.path}::{name}" for name in names - known.get(it, set())}
            if it.is_exhaustive and it not in known:
                complaints.append(f"{it.path} is a new public {it.kind}, and lacks #[non_exhaustive]")
    return sorted(added), sorted(complaints)


def breaks(it, shape):
    """Yields each reason why a program that names all released parts of a type no longer compiles."""
    if it is None:
        yield "is no longer an enum or a struct"
        return
    part = "variant" if it.kind == "enum" else "field"
    yield from (f"has gained the {part} {name}" for name in it.shape if name not in shape)
    if it.has_private_fields:
        yield "has gained a private field"
    if it.is_marked:
        yield "has become #[non_exhaustive]"


def check_listed(added: list[str], file: Path, update: bool) -> list[str]:
    """Returns the complaints about the list of added items."""
    wanted = {path for path in added if not path.startswith(FOR_PROGRAMS)}
    if update:
        file.write_text(ADDED_HEADER + "".join(f"{path}\n" for path in sorted(wanted)))
    listed = {line for line in file.read_text().splitlines() if line and not line.startswith("#")}
    unlisted = [f"{path} is a new public item; make it pub(crate), or list it" for path in sorted(wanted - listed)]
    return unlisted + [f"{path} is listed, but is no new public item" for path in sorted(listed - wanted)]


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("directory", type=Path)
    parser.add_argument("--added-since", type=Path, metavar="LIST")
    parser.add_argument("--update", action="store_true")
    arguments = parser.parse_args()
    if arguments.update and not arguments.added_since:
        parser.error("--update needs --added-since")
    files = sorted(arguments.directory.glob("*.json"))
    crates = [Crate(file) for file in files if file.stem.startswith(CRATES)]
    if not crates:
        sys.exit(f"{arguments.directory} has no JSON of rustdoc")
    if not arguments.added_since:
        show_all(crates)
        return
    added, complaints = compare(crates, arguments.added_since)
    if differences := check_listed(added, ADDED_FILE, arguments.update):
        command = f".ci/items --added-since {arguments.added_since} --update"
        complaints += [*differences, f"if these changes are intended, rewrite {ADDED_FILE.name}: {command}"]
    if complaints:
        sys.exit("\n".join(f"error: {complaint}" for complaint in complaints))


if __name__ == "__main__":
    main()
