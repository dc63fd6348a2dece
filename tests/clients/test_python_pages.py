"""The pages, rows and merges of the Python client that the drivers' protocol does not reach."""

import random

from proxy import Proxy
from test_pages import LAST, paged
from test_python_functions import WithClient

# isort: split
from quoring import BatchFailed, Client, Conflict, ops
from quoring._positions import home, position


class IgnoringAfter(Proxy):
    """Makes `after` a parameter that the node does not know, as one of 0.4.0 does not."""

    def reword(self, text, is_answer):
        return text if is_answer else text.replace(b"after=", b"unknown=")


class PythonPages(WithClient):
    def test_a_folder_is_one_item_of_a_page(self):
        names = ["a", "a::", "a::b", "a::c::d", "a:;", "b::a", f"c{LAST}a", "d"]
        self.db.batch(*(ops.put(f"folded::{name}", "") for name in names))
        for delimiter in "::", LAST:
            for reverse in False, True:

                def page(delimiter=delimiter, reverse=reverse, **options):
                    return [*self.db.keys("folded::", delimiter=delimiter, reverse=reverse, **options)]

                self.assertEqual(paged(page, 1, 99), page())
        self.assertEqual([*self.db.keys("folded::", delimiter="::", after="folded::a::b", limit=1)], ["folded::a:;"])
        below = self.db.keys("folded::", delimiter="::", after="folded::b::!", reverse=True)
        self.assertEqual(next(below), "folded::b::")

    def test_skipped_folders_take_few_requests(self):
        self.db.batch(*(ops.put(f"skipped/{name}", "") for name in [*(f"{number}/a" for number in range(200)), *"yz"]))
        proxy = self.proxy(Proxy)
        db = self.enterContext(Client(proxy.url, timeout=60))
        self.assertEqual([entry.key for entry in db.list("skipped/", delimiter="/", limit=1)], ["skipped/y"])
        self.assertIn("limit=1&", proxy.requests[0].target + "&")
        self.assertEqual(len(proxy.requests), 8)

    def test_lists_without_bounds_have_pages_at_old_and_new_nodes(self):
        names = ["paged-a", "paged-b", "paged-c", "paged-é", "paged-😀"]
        self.db.batch(*(ops.put((table, "row", column), "") for table in names for column in names))
        for name in names:
            self.enterContext(self.db.lock(name, ttl=60))
        leases = sorted(lease.id for lease in self.db.leases())
        for kind in Proxy, IgnoringAfter:
            proxy = self.proxy(kind)
            db = self.enterContext(Client(proxy.url, timeout=60))
            self.assertEqual([*db.tables(after=names[0], limit=3)], names[1:4])
            self.assertEqual(paged(lambda db=db, **page: [*(db.row(names[0], "row", **page) or ())], 2, 9), names)
            self.assertEqual([*db.row(names[0], "row", after=names[2])], names[3:])
            self.assertEqual(paged(lambda db=db, **page: [it.name for it in db.locks("paged-", **page)], 2, 9), names)
            found = paged(lambda db=db, **page: [it.id for it in db.leases(**page)], 2, 999)
            # The leases of earlier tests may end meanwhile.
            self.assertEqual(found, [lease for lease in leases if lease in found])
            self.assertGreaterEqual(len(found), len(names))

    def test_the_digest_of_a_page(self):
        self.db.batch(*(ops.put(f"digested/{name}", "") for name in "abc"))
        (page,) = self.db.txn(ops.list("digested/", after="digested/c", reverse=True))
        unchanged = ops.if_digest("digested/", page.digest, after="digested/c", reverse=True)
        self.db.txn(ops.if_not_empty("digested/", after="digested/b"), ops.delete("digested/c"))
        self.db.txn(ops.if_empty("digested/", after="digested/b"))
        self.db.txn(unchanged, ops.delete("digested/a"))
        self.assertRaises(Conflict, self.db.txn, unchanged)


class PythonRows(WithClient):
    def test_conditions_on_a_row(self):
        name = "tested", "row"
        self.db.write_row(*name, {"a": "1"})
        (found,), (bare,) = self.db.batch(ops.row(*name)), self.db.txn(ops.row(*name, values=False))
        self.assertEqual((found.columns, bare.columns["a"].value), (self.db.row(*name), b""))
        self.db.txn(ops.if_row_digest(*name, bare.digest), ops.put((*name, "b"), "2"))
        for item in ops.if_row_digest(*name, found.digest), ops.delete_row(*name, digest=found.digest):
            with self.assertRaises(Conflict) as raised:
                self.db.txn(item)
            self.assertIs(raised.exception.failed, item)
        with self.assertRaises(BatchFailed) as raised:
            self.db.batch(ops.row(*name, exists=False), ops.delete_row(*name))
        self.assertEqual([error.status for error in raised.exception.results], [412, 424])
        self.assertEqual([bool(self.db.txn(ops.delete_row(*name))[0]) for _ in range(2)], [True, False])

    def test_a_row_has_the_position_of_its_cells(self):
        name = "t", "a"
        for item in ops.row(*name).members(), ops.delete_row(*name).members(), ops.if_row_absent(*name).members:
            self.assertEqual(home([item], "xxh3"), position("xxh3", "a"))

    def test_a_function_sees_the_rows_that_its_commit_leaves(self):
        draw = random.Random(2)

        def shown(columns):
            return columns and [(name, it.value, it.content_type, bool(it.expires_at)) for name, it in columns.items()]

        def change(tx):
            calls = [tx.get, tx.delete, lambda key: tx.row(*key[:2]), lambda key: tx.delete_row(*key[:2])]
            calls += [lambda key: tx.keys(table=key[0], limit=1)]
            calls += [lambda key: tx.merge(key, {"n": draw.random()}, ttl=3600)]
            calls += [lambda key: tx.put(key, b"{}", ttl=draw.choice([None, 3600, "keep"]))] * 2
            for _ in range(10):
                draw.choice(calls)(("whole", draw.choice("ab"), draw.choice("xy")))
            return [shown(tx.row("whole", row)) for row in "ab"], [row.name for row in tx.rows("whole", limit=1)]

        for _ in range(30):
            seen = self.db.transact(change)
            rows = [shown(self.db.row("whole", row)) for row in "ab"]
            self.assertEqual(seen, (rows, [*self.db.keys(table="whole", limit=1)]))

    def test_a_merge_shows_the_bytes_that_a_node_stores(self):
        values = ['\ufeff { "\\u0061" : 1.10, "big":1e999, "b": {"c" :[ 1, "}" ]}, "a": {"x": 1} } ', "[1]", "{}", "7"]
        for value in values:
            self.db.put("merged", value)
            patch = {"a": {"y": None, "z": "é"}, "b": {"d": 2}, "gone": None}
            seen = self.db.transact(lambda tx, patch=patch: (tx.merge("merged", patch), tx.get("merged").value)[1])
            self.assertEqual(seen, self.db.get("merged").value)

    def test_a_plain_put_keeps_a_ttl(self):
        self.db.put("kept", "1", ttl=3600)
        version = self.db.put("kept", "2", ttl="keep")
        self.db.update("kept", "3", version=version, ttl="keep")
        self.assertRaises(Conflict, self.db.update, "kept", "4", version=version, ttl="keep")
        entry = self.db.get("kept")
        self.assertEqual((entry.text, bool(entry.expires_at)), ("3", True))
