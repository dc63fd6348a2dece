"""Scenarios about functions that run as transactions. Every client plays each of them."""

import json

from harness import ClientsTest
from proxy import Proxy

COMPARE = {"do": "compare"}


def get(key):
    return {"do": "get", "key": key}


def listing(prefix, **options):
    return {"do": "list", "prefix": prefix, **options}


def put(key, value, **options):
    return {"do": "put", "key": key, "value": value, **options}


def delete(key):
    return {"do": "delete", "key": key}


def increment(key):
    return {"do": "increment", "key": key}


def outside(key, value, runs=1):
    return {"do": "outside", "key": key, "value": value, "runs": runs}


def run(client, *steps, **options):
    """Returns how often the function has run, and what its last run has seen."""
    result = client("transact", steps=steps, **options)
    return result["runs"], result["seen"]


def keys(client, names, value=None):
    """Returns a key of the client's own for each name, and gives them all a value if there is one."""
    own = [client.own + name for name in names]
    if value is not None:
        run(client, *(put(key, value) for key in own))
    return own


class Functions(ClientsTest):
    def stored(self, key):
        return self.node.must("POST", "/batch", [{"op": "get", "key": key}])[0]

    def test_a_conflict_runs_it_again(self):
        self.connect()

        def play(client):
            for key in client.own + "n", [client.own, "row", "n"]:
                # The cell appears, changes and goes.
                for other, total in ("10", "11"), ("20", "21"), (None, "1"):
                    self.assertEqual(run(client, get(key), outside(key, other), increment(key)), (2, [other]))
                    self.assertEqual(client("get", key=key)["value"], total)

        self.each(play)

    def test_a_phantom_is_a_conflict(self):
        self.connect()

        def play(client):
            a, b = keys(client, "ab")
            steps = listing(client.own), {"do": "stop_at", "count": 1}, outside(a, "x"), put(b, "y")
            self.assertEqual(run(client, *steps), (2, [[[a, "x"]]]))
            self.assertEqual(client("list", prefix=client.own), [a])

        self.each(play)

    def test_a_cut_list_depends_only_on_its_part(self):
        self.connect()

        def play(client):
            (b, c), (a, d, e) = keys(client, "bc", "x"), keys(client, "ade")
            first, last = listing(client.own, limit=1), listing(client.own, limit=1, reverse=True)
            self.assertEqual(run(client, first, outside(d, "y"), get(c), delete(b)), (1, [[[b, "x"]], "x"]))
            self.assertEqual(run(client, first, outside(a, "y"), delete(b)), (2, [[[a, "y"]]]))
            self.assertEqual(run(client, last, outside(a, None), get(c), delete(d)), (1, [[[d, "y"]], "x"]))
            self.assertEqual(run(client, last, outside(e, "y"), delete(d)), (2, [[[e, "y"]]]))

        self.each(play)

    def test_rivals_never_exceed_five_bookings(self):
        self.connect()

        def book(client):
            for turn in range(3):
                booking = put(f"rivals/room/{client.name}{turn}", "")
                run(client, increment("rivals/n"), listing("rivals/room/"), {"do": "stop_at", "count": 5}, booking)

        self.each(book)
        self.assertEqual(len(self.clients[0]("list", prefix="rivals/room/")), 5)
        self.assertEqual(self.stored("rivals/n")["value"], str(3 * len(self.clients)))

    def test_it_sees_its_own_writes(self):
        self.connect()

        def play(client):
            # UTF-16 has the last two names in the other order.
            (a, b, c, d, high), (highest,) = keys(client, "abcd\uffee", "old"), keys(client, "😀")
            writes = delete(a), delete(b), put(highest, "\xff"), delete(c), put(c, "new")
            lists = [listing(client.own, **options) for options in ({"limit": 2}, {"limit": 2, "reverse": True}, {})]
            after = [[c, "new"], [d, "old"], [high, "old"], [highest, "\xff"]]
            seen = [None, "new", after[:2], after[:1:-1], after]
            self.assertEqual(run(client, *writes, get(a), get(c), *lists), (1, seen))
            self.assertEqual(run(client, listing(client.own)), (1, [after]))

        self.each(play)

    def test_nothing_of_an_inconsistent_view_escapes(self):
        self.connect()

        def play(client):
            (a, b), (c,) = keys(client, "ab", "0"), keys(client, "c")
            for value, ending in ("1", []), ("2", [COMPARE]):
                steps = get(a), outside(a, value), outside(b, value), get(b), *ending
                self.assertEqual(run(client, *steps), (2, [value, value]))
            self.assertEqual(run(client, get(a), outside(a, None), listing(client.own)), (2, [None, [[b, "2"]]]))
            self.fails("Unequal", client, "transact", steps=[put(c, "x"), get(a), get(b), COMPARE])
            self.assertIsNone(client("get", key=c))

        self.each(play)

    def test_unchecked_reads_give_no_result_and_no_own_error(self):
        class Refusing(Proxy):
            def forward(self, request, client):
                if request.target != "/txn" or not json.loads(request.body).get("if"):
                    return super().forward(request, client)
                return self.answer(client, 403, {"Content-Type": "text/html"}, b"<h1>Blocked</h1>")

        self.node.must("PUT", "/kv/unchecked/a", "1")
        self.connect([self.proxy(Refusing).url])
        reads = [get("unchecked/a"), get("unchecked/b")]
        for steps in reads, [*reads, COMPARE]:
            self.each(lambda client, steps=steps: self.fails("ForeignAnswer", client, "transact", steps=steps))

    def test_a_commit_whose_answer_is_lost_applies_once(self):
        class Losing(Proxy):
            seen = set()

            def forward(self, request, client):
                key = request.headers.get("idempotency-key")
                if key is None or key in self.seen:
                    return super().forward(request, client)
                self.seen.add(key)
                self.send(request).close()
                return False

        proxy = self.proxy(Losing)
        self.connect([proxy.url])

        def play(client):
            n, k = keys(client, "nk")
            self.assertEqual(run(client, increment(n)), (1, []))
            # The repeat finds a range that its first attempt has changed.
            self.assertEqual(run(client, listing(client.own), increment(n)), (1, [[[n, "1"]]]))
            self.assertEqual(self.stored(n)["value"], "2")
            client("swap", key=k, value="x", version="0")

        self.each(play)
        self.assertEqual(len(proxy.seen), 3 * len(self.clients))
        for request in proxy.requests:
            self.assertEqual("random-key" in request.headers.get("prefer", ""), "idempotency-key" in request.headers)

    def test_a_commit_in_doubt_is_the_last(self):
        class Dropping(Proxy):
            def forward(self, request, client):
                return "idempotency-key" not in request.headers and super().forward(request, client)

        proxy = self.proxy(Dropping)
        self.connect([proxy.url], timeout=2)
        self.each(lambda client: self.fails("OutcomeUnknown", client, "transact", steps=[put(client.own, "x")]))
        commits = {request.headers.get("idempotency-key") for request in proxy.requests} - {None}
        self.assertEqual(len(commits), len(self.clients))

    def test_ttl_and_lease_are_kept(self):
        self.connect()
        lease = self.node.must("POST", "/leases?ttl=1h")["id"]
        self.addCleanup(self.node.ask, "DELETE", f"/leases/{lease}")

        def play(client):
            timed, listed, blind, renewed, leased = own = keys(client, "abcde")
            puts = [{"key": key, **({"lease": lease} if key == leased else {"ttl": "1h"})} for key in own]
            self.node.must("POST", "/txn", {"then": [{"op": "put", "value": "1", **members} for members in puts]})
            before = {key: self.stored(key).get("expires_at") for key in own}
            steps = increment(timed), increment(timed), increment(leased), listing(listed), put(listed, "2")
            run(client, *steps, put(blind, "2"), get(renewed), put(renewed, "2", ttl=7200))
            after = {key: self.stored(key) for key in own}
            self.assertEqual([after[key]["value"] for key in own], list("32222"))
            self.assertEqual([after[key]["expires_at"] for key in (timed, listed)], [before[timed], before[listed]])
            self.assertNotIn("expires_at", after[blind])
            self.assertGreater(after[renewed]["expires_at"], before[renewed])
            self.assertEqual(after[leased]["lease"]["id"], lease)

        self.each(play)

    def test_a_lock_fences_it(self):
        class Hiding(Proxy):
            """Keeps the loss of a lock from its holder, so that only the commit can find it."""

            def forward(self, request, client):
                is_look = request.method == "GET" and request.target.startswith("/locks/")
                return not is_look and super().forward(request, client)

        self.connect([self.proxy(Hiding).url])

        def play(client):
            (n,) = keys(client, "n")
            for turn, steps in enumerate([[increment(n)], [get(n)], []]):
                token = client("lock", name=f"{n}{turn}", ttl=60)
                self.assertEqual(run(client, listing(n), outside(n, "1"), increment(n), fenced=True), (2, [[[n, "1"]]]))
                self.node.must("DELETE", f"/locks/{n}{turn}?token={token}")
                self.fails("LockLost", client, "transact", steps=steps, fenced=True)
                self.assertEqual(self.stored(n)["value"], "2")

        self.each(play)

    def test_endless_conflicts_end_at_the_deadline(self):
        class Rejecting(Proxy):
            """Answers by itself, so that a slow node cannot use up the short timeout."""

            def forward(self, request, client):
                status, headers, body = conflict if "idempotency-key" in request.headers else read
                return self.answer(client, status, headers, body)

        def answer_to(txn, content_type):
            status, body = self.node.ask("POST", "/txn", txn)
            return status, {"Content-Type": content_type, "Quoring-Request-Id": "0"}, body

        read = answer_to({"then": [{"op": "list", "prefix": "endless/"}]}, "application/json")
        conflict = answer_to({"if": [{"prefix": "endless/", "exists": True}]}, "application/problem+json")
        self.connect()

        def play(client):
            # A process loads its HTTP library during its first request.
            client("get", key="endless/k")
            proxy = self.proxy(Rejecting)
            client("connect", servers=[proxy.url], timeout=2)
            self.assertEqual((run(client), proxy.requests), ((1, []), []))
            self.fails("Conflict", client, "transact", steps=[listing("endless/"), put("endless/k", "x")])
            commits = [key for request in proxy.requests if (key := request.headers.get("idempotency-key"))]
            self.assertEqual(len(set(commits)), len(commits))
            self.assertLess(len(commits), 100, "the client backs off")

        self.each(play)
