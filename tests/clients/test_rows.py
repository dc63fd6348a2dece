"""Scenarios about whole rows, and the other calls that name many cells or part of one. Every client plays them."""

import json

from harness import ClientsTest
from proxy import Proxy
from test_functions import COMPARE, delete, get, increment, keys, listing, outside, put, run


class Row:
    """A row of a client's own table, and the steps that use it."""

    def __init__(self, client, name="row", **columns):
        self.names = {"table": client.own, "row": name}
        self.read, self.delete = {"do": "row", **self.names}, {"do": "delete_row", **self.names}
        if columns:
            client("write_row", **self.names, columns=columns)

    def cell(self, column):
        return [*self.names.values(), column]

    def put(self, column, value):
        return {"do": "put_cell", **self.names, "column": column, "value": value}

    def outside(self, column, value):
        return {"do": "outside_cell", **self.names, "column": column, "value": value, "runs": 1}


def merge(key, patch):
    return {"do": "merge", "key": key, "patch": patch}


class Rows(ClientsTest):
    def test_a_row_in_a_batch_and_a_plain_transaction(self):
        self.connect()

        def play(client):
            columns = {"a": "1", "__proto__": "\xff\0", "..": ""}
            for name in "row", "..", "a//b":
                names = Row(client, name).names
                cells = [{"op": "put", **names, "row": name + "\0", "column": "a", "value": "next"}]
                self.node.must("POST", "/batch", cells)
                fill = [Row(client, name).put(column, value) for column, value in columns.items()]
                run(client, *fill)
                self.assertEqual([client("row_batch", **names) for _ in range(2)], [columns, None])
                self.fails("Conflict", client, "row_txn", **names, exists=True)
                self.assertIsNone(client("row_txn", **names, exists=False))
                run(client, *fill)
                self.fails("Conflict", client, "row_txn", **names, exists=False)
                self.assertEqual(client("row_txn", **names, exists=True), columns)
            self.assertEqual(client("rows", table=client.own), ["..\0", "a//b\0", "row\0"])

        self.each(play)

    def test_a_column_that_appears_changes_or_vanishes_is_a_conflict(self):
        self.connect()

        def play(client):
            row, write = Row(client), put(client.own, "")
            for column, value, columns in [
                ("a", "1", {"a": "1"}),
                ("b", "2", {"a": "1", "b": "2"}),
                ("b", "3", {"a": "1", "b": "3"}),
                ("a", None, {"b": "3"}),
                ("b", None, None),
            ]:
                self.assertEqual(run(client, row.read, row.outside(column, value), write), (2, [columns]))
            others = Row(client, "row\0").outside("a", ""), outside([client.own + "other", "row", "a"], "")
            self.assertEqual(run(client, row.read, *others, write), (1, [None]))

        self.each(play)

    def test_reads_of_a_row_and_of_its_cells_agree(self):
        self.connect()

        def play(client):
            row = Row(client, a="1")
            a, b = get(row.cell("a")), get(row.cell("b"))
            # One request has read it all, at one instant.
            steps = row.read, row.outside("a", "2"), row.outside("b", "2"), row.read, COMPARE, a, b
            self.assertEqual(run(client, *steps), (1, [{"a": "1"}, {"a": "1"}, "1", None]))
            self.assertEqual(run(client, a, row.outside("a", "3"), row.read), (2, ["3", {"a": "3", "b": "2"}]))
            self.assertEqual(run(client, b, row.outside("b", None), row.read), (2, [None, {"a": "3"}]))
            self.assertEqual(run(client, b, row.outside("b", "4"), row.read), (2, ["4", {"a": "3", "b": "4"}]))

        self.each(play)

    def test_own_writes_around_the_deletion_of_a_row(self):
        self.connect()

        def play(client):
            row = Row(client, a="1", b="1")
            steps = row.put("c", "2"), delete(row.cell("a")), row.read
            self.assertEqual(run(client, *steps), (1, [{"b": "1", "c": "2"}]))
            steps = row.read, row.put("d", "3"), row.delete, row.read, get(row.cell("b")), row.put("c", "3"), row.read
            self.assertEqual(run(client, *steps), (1, [{"b": "1", "c": "2"}, None, None, {"c": "3"}]))
            self.assertEqual(run(client, row.read), (1, [{"c": "3"}]))
            steps = row.delete, row.put("a", "4"), row.delete, increment(row.cell("c")), row.outside("e", "")
            self.assertEqual(run(client, *steps), (1, []))
            self.assertEqual(run(client, row.read), (1, [{"c": "1"}]))

        self.each(play)

    def test_a_deleted_row_takes_its_flat_key_out_of_a_page(self):
        self.connect()

        def play(client):
            a, b, _ = keys(client, "abc", "")
            steps = {"do": "delete_row", "table": "kv", "row": a}, get(a), listing(client.own, limit=1)
            self.assertEqual(run(client, *steps), (1, [None, [[b, ""]]]))

        self.each(play)

    def test_a_row_costs_one_read_and_one_condition(self):
        self.start()

        def play(client):
            proxy = self.proxy(Proxy)
            client("connect", servers=[proxy.url], timeout=60)
            row, other = Row(client, a="1", b="2"), Row(client, "other")

            def sent(*steps):
                proxy.requests.clear()
                run(client, *steps)
                bodies = [json.loads(request.body) for request in proxy.requests if request.target == "/txn"]
                return [(body.get("if", []), body.get("then", [])) for body in bodies]

            read, (conditions, writes) = sent(row.read, get(row.cell("a")), row.read, other.delete)
            operations = [(it["op"], it["row"], "column" in it) for it in read[1] + writes]
            self.assertEqual(operations, [("get", "row", False), ("delete", "other", False)])
            self.assertEqual([sorted(condition) for condition in conditions], [["digest", "row", "table"]])
            # A further run fetches both rows in one request, and so needs no check.
            requests = sent(row.read, other.read, row.outside("c", "3"))
            self.assertEqual([len(operations) for _, operations in requests], [1, 1, 0, 2])

        self.each(play)

    def test_rivals_for_a_row_lose_no_update(self):
        self.connect()

        def play(client):
            row = Row(client)
            functions = [[row.read, increment(row.cell("n")), row.put(str(number), "")] for number in range(8)]
            self.assertNotIn([None], client("crowd", functions=functions, seconds=0))
            self.assertEqual(run(client, row.read)[1], [dict.fromkeys("01234567", "") | {"n": "8"}])

        self.each(play)

    def test_many_keys_at_once(self):
        self.connect()

        def play(client):
            (a, b), cell = keys(client, "ab"), Row(client, c="\xff").cell("c")
            client("put", key=a, value="")
            self.assertEqual(client("get_many", keys=[cell, b, a, cell]), ["\xff", None, "", "\xff"])
            self.assertEqual(client("get_many", keys=[]), [])
            steps = put(b, "own"), {"do": "get_many", "keys": [a, b, cell]}, outside(a, "1")
            self.assertEqual(run(client, *steps), (2, [["1", "own", "\xff"]]))

        self.each(play)

    def test_a_merge_needs_no_read_and_shows_in_one(self):
        self.connect()

        def play(client):
            key, new, text = keys(client, ["json", "new", "text"])
            self.assertEqual(run(client, merge(key, {"a": 1}), outside(key, '{"b":{"c":2,"d":3}}')), (1, []))
            patch = {"b": {"c": None, "e": [None]}}
            _, seen = run(client, merge(key, patch), get(key), merge(new, patch), get(new))
            self.assertEqual([*map(json.loads, seen)], [{"a": 1, "b": {"d": 3, "e": [None]}}, {"b": {"e": [None]}}])
            self.assertEqual([*map(json.loads, client("get_many", keys=[key, new]))], [*map(json.loads, seen)])
            client("put", key=text, value="no JSON")
            for last in get(text), put(text, ""), {"do": "delete_row", "table": "kv", "row": text}:
                self.fails("Refused", client, "transact", steps=[merge(text, patch), last])

        self.each(play)

    def test_a_put_keeps_a_ttl_only_of_a_cell_that_stays(self):
        self.connect()

        def play(client):
            row = Row(client)
            blind, read = client.own + "blind", row.cell("a")
            run(client, put(blind, "", ttl=3600), put(read, "", ttl=3600), put(row.cell("b"), "", ttl=3600))

            def expiring():
                cells = [{"key": blind}, {**row.names, "column": "a"}, {**row.names, "column": "b"}]
                results = self.node.must("POST", "/batch", [{"op": "get", **cell} for cell in cells])
                return ["expires_at" in result for result in results]

            run(client, put(blind, "new", ttl="keep"), row.read, put(read, "new"))
            self.assertEqual((expiring(), client("get_many", keys=[blind, read])), ([True] * 3, ["new"] * 2))
            run(client, row.read, row.delete, put(read, "newer"))
            self.assertEqual(expiring(), [True, False, False])

        self.each(play)
