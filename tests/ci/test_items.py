"""The check of new public items, on the JSON that rustdoc would write for a small crate."""

import json
import shutil
import sys
import tempfile
import unittest
from pathlib import Path

from test_scripts import CI, run

RELEASED = "items!(quoring_api: Old);\nexhaustive!(quoring_api::Old:);\n"


def document(functions: list[str], generic_methods: list[str]) -> str:
    """Returns a crate with the struct `Old`, these methods of it, and these functions."""
    index: dict[int, object] = {}

    def item(name: str | None, **inner: object) -> int:
        number = len(index)
        index[number] = {"id": number, "name": name, "visibility": "public", "attrs": [], "inner": inner}
        return number

    plain, generic = {"generics": {"params": []}}, {"generics": {"params": [{"kind": {"type": {}}}]}}
    block = item(None, impl={"trait": None, "items": [item(it, function=generic) for it in generic_methods], **plain})
    old = item("Old", struct={"kind": "unit", "impls": [block], **plain})
    root = item("crate", module={"items": [old, *(item(name, function=plain) for name in functions)]})
    return json.dumps({"root": root, "index": index, "paths": {}})


class AddedItems(unittest.TestCase):
    def setUp(self) -> None:
        self.dir = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.script = shutil.copy(CI.parent / "tests/releases/items.py", self.dir)
        (self.dir / "items.txt").write_text(RELEASED)
        (self.dir / "added-items.txt").touch()

    def errors(self, functions: list[str], generic_methods: list[str], *options: str) -> str:
        (self.dir / "quoring_api.json").write_text(document(functions, generic_methods))
        ended = run(sys.executable, self.script, self.dir, "--added-since", self.dir / "items.txt", *options)
        self.assertEqual(ended.returncode, 1 if ended.stderr else 0)
        return ended.stderr

    def test_the_list_has_exactly_the_new_items(self) -> None:
        self.assertEqual(self.errors([], []), "")
        self.assertRegex(self.errors(["f"], []), "quoring_api::f is a new public item.*\n.* --update")
        self.assertIn("quoring_api::Old::g is a new public item", self.errors([], ["g"]))
        self.assertEqual(self.errors(["f"], ["g"], "--update"), "")
        self.assertEqual(self.errors(["f"], ["g"]), "")
        self.assertIn("quoring_api::f is listed, but", self.errors([], ["g"]))

    def test_the_client_may_grow(self) -> None:
        (self.dir / "items.txt").write_text(RELEASED + RELEASED.replace("api", "client"))
        (self.dir / "quoring_client.json").write_text(document(["f"], ["g"]))
        self.assertEqual(self.errors([], []), "")
