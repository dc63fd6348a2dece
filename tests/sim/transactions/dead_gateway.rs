//! A gateway dies between the steps of its transactions. Their rows are free within five seconds, and each
//! transaction is applied whole or not at all.

use std::{sync::Arc, time::Duration};

use quoring::cluster::{replica::ShardReplica, router::Target, rpc::shard::Consistency};
use quoring_api::{
    command::OpResult,
    ids::{KeyRange, Position},
    names::NameRange,
};
use quoring_core::shard::{
    intent,
    ranges::{Purpose, Range, range_intents},
};
use tokio::{
    sync::Semaphore,
    time::{Instant, sleep_until},
};

use super::{
    leftovers::shards_are_at_rest,
    requests::{add, applied, position, transact, transact_ranges},
};
use crate::{
    clients::TABLE,
    disk::Crash,
    net::NodeIndex,
    requests::{cell, put, run_on, spawn_on},
    run::ANSWER_MS,
    scenario::{FOR_GOOD_MS, play, violation},
    world::{Failure, Spec, World},
};

/// The time that the API promises, ms.
const FREE_WITHIN_MS: u64 = 5_000;

/// The coordinators keep no data, so the death of one takes nothing but a gateway away.
fn spec() -> Spec {
    Spec { coordinators: 3, workers: 3, spares: 0, shards: 3, ..Spec::default() }
}

/// Returns a row of each shard, in ring order.
pub(super) fn rows(world: &World, prefix: &str) -> Vec<String> {
    let row_in = |(key_range, _): (KeyRange, _)| {
        let mut rows = (0..).map(|number| format!("{prefix}-{number}"));
        rows.find(|row| key_range.contains(Position(position(row)))).unwrap()
    };
    world.map().unwrap().arcs().map(row_in).collect()
}

/// Returns the numbers of intents and of commit records at the leaders.
pub(super) fn open(world: &World) -> (usize, usize) {
    let groups = world.map().unwrap().shards.into_values().filter_map(|shard| world.leader(shard.group));
    groups.filter_map(|(_, group)| ShardReplica::of(group)).fold((0, 0), |sum, replica| {
        let (locks, records) = intent::open_transactions(&replica.view().unwrap(), replica.shard()).unwrap();
        (sum.0 + locks.len(), sum.1 + records.len())
    })
}

/// Begins transactions that add 1 to each row, and ends their gateway `after_ms` later. Returns what was
/// open.
fn abandon(
    world: &mut World,
    gateway: NodeIndex,
    rows: &[String],
    count: usize,
    after_ms: u64,
    crash: Crash,
) -> Result<(usize, usize), Failure> {
    for _ in 0..count {
        let writes = rows.iter().map(|row| add(TABLE, row, 1)).collect();
        drop(spawn_on(world, gateway, |node, deadline| async move {
            transact(node.router(), writes, None, deadline).await.map(drop)
        }));
    }
    world.ticks(after_ms)?;
    world.crash(gateway, crash, FOR_GOOD_MS)?;
    let (died, open) = (world.now, open(world));

    // A transaction on all the rows gets through in time, and finds them equal.
    let at = world.workers()[0];
    loop {
        let writes = rows.iter().map(|row| add(TABLE, row, 0)).collect();
        let told = run_on(world, at, |node, deadline| async move {
            transact(node.router(), writes, None, deadline).await
        })?;
        if world.now > died + FREE_WITHIN_MS {
            return Err(Failure::TimedOut(format!(
                "the rows are free, {} ms later: {told:?}",
                world.now - died
            )));
        }
        let Ok(decision) = told else { continue };
        let sums = applied(&decision.results).map_err(violation)?.unwrap_or_default();
        if !matches!(sums[..], [a @ [OpResult::Added(_)], b, c] if a == b && b == c) {
            return Err(violation(format!("the rows are {sums:?}")));
        }
        break;
    }
    world.start(gateway)?;
    world.until(
        "nothing is left",
        ANSWER_MS,
        |_| Ok(()),
        |world| world.is_healthy().and(shards_are_at_rest(world)),
    )?;
    Ok(open)
}

#[test]
fn rows_are_free_soon_after_the_gateway_dies_at_any_step() {
    play("dead gateway", 1, &spec(), |world, _| {
        let rows = rows(world, "account");
        let (mut was_undecided, mut was_committed) = (false, false);
        for after_ms in (2..200).step_by(4) {
            let crash = if after_ms % 8 == 2 { Crash::Killed } else { Crash::Unpowered };
            let (intents, records) = abandon(world, 0, &rows, 1, after_ms, crash)?;
            was_undecided |= intents > 0 && records == 0;
            was_committed |= records > 0;
            if was_undecided && was_committed {
                return Ok(());
            }
        }
        Err(violation(format!("it died before the commit: {was_undecided}, and after it: {was_committed}")))
    });
}

/// Each waiting `Prepare` would lock the row again, for as long as the first one did.
#[test]
fn transactions_that_wait_for_a_row_do_not_outlive_their_gateway_one_after_the_other() {
    play("dead gateway with a queue", 1, &spec(), |world, _| {
        let rows = rows(world, "account");
        for crash in [Crash::Killed, Crash::Unpowered] {
            if abandon(world, 0, &rows, 40, 150, crash)? == (0, 0) {
                return Err(violation("no transaction was open"));
            }
        }
        Ok(())
    });
}

/// No row has an intent, so only the range intents can tell the leaders that there is something to settle.
#[test]
fn a_range_is_free_soon_after_its_gateway_dies() {
    play("dead gateway with a range", 1, &spec(), |world, _| {
        let rows = rows(world, "account");
        let range = Range::new(TABLE.into(), None, NameRange::of_prefix("account"), Purpose::Exists(false));
        let writes = vec![add(TABLE, &rows[2], 1)];
        drop(spawn_on(world, 0, |node, deadline| async move {
            transact_ranges(node.router(), writes, vec![range], None, deadline).await.map(drop)
        }));
        let (first, began) = (world.map().unwrap().shards.into_values().next().unwrap().group, world.now);
        let is_locked = |world: &World| {
            let replica = world.leader(first).and_then(|(_, group)| ShardReplica::of(group));
            replica.is_some_and(|replica| !range_intents(&replica.view().unwrap(), first).unwrap().is_empty())
        };
        while !is_locked(world) && world.now < began + ANSWER_MS {
            world.ticks(1)?;
        }
        world.crash(0, Crash::Killed, FOR_GOOD_MS)?;
        let (died, was_locked, at) = (world.now, is_locked(world), world.workers()[0]);
        while put(world, at, &rows[0], 1)?.is_err() && world.now <= died + FREE_WITHIN_MS {}
        let took_ms = world.now - died;
        if !was_locked || is_locked(world) || took_ms > FREE_WITHIN_MS {
            return Err(violation(format!(
                "the range was locked: {was_locked}; an insert took {took_ms} ms"
            )));
        }
        world.until("nothing is left", FREE_WITHIN_MS, |_| Ok(()), shards_are_at_rest)
    });
}

/// The readers use up their shard's share of every worker's permits. The steps that they wait for need none.
#[test]
fn a_crowd_that_waits_for_a_row_does_not_keep_it_locked() {
    play("dead gateway with a crowd", 1, &spec(), |world, _| {
        let rows = rows(world, "account");
        let writes = rows.iter().map(|row| add(TABLE, row, 1)).collect();
        drop(spawn_on(world, 0, |node, deadline| async move {
            transact(node.router(), writes, None, deadline).await.map(drop)
        }));
        let began = world.now;
        while open(world).0 == 0 && world.now < began + ANSWER_MS {
            world.ticks(1)?;
        }
        world.crash(0, Crash::Killed, FOR_GOOD_MS)?;
        let locked = open(world).0;
        for at in world.workers() {
            let permits = Arc::new(Semaphore::new(0));
            world.nodes[at].headless().unwrap().router().set_request_permits(permits);
            for reader in 0..40 {
                let row = rows[reader % 2].clone();
                drop(spawn_on(world, at, |node, deadline| async move {
                    while Instant::now() < deadline {
                        let (target, consistency) = (Target::Row(&row), Consistency::Linearizable);
                        let _ = node.router().query(target, cell(&row), consistency, deadline).await;
                        sleep_until(Instant::now() + Duration::from_millis(200)).await;
                    }
                }));
            }
        }
        world.ticks(FREE_WITHIN_MS)?;
        match (locked, open(world).0) {
            (1.., 0) => Ok(()),
            (before, after) => Err(violation(format!("{before} rows were locked, and {after} still are"))),
        }
    });
}
