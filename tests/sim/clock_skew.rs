//! Wrong wall clocks: a value lives exactly as long as its TTL, and an expired value does not reappear.

use std::ops::ControlFlow;

use bytes::Bytes;
use quoring::cluster::replica::ShardReplica;
use quoring_api::{
    command::{Action, Command, Condition, IdempotencyKey, Reply, RowOp, Value, Write, WriteResult},
    error::Error,
};
use quoring_core::shard::{keys, time::JUMP_MS, view::View as _};

use super::{
    clients::TABLE,
    disk::Crash,
    requests,
    run::BOOTSTRAP_MS,
    scenario::{leader, one_shard, play, violation},
    world::{Failure, Spec, World},
};

const DAY_MS: u64 = 24 * 3_600_000;

/// Offset of a wrong clock, ms.
const WRONG_MS: i64 = 400 * DAY_MS.cast_signed();

/// Deadline for a write or read that must be answered eventually, ms.
const SOON_MS: u64 = 20_000;

/// Retries until there is an answer.
fn retry_until_ok<T>(
    world: &mut World,
    what: &str,
    mut request: impl FnMut(&mut World) -> Result<Result<T, Error>, Failure>,
) -> Result<T, Failure> {
    let deadline = world.now + SOON_MS;
    loop {
        match request(world)? {
            Ok(told) => return Ok(told),
            Err(error) if world.now > deadline => return Err(Failure::TimedOut(format!("{what}: {error}"))),
            Err(_) => world.ticks(100)?,
        }
    }
}

/// Writes a value with this TTL, under an idempotency key if `name` is not 0, and returns its version.
fn put(world: &mut World, row: &str, ttl_ms: Option<u64>, name: u128) -> Result<u64, Failure> {
    let value = Value { bytes: Bytes::from_static(b"1"), content_type: None, ttl_ms };
    let action = Action::Put { column: requests::COLUMN.into(), value };
    let op = RowOp { table: TABLE.into(), action, condition: Condition::Always };
    let idempotency_key = (name != 0).then_some(IdempotencyKey { key: name, fingerprint: name });
    let command = Command { writes: vec![Write { row: row.into(), ops: vec![op] }], idempotency_key };
    retry_until_ok(world, "write", |world| {
        let command = command.clone();
        requests::run_on(world, 0, |headless, deadline| async move {
            match headless.router().write(command, deadline).await? {
                Reply::Done(written) => match written[..] {
                    [WriteResult::Applied { version, .. }] => Ok(version),
                    _ => Err(Error::Invalid(format!("{written:?}"))),
                },
                other => Err(Error::Invalid(format!("{other:?}"))),
            }
        })
    })
}

fn exists(world: &mut World, row: &str) -> Result<bool, Failure> {
    retry_until_ok(world, "read", |world| requests::get(world, 0, row)).map(|value| value == 1)
}

/// Checks that a TTL of two seconds ends, and not early, and that one of a day does not end.
fn ttls_hold(world: &mut World) -> Result<(), Failure> {
    if !exists(world, "day")? {
        return Err(violation("what had a day to live is gone after seconds"));
    }
    put(world, "two", Some(2_000), 0)?;
    if !exists(world, "two")? {
        return Err(violation("what had two seconds to live is gone at once"));
    }
    world.ticks(4_000)?;
    if exists(world, "two")? {
        return Err(violation("what had two seconds to live is there after four"));
    }
    Ok(())
}

/// The leader's clock is 400 days ahead for two seconds, in which the leader takes writes.
#[test]
fn brief_clock_skew_expires_nothing() {
    play("two seconds", 3, &one_shard(3), |world, _| {
        put(world, "day", Some(DAY_MS), 0)?;
        let first = put(world, "once", None, 7)?;
        let lead = leader(world, requests::only_shard(world))?;
        world.nodes[lead].clock.step(WRONG_MS);
        let end = world.now + 2_000;
        while world.now < end {
            put(world, "other", None, 0)?;
        }
        world.nodes[lead].clock.step(-WRONG_MS);
        ttls_hold(world)?;
        match put(world, "once", None, 7)? {
            again if again == first => Ok(()),
            again => Err(violation(format!("a repeat was applied again: version {again}, not {first}"))),
        }
    });
}

/// All workers restart, one of them with a wrong clock, and the new leader takes writes for a while.
#[test]
fn node_with_a_wrong_clock_does_not_date_entries_by_it() {
    play("start", 3, &one_shard(3), |world, _| {
        put(world, "day", Some(DAY_MS), 0)?;
        let lead = leader(world, requests::only_shard(world))?;
        for place in world.workers() {
            world.crash(place, Crash::Killed, 100)?;
        }
        world.nodes[lead].clock.step(WRONG_MS);
        world.ticks(200)?;
        let end = world.now + 3_000;
        while world.now < end {
            put(world, "other", None, 0)?;
        }
        ttls_hold(world)?;
        world.nodes[lead].clock.step(-WRONG_MS);
        ttls_hold(world)
    });
}

/// Clocks differ by less than a minute, and leadership moves from one node to another.
#[test]
fn expired_values_do_not_reappear() {
    play("skew", 3, &one_shard(3), |world, _| {
        let workers = world.workers();
        for (number, place) in workers.iter().enumerate() {
            world.nodes[*place].clock.step(number as i64 * 25_000 - 25_000);
        }
        for round in 0..4 {
            let row = format!("short-{round}");
            put(world, &row, Some(1_500), 0)?;
            let deadline = world.now + SOON_MS * 4;
            while exists(world, &row)? {
                if world.now > deadline {
                    return Err(Failure::TimedOut("a lifetime of 1.5 s ends".into()));
                }
                world.ticks(50)?;
            }
            // There are no writes, and another node leads.
            let lead = leader(world, requests::only_shard(world))?;
            world.crash(lead, Crash::Killed, 3_000)?;
            for _ in 0..10 {
                if exists(world, &row)? {
                    return Err(violation("what was told to have expired is there again"));
                }
                world.ticks(200)?;
            }
            world.until("the cluster is whole", BOOTSTRAP_MS, |_| Ok(()), World::is_healthy)?;
        }
        Ok(())
    });
}

/// Returns the number of cells that each replica of the shard has on its disk, expired or not.
fn stored_cells(world: &World) -> Result<Vec<usize>, String> {
    let shard = requests::only_shard(world);
    let groups = world.nodes.iter().filter_map(|node| ShardReplica::get(node.headless()?.host(), shard));
    let count = |group: ShardReplica| {
        let view = group.view().map_err(|error| error.to_string())?;
        let ((from, to), mut cells) = (keys::cells(), 0);
        let counted = view.scan(&from, &to, &mut |_, _| {
            cells += 1;
            ControlFlow::Continue(())
        });
        counted.map(|()| cells).map_err(|fatal| fatal.to_string())
    };
    groups.map(count).collect()
}

/// A shard is quiet for more than a minute, without a TTL and with one.
#[test]
fn a_quiet_minute_is_no_jump() {
    for ttl_ms in [None, Some(DAY_MS)] {
        play("a quiet minute", 1, &Spec { replication: 1, ..one_shard(1) }, |world, _| {
            put(world, "stays", ttl_ms, 0)?;
            world.ticks(JUMP_MS + 2_000)?;
            put(world, "brief", Some(1_000), 0)?;
            let is_removed = |world: &World| match stored_cells(world)?[..] {
                [1] => Ok(()),
                ref cells => Err(format!("{cells:?} cells")),
            };
            world.until("the expired cell is removed", SOON_MS, |_| Ok(()), is_removed)
        });
    }
}

/// Many cells expire at once, and there are no further writes.
#[test]
fn expired_cells_are_reclaimed_soon() {
    const WRITES: usize = 4;
    const CELLS: usize = 5_000;
    play("reclaim", 1, &one_shard(3), |world, _| {
        for row in 0..WRITES {
            let ops = (0..CELLS).map(|column| {
                let value =
                    Value { bytes: Bytes::from_static(b"1"), content_type: None, ttl_ms: Some(1_000) };
                let action = Action::Put { column: column.to_string(), value };
                RowOp { table: TABLE.into(), action, condition: Condition::Always }
            });
            let write = Write { row: row.to_string(), ops: ops.collect() };
            let command = Command { writes: vec![write], idempotency_key: None };
            retry_until_ok(world, "write", |world| {
                let command = command.clone();
                requests::run_on(world, 0, |headless, deadline| async move {
                    headless.router().write(command, deadline).await.map(drop)
                })
            })?;
        }
        world.until(
            "the space is given back",
            SOON_MS,
            |_| Ok(()),
            |world| match stored_cells(world)? {
                left if left.iter().all(|cells| *cells == 0) => Ok(()),
                left => Err(format!("{left:?} cells are left")),
            },
        )
    });
}
