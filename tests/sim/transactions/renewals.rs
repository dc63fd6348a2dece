//! Cells with a short TTL, which a transaction requires and makes permanent just as they expire. If it
//! commits, the cell was there all the time, and no reader may have missed it.
//!
//! Other such cells get a successor once they have expired, and no range may show both.

use std::{sync::Arc, time::Duration};

use futures_util::future::{join, join_all};
use quoring::{cluster::router::Consistency, node::headless::HeadlessNode};
use quoring_api::{
    command::{Action, Condition, RowOp, Write},
    names::NameRange,
};
use quoring_core::shard::ranges::{Found, Purpose, Range};
use rand::{RngExt as _, rngs::StdRng};
use tokio::{
    sync::oneshot::{Receiver, error::TryRecvError},
    time::{Instant, sleep_until},
};

use super::requests::{add, applied, op, position, transact, transact_ranges};
use crate::{
    clients::TABLE,
    requests::{self, COLUMN, spawn_on},
    rng,
    world::World,
};

/// Longer than a write takes without faults, ms.
const TTL_MS: u64 = 100;

/// How long before the expiry the transaction begins at most, ms: about as long as its `Prepare` takes.
const EARLY_MS: u64 = 8;

/// When the reads begin, counted from the transaction's beginning, ms.
const READS_AFTER_MS: [u64; 3] = [1, 4, 7];

pub(super) struct Renewals {
    rng: StdRng,
    interval_ms: Option<u64>,
    /// The other row of every transaction. It is at the end of the ring, so that the expiring row is locked.
    home: String,
    /// What each renewal has found wrong, if anything.
    findings: Vec<Receiver<Option<String>>>,
}

impl Renewals {
    pub(super) fn new(seed: u64, interval_ms: Option<u64>) -> Self {
        let home =
            (0..100).map(|number| format!("renewals-{number}")).max_by_key(|row| position(row)).unwrap();
        Self { rng: rng(seed, "renewals", 0), interval_ms, home, findings: Vec::new() }
    }

    pub(super) fn step(&mut self, world: &World, is_paused: bool) -> Result<(), String> {
        let is_due = self.interval_ms.is_some_and(|interval_ms| world.now.is_multiple_of(interval_ms));
        if let Some(at) = (is_due && !is_paused).then(|| world.any_up(&mut self.rng)).flatten() {
            let (row, home) = (format!("expiring-{}", world.now), self.home.clone());
            let after_ms = TTL_MS - self.rng.random_range(0..=EARLY_MS);
            let prefix = format!("heir-{}-", world.now);
            self.findings
                .push(spawn_on(world, at, move |node, deadline| succeed(node, prefix, after_ms, deadline)));
            self.findings
                .push(spawn_on(world, at, move |node, deadline| renew(node, row, home, after_ms, deadline)));
        }
        let mut wrong = None;
        self.findings.retain_mut(|finding| match finding.try_recv() {
            Ok(Some(found)) => {
                wrong = Some(found);
                false
            }
            Ok(None) | Err(TryRecvError::Closed) => false,
            Err(TryRecvError::Empty) => true,
        });
        wrong.map_or(Ok(()), Err)
    }
}

/// Puts a cell, renews it `after_ms` later, and reads it meanwhile and afterwards. Returns what is wrong.
async fn renew(
    node: Arc<HeadlessNode>,
    row: String,
    home: String,
    after_ms: u64,
    deadline: Instant,
) -> Option<String> {
    let begins = put_expiring(&node, &row, after_ms, deadline).await?;

    let touch = op(TABLE, Action::Touch { column: COLUMN.into(), ttl_ms: None });
    let touch = Write { row: row.clone(), ops: vec![RowOp { condition: Condition::Exists, ..touch }] };
    let renewal = transact(node.router(), vec![touch, add(TABLE, &home, 1)], None, deadline);
    let exists = async |after_ms| {
        sleep_until(begins + Duration::from_millis(after_ms)).await;
        let read = requests::read(node.clone(), row.clone(), Consistency::Linearizable, deadline).await;
        read.ok().map(|(value, _)| value == 1)
    };
    let (renewed, meanwhile) = join(renewal, join_all(READS_AFTER_MS.map(&exists))).await;
    let is_renewed = renewed.is_ok_and(|decision| matches!(applied(&decision.results), Ok(Some(_))));
    let afterwards = exists(0).await;
    let was_missed = meanwhile.contains(&Some(false));
    let is_wrong =
        (was_missed && (is_renewed || afterwards == Some(true))) || (is_renewed && afterwards == Some(false));
    is_wrong.then(|| {
        format!("{row} is renewed: {is_renewed}; it exists meanwhile: {meanwhile:?}, then: {afterwards:?}")
    })
}

/// Puts a cell with a TTL, and waits until `after_ms` later, which it returns.
async fn put_expiring(node: &HeadlessNode, row: &str, after_ms: u64, deadline: Instant) -> Option<Instant> {
    let mut put = requests::command(row, "1");
    if let Action::Put { value, .. } = &mut put.writes[0].ops[0].action {
        value.ttl_ms = Some(TTL_MS);
    }
    let begins = Instant::now() + Duration::from_millis(after_ms);
    node.router().write(put, deadline).await.ok()?;
    sleep_until(begins).await;
    Some(begins)
}

/// Puts a cell, and a second one as soon as a read misses the first. Transactions list both meanwhile.
async fn succeed(
    node: Arc<HeadlessNode>,
    prefix: String,
    after_ms: u64,
    deadline: Instant,
) -> Option<String> {
    let (old, new) = (format!("{prefix}old"), format!("{prefix}new"));
    let begins = put_expiring(&node, &old, after_ms, deadline).await?;
    let successor = async {
        while requests::read(node.clone(), old.clone(), Consistency::Linearizable, deadline).await.ok()?.0
            == 1
            && Instant::now() < deadline
        {
            sleep_until(Instant::now() + Duration::from_millis(2)).await;
        }
        if Instant::now() < deadline {
            node.router().write(requests::command(&new, "1"), deadline).await.ok()
        } else {
            None
        }
    };
    let shows_both = async |after_ms| {
        sleep_until(begins + Duration::from_millis(after_ms)).await;
        let range = Range::new(TABLE.into(), None, NameRange::of_prefix(&prefix), Purpose::Headers);
        let read = transact_ranges(node.router(), Vec::new(), vec![range], None, deadline).await;
        read.is_ok_and(|read| matches!(read.found, Found::Rows(lists) if lists.concat().len() > 1))
    };
    let (_, shown) = join(successor, join_all(READS_AFTER_MS.map(&shows_both))).await;
    shown.contains(&true).then(|| format!("a range shows {new} beside {old}, which had expired before"))
}
