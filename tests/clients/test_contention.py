"""Scenarios about many functions at once. Every client plays each of them."""

from harness import ClientsTest
from test_functions import get, increment, keys, listing, outside, put, run

ALWAYS = 10**6


def nested(*steps, runs=ALWAYS):
    return {"do": "nested", "steps": steps, "runs": runs}


class Contention(ClientsTest):
    def setUp(self):
        super().setUp()
        self.connect(timeout=60)

    def runs_of(self, client, functions):
        runs = [runs for (runs,) in client("crowd", functions=functions)]
        self.assertNotIn(None, runs, "a function has raised Conflict")
        return runs

    def test_rivals_for_a_key_or_a_range_take_turns(self):
        def play(client):
            n, room = keys(client, "nr")
            bookings = [[listing(room), put(f"{room}/{guest}", "")] for guest in range(40)]
            for functions in [[increment(n)]] * 100, bookings:
                self.assertLess(sum(self.runs_of(client, functions)), 3 * len(functions))
            self.assertEqual((client("get", key=n)["value"], len(client("list", prefix=room))), ("100", 40))

        self.each(play)

    def test_several_hot_keys_in_any_order(self):
        def play(client):
            hot = keys(client, "abc")
            self.runs_of(client, [[increment(a), increment(b)] for a in hot for b in hot if a != b] * 8)
            self.assertEqual([client("get", key=key)["value"] for key in hot], ["32"] * 3)

        self.each(play)

    def test_a_nested_function_gets_the_turn_of_its_caller(self):
        def play(client):
            n, a, b = keys(client, "nab")
            self.assertEqual(run(client, increment(n), nested(increment(n), runs=3)), (4, []))
            self.assertEqual(client("get", key=n)["value"], "4")
            crossed = [[increment(one), nested(increment(other), runs=2)] for one, other in [(a, b), (b, a)] * 4]
            commits = sum(1 + min(runs, 2) for runs in self.runs_of(client, crossed))
            self.assertEqual(sum(int(client("get", key=key)["value"]) for key in (a, b)), commits)

        self.each(play)

    def test_readers_and_unrelated_functions_take_no_turn(self):
        def play(client):
            n, shared, *own = keys(client, "nsabcdef")
            others = [[get(n)]] * 6 + [[get(shared), increment(key)] for key in own]
            self.assertEqual(self.runs_of(client, [[increment(n)]] * 20 + others)[20:], [1] * 12)

        self.each(play)

    def test_a_reader_needs_two_runs_however_busy_its_keys_are(self):
        def play(client):
            a, b, c = keys(client, "abc", "0")
            steps = get(a), listing(b), *(outside(key, "1", ALWAYS) for key in (a, b, c)), get(c)
            client("lock", name=a, ttl=60)
            for fenced in False, True:
                self.assertEqual(run(client, *steps, fenced=fenced), (2, ["1", [[b, "1"]], "1"]))

        self.each(play)

    def test_what_a_further_run_does_not_read_is_no_conflict(self):
        def play(client):
            a, b, c = keys(client, "abc")
            changes = outside(a, "x"), outside(b, "x", ALWAYS)
            steps = put(c, "x"), listing(a), *changes, {"do": "stop_at", "count": 1}, get(b)
            self.assertEqual(run(client, *steps), (2, [[[a, "x"]]]))

        self.each(play)
