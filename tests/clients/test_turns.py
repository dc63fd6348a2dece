"""Scenarios about the rule of turns and deadlines, in docs/internals/clients.md. Every client plays each of them."""

import threading
import time

from harness import ClientsTest
from proxy import Proxy
from test_contention import ALWAYS, nested
from test_functions import get, increment, keys, listing, outside, put, run


def sleep(seconds):
    return {"do": "sleep", "seconds": seconds}


def charge(key, runs=ALWAYS):
    return {"do": "outside_add", "key": key, "runs": runs}


def call(*steps, **options):
    return {"steps": steps, **options}


def errors(results):
    return [result.get("error") for result in results]


class Slow(Proxy):
    def forward(self, request, client):
        time.sleep(0.05)
        return super().forward(request, client)


class Outsider(Proxy):
    """Changes a key before each commit that has the word `doomed`, as a quicker process would."""

    key = None

    def forward(self, request, client):
        if b"doomed" in request.body and b'"put"' in request.body:
            self.node.must("PATCH", f"/kv/{self.key}?op=add", "1")
        return super().forward(request, client)


class Freezing(Proxy):
    """Answers no commit, as a shard that has lost its majority."""

    def __init__(self, port):
        super().__init__(port)
        self.thaw = threading.Event()

    def forward(self, request, client):
        if b'"put"' in request.body:
            self.thaw.wait()
            return False
        return super().forward(request, client)


class Turns(ClientsTest):
    def setUp(self):
        super().setUp()
        self.connect(timeout=60)

    def beside_an_outsider(self, client, key):
        proxy = self.proxy(Outsider)
        proxy.node, proxy.key = self.node, key
        client("connect", servers=[proxy.url], timeout=60)

    def test_a_burst_that_outlasts_the_timeout_completes(self):
        def play(client):
            client("connect", servers=[self.proxy(Slow).url], timeout=4, max_connections=2)
            reads = [[get(key) for key in keys(client, [f"{user}/a", f"{user}/b"])] for user in range(70)]
            results = client("mix", calls=[call(*steps, put(steps[0]["key"], "")) for steps in reads])
            self.assertEqual(results, [{"runs": 1}] * 70)

        self.each(play)

    def test_quick_functions_pass_a_slow_loser(self):
        def play(client):
            n, doomed = keys(client, ["n", "doomed"])
            self.beside_an_outsider(client, n)
            slow = call(increment(n), sleep(3), put(doomed, ""), timeout=7)
            quick = [call(increment(n), after=3 + number / 4, timeout=2.5) for number in range(16)]
            self.assertEqual(errors(client("mix", calls=[slow, *quick])), ["Conflict"] + [None] * 16)

        self.each(play)

    def test_several_losers_let_others_through_and_end(self):
        def play(client):
            n, price, doomed = keys(client, ["n", "price", "doomed"])
            self.beside_an_outsider(client, price)
            # A busy machine slows the others' runs down, and they must still be three times as quick.
            losers = [call(increment(n), get(price), sleep(0.25), put(doomed, ""), timeout=12)] * 3
            others = [call(increment(n), after=0.5 + number / 20, timeout=10) for number in range(20)]
            self.assertEqual(errors(client("mix", calls=[*losers, *others])), ["Conflict"] * 3 + [None] * 20)

        self.each(play)

    def test_a_call_that_waits_for_one_key_leaves_the_other_free(self):
        def play(client):
            a, b = keys(client, "ab")
            # Its own write makes this function run again, in its turn.
            slow = call(increment(a), outside(a, "0"), sleep(3))
            both = call(increment(a), increment(b), after=4)
            users = [call(increment(b), after=4.25, timeout=1.5)] * 3
            results = client("mix", calls=[slow, both, *users])
            self.assertEqual((errors(results), client("get", key=b)["value"]), ([None] * 5, "4"))

        self.each(play)

    def test_functions_that_read_the_same_keys_and_write_others(self):
        def play(client):
            shared = keys(client, map(str, range(60)))
            reads = {"do": "get_many", "keys": shared}
            results = client("mix", calls=[call(reads, put(key, "")) for key in shared])
            self.assertEqual(errors(results), [None] * 60)
            self.assertLess(sum(result["runs"] for result in results), 4 * 60)

        self.each(play)

    def test_an_outage_is_no_conflict_in_a_line(self):
        def play(client):
            (n,), proxy = keys(client, "n"), self.proxy(Freezing)
            self.addCleanup(proxy.thaw.set)
            # On a busy machine, a commit is overdue only after half of the longer timeout and 0.5 s.
            client("connect", servers=[proxy.url], timeout=10)
            calls = [call(increment(n)), call(increment(n), timeout=9)] * 40
            kinds = set(errors(client("mix", calls=calls)))
            self.assertEqual(kinds - {"OutcomeUnknown"}, {"Unavailable"})

        self.each(play)

    def test_an_outage_is_no_conflict_behind_a_slow_function(self):
        def play(client):
            (n,), proxy = keys(client, "n"), self.proxy(Freezing)
            self.addCleanup(proxy.thaw.set)
            client("connect", servers=[proxy.url], timeout=10)
            results = client("mix", calls=[call(increment(n), sleep(2))] * 3)
            self.assertEqual(set(errors(results)) - {"OutcomeUnknown"}, {"Unavailable"})

        self.each(play)

    def test_a_line_of_further_functions_stops_the_clocks_around_them(self):
        def play(client):
            n, *own = keys(client, map(str, range(21)))
            client("connect", servers=self.cluster.urls, timeout=3)
            calls = [call(get(key), nested(increment(n), sleep(0.2)), put(key, "")) for key in own]
            self.assertEqual(client("mix", calls=calls), [{"runs": 1}] * 20)

        self.each(play)

    def test_own_outside_writes_end_a_function_by_its_third_run(self):
        def play(client):
            a, b, room, c = keys(client, ["a", "b", "room/", "c"])
            slips = {a: [get(a), charge(a)], b: [get(b), nested(increment(b))]}
            slips[room + "x"] = [listing(room), charge(room + "x")]
            for key, steps in slips.items():
                (result,) = client("mix", calls=[call(*steps, put(c, ""))])
                self.assertEqual((result["error"], client("get", key=key)["value"]), ("Conflict", "3"))
                self.assertRegex(result["text"], f"{key}.*outside")
                self.assertEqual(result["runs"], 4 if key == b else 3)
            self.assertIsNone(client("get", key=c))
            self.assertEqual(run(client, get(a), charge(a, runs=2), put(c, ""))[0], 3)

        self.each(play)

    def test_writes_that_spoil_no_run_end_nothing(self):
        def play(client):
            n, early, other, absent, doomed = keys(client, ["n", "early", "other", "absent", "doomed"])
            self.beside_an_outsider(client, n)
            idle = get(absent), nested({"do": "delete", "key": absent})
            steps = charge(early), get(early), increment(n), charge(other), *idle, put(doomed, "")
            (result,) = client("mix", calls=[call(*steps, timeout=4)])
            self.assertEqual(result["error"], "Conflict")
            self.assertNotIn("outside", result["text"])
            self.assertGreater(result["runs"], 3)

        self.each(play)
