//! Outcomes reported for writes whose success is unknown: "not applied" is final, and a write that may have
//! been applied is not retried.

use bytes::Bytes;
use quoring_api::{
    command::{Action, Command, Condition, Reply, RowOp, Value, Write, WriteResult},
    error::{Error, Outcome},
};
use raft_store::Stage;

use super::{
    clients::TABLE,
    net::NodeIndex,
    requests::{self, ANSWER_MS},
    scenario::{leader, one_shard, play, violation},
    world::World,
};

/// Time for a request and its answer, ms.
const ROUND_MS: u64 = 50;

/// Returns a command that creates a row which must be absent, without an idempotency key that would allow a
/// retry.
fn create(row: &str) -> Command {
    let value = Value { bytes: Bytes::from_static(b"1"), content_type: None, ttl_ms: None };
    let action = Action::Put { column: requests::COLUMN.into(), value };
    let op = RowOp { table: TABLE.into(), action, condition: Condition::Absent };
    Command { writes: vec![Write { row: row.into(), ops: vec![op] }], idempotency_key: None }
}

/// Starts a request that creates a row.
fn begin(world: &World, at: NodeIndex, row: &str) -> tokio::sync::oneshot::Receiver<Result<Reply, Error>> {
    let command = create(row);
    requests::spawn_on(world, at, |headless, deadline| async move {
        headless.router().write(command, deadline).await
    })
}

/// A leader applies nothing for a while, so that commands queue until their clients have given up. Commands
/// reported as not applied stay so when the leader goes on.
#[test]
fn abandoned_command_is_never_applied() {
    play("given up", 3, &one_shard(3), |world, _| {
        let shard = requests::only_shard(world);
        let lead = leader(world, shard)?;
        world.nodes[lead].gate().hold(Stage::Apply, shard.0);
        let mut asked = Vec::new();
        // These are more than the entries that a group may have in flight.
        for number in 0..48 {
            let row = format!("late-{number}");
            asked.push((begin(world, lead, &row), row));
            world.ticks(ROUND_MS / 2)?;
        }
        world.ticks(ANSWER_MS + ROUND_MS)?;
        world.nodes[lead].gate().release_all();
        let mut refused = Vec::new();
        for (mut answer, row) in asked {
            match answer.try_recv() {
                Ok(Err(error)) if error.outcome() == Outcome::None => refused.push(row),
                Ok(Err(_)) => {}
                other => return Err(violation(format!("{row} was answered {other:?} in time"))),
            }
        }
        if refused.is_empty() {
            return Err(violation("no command waited for its turn"));
        }
        // This entry is behind all the queued ones in the log.
        requests::put(world, lead, "last", 1)?.map_err(|error| violation(format!("write: {error}")))?;
        for row in refused {
            match requests::get(world, lead, &row)? {
                Ok(0) => {}
                other => return Err(violation(format!("{row} was not applied, and is read as {other:?}"))),
            }
        }
        Ok(())
    });
}

/// A leader's reply is lost. The node that waits for it does not retry: the second attempt would find the
/// row, and the client would be told that another one had created it.
#[test]
fn write_with_a_lost_reply_is_not_retried() {
    play("lost answer", 3, &one_shard(3), |world, _| {
        let (front, lead) = (0, leader(world, requests::only_shard(world))?);
        // Both are connected, and know each other.
        requests::put(world, front, "first", 1)?.map_err(|error| violation(format!("write: {error}")))?;
        world.net.set_cut(lead, front, true);
        let mut answer = begin(world, front, "row");
        world.ticks(ROUND_MS)?;
        if !answer.is_empty() {
            return Err(violation("there was an answer"));
        }
        world.net.reset(front, lead);
        world.net.set_cut(lead, front, false);
        world.ticks(ANSWER_MS + ROUND_MS)?;
        match answer.try_recv() {
            Ok(Err(error)) if error.outcome() == Outcome::Unknown => {}
            Ok(Ok(Reply::Done(written))) if matches!(written[..], [WriteResult::Failed { .. }]) => {
                return Err(violation(
                    "the row was created by this write, and is told to have been there before",
                ));
            }
            other => return Err(violation(format!("an answer that was lost is told as {other:?}"))),
        }
        match requests::get(world, front, "row")? {
            Ok(1) => Ok(()),
            other => Err(violation(format!("what was lost is the answer, and read is {other:?}"))),
        }
    });
}
