//! Requests of a test to a node: one at a time, while the cluster goes on.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use quoring::{
    cluster::{
        router::{Consistency, Target},
        rpc::coordinator::DrainWorker,
    },
    node::headless::HeadlessNode,
    runtime::clock::Moment,
};
use quoring_api::{
    command::{Action, Command, Condition, Query, QueryResult, Reply, RowOp, Value, Write},
    error::Error,
    ids::{GroupId, NodeId},
};
use tokio::{sync::oneshot, time::Instant};

use super::{
    clients::TABLE,
    net::NodeIndex,
    world::{Failure, World},
};

/// Timeout of a request, ms: no less than a node takes to report a failure.
pub(crate) const ANSWER_MS: u64 = 3_000;

pub(crate) const COLUMN: &str = "value";

/// Starts a request on a node. The answer never comes if the node's incarnation ends before.
pub(crate) fn spawn_on<T: Send + 'static, F: Future<Output = T> + Send + 'static>(
    world: &World,
    place: NodeIndex,
    question: impl FnOnce(Arc<HeadlessNode>, Instant) -> F + Send + 'static,
) -> oneshot::Receiver<T> {
    let node = &world.nodes[place];
    let (headless, handle) = (node.headless().expect("it is up").clone(), node.handle().expect("it is up"));
    let (sender, answer) = oneshot::channel();
    handle.spawn(async move {
        let told = question(headless, Instant::now() + Duration::from_millis(ANSWER_MS)).await;
        // The caller may have gone on.
        let _ = sender.send(told);
    });
    answer
}

/// Runs a request on a node, and waits for the answer.
pub(crate) fn run_on<T: Send + 'static, F: Future<Output = T> + Send + 'static>(
    world: &mut World,
    place: NodeIndex,
    question: impl FnOnce(Arc<HeadlessNode>, Instant) -> F + Send + 'static,
) -> Result<T, Failure> {
    let mut answer = spawn_on(world, place, question);
    wait_for(world, &mut answer)
}

/// Waits for the answer to a request that was started before.
pub(crate) fn wait_for<T>(world: &mut World, answer: &mut oneshot::Receiver<T>) -> Result<T, Failure> {
    for _ in 0..=ANSWER_MS + 1_000 {
        if let Ok(told) = answer.try_recv() {
            return Ok(told);
        }
        world.tick()?;
    }
    Err(Failure::TimedOut("an answer".into()))
}

/// Writes a number as the one value of `row`, at a node.
pub(crate) fn put(
    world: &mut World,
    at: NodeIndex,
    row: &str,
    value: u64,
) -> Result<Result<(), Error>, Failure> {
    put_text(world, at, row, value.to_string())
}

/// Returns a command that puts the one value of a row.
pub(crate) fn command(row: &str, value: impl Into<Bytes>) -> Command {
    let value = Value { bytes: value.into(), content_type: None, ttl_ms: None };
    let action = Action::Put { column: COLUMN.into(), value };
    let op = RowOp { table: TABLE.into(), action, condition: Condition::Always };
    Command { writes: vec![Write { row: row.into(), ops: vec![op] }], idempotency_key: None }
}

/// Returns a query for the one value of a row.
pub(crate) fn cell(row: &str) -> Query {
    Query::Cell { table: TABLE.into(), row: row.into(), column: COLUMN.into() }
}

/// Like [`put`], with the number as digits, which may have many leading zeros.
pub(crate) fn put_text(
    world: &mut World,
    at: NodeIndex,
    row: &str,
    digits: String,
) -> Result<Result<(), Error>, Failure> {
    let command = command(row, digits);
    run_on(world, at, |headless, deadline| async move {
        match headless.router().write(command, deadline).await? {
            Reply::Done(_) => Ok(()),
            other => Err(Error::Invalid(format!("{other:?}"))),
        }
    })
}

/// Returns the maximum age of an answer, as the node itself reports it.
pub(crate) fn age(headless: &HeadlessNode, as_of: Option<Moment>) -> Option<Duration> {
    as_of.and_then(|at| headless.host().clock().age_ms(at)).map(Duration::from_millis)
}

/// Reads the value of `row` at a node, 0 if there is none, with its maximum age.
pub(crate) async fn read(
    headless: Arc<HeadlessNode>,
    row: String,
    consistency: Consistency,
    deadline: Instant,
) -> Result<(u64, Option<Duration>), Error> {
    let served = headless.router().query(Target::Row(&row), cell(&row), consistency, deadline).await?;
    let value = match served.result {
        QueryResult::Cell(cell) => std::str::from_utf8(&cell.bytes).ok().and_then(|text| text.parse().ok()),
        _ => None,
    };
    Ok((value.unwrap_or(0), age(&headless, served.as_of)))
}

/// Reads the value of `row` linearizably at a node; 0 if there is none.
pub(crate) fn get(world: &mut World, at: NodeIndex, row: &str) -> Result<Result<u64, Error>, Failure> {
    let row = row.to_owned();
    let told =
        run_on(world, at, |headless, deadline| read(headless, row, Consistency::Linearizable, deadline))?;
    Ok(told.map(|(value, _)| value))
}

/// Drains a worker, or ends its draining, by a request at any node.
pub(crate) fn drain(
    world: &mut World,
    at: NodeIndex,
    worker: NodeIndex,
    draining: bool,
) -> Result<(), Failure> {
    let id = world.nodes[worker].name.parse().map_err(|error| Failure::Node(format!("{error}")))?;
    let told = run_on(world, at, move |headless, deadline| async move {
        headless.router().coordinate(DrainWorker { id, draining }, deadline).await
    })?;
    told.map(drop).map_err(|error| Failure::InvariantViolated(format!("drain {draining}: {error}")))
}

/// Returns the id of a node that is a member.
pub(crate) fn number(world: &World, place: NodeIndex) -> NodeId {
    world.nodes[place]
        .headless()
        .and_then(|headless| headless.links().identity().node)
        .expect("it is a member")
}

/// Returns the only shard of a cluster that has one.
pub(crate) fn only_shard(world: &World) -> GroupId {
    world.map().and_then(|map| map.shards.into_values().next()).expect("it is founded").group
}
