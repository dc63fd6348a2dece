//! The revised rules: pauses, leases that stay with their cells, and expiries that wait for nothing.

use proptest::prelude::*;
use quoring_api::{
    changes::{ChangeQuery, ChangeReply, END_OF_ROW, Scope},
    command::{Action, Proposal, Query, QueryResult, RowOp, Write},
    ids::{KeyRange, Position},
    lease::{KEPT_LEASE, LEASE_TABLE, LeaseOp, Ownership},
    transaction::{Step, TxnId},
    update::{Change, Update},
};

use super::ring::{Ring, op, position, put};
use crate::{
    additions::{AddedProposal, AnyProposal},
    shard::{
        last_version,
        leases::{LEASE_GRACE_MS, Pause, Resume, layout::LIFE, split_note},
    },
};

fn add(ring: &mut Ring, added: AddedProposal) {
    ring.replicas[0].apply_any(vec![AnyProposal::Added(added)], ring.now);
}

fn revised() -> Ring {
    let mut ring = Ring::new();
    add(&mut ring, AddedProposal::Revise);
    ring
}

fn outage(ring: &mut Ring, ms: u64, unproven_ms: u64) {
    ring.now += ms;
    add(ring, AddedProposal::Pause(Pause { id: ring.now, is_outage: true, unproven_ms }));
}

fn grant(ring: &mut Ring, id: &str, ttl_ms: u64) {
    ring.write(id, vec![op(LEASE_TABLE, put(LIFE, "", Some(ttl_ms)))]);
}

fn renew(ring: &mut Ring, id: &str, ttl_ms: u64) {
    ring.write(id, vec![op(LEASE_TABLE, Action::Touch { column: LIFE.into(), ttl_ms: Some(ttl_ms) })]);
}

/// Commits the time, and returns what is left of a lease.
fn left_ms(ring: &mut Ring, id: &str) -> Option<u64> {
    ring.propose(id, Proposal::Maintenance);
    match ring.of(id).ask(&Query::Cell { table: LEASE_TABLE.into(), row: id.into(), column: LIFE.into() }) {
        QueryResult::Cell(life) => Some(life.expires_at?.0 - ring.now),
        _ => None,
    }
}

#[test]
fn an_outage_gives_each_live_lease_one_grace() {
    let mut ring = revised();
    for (id, ttl_ms) in [("ended", 1_000), ("short", 10_000), ("long", 60_000), ("hour", 3_600_000)] {
        grant(&mut ring, id, ttl_ms);
    }
    ring.write("r", vec![op("t", put("c", "v", Some(10_000)))]);
    ring.pass(1_000);
    assert_eq!(left_ms(&mut ring, "ended"), None);
    outage(&mut ring, 99_000, 0);
    let all = |ring: &mut Ring| ["ended", "short", "long", "hour"].map(|id| left_ms(ring, id));
    assert_eq!(all(&mut ring), [None, Some(10_000), Some(LEASE_GRACE_MS), Some(3_500_000)]);
    assert_eq!(owner(&mut ring), None, "a plain TTL counts on");
    ring.now += 4_000;
    renew(&mut ring, "long", 12_000);
    outage(&mut ring, 50_000, 0);
    assert_eq!(all(&mut ring), [None, Some(6_000), Some(12_000), Some(3_446_000)]);
}

#[test]
fn a_refund_includes_the_time_of_its_own_work() {
    let mut ring = revised();
    (0..200).for_each(|id| grant(&mut ring, &id.to_string(), 60_000));
    ring.now += 5_000;
    add(&mut ring, AddedProposal::Resume(Resume::new(Pause::new(1, true, 0), u64::MAX)));
    assert_eq!(left_ms(&mut ring, "0"), Some(60_010));
}

#[test]
fn a_short_outage_rewrites_only_some_of_the_leases_that_have_long_to_live() {
    let (mut ring, ids) = (revised(), || (0..1_010).map(|id| id.to_string()));
    ids().for_each(|id| grant(&mut ring, &id, 600_000));
    ring.now += 5_000;
    add(&mut ring, AddedProposal::Resume(Resume::new(Pause::new(1, true, 0), u64::MAX)));
    assert_eq!(ids().filter(|id| left_ms(&mut ring, id) == Some(595_000)).count(), 10);
}

#[test]
fn time_that_is_unproven_does_not_count_and_a_pause_counts_once() {
    let mut ring = revised();
    grant(&mut ring, "a", 25_000);
    outage(&mut ring, 29_000, 120_000);
    let left = left_ms(&mut ring, "a").unwrap();
    assert!((25_000..26_000).contains(&left), "{left}");
    outage(&mut ring, 0, 120_000);
    assert_eq!(left_ms(&mut ring, "a"), Some(left));
}

proptest! {
    /// From cluster version 11, a lease lasts for its TTL of served time, and for at most one grace more.
    #[test]
    fn a_lease_gets_back_exactly_the_time_that_was_not_served(
        ttl_ms in 1_000..90_000_u64,
        steps in prop::collection::vec((1..6_000_u64, 1..30_000_u64, any::<bool>()), 1..40),
    ) {
        let (mut ring, mut left, mut grace_ms) = (revised(), ttl_ms, ttl_ms.min(LEASE_GRACE_MS));
        grant(&mut ring, "a", ttl_ms);
        for (serves_ms, down_ms, is_election) in steps {
            (ring.now, left) = (ring.now + serves_ms, left.saturating_sub(serves_ms));
            prop_assert_eq!(left_ms(&mut ring, "a").unwrap_or(0), left);
            ring.now += down_ms;
            let unserved_ms = if is_election { u64::MAX } else { down_ms };
            let resume = Resume::new(Pause::new(ring.now, true, 0), unserved_ms);
            add(&mut ring, AddedProposal::Resume(resume));
            if (1..grace_ms).contains(&left) {
                left = std::mem::take(&mut grace_ms);
            }
        }
    }

    /// A model of one lease without renewals: each step serves for a while, and then has an outage.
    #[test]
    fn a_dead_lease_ends_for_good_and_never_early(
        ttl_ms in 1_000..40_000_u64,
        steps in prop::collection::vec((1..6_000_u64, 1..30_000_u64), 1..40),
    ) {
        let (mut ring, mut served_ms, mut has_ended) = (revised(), 0, false);
        grant(&mut ring, "a", ttl_ms);
        let began = ring.now;
        for (serves_ms, down_ms) in steps {
            (ring.now, served_ms) = (ring.now + serves_ms, served_ms + serves_ms);
            let is_alive = left_ms(&mut ring, "a").is_some();
            prop_assert!(is_alive || ring.now - began >= ttl_ms);
            prop_assert!(!is_alive || (!has_ended && served_ms < ttl_ms + LEASE_GRACE_MS));
            has_ended = !is_alive;
            outage(&mut ring, down_ms, 0);
            prop_assert_eq!(left_ms(&mut ring, "a").is_some(), is_alive);
        }
    }
}

fn lease_op(make: fn(Ownership) -> LeaseOp, lease: &str) -> RowOp {
    let owned = Ownership { lease: lease.into(), table: "t".into(), column: "c".into() };
    op(LEASE_TABLE, Action::Lease(Box::new(make(owned))))
}

/// Returns the note of the one cell; `None` if the cell is absent.
fn owner(ring: &mut Ring) -> Option<Option<String>> {
    match ring.of("r").ask(&Query::Row { table: "t".into(), row: "r".into() }) {
        QueryResult::Row(columns) => Some(split_note(&columns[0].1).0.map(str::to_owned)),
        _ => None,
    }
}

#[test]
fn an_update_and_a_put_that_asks_leave_a_cell_with_its_lease() {
    let update =
        Update { change: Change::Append("+".into()), content_type: None, ttl_ms: None, max_value_bytes: 9 };
    let append = op("t", Action::Update { column: "c".into(), update });
    let (plain, keep) = (op("t", put("c", "v", None)), lease_op(LeaseOp::Own, KEPT_LEASE));
    for (writes, is_kept) in [
        (vec![vec![append.clone()], vec![append.clone()]], true),
        (vec![vec![keep.clone(), plain.clone()]], true),
        (vec![vec![plain.clone(), append.clone()]], false),
        (vec![vec![plain.clone()], vec![append.clone()], vec![keep.clone(), plain.clone()]], false),
    ] {
        // The marker is older than the revised rules.
        let mut ring = Ring::new();
        ring.write("r", vec![plain.clone(), lease_op(LeaseOp::Own, "a")]);
        add(&mut ring, AddedProposal::Revise);
        writes.into_iter().for_each(|ops| drop(ring.write("r", ops)));
        assert_eq!(owner(&mut ring), Some(is_kept.then(|| "a".into())));
        ring.write("r", vec![lease_op(LeaseOp::Disown, "a")]);
        assert_eq!(owner(&mut ring), (!is_kept).then_some(None));
    }
}

/// Subscribes to a prefix, and returns what lists the rows of the changes since.
fn watch(ring: &mut Ring, prefix: &str) -> impl Fn(&Ring) -> Vec<String> + use<> {
    let scope = Scope { table: "t".into(), prefix: prefix.into() };
    ring.propose_everywhere(&Proposal::Subscribe(scope.clone()));
    let after =
        Some(vec![(Position(0), last_version(&ring.replicas[0].keys, ring.replicas[0].shard).unwrap())]);
    let query = ChangeQuery {
        prefix: prefix.into(),
        scope,
        key_range: KeyRange::FULL,
        after,
        max_bytes: 1 << 20,
        spare_ms: None,
    };
    move |ring| match ring.replicas[0].ask(&Query::Changes(Box::new(query.clone()))) {
        QueryResult::Changes(ChangeReply::Page(page)) => {
            page.changes.into_iter().map(|change| change.row).collect()
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn an_expiry_does_not_wait_for_a_locked_row() {
    let mut ring = revised();
    for (row, ttl_ms) in [("locked", 1_000), ("free", 3_000)] {
        ring.write(row, vec![op("t", put("c", "v", Some(ttl_ms)))]);
    }
    let (expired, id) = (watch(&mut ring, ""), TxnId { home: position("home"), stamp: 1, nonce: 0 });
    let writes = vec![Write { row: "locked".into(), ops: vec![op("t", put("other", "v", None))] }];
    ring.propose("locked", Proposal::Step(Step::Prepare { id, writes, age_ms: None }));
    ring.pass(10_000);
    assert_eq!(expired(&ring), ["free"]);
    ring.propose(
        "locked",
        Proposal::Step(Step::Resolve { id, rows: vec!["locked".into()], is_committed: false }),
    );
    ring.pass(2_000);
    assert_eq!(expired(&ring), ["free", "locked"]);
}

#[test]
fn a_watched_expiry_passes_unwatched_ones_and_comes_once() {
    let mut ring = revised();
    for row in 0..5 {
        ring.write(
            &row.to_string(),
            (0..1_000).map(|n| op("t", put(&n.to_string(), "", Some(1_000)))).collect(),
        );
    }
    ring.write("session", vec![op("t", put("c", "v", Some(3_000)))]);
    let expired = watch(&mut ring, "session");
    ring.now += 5_000;
    ring.propose_everywhere(&Proposal::Maintenance);
    assert_eq!(expired(&ring), ["session"]);
    ring.maintain();
    assert_eq!(expired(&ring), ["session"]);
}

#[test]
fn the_subscription_to_a_row_logs_no_other_row() {
    let mut ring = revised();
    let changed = watch(&mut ring, &format!("job{END_OF_ROW}"));
    ring.write("jobs/1", vec![op("t", put("c", "v", None))]);
    assert_eq!(
        crate::shard::changes::usage(&ring.replicas[0].keys, ring.replicas[0].shard).unwrap().bytes,
        0
    );
    ring.write("job", vec![op("t", put("c", "v", None))]);
    assert_eq!(changed(&ring), ["job"]);
}
