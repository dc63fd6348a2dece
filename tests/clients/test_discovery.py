"""A client stays with the cluster to which its given addresses lead."""

import json

from harness import ClientsTest
from nodes import eventually
from proxy import Proxy


class Member(Proxy):
    """Stands for a node of the cluster with the id `cluster`."""

    cluster = "aaaaaaaa-0000-4000-8000-000000000000"
    is_down = False

    def __init__(self, port):
        super().__init__(port)
        self.ids, self.writes, self.advertised = [], [], self

    def refuse(self, client, status, kind):
        problem = {"type": f"urn:quoring:problem:{kind}", "title": kind, "status": status, "outcome": "none"}
        headers = {"Content-Type": "application/problem+json", "Quoring-Request-Id": "0"}
        return self.answer(client, status, headers, json.dumps(problem).encode())

    def forward(self, request, client):
        self.ids.append(named := request.headers.pop("quoring-cluster", None))
        if named not in (None, self.cluster):
            return self.refuse(client, 421, "other-cluster")
        if self.is_down:
            return self.refuse(client, 503, "unavailable")
        if request.target != "/nodes":
            self.writes += [request.body] if request.method == "PUT" else []
            return super().forward(request, client)
        with self.send(request) as response:
            listed = json.load(response)
            listed |= {"cluster": self.cluster, "nodes": [{**listed["nodes"][0], "url": self.advertised.url}]}
            return self.answer(client, 200, dict(response.getheaders()), json.dumps(listed).encode())


class Discovery(ClientsTest):
    def test_only_a_given_address_leads_to_another_cluster(self):
        self.start()

        def play(client):
            class Reviving(Member):
                def refuse(self, *arguments):
                    given.is_down = False
                    return super().refuse(*arguments)

            given, found, key = self.proxy(Member), self.proxy(Reviving), f"{client.own}k"
            given.advertised, found.cluster = found, Member.cluster.replace("a", "b")
            client("connect", servers=[given.url], timeout=60, discover=True)
            # The given address is down until the other one has refused, and comes back restored.
            given.is_down, given.cluster = True, found.cluster
            client("put", key=key, value="first")
            self.assertEqual((found.ids[0], given.writes + found.writes), (Member.cluster, [b"first"]))
            if client.name == "rust":
                # That client discovers when its program asks for it.
                return

            def has_asked_again():
                client("get", key=key)
                return sum(request.target == "/nodes" for request in given.requests[asked:])

            asked = [request.method for request in given.requests].index("PUT")
            eventually("the client asks the given address again", has_asked_again)
            client("get", key=key)
            given.is_down = True
            client("put", key=key, value="second")
            self.assertEqual((found.writes[-1:], set(given.ids)), ([b"second"], {None}))

        self.each(play)
