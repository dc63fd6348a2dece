//! The steps that a gateway sends after particular replies.

use std::collections::VecDeque;

use parking_lot::Mutex;
use quoring_api::{
    command::{Action, Command, Condition, Query, Reply, RowOp, WriteResult},
    transaction::{Evaluated, Size, Step, StepReply},
};
use quoring_core::{
    config::{Partitioner, Settings},
    ring::map::{IndexedMap, sample::MapBuilder},
};

use super::*;
use crate::{
    cluster::{
        router::{Target, across::Shards},
        rpc::shard::{Consistency, Covered, QueryResponse},
    },
    runtime::clock::Clock,
};

/// Two shards that give the scripted replies to `Prepare` and `Commit`.
#[derive(Clone)]
struct Scripted(Arc<Script>);

struct Script {
    replies: Mutex<VecDeque<Result<StepReply, Error>>>,
    steps: Mutex<Vec<&'static str>>,
    spawned: Mutex<Vec<BoxFuture<'static, ()>>>,
    transactions: Transactions,
    clock: Arc<Clock>,
}

impl Shards for Scripted {
    fn require_map(&self) -> Result<Arc<IndexedMap>, Error> {
        let settings =
            Settings { partitioner: Partitioner::Ordered, replication: 1, shards: 2, ..Settings::default() };
        let shards = [0, u64::from(b'b') << 56].map(|start| (start, &[4_u64][..]));
        Ok(Arc::new(IndexedMap::new(
            MapBuilder::new(settings).workers("worker", 4..=4).shards(shards).build(),
        )))
    }

    fn clock(&self) -> &Clock {
        &self.0.clock
    }

    async fn write_covered(&self, _: Command, _: Instant) -> Result<(Reply, Option<Covered>), Error> {
        unreachable!("a transaction sends only steps")
    }

    async fn query_covered(
        &self,
        _: Target<'_>,
        _: Query,
        _: Consistency,
        _: Instant,
    ) -> Result<(QueryResponse, Option<Covered>), Error> {
        unreachable!("a transaction with a key sends only steps")
    }
}

impl Participants for Scripted {
    async fn step(&self, step: Step, _: Instant) -> Result<(Reply, Option<Covered>), Error> {
        let scripted = || self.0.replies.lock().pop_front().unwrap();
        let (name, reply) = match step {
            Step::Prepare { .. } => ("prepare", scripted()),
            Step::Commit { .. } => ("commit", scripted()),
            Step::Settle(_) => ("settle", Ok(StepReply::Settled(None))),
            Step::Resolve { .. } => ("resolve", Ok(StepReply::Done)),
            Step::Forget(_) => ("forget", Ok(StepReply::Done)),
        };
        self.0.steps.lock().push(name);
        Ok((Reply::Step(reply?), None))
    }

    fn transactions(&self) -> &Transactions {
        &self.0.transactions
    }

    fn spawn(&self, work: BoxFuture<'static, ()>) {
        self.0.spawned.lock().push(work);
    }
}

fn applied() -> WriteResult {
    WriteResult::Applied { version: 1, results: Vec::new() }
}

fn prepared() -> Result<StepReply, Error> {
    Ok(StepReply::Prepared(Evaluated { results: vec![applied()], size: Size::default() }))
}

/// Reads a row of each shard under a key, which must succeed. Returns the steps, those of tasks last.
async fn steps_of_a_keyed_read(replies: Vec<Result<StepReply, Error>>) -> String {
    let (steps, spawned, transactions) = Default::default();
    let replies = Mutex::new(replies.into());
    let shards = Scripted(Arc::new(Script { replies, steps, spawned, transactions, clock: Clock::system() }));
    let get =
        RowOp { table: "t".into(), action: Action::Get { column: "c".into() }, condition: Condition::Always };
    let writes = ["a", "b"].map(|row| Write { row: row.into(), ops: vec![get.clone()] }).to_vec();
    let transaction =
        Transaction { writes, idempotency_key: Some(IdempotencyKey { key: 1, fingerprint: 2 }) };
    let decision =
        run_extended(shards.clone(), transaction.into(), Instant::now() + Duration::from_secs(5)).await;
    assert_eq!(decision.unwrap().rows.results, [applied(), applied()]);
    let spawned = std::mem::take(&mut *shards.0.spawned.lock());
    for work in spawned {
        work.await;
    }
    shards.0.steps.lock().join(" ")
}

/// A late `Commit` would otherwise record a read whose other rows have changed since.
#[tokio::test(start_paused = true)]
async fn a_read_whose_commit_is_in_doubt_is_settled_before_its_rows_are_freed() {
    let (lost, decided) = (Err(Error::Unknown("lost".into())), Ok(StepReply::Decided(vec![applied()])));
    let steps = steps_of_a_keyed_read(vec![prepared(), lost, prepared(), decided]).await;
    assert_eq!(steps, "prepare commit prepare commit settle resolve resolve");
}

#[tokio::test(start_paused = true)]
async fn a_repeat_gets_its_answer_although_another_shard_is_full() {
    let repeated = Ok(StepReply::Repeated(vec![applied(), applied()]));
    assert_eq!(
        steps_of_a_keyed_read(vec![Err(Error::DiskFull("full".into())), repeated]).await,
        "prepare commit"
    );
}

#[tokio::test(start_paused = true)]
async fn an_attempt_that_was_settled_frees_its_rows_before_the_next_one() {
    let (outdated, decided) = (Ok(StepReply::Outdated(7)), Ok(StepReply::Decided(vec![applied()])));
    let steps = steps_of_a_keyed_read(vec![prepared(), outdated, prepared(), decided]).await;
    assert_eq!(steps, "prepare commit resolve prepare commit resolve");
}
