"""A tour of all calls. It asserts what it shows, and removes what it has written. `QUORING_SERVER` names the nodes."""

import contextlib
import uuid

from quoring import BatchFailed, Client, Conflict, Json, Locked, LockLost, Refused, ops


def keys(db: Client, own: str) -> None:
    # A key holds bytes, and each write gives it a higher version.
    version = db.put(f"{own}/port", "8080")
    newer = db.update(f"{own}/port", "8081", version=version)
    try:
        db.update(f"{own}/port", "8082", version=version)
        raise AssertionError("the condition has held twice")
    except Conflict as conflict:
        assert conflict.version == newer
    assert db.get(f"{own}/nothing") is None

    db.create(f"{own}/db/pool", Json({"size": 4}), ttl=3600)
    db.merge(f"{own}/db/pool", {"idle": 1})
    assert db.touch(f"{own}/db/pool", None)
    pool = db.get(f"{own}/db/pool")
    assert pool and pool.json() == {"size": 4, "idle": 1} and pool.expires_at is None

    # Lists fetch their own pages.
    assert [entry.key for entry in db.list(f"{own}/")] == [f"{own}/db/pool", f"{own}/port"]
    assert list(db.keys(f"{own}/", delimiter="/")) == [f"{own}/db/", f"{own}/port"]
    assert db.message("GET", f"{own}/port")["value"] == "8081"

    # Any replica may answer a session, if it has all that the session has written and read.
    session = db.session()
    session.append(f"{own}/log", "paid")
    log = db.session(session.session_token).get(f"{own}/log")
    assert log and log.text == "paid"
    assert db.delete(f"{own}/log") and not db.delete(f"{own}/log")
    assert db.delete_range(f"{own}/").deleted == 2


def tables(db: Client, own: str) -> None:
    # The columns of a row change together.
    db.write_row(own, "ann", {"name": "Ann", "photo": b"\xff\xd8\xff"})
    row = db.row(own, "ann")
    assert row and row["photo"].value == b"\xff\xd8\xff"
    assert db.delete((own, "ann", "photo")) and db.get((own, "ann", "photo")) is None

    # A transaction changes any rows together, or none of them.
    ann, bob = (own, "ann", "balance"), (own, "bob", "balance")
    db.put(bob, "0")
    assert db.add(ann, 50) == 50
    withdrawal = ops.add(ann, -30, min=0)
    results = db.txn(ops.if_absent((own, "ann", "frozen")), withdrawal, ops.add(bob, 30))
    assert [result and result.number for result in results] == [20, 30]
    try:
        db.txn(withdrawal, ops.add(bob, 30))
        raise AssertionError("Ann has paid with money that she lacks")
    except Refused as refusal:
        assert refusal.failed is withdrawal

    # In a batch, each row succeeds or fails on its own.
    try:
        db.batch(ops.put((own, "eve", "name"), "Eve"), ops.put(bob, "0", version=0))
        raise AssertionError("Bob's balance was created twice")
    except BatchFailed as failure:
        assert isinstance(failure.results[1], Conflict)
    assert [row.name for row in db.rows(own)] == ["ann", "bob", "eve"] and own in db.tables()
    assert db.delete_row(own, "eve") and db.count(table=own) == 2
    assert db.delete_range(table=own, all=True).deleted == 2


def coordination(db: Client, own: str) -> None:
    # A watch shows each change once, whichever nodes fail. A key of a lease goes when that lease ends.
    with db.watch(f"{own}/") as watch:
        with db.lease(ttl=60) as lease:
            db.put(f"{own}/a", "1", lease=lease.id)
            info = db.lease_info(lease.id)
            assert info and info.cells == [("kv", f"{own}/a", "value")] and db.renew_lease(lease.id, 60)
            assert lease.id in [listed.id for listed in db.leases()]
        changes = (event.kind for event in watch if event.key)
        assert (next(changes), next(changes)) == ("put", "delete")

    # A mirror is a local copy, and a registration keeps its key in place.
    with db.mirror(f"{own}/") as services, db.register(f"{own}/web", "10.0.0.7:80", ttl=60):
        assert any(f"{own}/web" in copy for copy in services.changes())
        assert services[f"{own}/web"].text == "10.0.0.7:80"

    # A lock has one holder, and its transactions are fenced.
    with contextlib.suppress(LockLost), db.lock(own, value="10.0.0.7:80", ttl=60) as held:
        held.txn(ops.put(f"{own}/author", "ann"))
        assert [holder.token for holder in db.locks(own)] == [held.token]
        with contextlib.suppress(Locked), db.lock(own, wait=0):
            raise AssertionError("the lock has two holders")
        holder = next(db.observe(own))
        assert holder and holder.value == "10.0.0.7:80" and db.break_lock(own, holder.token)
        held.txn(ops.put(f"{own}/author", "nobody"))
        raise AssertionError("a write has passed its fence")
    (author, _) = db.campaign(own, lambda held: held.txn(ops.get(f"{own}/author"), ops.delete(f"{own}/author")))
    assert author and author.text == "ann"


with Client(timeout=30) as client:
    assert client.nodes()
    for part in keys, tables, coordination:
        part(client, f"tour-{uuid.uuid4().hex}")
print("The tour has ended well.")
