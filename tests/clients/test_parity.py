"""Compares the calls and options of the three clients, as their sources declare them.

A new call or option goes into all clients, or into `DIFFERENCES` with its reason. Python's names are the common ones.
"""

import re
import unittest
from collections import defaultdict
from fnmatch import fnmatchcase

import surfaces

JAVASCRIPT_CALLS = {"mirror.ready": "mirror.wait_ready", "ops.keys": "ops.list", "ops.rows": "ops.list"}
JAVASCRIPT_WORDS = {"db.transact": {"work": "function"}, "lock.transact": {"work": "function"}}

RUST_FILES_LEFT_OUT = ["cluster.rs", "copying.rs", "operation.rs", "target.rs", "tokens.rs", "unleased.rs"]
"""They serve the command line. The other clients are for applications, and administer no cluster."""

RUST_OWNERS = {
    "Client": "db",
    "Session": "db",
    "Tx": "tx",
    "BatchOp": "ops",
    "Transaction": "ops",
    "LockGuard": "lock",
    "KeptLease": "lease",
    "Registration": "registration",
    "Watch": "watch",
    "Mirror": "mirror",
}

RUST_CALLS = {
    "Client::batch_with_key": "db.batch",
    "Client::builder": "connect+Builder",
    "Client::columns": "db.page_of_columns",
    "Client::count_keys": "db.count",
    "Client::count_rows": "db.count",
    "Client::delete_keys": "db.delete_range",
    "Client::delete_rows": "db.delete_range",
    "Client::describe_lease": "db.lease_info",
    "Client::discover": "connect+discover",
    "Client::from_env": "connect",
    "Client::get_stale": "db.stale",
    "Client::keep_lease": "db.lease",
    "Client::keys": "db.page_of_keys",
    "Client::list_columns": "db.row+Scan",
    "Client::list_keys": "db.list db.keys",
    "Client::list_leases": "db.leases+Scan",
    "Client::list_locks": "db.locks+Scan",
    "Client::list_rows": "db.rows db.keys",
    "Client::list_tables": "db.tables+Scan",
    "Client::new": "connect",
    "Client::put_keeping_ttl": "db.put+keep_ttl db.update+keep_ttl",
    "Client::put_leased": "db.put db.create db.update",
    "Client::put_until": "db.put db.create db.update",
    "Client::put_with": "db.put db.create db.update",
    "Client::resume_session": "db.session",
    "Client::rows": "db.page_of_rows",
    "Client::show_lease": "db.lease_info",
    "Client::show_lock": "db.holder",
    "Client::straight_to_leaders": "connect",
    "Client::transact": "db.txn",
    "Client::transact_with": "db.transact",
    "Client::try_lock": "db.lock+wait",
    "Client::update": "db.put_if_exists",
    "Client::with_consistency": "db.stale",
    "Client::with_rotating_token": "connect",
    "Client::with_timeout": "db.transact lock.transact",
    "Client::with_token": "connect",
    "Session::token": "db.session_token",
    "Tx::list_keys": "tx.list tx.keys",
    "Tx::list_rows": "tx.rows tx.keys",
    "BatchOp::list_keys": "ops.list",
    "BatchOp::list_rows": "ops.list",
    "BatchOp::row_without_values": "ops.row+values",
    "Transaction::idempotency_key": "db.txn+idempotency_key lock.txn+idempotency_key",
    "Transaction::if_held": "lock.txn",
    "Transaction::if_keys": "ops.if_digest ops.if_empty ops.if_not_empty",
    "Transaction::if_row": "ops.if_row_digest ops.if_row_exists ops.if_row_absent",
    "Transaction::if_rows": "ops.if_digest ops.if_empty ops.if_not_empty",
    "Transaction::new": "db.txn",
    "Transaction::then": "db.txn",
    "LockGuard::transact": "lock.txn",
    "LockGuard::transact_with": "lock.transact",
    "LockGuard::lost": "lock.wait_lost",
    "KeptLease::is_lost": "lease.lost",
    "KeptLease::lost": "lease.wait_lost",
    "Registration::is_registered": "registration.registered",
    "Mirror::changed": "mirror.changes",
    "Mirror::failure": "mirror.error",
    "Mirror::ready": "mirror.wait_ready",
    "Mirror::snapshot": "mirror.copy",
}
"""The calls that a method serves, unless its name says so apart from `_with` or `_if`.

A `+` adds an option that the method stands for, or a type whose setters apply to its result.
"""

RUST_OPTIONS = "BatchOp Bounds Builder ListOptions Names PutOptions Scan TxPutOptions WatchOptions".split()
"""Each of these types serves several calls, so it may have an option that only some of them accept."""

RUST_WORDS = {
    "*": {
        "at_least": "start",
        "below": "end",
        "bytes": "value",
        "condition": "version digest exists",
        "if_absent": "version",
        "if_row": "digest exists",
        "if_version": "version",
        "keep_lease": "lease",
        "known": "version",
        "only": "version",
        "order": "reverse",
        "permanent": "keep",
        "text": "value",
        "total": "limit",
        "ttl_ms": "ttl",
    },
    "Builder": {"ca_file": "ca", "client_certificate": "cert key"},
    "ListOptions": {"limit": "page_size"},
    "WatchOptions": {"row": "key"},
    "connect": {"options": "timeout", "source": "token"},
    "db.batch": {"ops": "operations"},
    "db.lease_info": {"id": "lease"},
    "db.message": {"message": "kind value"},
    "db.renew_lease": {"id": "lease"},
    "db.revoke_lease": {"id": "lease"},
    "db.stale": {"consistency": "max_age", "key": ""},
    "db.txn": {"key": "", "operation": "items", "transaction": "items"},
    "db.wait_for": {"wait": "timeout"},
    "lock.txn": {"guard": "", "key": "", "transaction": "items"},
    "ops.if_digest": {"condition": "digest"},
    "ops.if_empty": {"condition": ""},
    "ops.if_not_empty": {"condition": ""},
    "ops.if_row_absent": {"condition": ""},
    "ops.if_row_digest": {"condition": "digest"},
    "ops.if_row_exists": {"condition": ""},
}
"""The common words for a parameter or a setter: everywhere, in one type, or in one call."""

PYTHON, JAVASCRIPT, RUST = "python", "javascript", "rust"

DIFFERENCES = {
    (PYTHON,): {
        "db.campaign(stop) *.wait_lost(timeout) mirror.wait_ready(timeout)": "A blocked thread cannot be cancelled.",
        "mirror.items mirror.get(default)": "A mirror is a `Mapping`.",
    },
    (JAVASCRIPT,): {
        "*(signal)": "Python and Rust cancel a call through its task or its future.",
        "lease.signal lock.signal": "It takes the place of `wait_lost`.",
        "connect(fetch)": "Only JavaScript has a standard interface for the transport.",
        "connect(on_warning) db.watch(on_interrupt)": "JavaScript has no standard logger.",
        "db.lock(work) watch.ready": "Python has `with`. Rust has a guard, and the event `Synced`.",
        "db.add(keep_ttl) db.append(keep_ttl) db.create(keep_ttl) db.merge(keep_ttl)": (
            "These calls only share the type of `put`. An update always keeps the TTL, and a new cell has none."
        ),
        "mirror.has mirror.size": "A mirror resembles a `Map`. Python has `in` and `len`, and Rust asks a snapshot.",
    },
    (RUST,): {
        "db.page_of_* db.scan_keys db.scan_rows ListOptions::cursor ListOptions::limit": (
            "They expose the API's cursors and its ring order, for tools. Applications page by `after`."
        ),
        "db.at db.each_server db.send db.server db.servers db.to db.transact_json db.poll_changes": (
            "Tools address single nodes, and send the API's requests one by one."
        ),
        "db.acquire_lock db.observe_lock db.release_lock db.until_lock_released db.wait_for_lock": (
            "These are the single requests behind `lock` and `observe`, for tools that manage their own leases."
        ),
        "lease.expiring lease.recover": "`quoring lock` stops its program in time, and waits through an outage.",
        "Builder::attempt_timeout Builder::connect_timeout db.with_failover_window db.with_retries": (
            "They tune the attempts of a call, which the other clients derive from `timeout`."
        ),
        "Builder::system_authorities": "The other clients trust the system's authorities unless they get `ca`.",
        "WatchOptions::progress": "It takes the place of `heartbeat`, for each watch.",
        "db.put_if_exists": "Rust has released it as `update`. The others use a transaction with `if_exists`.",
        "watch.next": "The others have their language's protocol for iterators.",
    },
    (PYTHON, JAVASCRIPT): {
        "db.close mirror.close watch.close": "Rust closes what is dropped.",
        "connect(heartbeat)": "Rust has `WatchOptions::progress`.",
        "connect(max_value)": "Rust leaves the check of a value's size to the node.",
        "db.delete_range(all)": "Rust has `Names::all`.",
        "lock.lost": "Rust asks the lock's lease.",
        "mirror.keys mirror.values": "Rust asks a snapshot.",
        "ops.if_*(after) ops.if_*(reverse)": "Rust passes `ListOptions::names`, which applies both.",
        "db.add(lease) db.append(lease) db.merge(lease)": (
            "Rust's released `PutOptions` can gain no field. A transaction of one operation takes a lease."
        ),
        "db.delete(idempotency_key) db.delete_row(idempotency_key) db.touch(idempotency_key)": (
            "Rust's released calls take no options. `batch_with_key` applies the same operation."
        ),
        "db.write_row(idempotency_key)": "Rust's released call takes no options. A batch on one row is atomic, too.",
    },
    (PYTHON, RUST): {
        "lease.wait_lost lock.wait_lost": "JavaScript has a `signal`.",
        "db.wait_for(timeout)": "JavaScript has `AbortSignal.timeout`.",
        "tx.put(keep)": "JavaScript tells `ttl: null` from an absent `ttl`.",
    },
    (JAVASCRIPT, RUST): {
        "ops.add(keep_ttl) ops.append(keep_ttl) ops.merge(keep_ttl)": (
            "These calls only share the type of `put`. An update always keeps the TTL."
        ),
    },
}
"""For the clients that have them: calls and options that the others lack on purpose, and the reason."""


def javascript():
    declared, calls = surfaces.javascript(), defaultdict(set)
    for call, words in declared.items():
        calls[JAVASCRIPT_CALLS.get(call, call)] |= {JAVASCRIPT_WORDS.get(call, {}).get(word, word) for word in words}
    if "ops.keys" in declared:
        calls["ops.list"].add("values")
    return calls


def rust(others):
    """A setter of a shared type counts for the calls that have its option in `others`, or else as a call of its own."""
    types, calls, is_used = surfaces.rust(RUST_FILES_LEFT_OUT), defaultdict(set), defaultdict(bool)

    def common(word, place):
        return {*(RUST_WORDS["*"] | RUST_WORDS.get(place, {})).get(word, word).split()}

    def shared_among(written):
        return [kind for kind in RUST_OPTIONS if kind in (text.strip(" &") for text in written)]

    def setters(kinds):
        """Yields the name and the words of each setter or constructor, also of the types that those take."""
        for kind in kinds:
            for name, method in types[kind].items():
                if kind in RUST_OWNERS and not method.is_setter:
                    continue
                if inner := shared_among(method.parameters.values()):
                    yield from setters(inner)
                elif method.is_setter or method.parameters:
                    yield f"{kind}::{name}", common(name, kind)

    for kind, owner in RUST_OWNERS.items():
        for name, method in types[kind].items():
            if kind in RUST_OPTIONS and method.is_setter:
                continue
            for target in RUST_CALLS.get(f"{kind}::{name}", f"{owner}.{re.sub('_(with|if)$', '', name)}").split():
                call, *added = target.split("+")
                shared = shared_among([*method.parameters.values(), *added, kind])
                plain = [word for word, written in method.parameters.items() if not shared_among([written])]
                calls[call] |= {*added}.difference(shared).union(*(common(word, call) for word in plain))
                for setter, words in setters(shared):
                    calls[call] |= (wanted := words & others[call])
                    is_used[setter] |= bool(wanted)
    return calls | {setter: set() for setter in is_used if not is_used[setter]}


def differences(clients):
    """Returns the clients that have each call or option which another one lacks."""
    found = {}
    for call in sorted(set().union(*clients.values())):
        having = {name: calls[call] for name, calls in clients.items() if call in calls}
        if len(having) < len(clients):
            found[call] = tuple(having)
        for word in sorted(set().union(*having.values()) - set.intersection(*having.values())):
            found[f"{call}({word})"] = tuple(name for name, words in having.items() if word in words)
    return found


class Parity(unittest.TestCase):
    maxDiff = None

    def setUp(self):
        clients, others = {PYTHON: surfaces.python(), JAVASCRIPT: javascript()}, defaultdict(set)
        for call, words in [*clients[PYTHON].items(), *clients[JAVASCRIPT].items()]:
            others[call] |= words
        self.found = differences(clients | {RUST: rust(others)})
        self.listed = [(it, having) for having, reasons in DIFFERENCES.items() for it in " ".join(reasons).split()]

    def matches(self, pattern, clients):
        return {name for name, having in self.found.items() if having == clients and fnmatchcase(name, pattern)}

    def test_each_difference_has_a_reason(self):
        explained = set().union(*(self.matches(*entry) for entry in self.listed))
        unlisted = {name: having for name, having in self.found.items() if name not in explained}
        self.assertEqual(unlisted, {}, "only these clients have these calls or options")

    def test_no_entry_is_stale(self):
        self.assertEqual([entry for entry in self.listed if not self.matches(*entry)], [])
        methods = {f"{kind}::{name}" for kind, names in surfaces.rust(RUST_FILES_LEFT_OUT).items() for name in names}
        self.assertEqual(RUST_CALLS.keys() - methods, set())
        self.assertEqual(JAVASCRIPT_CALLS.keys() - surfaces.javascript().keys(), set())
