"""Scenarios about the pages of lists. Every client plays each of them."""

import json
from urllib.parse import parse_qs, urlsplit

from harness import ClientsTest
from proxy import Proxy
from test_functions import delete, keys, listing, outside, put, run

MAX_NAME_BYTES = 1024
LAST = "\U0010ffff"
# UTF-16 would order the last three in another way.
AWKWARD = ["a", "a\0", "a\0\0", "a b", "a%00", "a&after=z", "a+", "a/", "a//b", "é", "\uffff", "😀", LAST]


def longest(prefix, ending):
    return prefix + "x" * (MAX_NAME_BYTES - len((prefix + ending).encode())) + ending


def paged(page, size, most):
    """Returns the names of all pages. `most` ends a list that repeats itself."""
    names = []
    while (found := page(limit=size, after=names[-1] if names else None)) and len(names) <= most:
        assert len(found) <= size, found
        names += found
    return names


class Pages(ClientsTest):
    def test_pages_in_both_directions_have_each_name_once(self):
        self.connect()

        def play(client):
            own = client.own
            # No name follows from one of the greatest length by a further character.
            names = [own + name for name in AWKWARD] + [longest(own, end) for end in ("a", "b", "\x7f", "\ud7ff", LAST)]
            names.sort()
            cells = [{"key": name} for name in [*names, own[:-1], own[:-1] + "0"]]
            cells += [{"table": own, "row": name, "column": column} for name in names for column in "ab"]
            self.node.must("POST", "/batch", [{"op": "put", "value": "", **cell} for cell in cells])
            lists = {
                "list": lambda **page: client("list", prefix=own, **page),
                "rows": lambda **page: client("rows", table=own, **page),
                "tx.list": lambda **page: [key for key, _ in run(client, listing(own, **page))[1][0]],
            }
            for kind, call in lists.items():
                for reverse, size in (False, 1), (True, 1), (False, 7), (True, 7):
                    found = paged(lambda call=call, reverse=reverse, **page: call(reverse=reverse, **page), size, 99)
                    self.assertEqual(found, sorted(names, reverse=reverse), (kind, reverse, size))

        self.each(play)

    def test_after_need_not_exist_and_stays_within_the_prefix(self):
        self.connect()

        def play(client):
            own, (a, c) = client.own, keys(client, "ac", "")
            client("put", key=own[:-1], value="")
            client("put", key=own[:-1] + "0", value="")
            for after, above, below in [
                (own + "b", [c], [a]),
                ("!", [a, c], []),
                ("~", [], [c, a]),
                (LAST * (MAX_NAME_BYTES // 4), [], [c, a]),
                ("", [a, c], [c, a]),
            ]:
                for reverse, names in (False, above), (True, below):
                    self.assertEqual(client("list", prefix=own, after=after, reverse=reverse), names, after)
                    seen = run(client, listing(own, after=after, reverse=reverse))[1]
                    self.assertEqual(seen, [[[name, ""] for name in names]], after)
            self.fails("BadInput", client, "list", prefix=own, limit=0)

        self.each(play)

    def test_a_list_fetches_no_more_than_it_needs(self):
        names = [f"needed/{number:04}" for number in range(1100)]
        self.node.must("POST", "/batch", [{"op": "put", "key": name, "value": ""} for name in names])
        self.start()

        def play(client):
            proxy = self.proxy(Proxy)
            client("connect", servers=[proxy.url], timeout=60)

            def asked():
                """Returns the limits of the requests since the last call."""
                lists = []
                for request in proxy.requests:
                    url = urlsplit(request.target)
                    if url.path == "/txn":
                        lists += json.loads(request.body)["then"]
                    elif url.path in ("/kv", "/data/kv"):
                        lists.append({name: value for name, (value,) in parse_qs(url.query).items()})
                proxy.requests.clear()
                # A node of 0.4.0 would ignore it.
                self.assertFalse([members for members in lists if "after" in members])
                return [int(members["limit"]) for members in lists]

            self.assertEqual(client("list", prefix="needed/", reverse=True, limit=20), names[:-21:-1])
            self.assertEqual(client("list", prefix="needed/", reverse=True, limit=2, after=names[9]), names[8:6:-1])
            self.assertEqual(client("rows", table="kv", limit=3, after=names[0]), names[1:4])
            self.assertEqual(run(client, listing("needed/", limit=1, after=names[5]))[1], [[[names[6], ""]]])
            self.assertEqual(asked(), [20, 2, 3, 1])
            self.assertEqual(client("list", prefix="needed/", limit=1050), names[:1050])
            self.assertEqual(sum(asked()), 1050)

        self.each(play)

    def test_a_function_depends_only_on_its_page(self):
        self.connect()

        def play(client):
            own, (a, b, c, d, e) = client.own, keys(client, "abcde", "0")
            page = listing(own, after=b, limit=2)
            steps = page, outside(a, "1"), outside(b, None), outside(e, "1"), put(a, "2")
            self.assertEqual(run(client, *steps), (1, [[[c, "0"], [d, "0"]]]))
            steps = page, outside(b + "\0", "1"), put(a, "3")
            self.assertEqual(run(client, *steps), (2, [[[b + "\0", "1"], [c, "0"]]]))
            steps = delete(c), put(d, "own"), put(b, "own"), listing(own, after=d, reverse=True, limit=2)
            self.assertEqual(run(client, *steps), (1, [[[b + "\0", "1"], [b, "own"]]]))

        self.each(play)
