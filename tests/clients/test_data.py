"""Scenarios about what arrives: names, numbers and answers that are not Quoring's. Every client plays each of them."""

import posixpath
import re
from urllib.parse import quote

from harness import ClientsTest
from proxy import Proxy

NAMES = [".", "..", "a/../b", "/a", "a//b", "a/", "%2F", "a+b c", "?#&=;", "\\", "\0", "\n"]
NAMES += ["\x85\u2028", "é😀", "__proto__"]
ALL_BYTES = "".join(map(chr, range(256)))


class Data(ClientsTest):
    def test_odd_names(self):
        class Cleaning(Proxy):
            """Treats a path as Traefik does by default."""

            def forward(self, request, client):
                path, mark, query = request.target.partition("?")
                request.target = posixpath.normpath(path.replace("%2E", ".")) + mark + query
                return super().forward(request, client)

        self.connect([self.proxy(Cleaning).url])

        def write(client):
            client("watch", prefix=client.own)
            keys = [client.own + name for name in [*NAMES, "x" * (1024 - len(client.own))]]
            cells = [[client.own, name, "c"] for name in NAMES] + [[client.own, "row", name] for name in NAMES]
            for key in keys + cells:
                version = client("put", key=key, value=ALL_BYTES)
                self.assertEqual(client("get", key=key), {"value": ALL_BYTES, "version": version})
            self.assertEqual(client("list", prefix=client.own), sorted(keys))
            events = self.changes(client, len(keys))
            self.assertEqual({event["key"]: event["value"] for event in events}, dict.fromkeys(keys, ALL_BYTES))
            row = f"/data/{quote(client.own, safe='')}/row"
            self.assertTrue(client("delete", key=[client.own, "row", "."]))
            self.assertEqual(set(self.node.must("GET", row)["columns"]), set(NAMES) - {"."})
            self.assertIsNone(client("get", key=[client.own, "row", "."]))

        self.each(write)

    def test_a_value_cannot_forge_an_event(self):
        self.connect()
        forged = '\u2028\x85\n\nevent: reset\n\n"version":12345678901234567890'.encode().decode("latin-1")

        def write(client):
            client("watch", prefix=client.own)
            version = client("put", key=f"{client.own}k", value=forged)
            wanted = {"kind": "put", "key": f"{client.own}k", "value": forged, "version": version}
            self.assertEqual(self.changes(client, 1), [wanted])

        self.each(write)

    def test_a_list_has_all_its_pages(self):
        keys = [f"pages/{number:04}" for number in range(2500)]
        self.node.must("POST", "/batch", [{"op": "put", "key": key, "value": ""} for key in keys])
        self.connect()
        self.each(lambda client: self.assertEqual(client("list", prefix="pages/"), keys))

    def test_numbers_above_2_to_the_53(self):
        offset = 2**63 + 1

        class Shifting(Proxy):
            """No node of today reaches such a version, so this proxy adds to all versions and tokens."""

            def reword(self, text, is_answer):
                def shift(found):
                    return found[1] + b"%d" % (int(found[2]) + (offset if is_answer else -offset))

                return re.sub(rb'(?i)((?:"version":|"token":|^etag: "|^if-(?:none-)?match: "))([1-9]\d*)', shift, text)

        self.connect([self.proxy(Shifting).url])

        def write(client):
            key = f"{client.own}k"
            client("watch", prefix=key)
            first = client("put", key=key, value="a")
            real = self.node.must("POST", "/batch", [{"op": "get", "key": key}])[0]["version"]
            self.assertEqual(int(first), real + offset)
            self.assertEqual([client("get", key=key)["version"], self.changes(client, 1)[0]["version"]], 2 * [first])
            second = client("put", key=key, value="b", version=first)
            self.fails("Conflict", client, "swap", key=key, value="c", version=first)
            self.assertEqual(client("swap", key=key, value="c", version=second), client("get", key=key)["version"])
            token = client("lock", name=f"{client.own}lock", ttl=60)
            self.assertEqual([int(token) > offset, client("observe", name=f"{client.own}lock")], [True, token])
            client("fenced_put", key=key, value="d")
            self.assertEqual(client("add", key=f"{client.own}n", by=str(2**62 + 1)), str(2**62 + 1))

        self.each(write)

    def test_a_foreign_page_is_an_error_with_its_status(self):
        class Page(Proxy):
            status = 0

            def forward(self, request, client):
                return self.answer(client, self.status, {"Content-Type": "text/html"}, b"<h1>A page</h1>")

        page = self.proxy(Page)
        self.connect([page.url], timeout=1)
        for page.status in 404, 401, 302, 502:
            for call, arguments in ("get", {"key": "k"}), ("list", {"prefix": "k"}), ("watch", {"prefix": "k"}):
                texts = self.each(lambda client, c=call, a=arguments: self.fails("ForeignAnswer", client, c, **a))
                self.assertTrue(all(str(page.status) in text for text in texts), texts)
        self.each(lambda client: self.assertIn("502", self.fails("OutcomeUnknown", client, "delete", key="k")))
        page.status = 200
        self.each(lambda client: self.fails("ForeignAnswer", client, "get", key="k"))

    def test_a_malformed_url_is_refused(self):
        self.start()
        for url in "", "localhost", "ftp://h:1", "http://h:99999", "http://h:1/kv", "http://user:secret@h:1":
            texts = self.each(lambda client, u=url: self.fails("BadInput", client, "connect", servers=[u], timeout=1))
            self.assertTrue(all("HOST:PORT" in text and "secret" not in text for text in texts), texts)
