"""Looks at the zones as an operator would: zones.py QUORING, in the directory of a new cluster of four [[node]]s.

Two nodes are in the zone "west". The names of the other zones are dangerous to a careless page.
tests/it/cli/browser.rs starts the cluster.
"""

import os
import re
import signal
import sys

from harness import Console, launch
from playwright.sync_api import Locator, Route, expect, sync_playwright
from tour import run

WEST, PROTO, MARKUP = "west", "__proto__", "<img src=x>"
MEASURED = re.compile(r"^\d+(\.\d)? ms$")


def column(c: Console, label: str) -> Locator:
    return c.card("Zones").locator(f'td[data-label="{label}"]')


def trips(c: Console) -> Locator:
    """Returns the cells of the round trips, row by row, without those from a zone to itself."""
    return c.card("Round trips").locator("tbody td:not(:empty)")


def nodes_are_grouped_by_zone_and_the_home_comes_first(c: Console) -> None:
    c.go("nodes")
    expect(column(c, "Zone")).to_have_text([MARKUP, PROTO, WEST])
    expect(c.card("Zones")).to_contain_text("no home is set")
    c.call("PATCH", "/cluster/settings", {"home_zones": [WEST, PROTO]}, tag="*")
    titles = [f"{WEST} home", f"{PROTO} home 2", MARKUP]
    expect(column(c, "Zone")).to_have_text(titles)
    expect(c.card("Zones")).to_contain_text(f"leaders are kept in {WEST}, then {PROTO}")
    for card in map(c.card, ["Machines", "Workers", "Coordinators"]):
        expect(card.locator("tr.group")).to_have_text([f"Zone {title}" for title in titles])
        for group, nodes in enumerate([[0, 3], [1], [2]]):
            links = card.locator("tbody").nth(group).locator("a")
            assert sorted(links.all_inner_texts()) == sorted(c.nodes[node]["addr"] for node in nodes)
    expect(column(c, "Workers")).to_have_text(["2 of 2", "1 of 1", "1 of 1"])
    expect(column(c, "Leads")).to_have_text(["4", "0", "0"])
    expect(trips(c)).to_have_text([MEASURED] * 6)
    expect(c.page.locator("main img")).to_have_count(0)


def a_zone_with_half_of_the_coordinators_is_a_risk(c: Console) -> None:
    survives = "the cluster survives"
    expect(column(c, "Loss of the zone")).to_have_text(["stops the coordinators", survives, survives])
    expect(c.health).to_have_text("Every shard serves. It would not survive the loss of a zone.")
    c.look("zones")
    c.go("overview")
    expect(column(c, "State")).to_have_text(["active"] * 3)
    expect(c.card("Single points of failure")).to_contain_text(WEST)
    c.look("zones-overview")


def a_zone_that_is_cut_off_shows_no_old_numbers(c: Console) -> None:
    c.go("nodes")
    os.kill(c.nodes[2]["pid"], signal.SIGSTOP)
    try:
        expect(column(c, "State")).to_have_text(["active", "active", "silent"])
        expect(column(c, "Leads").last).to_have_text("–")
        expect(trips(c)).to_have_text([MEASURED, "unknown"] * 2 + ["unknown"] * 2)
        c.look("zone-silent")
    finally:
        os.kill(c.nodes[2]["pid"], signal.SIGCONT)
    expect(trips(c)).to_have_text([MEASURED] * 6)


def round_trips_that_cannot_be_fetched_are_unknown(c: Console) -> None:
    def refuse(route: Route) -> None:
        route.fulfill(status=503, json={"detail": "no leader", "outcome": "none"})

    c.page.route("**/cluster/zones", refuse)
    expect(trips(c)).to_have_text(["unknown"] * 6)
    c.page.unroute("**/cluster/zones")


def many_zones_with_long_names_fit(c: Console) -> None:
    cluster = c.call("GET", "/cluster")
    cluster["zones"] += [{**cluster["zones"][0], "name": f"\u202e{n:w>63}"} for n in range(12)]
    cluster["workers"].append({**cluster["workers"][0], "id": "unlabelled", "node": 99, "zone": None})
    c.page.route("**/cluster", lambda route: route.fulfill(json=cluster))
    expect(c.card("Round trips")).to_contain_text("3 more zones")
    expect(column(c, "Zone").last).to_contain_text(r"\u{202e}www")
    expect(c.card("Workers").locator("tbody").last).to_contain_text(re.compile("Without a zone.*unlabelled"))
    c.look("many-zones")
    c.page.unroute("**/cluster")


STEPS = [
    nodes_are_grouped_by_zone_and_the_home_comes_first,
    a_zone_with_half_of_the_coordinators_is_a_risk,
    a_zone_that_is_cut_off_shows_no_old_numbers,
    round_trips_that_cannot_be_fetched_are_unknown,
    many_zones_with_long_names_fit,
]

if __name__ == "__main__":
    with sync_playwright() as playwright:
        run(Console(launch(playwright), sys.argv[1]), STEPS)
