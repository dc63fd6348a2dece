//! What readers may cost writers, and which writers a list waits for.

use std::{sync::Arc, time::Duration};

use quoring::cluster::{
    replica::{ShardReplica, locks::SETTLE_AFTER},
    router::{
        Consistency,
        across::{
            names::{self, NameSelection},
            scan,
            txn::Participants as _,
        },
    },
};
use quoring_api::{
    command::Write,
    ids::{GroupId, Position},
    names::NameRange,
    transaction::{Step, TxnId},
};
use quoring_core::shard::ranges::{Found, Purpose, Range, range_intents};
use tokio::{
    sync::oneshot::Receiver,
    time::{Instant, sleep_until},
};

use super::{
    dead_gateway::{open, rows},
    requests::{add, get, op, position, transact, transact_ranges},
};
use crate::{
    clients::TABLE,
    disk::Crash,
    full_disks::require,
    requests::{ANSWER_MS, command, put_text, run_on, spawn_on, wait_for},
    scenario::{FOR_GOOD_MS, leader, play, play_cases, violation, write},
    world::{Failure, Spec, World},
};

/// A coordinator, which has no data.
const GATEWAY: usize = 0;

/// Each worker has a shard to itself. With a fixed number of shards, the planner may leave one worker two.
fn spec() -> Spec {
    Spec {
        coordinators: 3,
        workers: 3,
        spares: 0,
        shards: 3,
        replication: 1,
        auto_shards: true,
        ..Spec::default()
    }
}

fn groups(world: &World) -> Vec<GroupId> {
    world.map().unwrap().shards.into_values().map(|shard| shard.group).collect()
}

fn has_range_intent(world: &World, group: GroupId) -> bool {
    let replica = world.leader(group).and_then(|(_, group)| ShardReplica::of(group));
    replica.is_some_and(|replica| !range_intents(&replica.view().unwrap(), group).unwrap().is_empty())
}

/// Writes a row of each shard all the time, at the shard's leader, until the result is dropped.
fn keep_writing(world: &World, prefix: &str) -> Result<Arc<()>, Failure> {
    let wanted = Arc::new(());
    for (row, group) in rows(world, prefix).into_iter().zip(groups(world)) {
        let wanted = Arc::downgrade(&wanted);
        drop(spawn_on(world, leader(world, group)?, |node, deadline| async move {
            while wanted.strong_count() > 0 && node.router().write(command(&row, "1"), deadline).await.is_ok()
            {
                sleep_until(Instant::now() + Duration::from_millis(1)).await;
            }
        }));
        world.net.set_delay(GATEWAY, leader(world, group)?, 20..=20);
    }
    Ok(wanted)
}

/// Begins to read the rows under `read`, and an absent one. The answer has their values.
fn begin_read(world: &World) -> Receiver<Option<Vec<Vec<u8>>>> {
    let range = Range::new(TABLE.into(), None, NameRange::of_prefix("read"), Purpose::Values);
    let absent = Write { row: "absent".into(), ops: vec![op(TABLE, get())] };
    spawn_on(world, GATEWAY, |node, deadline| async move {
        let read = transact_ranges(node.router(), vec![absent], vec![range], None, deadline).await;
        let Found::Rows(lists) = read.ok()?.found else { return None };
        Some(lists.concat().iter().map(|row| row.columns[0].1.bytes.to_vec()).collect())
    })
}

/// Gives a row an intent, which stays until its leader settles it.
fn leave_locked(world: &mut World, row: &str) -> Result<(), Failure> {
    let id = TxnId { home: Position(position(row)), stamp: 1, nonce: 1 };
    let step = Step::Prepare { id, writes: vec![add(TABLE, row, 1)], age_ms: None };
    run_on(world, GATEWAY, |node, deadline| async move { node.router().step(step, deadline).await })?
        .map_err(violation)?;
    Ok(())
}

/// Waits until the first shard is locked.
fn until_locked(world: &mut World) -> Result<(), Failure> {
    let (first, until) = (groups(world)[0], world.now + ANSWER_MS);
    while !has_range_intent(world, first) {
        require(world.now < until, "a reader of busy rows locks them")?;
        world.tick()?;
    }
    Ok(())
}

#[test]
fn writes_outside_a_range_make_its_reader_take_no_lock() {
    play("readers", 2, &spec(), |world, _| {
        let _writers = keep_writing(world, "other")?;
        let mut read = begin_read(world);
        loop {
            world.tick()?;
            let is_locked =
                open(world).0 > 0 || groups(world).into_iter().any(|it| has_range_intent(world, it));
            require(!is_locked, "the reader locks nothing")?;
            if let Ok(values) = read.try_recv() {
                return require(values == Some(Vec::new()), "the range is empty");
            }
        }
    });
}

/// A read barrier takes one round trip between the workers, and the gateway is next to all of them.
#[test]
fn a_read_of_several_shards_takes_one_read_barrier() {
    const ROUND_TRIP_MS: u64 = 200;
    play("readers", 1, &Spec { replication: 3, ..spec() }, |world, _| {
        rows(world, "read").iter().try_for_each(|row| write(world, GATEWAY, row, 1))?;
        // The first read begins the indexes.
        wait_for(world, &mut begin_read(world))?;
        for (one, other) in [(3, 4), (3, 5), (4, 5)] {
            world.net.set_delay(one, other, ROUND_TRIP_MS / 2..=ROUND_TRIP_MS / 2);
            world.net.set_delay(other, one, ROUND_TRIP_MS / 2..=ROUND_TRIP_MS / 2);
        }
        let began = world.now;
        let values = wait_for(world, &mut begin_read(world))?;
        let found = (values.map(|values| values.len()), (world.now - began) / ROUND_TRIP_MS);
        require(found == (Some(3), 1), &format!("three rows take one round trip: {found:?}"))
    });
}

#[test]
fn a_read_that_locks_logs_no_value() {
    const VALUE_BYTES: usize = 200_000;
    play("readers", 1, &spec(), |world, _| {
        let logged = |world: &World| -> u64 {
            let leaders = groups(world).into_iter().filter_map(|group| world.leader(group));
            leaders.map(|(_, group)| quoring::cluster::replica::reading(&group).written_bytes).sum()
        };
        let large = rows(world, "read-large").remove(0);
        put_text(world, GATEWAY, &large, "0".repeat(VALUE_BYTES))?.map_err(violation)?;
        let (before, _writers, mut read) = (logged(world), keep_writing(world, "read")?, begin_read(world));
        until_locked(world)?;
        require(wait_for(world, &mut read)?.is_some_and(|values| values.len() == 4), "all rows are read")?;
        require(logged(world) - before < VALUE_BYTES as u64, "no log has the value")
    });
}

#[test]
fn the_locks_of_a_read_lapse_without_its_gateway_and_the_other_shards() {
    play_cases("readers", 2, &spec(), |world, case| {
        let (groups, row) = (groups(world), rows(world, "read").remove(0));
        let (first, last) = (leader(world, groups[0])?, leader(world, groups[2])?);
        let (_writers, _read) = (keep_writing(world, "read")?, begin_read(world));
        until_locked(world)?;
        world.crash(last, Crash::Unpowered, FOR_GOOD_MS)?;
        if case % 2 == 0 {
            world.crash(GATEWAY, Crash::Unpowered, FOR_GOOD_MS)?;
        }
        let began = world.now;
        write(world, first, &row, 2)?;
        require(Duration::from_millis(world.now - began) < SETTLE_AFTER / 2, "the lock lapses early")
    });
}

/// The last `Prepare` is late. Before it arrives, a transaction changes the first shard and the last one.
#[test]
fn a_read_whose_lock_has_lapsed_begins_again() {
    play("readers", 1, &spec(), |world, _| {
        let (groups, pair) = (groups(world), rows(world, "read-pair"));
        let (first, last) = (leader(world, groups[0])?, leader(world, groups[2])?);
        let (writers, mut read) = (keep_writing(world, "read")?, begin_read(world));
        world.net.set_delay(GATEWAY, last, 60..=60);
        until_locked(world)?;
        drop(writers);
        world.net.set_cut(GATEWAY, last, true);
        let writes = [0, 2].map(|at| add(TABLE, &pair[at], 7)).to_vec();
        run_on(world, first, |node, deadline| async move {
            transact(node.router(), writes, None, deadline).await
        })?
        .map_err(violation)?;
        world.net.heal();
        let values = wait_for(world, &mut read)?.unwrap_or_default();
        let shown = values.iter().filter(|value| *value == b"7").count();
        require(shown == 2, &format!("the read shows the whole transaction: {values:?}"))
    });
}

#[test]
fn a_list_waits_only_for_the_intents_within_its_limit() {
    play("readers", 1, &spec(), |world, _| {
        for row in [rows(world, "a"), rows(world, "c")].concat() {
            write(world, GATEWAY, &row, 1)?;
        }
        let stuck = rows(world, "b").remove(0);
        leave_locked(world, &stuck)?;
        for (limit, reverse, intents) in [(3, false, 1), (3, true, 1), (4, false, 0)] {
            let page = run_on(world, GATEWAY, move |node, deadline| async move {
                let selection =
                    NameSelection { reverse, ..NameSelection::all(TABLE, Consistency::Linearizable) };
                names::page(node.router(), &selection, None, limit, deadline).await
            })?;
            let found = (page.map_err(violation)?.items.len(), open(world).0);
            require(found == (limit as usize, intents), &format!("a page of {limit} ends with {found:?}"))?;
        }
        Ok(())
    });
}

/// The waiting write fills the shard's window for large writes.
#[test]
fn a_large_write_that_waits_for_a_lock_holds_up_no_other() {
    play("readers", 1, &spec(), |world, _| {
        let ([stuck, free], at) =
            (["a", "b"].map(|prefix| rows(world, prefix).remove(0)), leader(world, groups(world)[0])?);
        leave_locked(world, &stuck)?;
        let _waiting = spawn_on(world, at, |node, deadline| async move {
            node.router().write(command(&stuck, vec![0; 4 << 20]), deadline).await
        });
        world.ticks(100)?;
        put_text(world, at, &free, "0".repeat(100_000))?.map_err(violation)?;
        require(open(world).0 == 1, "the other write ends before the lock does")
    });
}

#[test]
fn a_page_in_ring_order_waits_for_no_intent_behind_it() {
    play("readers", 1, &spec(), |world, _| {
        let mut all = ["a", "b", "c"].map(|prefix| rows(world, prefix)).concat();
        all.sort_by_key(|row| position(row));
        all.iter().try_for_each(|row| write(world, GATEWAY, row, 1))?;
        leave_locked(world, &all[8])?;
        for limit in 5..=8 {
            let page = run_on(world, GATEWAY, move |node, deadline| async move {
                let (table, consistency) = (TABLE.into(), Consistency::Linearizable);
                let (prefix, from, to, column, values) = Default::default();
                let selection = scan::Selection { table, prefix, from, to, column, values, consistency };
                scan::page(node.router(), &selection, None, limit, deadline).await
            })?;
            let found = (page.map_err(violation)?.rows.len(), open(world).0);
            require(found == (limit as usize, 1), &format!("a page of {limit} ends with {found:?}"))?;
        }
        Ok(())
    });
}
