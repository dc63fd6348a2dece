//! The operations of leases and locks on single rows, and the search for leases that have ended.

use quoring_api::{
    command::{
        Action, Condition, Names, OpResult, Proposal, Query, QueryResult, RowOp, RowSet, Timestamp, Write,
        WriteResult,
    },
    lease::{
        LEASE_TABLE, LeaseOp, LeaseResult, LockState, MAX_LEASE_MEMBERS, MAX_LOCK_WAITERS, Member, Ownership,
    },
    transaction::{MAX_TXN_ITEMS, Step, TxnId},
};

use super::{layout::*, *};
use crate::{
    fixed_bytes::check,
    shard::{
        cell, keys,
        tests::ring::{Ring, op, position, put},
    },
};

fn lease_op(lease_op: LeaseOp) -> RowOp {
    op(LEASE_TABLE, Action::Lease(Box::new(lease_op)))
}

/// Returns the result of one operation, or the rejection of its write.
fn apply(ring: &mut Ring, row: &str, op: LeaseOp) -> Result<LeaseResult, WriteResult> {
    match ring.write(row, vec![lease_op(op)]).unwrap() {
        WriteResult::Applied { mut results, .. } => match results.remove(0) {
            OpResult::Lease(result) => Ok(result),
            other => panic!("{other:?}"),
        },
        rejected => Err(rejected),
    }
}

fn contend(lease: &str, may_wait: bool) -> LeaseOp {
    LeaseOp::Contend { lease: lease.into(), text: format!("of {lease}"), may_wait }
}

fn lock(ring: &mut Ring, lease: &str) -> Option<LockState> {
    let QueryResult::Lock(lock) =
        ring.of("l").ask(&Query::Lock { row: "l".into(), lease: Some(lease.into()) })
    else {
        panic!()
    };
    lock
}

fn cells(ring: &Ring) -> usize {
    ring.replicas[0].keys.keys().filter(|key| keys::read_cell(key).is_ok()).count()
}

fn member(n: u64) -> Member {
    Member::Lock(n.to_string())
}

#[test]
fn a_lock_passes_on_in_order_and_its_tokens_rise() {
    let mut ring = Ring::new();
    let mut apply = |op| apply(&mut ring, "l", op);
    assert_eq!(apply(contend("a", false)), Ok(LeaseResult::Granted(1)));
    assert!(matches!(apply(contend("b", false)), Err(WriteResult::Failed { .. })));
    for (lease, ahead) in [("b", 1), ("c", 2), ("d", 3), ("b", 1)] {
        assert_eq!(apply(contend(lease, true)), Ok(LeaseResult::Queued(ahead)));
    }
    assert_eq!(apply(contend("a", true)), Ok(LeaseResult::Granted(1)));
    assert_eq!(apply(LeaseOp::Leave("c".into())), Ok(LeaseResult::Left(Some("c".into()))));
    assert_eq!(apply(LeaseOp::Leave("c".into())), Ok(LeaseResult::Left(None)));
    assert_eq!(apply(LeaseOp::CheckLeft("c".into())), Ok(LeaseResult::Done));
    assert!(apply(LeaseOp::CheckLeft("a".into())).is_err() && apply(LeaseOp::CheckLeft("d".into())).is_err());
    assert_eq!(apply(LeaseOp::Evict(2)), Ok(LeaseResult::Left(None)));
    assert_eq!(apply(LeaseOp::Evict(1)), Ok(LeaseResult::Left(Some("a".into()))));
    // The token is that of the grant, and not of the place: a restore may bring a place back.
    let state = LockState { holder: "b".into(), token: 6, text: "of b".into(), waiting: 1, ahead: Some(1) };
    assert_eq!(lock(&mut ring, "d"), Some(state));
    for lease in ["b", "d"] {
        self::apply(&mut ring, "l", LeaseOp::Leave(lease.into())).unwrap();
    }
    assert_eq!((lock(&mut ring, "d"), cells(&ring)), (None, 0));
}

#[test]
fn a_queue_and_a_lease_are_bounded() {
    let mut ring = Ring::new();
    for n in 0..=MAX_LOCK_WAITERS {
        apply(&mut ring, "l", contend(&n.to_string(), true)).unwrap();
    }
    assert!(
        matches!(apply(&mut ring, "l", contend("late", true)), Err(WriteResult::Refused { why, .. }) if why.is_too_large())
    );
    assert_eq!(apply(&mut ring, "l", contend("7", true)), Ok(LeaseResult::Queued(7)));

    ring.write("r", (0..MAX_LEASE_MEMBERS).map(|n| lease_op(LeaseOp::Enrol(member(n)))).collect());
    let mut enrol = |n| apply(&mut ring, "r", LeaseOp::Enrol(member(n)));
    assert!(enrol(0).is_ok() && matches!(enrol(MAX_LEASE_MEMBERS), Err(WriteResult::Refused { .. })));
    apply(&mut ring, "r", LeaseOp::Dismiss(member(0))).unwrap();
    apply(&mut ring, "r", LeaseOp::Enrol(member(MAX_LEASE_MEMBERS))).unwrap();
}

#[test]
fn a_lease_removes_only_the_version_that_it_owns() {
    let owned = |lease: &str| Ownership { lease: lease.into(), table: "t".into(), column: "c".into() };
    let plain = || vec![op("t", put("c", "v", None))];
    let leased = |lease| [plain(), vec![lease_op(LeaseOp::Own(owned(lease)))]].concat();
    let touch = vec![op("t", Action::Touch { column: "c".into(), ttl_ms: Some(9_000) })];
    // After the end of lease a: the cell, and a marker.
    for (later, left) in
        [(None, 0), (Some(touch), 0), (Some(leased("a")), 0), (Some(plain()), 1), (Some(leased("b")), 2)]
    {
        let mut ring = Ring::new();
        [leased("a")].into_iter().chain(later).for_each(|ops| drop(ring.write("r", ops)));
        apply(&mut ring, "r", LeaseOp::Disown(owned("a"))).unwrap();
        assert_eq!(cells(&ring), left);
    }
}

#[test]
fn the_search_finds_the_members_of_ended_leases() {
    let mut ring = Ring::new();
    let start = ring.now;
    for (id, ttl_ms, members) in
        [("long", 9_000, 99), ("short", 1_000, MAX_TXN_ITEMS as u64 + 1), ("empty", 1_000, 0)]
    {
        let enrol = (0..members).map(|n| lease_op(LeaseOp::Enrol(member(n))));
        ring.write(
            &lease_row(id),
            [op(LEASE_TABLE, put(LIFE, "", Some(ttl_ms)))].into_iter().chain(enrol).collect(),
        );
    }
    let search = |ring: &Ring, at| {
        let found =
            ended(&ring.replicas[0].keys, ring.replicas[0].shard, Timestamp(start + at), Vec::new()).unwrap();
        (
            found.leases.into_iter().map(|lease| (lease.id, lease.members.len())).collect(),
            found.due_at.0 - start,
        )
    };
    assert_eq!(search(&ring, 999), (vec![], 1_000));
    assert_eq!(search(&ring, 1_000), (vec![("short".to_owned(), MAX_TXN_ITEMS)], 9_000));
    ring.pass(4_000);
    assert_eq!(
        search(&ring, 4_000),
        (vec![("short".to_owned(), MAX_TXN_ITEMS)], 9_000),
        "without its life, too"
    );

    let life = keys::cell(LEASE_TABLE, position("lease/long"), "lease/long", LIFE);
    assert_eq!(ends_at(&life, Some(&ring.replicas[0].keys[&life])), Some(Timestamp(start + 9_000)));
    assert_eq!(
        (ends_at(&life, None), ends_at(&keys::cell("t", position("r"), "r", LIFE), None)),
        (Some(Timestamp(0)), None)
    );
}

#[test]
fn the_table_of_leases_is_hidden_and_has_fixed_cells() {
    let mut ring = Ring::new();
    let owned = Ownership { lease: "a".into(), table: "t".into(), column: "c".into() };
    for op in [contend("a", true), contend("b", true), LeaseOp::Enrol(member(7)), LeaseOp::Own(owned)] {
        apply(&mut ring, "r", op).unwrap();
    }
    let replica = &ring.replicas[0];
    let stored =
        replica.keys.iter().filter_map(|(key, value)| Some((keys::read_cell(key).ok()?.column, value)));
    let expected = [
        ("h", "'a'"),
        ("mc75f655b68c35c04e8f3d6fd2b5d4679", "01 01 '7'"),
        ("n", "01"),
        ("qb", "'of' 20 'b'"),
        ("t", "'of' 20 'a'"),
        ("v1:tc", "'a'"),
        ("w", "01 01 'b'"),
    ];
    assert_eq!(cells(&ring), expected.len());
    for ((column, value), (name, bytes)) in stored.zip(expected) {
        assert_eq!(column, name);
        check(cell::read(value).unwrap().1, bytes);
    }
    assert_eq!(replica.ask(&Query::Tables { after: None, limit: 9 }), QueryResult::Tables(Vec::new()));
    let usage = replica
        .ask(&Query::Usage { rows: vec![RowSet::all(Names::Prefix(String::new()))], from: Vec::new() });
    assert!(matches!(usage, QueryResult::Usage(usage) if usage.bytes == 0));
}

/// Locks the row of a lease, as a write with that lease does.
fn lock_row(ring: &mut Ring, row: &str, condition: Condition) -> Proposal {
    let check = RowOp { condition, ..op(LEASE_TABLE, Action::Check { column: LIFE.into(), value: None }) };
    let (id, rows) = (TxnId { home: position("home"), stamp: 1, nonce: 0 }, vec![row.to_owned()]);
    let writes = vec![Write { row: row.into(), ops: vec![check] }];
    ring.propose(row, Proposal::Step(Step::Prepare { id, writes, age_ms: None }));
    Proposal::Step(Step::Resolve { id, rows, is_committed: true })
}

/// Returns whether a renewal finds its lease; `None` if it has to wait.
fn renew(ring: &mut Ring) -> Option<bool> {
    let result =
        ring.write("r", vec![op(LEASE_TABLE, Action::Touch { column: LIFE.into(), ttl_ms: Some(3_000) })])?;
    Some(matches!(result, WriteResult::Applied { results, .. } if results != [OpResult::Touched(None)]))
}

#[test]
fn a_renewal_passes_a_transaction_that_has_seen_its_lease_alive() {
    let mut ring = Ring::new();
    ring.write("r", vec![op(LEASE_TABLE, put(LIFE, "", Some(3_000)))]);
    let resolve = lock_row(&mut ring, "r", Condition::Exists);
    for ms in [2_000, 2_000, 9_000] {
        ring.pass(ms);
        assert_eq!(renew(&mut ring), Some(true));
    }
    assert_eq!(ring.write("r", vec![op(LEASE_TABLE, Action::Delete { column: LIFE.into() })]), None);
    ring.propose("r", resolve);
    assert_eq!(renew(&mut ring), Some(true));

    ring.now += 3_000;
    let resolve = lock_row(&mut ring, "r", Condition::Absent);
    assert_eq!(renew(&mut ring), None);
    ring.propose("r", resolve);
    assert_eq!(renew(&mut ring), Some(false));
}

#[test]
fn a_lease_does_not_end_while_its_row_is_locked() {
    let (mut ring, row) = (Ring::new(), lease_row("a"));
    ring.write(&row, vec![op(LEASE_TABLE, put(LIFE, "", Some(3_000))), lease_op(LeaseOp::Enrol(member(1)))]);
    let resolve = lock_row(&mut ring, &row, Condition::Exists);
    ring.pass(9_000);
    let search = |ring: &Ring| {
        ended(&ring.replicas[0].keys, ring.replicas[0].shard, Timestamp(ring.now), Vec::new()).unwrap()
    };
    assert!(search(&ring).leases.is_empty() && search(&ring).due_at.0 <= ring.now);
    ring.propose(&row, resolve);
    assert_eq!(search(&ring).leases.len(), 1);
}

#[test]
fn setting_back_the_time_revives_no_lease_that_has_lost_a_member() {
    let mut ring = Ring::new();
    ring.write("r", vec![op(LEASE_TABLE, put(LIFE, "", Some(3_000))), lease_op(LeaseOp::Enrol(member(1)))]);
    ring.now += 120_000;
    apply(&mut ring, "r", LeaseOp::Dismiss(member(1))).unwrap();
    ring.now -= 120_000;
    ring.propose_everywhere(&Proposal::ResetTime);
    assert_eq!(renew(&mut ring), Some(false));
}
