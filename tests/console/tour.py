"""Uses the console as an operator would: tour.py QUORING, in the directory of a new cluster of four [[node]]s.

The steps share one browser and one cluster, and run in order. tests/it/cli/browser.rs starts the cluster.
"""

import os
import re
import signal
import sys
import time
from datetime import datetime
from pathlib import Path
from urllib.parse import quote

from harness import Console, launch
from playwright.sync_api import Route, expect, sync_playwright

STEPS = []
step = STEPS.append


@step
def a_link_from_another_site_opens_its_view(c):
    c.page.set_content(f'<a href="https://{c.addr}/#/nodes">link</a>')
    c.page.click("a")
    expect(c.card("Coordinators").locator("tbody tr")).to_have_count(4)
    vitals = re.compile(r"\d+\.\d+\.\d.*\d (s|min).*cores.*MiB of.*left")
    expect(c.card("Machines").locator("tbody tr")).to_contain_text([vitals] * 4)
    expect(c.page).to_have_url(f"https://{c.addr}/#/nodes")
    # This cluster has no zones; zones.py tours one that has.
    expect(c.page.locator("main h2")).to_have_text(["Machines", "Workers", "Coordinators"])
    expect(c.page.locator("tr.group")).to_have_count(0)
    c.look("nodes")


@step
def the_page_stands_without_scripts(c):
    page = c.browser.new_page(java_script_enabled=False)
    page.goto(f"https://{c.addr}/")
    expect(page.get_by_role("link", name="open")).to_have_count(4)
    expect(page.locator(".ring path").first).to_have_css("fill", "none")
    expect(page.get_by_text("scripts did not load")).to_be_hidden()
    page.close()


@step
def the_page_says_if_its_scripts_do_not_load(c):
    page = c.browser.new_page()
    page.route("**/*.js", lambda route: route.fulfill(status=403))
    page.goto(f"https://{c.addr}/")
    expect(page.get_by_text("scripts did not load")).to_be_visible()
    expect(c.page.get_by_text("scripts did not load")).to_have_count(0)
    page.close()


@step
def odd_names_lead_to_their_own_cells(c):
    names = ["..", "b?c#%2F+&", "<img src=x onerror=alert(1)>", "__proto__", "é" * 512]
    for name in names + ["\u202eab\1"]:
        c.call("PUT", f"/data/odd/{quote(name, safe='')}/{quote(name, safe='')}", f"of {name}".encode())
    c.page.keyboard.press("4")
    c.card("Tables").get_by_text("odd").click()
    for name in [r"\u{202e}ab\u{1}"] + names:
        c.card("Rows").get_by_text(name, exact=True).press("Enter")
        expect(c.card("Row").locator("dt")).to_have_text([name])
        c.card("Columns").get_by_text(name, exact=True).press("Enter")
        expect(c.value).to_have_text(f"of {name}")
    c.look("data-names")

    folders, name = ["../", "/", "<b>?#%2F+& /"], "a/b"
    c.call("PUT", f"/data/odd/{quote(''.join(folders) + 'row', safe='')}/{quote(name, safe='')}", "deep")
    c.press("Reload")
    for pane, label in [("Rows", label) for label in folders + ["row"]] + [("Columns", name)]:
        c.card(pane).get_by_text(label, exact=True).press("Enter")
    expect(c.value).to_have_text("deep")
    expect(c.page.locator(".path a")).to_have_text(["All tables", "odd", *folders, "row", name])


@step
def rows_come_in_pages_and_by_prefix(c):
    c.call("POST", "/batch", [{"op": "put", "key": f"user-{n:03}", "value": str(n)} for n in range(230)])
    c.go("data", table="kv")
    rows = c.card("Rows").locator("a")
    expect(rows).to_have_text([f"user-{n:03}" for n in range(200)])
    expect(c.card("Rows").locator(".count")).to_have_text("230 rows")
    c.press("Next")
    expect(rows).to_have_text([f"user-{n:03}" for n in range(200, 230)])
    c.page.keyboard.type("/user-12\n")
    expect(rows).to_have_count(10)
    for key in ["Tab", "ArrowDown", "Enter"]:
        c.page.keyboard.press(key)
    expect(c.value).to_have_text("121")


@step
def a_row_shows_its_values_as_text(c):
    markup = "<img src=x onerror=alert(1)>"
    texts = {"10": "ten", "9": "nine", "bio": markup, "empty": "", "long": "a" + "é" * 50_000}
    c.call("PATCH", "/data/people/ann", {**texts, "photo": {"base64": "/9j/" * 100}})
    c.go("data", table="people")
    c.card("Rows").get_by_text("ann").click()
    names, values = c.card("Row").locator("dt"), c.card("Row").locator("dd")
    expect(names).to_have_text([*texts, "photo"])
    long, photo = "a" + "é" * 149 + "…97.7 KiB", "ff d8 ff " * 5 + "ff…binary, 300 B"
    expect(values).to_have_text(["ten", "nine", markup, "empty", long, photo])
    c.look("data-row")
    c.call("PUT", "/data/people/ann/10", "changed")
    expect(values.first).to_have_text("changed")
    names.get_by_text("bio").click()
    expect(c.value).to_have_text(markup)

    c.call("PATCH", "/data/people/wide", {f"c{n:02}": str(n) for n in range(60)})
    c.go("data", table="people", row="wide")
    expect(values).to_have_text([str(n) for n in range(50)])
    c.press("Next")
    expect(values).to_have_text([str(n) for n in range(50, 60)])
    c.go("data", table="people", row="nobody")
    expect(c.card("Row")).to_contain_text("This row does not exist.")


def put_rows(c, table, names):
    c.call("POST", "/batch", [{"op": "put", "table": table, "row": row, "column": "c", "value": ""} for row in names])


@step
def folders_are_sorted_counted_and_deleted(c):
    # In UTF-16, the last two names would change places.
    others = ["app", "app0", "zoo/a", "\uff5e", "\U0001f600"]
    put_rows(c, "tree", others + ["app/", "app/port", "app/db/host", "app/db/pool/size", "app/cache"])
    c.go("data", table="tree")
    rows, count = c.card("Rows").locator("a"), c.card("Rows").locator(".count")
    top = ["app", "app/", "app0", "zoo/", "\uff5e", "\U0001f600"]
    expect(rows).to_have_text(top)
    expect(count).to_have_text("10 rows")
    expect(c.button("Delete folder…")).to_have_count(0)
    c.card("Rows").get_by_text("app/", exact=True).click()
    expect(rows).to_have_text(["(the folder's own row)", "cache", "db/", "port"])
    expect(count).to_have_text("5 rows")
    c.look("data-folders")
    c.card("Rows").get_by_text("db/").click()
    expect(rows).to_have_text(["host", "pool/"])
    c.page.locator(".path").get_by_text("app/").click()
    expect(count).to_have_text("5 rows")

    put_rows(c, "tree", ["app/late"])
    c.press("Delete folder…")
    expect(c.button("Delete 6 rows")).to_be_disabled()
    c.look("delete-folder")
    c.dialog.get_by_role("switch").click()

    # The first page deletes a subfolder, and the second fails.
    def delete_a_part(route):
        if "cursor=" in route.request.url:
            return route.fulfill(status=503, json={"detail": "no leader", "outcome": "none"})
        route.fulfill(json={**c.call("DELETE", "/data/tree?prefix=app/db/"), "next": "more"})

    deletion = re.compile(r"/data/tree\?prefix=app%2F(&cursor=more)?$")
    c.page.route(deletion, delete_a_part)
    c.press("Delete 6 rows")
    expect(c.dialog).to_contain_text("It stopped after deleting 2 rows. No leader.")
    expect(count).to_have_text("4 rows")
    c.page.unroute(deletion)
    c.press("Close")
    c.press("Delete folder…")
    c.finish("Delete 4 rows")
    expect(c.page.locator(".toast")).to_have_text("Deleted 4 rows.")
    expect(count).to_have_text("0 rows")
    assert [row["row"] for row in c.call("GET", "/data/tree?order=name")["rows"]] == others
    c.page.get_by_role("switch").click()


@step
def an_older_cluster_has_a_flat_list(c):
    by_name = re.compile("[?&](delimiter|count)=")
    c.page.route(by_name, lambda route: route.fulfill(status=409, json={"detail": "too old", "outcome": "none"}))
    rows = c.card("Rows").locator("a")
    c.go("data", table="tree", prefix="zoo/")
    expect(rows).to_have_text(["zoo/a"])
    expect(c.card("Rows")).to_contain_text("Folders need cluster version 5")
    expect(c.button("Delete folder…")).to_have_count(0)
    c.go("data", table="kv")
    expect(rows).to_have_count(200)
    c.press("Next")
    expect(rows).to_have_count(30)
    c.page.unroute(by_name)


def show(c, column, value, content_type=None, query=""):
    path = f"/data/shop/order-17/{column}"
    c.call("PUT", path + query, value, content_type)
    c.go("data", table="shop", row="order-17", column=column)
    expect(c.page.locator(".path")).to_contain_text(column)
    return path


@step
def values_are_shown_and_never_run(c):
    show(c, "json", '{"id":18446744073709551615,"a":[{},"x, \\"y"]}', query="?ttl=3h")
    assert c.value.inner_text() == '{\n  "id": 18446744073709551615,\n  "a": [\n    {},\n    "x, \\"y"\n  ]\n}'
    c.look("data-json")
    svg = '<svg xmlns="http://www.w3.org/2000/svg" width="90" height="90" onload="top.ran=1"><circle r="90"/></svg>'
    show(c, "svg", svg, "image/svg+xml")
    expect(c.value.locator("img[src^='data:']")).to_have_js_property("naturalWidth", 90)
    c.look("data-image")
    c.press("Text")
    expect(c.value).to_have_text(svg)
    large = bytes(range(256)) * 2048
    path = show(c, "large", large)
    expect(c.value).to_contain_text(re.compile("The first 64.0 KiB.*0000  00 01 02"))
    c.look("data-hex")
    with c.page.expect_download() as download:
        c.press("Download")
    assert download.value.path().read_bytes() == large
    c.call("DELETE", path)

    # Even a bug in the console could turn a value neither into markup nor into a script.
    path = show(c, "script", "top.ran = 1", "text/javascript")
    assert c.errors == []
    for attack in ["document.body.innerHTML = '<b>'", f"await import('{path}')"]:
        assert c.page.evaluate(f"async () => {{ try {{ {attack} }} catch {{ return !top.ran }} }}"), attack
    c.eventually(lambda: len(c.errors) == 2)
    c.errors.clear()


@step
def an_edit_needs_the_switch_and_the_version(c):
    def expiry():
        cell = c.call("GET", "/data/shop/order-17")["columns"]["note"]
        return datetime.fromisoformat(cell["expires_at"]).timestamp()

    path = show(c, "note", "first", "text/plain")
    c.press("Edit…")
    c.fill("Value", "mine")
    expect(c.button("Save")).to_be_disabled()
    c.dialog.get_by_role("switch").click()
    c.call("PUT", path + "?ttl=5h", "theirs")
    before = expiry()
    c.press("Save")
    expect(c.dialog).to_contain_text(re.compile("theirs.*Nothing was changed"))
    assert c.call("GET", path) == b"theirs"
    c.look("edit-conflict")
    c.finish("Save anyway")
    expect(c.value).to_have_text("mine")
    assert abs(expiry() - before) < 60
    c.press("Lifetime…")
    c.fill("Lifetime", "none")
    c.finish("Set")
    expect(c.card("Cell")).to_contain_text("never")

    for column, value in [("lines", b"a\r\nb"), ("mark", "\ufeff\né".encode())]:
        path = show(c, column, value)
        c.press("Edit…")
        c.finish("Save")
        assert c.call("GET", path) == value
    c.press("Delete…")
    c.finish("Delete")
    c.call("GET", path, status=404)
    c.press("Create…")
    c.dialog.locator("[type=file]").set_input_files({"name": "a", "mimeType": "a/b", "buffer": b"\xff\0"})
    c.finish("Save")
    assert c.call("GET", path) == b"\xff\0"


@step
def a_phone_shows_the_whole_name_before_a_delete(c):
    name = {"table": "customers-of-the-northern-region", "row": "orders/2026/" + "w" * 70, "column": "address"}
    c.call("POST", "/batch", [{"op": "put", "value": "", **name}])
    c.page.set_viewport_size({"width": 390, "height": 740})
    c.go("data", **name)
    c.press("Delete…")
    shown = c.dialog.locator(".name")
    expect(shown).to_have_text(" › ".join(name.values()))
    expect(shown).to_be_in_viewport(ratio=1)
    assert shown.evaluate("name => name.scrollWidth <= name.clientWidth")
    c.look("delete-cell")
    c.finish("Delete")


@step
def broken_json_is_saved_only_after_a_warning(c):
    warning = c.dialog.get_by_text("This is not valid JSON")
    path = show(c, "settings", "[1]", "text/plain")
    c.press("Edit…")
    c.fill("Value", "[1, <b>]")
    c.press("Save")
    expect(warning).to_be_visible()
    assert c.call("GET", path) == b"[1]"
    c.look("broken-json")
    c.fill("Value", "[1, 2]")
    expect(warning).to_be_hidden()
    c.finish("Save")
    assert c.call("GET", path) == b"[1, 2]"

    path = show(c, "typed", "1", "application/json")
    c.press("Edit…")
    c.fill("Value", "one")
    c.press("Save")
    expect(warning).to_be_visible()
    c.finish("Save anyway")
    expect(c.value).to_have_text("one")


@step
def a_write_whose_answer_is_lost_is_applied_once(c):
    def lose_answer(route):
        c.call("POST", "/batch", route.request.post_data, key=route.request.headers["idempotency-key"])
        route.fulfill(json=[{"status": 504, "detail": "no answer", "outcome": "unknown"}])

    path = show(c, "once", "first")
    c.press("Edit…")
    c.fill("Value", "second")
    c.fill("Lifetime", "1h")
    c.page.route("**/batch", lose_answer, times=1)
    c.press("Save")
    expect(c.dialog).to_contain_text("it may have been applied")
    assert c.call("GET", path) == b"second"
    c.call("PUT", path, "third")
    c.finish("Repeat safely")
    expect(c.value).to_have_text("third")


def streams_of(c):
    """Returns a list that always has the page's open streams, from now on."""
    streams = []
    c.page.on("request", lambda request: streams.append(request) if "/watch/" in request.url else None)
    for end in ["requestfinished", "requestfailed"]:
        c.page.on(end, lambda request: streams.remove(request) if request in streams else None)
    return streams


def set_hidden(c, is_hidden):
    """A headless browser shows all its tabs."""
    c.page.evaluate("""value => {
        Object.defineProperty(document, "hidden", { value, configurable: true });
        document.dispatchEvent(new Event("visibilitychange"));
    }""", is_hidden)


@step
def data_changes_under_the_user_and_disturbs_nothing(c):
    streams, rows = streams_of(c), c.card("Rows").locator("a")
    put_rows(c, "live", [f"in/{n}" for n in range(100, 160)])
    c.go("data", table="live", prefix="in/", row="in/150", column="c")
    expect(c.page.locator(".liveness")).to_have_text("Live")
    assert [stream.url.split("/watch/")[1] for stream in streams] == ["live?prefix=in%2F&values=false"]
    c.press("Hex")
    focused = rows.get_by_text("155")
    focused.focus()
    place = focused.bounding_box()
    put_rows(c, "live", [f"in/0{n}" for n in range(40)] + ["in/<b>"])
    c.call("PUT", "/data/live/in%2F150/c", "new")
    c.call("DELETE", "/data/live/in%2F155/c")
    expect(c.value).to_contain_text("6e 65 77")
    expect(focused).to_have_class("name gone")
    expect(rows.last).to_have_text("<b>")
    expect(c.card("Rows").locator(".count")).to_have_text("100 rows")
    expect(focused).to_be_focused()
    assert abs(focused.bounding_box()["y"] - place["y"]) < 1

    c.press("Text")
    expect(focused).to_have_count(0)
    c.press("Edit…")
    c.fill("Value", "draft")
    c.call("PUT", "/data/live/in%2F150/c", "theirs")
    c.press("Save")
    expect(c.dialog).to_contain_text("Meanwhile, version")
    expect(c.page.get_by_label("Value", exact=True)).to_have_value("draft")
    c.finish("Save anyway")

    set_hidden(c, True)
    c.eventually(lambda: not streams)
    c.call("PUT", "/data/live/in%2F150/c", "unseen")
    set_hidden(c, False)
    expect(c.value).to_have_text("unseen")
    c.go("nodes")
    c.eventually(lambda: not streams)


@step
def a_broken_stream_is_opened_again_and_a_refused_one_is_not_needed(c):
    def refuse(status):
        return lambda route: route.fulfill(status=status, json={"detail": "refused", "outcome": "none"})

    watch, liveness = re.compile("/watch/"), c.page.locator(".liveness")
    c.page.route(watch, refuse(503), times=1)
    c.go("data", table="live")
    expect(liveness).to_have_text("Live")
    c.page.route(watch, refuse(409))
    with c.page.expect_response(watch):
        c.go("data", table="live", prefix="old/")
    expect(c.card("Rows").locator(".count")).to_have_text("0 rows")
    put_rows(c, "live", ["old/row"])
    c.press("Reload")
    expect(c.card("Rows").locator("a")).to_have_text(["row"])
    expect(liveness).to_have_text("Not live")
    c.page.unroute(watch)


@step
def a_plain_event_source_gets_events(c):
    c.page.evaluate("""() => {
        window.source = new EventSource("/watch/kv");
        window.seen = {};
        for (const name of ["synced", "put"]) source.addEventListener(name, (event) => { seen[name] = event; });
    }""")
    c.eventually(lambda: c.page.evaluate("seen.synced?.lastEventId"))
    c.call("PUT", "/kv/heard", "twö\n\n\u2028lines".encode())
    c.eventually(lambda: c.page.evaluate("'put' in seen"))
    event = c.page.evaluate("source.close(), JSON.parse(seen.put.data)")
    assert (event["row"], event["value"]) == ("heard", "twö\n\n\u2028lines")


@step
def the_cache_makes_no_wait_hang(c):
    wait = """() => fetch("/kv/heard?wait=5m", { signal: AbortSignal.timeout(60000) }).then(({ status }) => status)"""
    assert [c.page.evaluate(wait) for _ in range(2)] == [200, 200]


@step
def an_edit_leaves_a_cell_with_its_lease(c):
    lease = c.call("POST", "/leases?ttl=1h")["id"]
    path = show(c, "leased", "first", "text/plain", f"?lease={lease}")
    expect(c.card("Cell")).to_contain_text(re.compile(f"with its lease.*{lease}"))
    c.press("Edit…")
    c.dialog.get_by_role("switch").set_checked(True)
    c.fill("Value", "second")
    c.finish("Save")
    expect(c.value).to_have_text("second")
    assert c.call("GET", "/data/shop/order-17")["columns"]["leased"]["lease"]["id"] == lease
    c.press("End lease…")
    expect(c.dialog).to_contain_text(re.compile("1 cell and 0 locks.*shop › order-17 › leased"))
    c.look("end-lease")
    c.finish("End it")
    expect(c.card("Cell")).to_contain_text("does not exist")
    c.call("GET", path, status=404)


@step
def leases_and_locks_are_listed_as_they_come_and_go(c):
    locks, leases = (c.card(title).locator("tbody tr") for title in ["Locks", "Leases"])
    c.page.keyboard.press("6")
    expect(c.card("Locks")).to_contain_text("None.")
    first, second = (c.call("POST", "/leases?ttl=1h")["id"] for _ in range(2))
    name, text = "jobs/<b>", "<img src=x onerror=alert(1)>"
    token = c.call("PUT", f"/locks/{quote(name)}?lease={first}", text)["token"]
    c.call("PUT", f"/locks/{quote(name)}?lease={second}&wait=0s", "next", status=202)
    c.call("PUT", f"/locks/other?lease={first}", "long" * 100)
    expect(locks).to_have_count(2)
    expect(leases).to_contain_text(sorted([first, second]))
    expect(leases.first).to_contain_text(re.compile("in (59|60) min"))
    c.look("leases")
    c.page.keyboard.type("/jobs/\n")
    expect(locks.locator("td")).to_have_text([name, text, str(token), "1", "Break…"])
    c.press(f"Break {name}")
    expect(c.dialog).to_contain_text(f"{token} ({text})")
    c.finish("Break it")
    expect(locks).to_contain_text(["next"])
    c.press(f"End {first}")
    c.finish("End it")
    expect(leases).to_have_count(1)
    c.call("DELETE", f"/leases/{second}")


@step
def a_consul_datacenter_shows_its_keys_and_sessions(c):
    keys, sessions = c.card("Keys").locator("a"), c.card("Sessions").locator("tbody tr")
    c.go("consul")
    expect(c.card("Keys")).to_contain_text("None.")
    text, flags = "<img src=x onerror=alert(1)>", str(2**64 - 1)
    session = c.call("PUT", "/v1/session/create", f'{{"Name": "{text}", "TTL": "1h"}}')["ID"]
    c.call("PUT", f"/v1/kv/service/{quote('<b>')}?acquire={session}&flags={flags}", text)
    c.call("PUT", "/v1/kv/top", "")
    expect(keys).to_have_text(["service/", "top"])
    keys.first.click()
    c.card("Keys").get_by_text("<b>").click()
    expect(c.card("Entry")).to_contain_text(re.compile(f"service/<b>.*{flags}.*{session}"))
    expect(c.value).to_have_text(text)
    expect(sessions.locator("td")).to_have_text([session, text, "1h", "15 s", "release"])
    c.look("consul")
    c.call("PUT", f"/v1/session/destroy/{session}")
    expect(sessions).to_have_count(0)
    expect(c.card("Entry")).not_to_contain_text(session)
    c.go("consul", dc="nope")
    expect(c.card("Keys")).to_contain_text("No path to datacenter")
    expect(c.page.get_by_label("Datacenter")).to_have_value("nope")


@step
def keyspaces_show_their_size_revision_and_load(c: Console) -> None:
    card = c.card("Keyspaces")
    c.go("keyspaces")
    expect(card).to_contain_text("quoring keyspace create")
    blue = c.call("PUT", "/cluster/keyspaces/blue", {"quota": "8MiB", "min_revision": 1234567})
    c.call("PUT", "/cluster/keyspaces/" + "g" * 64, {})
    expect(card.locator("tbody strong")).to_have_text(["blue", "g" * 64])
    c.look("keyspaces")
    c.fill("Find keyspaces", "blu")
    cells = ["blue", "open", "0 B of 8.0 MiB", "0", "1234567", "0", str(blue["shard"]), re.compile(r"\w")]
    expect(card.locator("td")).to_have_text(cells)

    def answer_as_a_busy_cluster(route: Route) -> None:
        blue.update(writes=blue["writes"] + 1000, size_bytes=7 << 20)
        route.fulfill(json={"keyspaces": [blue], "unavailable_shards": [9]})

    c.page.route("**/cluster/keyspaces", answer_as_a_busy_cluster)
    expect(card).to_contain_text(re.compile("1 shard did not answer.*nearly full"))
    expect(card.locator('[data-label="Writes/s"]')).to_have_text(re.compile("^[1-9]"))
    c.page.unroute("**/cluster/keyspaces")
    c.call("DELETE", "/cluster/keyspaces/blue")
    expect(card).to_contain_text("No keyspace matches.")


@step
def backups_show_their_progress(c):
    def begin(name, speed):
        c.press("Back up…")
        c.fill("Location", Path(name).resolve().as_uri())
        c.fill("Speed limit, MiB/s", speed)
        c.finish("Begin")
        return c.page.locator("tr", has_text=f"/{name}")

    c.call("PUT", "/kv/noise", os.urandom(300_000))
    c.go("backups")
    expect(begin("monday", "")).to_contain_text("done4 of 4 shards")
    slow = begin("tuesday", "0.001")
    expect(slow).to_contain_text("running")
    c.look("backups")
    c.press("Cancel…")
    c.finish("Cancel it")
    expect(slow).to_contain_text("cancelled")


@step
def the_hottest_shard_is_first(c):
    def is_first():
        for _ in range(5):
            c.call("GET", f"/kv/{key}")
        return first.locator("td").first.inner_text() == str(shard)

    shard = c.call("GET", "/cluster")["shards"][2]["id"]
    key = next(key for n in range(230) if c.call("GET", "/ring?key=" + (key := f"user-{n:03}"))["shard"] == shard)
    c.page.mouse.move(0, 0)
    c.go("shards")
    first = c.card("Shards").locator("tbody tr").first
    c.eventually(is_first)
    expect(first.locator(".line").first).to_have_attribute("d", re.compile(r"L120\.0,"))
    c.look("shards")


def apply(c):
    """Applies the open plan, and plans again while the cluster is still changing."""

    def is_applied():
        c.dialog.locator(".primary[aria-disabled]").wait_for(state="detached")
        return c.dialog.evaluate("dialog => !dialog.open || dialog.querySelector('.primary').click()")

    c.eventually(is_applied)


@step
def orders_are_planned_and_then_applied(c):
    cluster = c.call("GET", "/cluster")
    worker, shard = cluster["workers"][0]["id"], cluster["shards"][0]["id"]
    c.go("nodes")
    c.press(f"Drain worker {worker}")
    expect(c.dialog).to_contain_text(re.compile(f"{worker}[1-4] → 0"))
    c.look("plan")
    c.call("POST", f"/cluster/shards/{cluster['shards'][-1]['id']}/split")
    c.dialog.locator(".primary").click()
    expect(c.dialog).to_contain_text("Nothing was changed")
    assert not c.call("GET", "/cluster")["workers"][0]["draining"]
    apply(c)
    expect(c.card("Workers")).to_contain_text("drained")
    expect(c.button(f"Undrain worker {worker}")).to_be_focused()

    c.go("shards")
    for order, shards in [(f"Split shard {shard}", 6), (f"Merge shard {shard} with the next", 5)]:
        c.press(order)
        apply(c)
        expect(c.card("Shards").locator("tbody tr")).to_have_count(shards)

    c.go("nodes")
    c.press(f"Undrain worker {worker}")
    apply(c)
    group = cluster["coordinators"]
    node, addr = next(member for member in group["members"].items() if int(member[0]) != group["leader"])
    c.press(f"Remove coordinator {node}")
    apply(c)
    expect(c.card("Coordinators").locator("tbody tr")).to_have_count(3)
    c.press("Add a coordinator")
    c.fill("Address", addr)
    apply(c)
    expect(c.card("Coordinators").get_by_text("active")).to_have_count(4)

    c.go("overview")
    c.page.reload()
    for event in [f"was split off shard {shard}", f"Shard {shard} was merged", "is now on", "takes shards again"]:
        expect(c.card("Activity")).to_contain_text(event)
    expect(c.card("Activity").locator("li", has_text=f"drain worker {worker}").first).to_contain_text("by 127.0.0.1")
    expect(c.card("Latency").locator(".line.second")).to_have_attribute("d", re.compile(r"^M\d"))
    expect(c.page.locator(".ring .leader")).to_have_count(5)
    c.look("overview")


@step
def the_death_of_its_node_is_shown_and_another_takes_over(c):
    expect(c.health).to_have_text("Every shard serves.")
    *_, other, busiest = sorted(c.call("GET", "/cluster")["workers"], key=lambda worker: worker["leads"])
    dead, c.addr = busiest["id"], busiest["addr"]
    c.go("overview")
    witness = c.page.context.new_page()
    witness.goto(f"https://{other['addr']}/")
    expect(witness.locator(".status")).to_contain_text("Every shard serves")
    place = c.card("Ring").bounding_box()
    os.kill(next(node["pid"] for node in c.nodes if node["addr"] == c.addr), signal.SIGKILL)
    expect(c.health).to_contain_text("This node does not answer")
    assert c.card("Ring").bounding_box() == place
    c.look("node-lost")
    expect(witness.get_by_role("log")).to_contain_text(f"Worker {dead} is down")
    expect(witness.get_by_role("log")).to_contain_text("elected")
    witness.close()
    c.addr = c.health.locator("a").first.inner_text()
    c.health.locator("a").first.click()
    expect(c.health).to_contain_text("1 worker down, 1 coordinator silent")
    expect(c.health).to_contain_text("It would not survive the loss of a single node")
    replacement = f"quoring replace {busiest['addr']} --server https://{c.addr}"
    expect(c.card("Findings").locator("code", has_text="replace")).to_have_text(replacement)
    expect(c.card("Findings")).to_contain_text("would stop the coordinators")
    expect(c.card("Findings")).to_contain_text(f"Worker {dead} at {busiest['addr']} is down")
    c.look("worker-down")

    # A page that is opened without a majority names the cause, too.
    silent = next(node for node in c.nodes if node["addr"] not in (c.addr, busiest["addr"]))
    os.kill(silent["pid"], signal.SIGSTOP)
    try:
        c.page.reload()
        expect(c.health).to_contain_text("no majority")
        expect(c.card("Findings")).to_contain_text(f"{silent['addr']} does not answer")
        expect(c.card("Activity")).to_contain_text(f"Worker {dead} is down")
        c.look("no-majority")
    finally:
        os.kill(silent["pid"], signal.SIGCONT)
    expect(c.health).to_contain_text("Every shard serves")
    c.go("nodes")
    c.page.get_by_role("switch").click()
    for role in ["Workers", "Coordinators"]:
        c.card(role).locator("tr", has_text=busiest["addr"]).get_by_text("Remove…").click()
        apply(c)
        expect(c.card(role).locator("tbody tr")).to_have_count(3)


@step
def a_thousand_shards_change_and_nothing_moves_under_the_focus(c):
    cluster = c.call("GET", "/cluster")
    starts = [f"{(n << 64) // 1000:016x}" for n in range(1000)]
    cluster["shards"] = [
        {**cluster["shards"][n % 4], "id": n + 1, "start": start, "end": starts[(n + 1) % 1000],
         "reads_per_second": n, "writes_per_second": 0}
        for n, start in enumerate(starts)
    ]
    cluster["index"] = [{"shard": 17, "state": "building", "cells_done": 4096}]
    c.page.route("**/cluster", lambda route: route.fulfill(json=cluster))
    diagnosis = c.call("GET", "/cluster/diagnosis")
    diagnosis["nodes"] = [{**diagnosis["nodes"][0], "node": n, "worker": f"w{n}"} for n in range(100)]
    cluster["workers"] += [{**cluster["workers"][0], "id": f"w{n}"} for n in range(97)]
    c.page.route("**/cluster/diagnosis", lambda route: route.fulfill(json=diagnosis))
    c.go("nodes")
    expect(c.card("Machines").locator("tbody tr")).to_have_count(100)
    c.go("overview")
    expect(c.page.locator(".ring .leader")).to_have_count(1000)
    c.look("thousand")
    c.page.keyboard.press("2")
    expect(c.card("Shards")).to_contain_text("Page 1 of 20")
    split = c.button("Split shard 998")
    split.focus()
    place = split.bounding_box()
    cluster["shards"][997]["reads_per_second"] = 123_400
    expect(c.card("Shards")).to_contain_text("123.4K")
    expect(split).to_be_focused()
    assert split.bounding_box() == place
    c.page.keyboard.type("/17")
    expect(c.card("Shards").locator("td:first-child")).to_have_text(["17"])
    expect(c.card("Shards")).to_contain_text("indexing 4.1K")
    c.look("indexing")
    c.page.unroute("**/cluster")
    c.page.unroute("**/cluster/diagnosis")


@step
def a_token_signs_in_and_its_rights_hold(c):
    def sign_in(secret):
        c.fill("Token", secret)
        c.press("Sign in")

    root = c.call("POST", "/auth/enable")["secret"]
    expect(c.button("Sign in")).to_be_visible()
    assert c.call("GET", "/", status=401)["status"] == 401
    refusal = c.page.goto(f"https://{c.addr}/")
    assert refusal.status == 401 and "127.0.0.1" not in refusal.text()
    sign_in("wrong")
    expect(c.page.get_by_role("alert")).to_contain_text("token")
    c.look("sign-in")
    sign_in(root)
    expect(c.card("Ring")).to_be_visible()
    expect(c.page.get_by_role("switch")).not_to_be_checked()
    c.page.get_by_role("switch").click()

    def issued(action, name):
        c.press(action)
        secret = c.page.get_by_label(f"Secret of {name}").input_value()
        c.finish("Close")
        return secret

    def create(name, group, rights):
        c.press("Create…")
        c.fill("Name", name)
        c.fill("Table", "shop")
        for right in rights:
            c.page.get_by_role("group", name=group).get_by_label(right).check()
        return issued("Create", name)

    c.go("tokens")
    observer = create("observer", "Cluster permissions", ["read"])
    rotated, gone = (create(name, "Data permissions", ["read", "list"]) for name in ["reader", "gone"])
    c.press("Rotate reader")
    c.fill("Grace", "0")
    c.look("rotate")
    reader = issued("Rotate", "reader")
    c.press("Revoke gone")
    c.finish("Revoke")
    expect(c.card("Tokens").locator("tbody strong")).to_have_text(["observer", "reader", "root"])
    c.look("tokens")
    c.press("Revoke root")
    expect(c.page.get_by_role("dialog")).to_contain_text("No other token has all permissions")
    c.finish("Close")
    for c.secret in [rotated, gone]:
        c.call("GET", "/auth/self", status=401)
    c.press("Sign out")

    c.secret = root
    sign_in(observer)
    views = c.page.get_by_role("navigation", name="Views").locator("a")
    expect(views).to_have_text(["Overview", "Shards", "Nodes", "Backups", "Keyspaces"])
    for view in ["Shards", "Nodes", "Backups"]:
        views.get_by_text(view).click()
        expect(c.card("Workers" if view == "Nodes" else view).locator("tbody tr").first).to_be_visible()
        expect(c.page.locator("button", has_text="…")).to_have_count(0)
    c.press("Sign out")
    sign_in(reader)
    expect(views).to_have_text(["Data", "Leases"])
    c.go("data")
    expect(c.card("Tables").locator("a")).to_have_text(["shop"])
    c.go("data", table="shop", row="order-17", column="note")
    expect(c.page.locator(".liveness")).to_have_text("Live")
    c.call("PUT", "/data/shop/order-17/note", "for the reader")
    expect(c.value).to_have_text("for the reader")
    expect(c.page.get_by_role("switch").or_(c.card("Cell").locator("button", has_text="…"))).to_have_count(0)
    c.call("DELETE", "/auth/tokens/reader")
    # The revocation takes a moment to reach this node.
    reload = "buttons => buttons.forEach(button => button.click())"
    c.eventually(lambda: c.button("Reload").evaluate_all(reload) or c.button("Sign in").is_visible())
    assert c.page.evaluate("sessionStorage.length") == 0


@step
def a_plain_event_source_outlasts_a_refusal(c):
    rights = [{"table": "kv", "can": ["read", "list"]}]
    secret = c.call("POST", "/auth/tokens", {"name": "page", "rights": rights})["secret"]
    c.call("PUT", "/auth/tokens/page/limits", {"requests_per_second": 1})
    page = c.browser.new_context(extra_http_headers={"Authorization": f"Bearer {secret}"}).new_page()
    page.goto(f"https://{c.addr}/healthz")
    poll = """() => fetch("/watch/kv?key=late").then((answer) => answer.json())"""
    c.eventually(lambda: page.evaluate(poll).get("status") == 429)
    polls = []
    c.eventually(lambda: polls.append(page.evaluate(poll)) or "position" in polls[-1])
    c.call("PUT", "/kv/late", "here")
    # Of several streams at once, the rate refuses most.
    page.evaluate("""(after) => {
        window.seen = [];
        for (let count = 0; count < 4; count++) {
            const source = new EventSource(`/watch/kv?key=late&progress=1s&after=${after}`);
            for (const name of ["problem", "put", "progress"]) source.addEventListener(name, () => seen.push(name));
        }
    }""", polls[-1]["position"])
    c.eventually(lambda: page.evaluate("seen").count("put") == 4 and "progress" in page.evaluate("seen"))
    assert "problem" in page.evaluate("seen")
    page.close()


@step
def the_javascript_client_works_in_a_browser(c):
    rights = [{"table": "*", "can": ["read", "write", "list"]}]
    secret = c.call("POST", "/auth/tokens", {"name": "script", "rights": rights})["secret"]
    page = c.browser.new_page()
    page.goto(f"https://{c.addr}/healthz")
    seen = page.evaluate("""async (token) => {
        const { connect, ops } = await import("/console/client/index.js");
        const db = connect(undefined, { token, timeout: "60s" });
        const mirror = await db.mirror("script/").ready();
        await db.register("script/..", "é");
        await db.lock("script", (held) => held.txn(ops.add("script/n", 2n ** 62n + 1n)));
        for await (const copy of mirror.changes()) if (copy.size === 2) break;
        await db.close();
        return [...mirror].map(([key, { text }]) => [key, text]);
    }""", secret)
    assert seen == [["script/..", "é"], ["script/n", str(2**62 + 1)]], seen
    page.close()


def run(console, steps):
    for one in steps:
        began = time.monotonic()
        try:
            one(console)
            assert console.errors == []
        except Exception:
            print(console.errors, console.page.inner_text("body")[-3000:], sep="\n")
            raise
        print(f"{time.monotonic() - began:4.1f} s  {one.__name__}", flush=True)


if __name__ == "__main__":
    with sync_playwright() as playwright:
        run(Console(launch(playwright), sys.argv[1]), STEPS)
