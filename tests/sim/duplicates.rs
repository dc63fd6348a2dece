//! Writes with births that arrive again and again, at shards that keep only a few idempotency records.
//!
//! Each request adds 1 to counters of its own. In the end, no counter may be above 1, the counters of one
//! request must be equal, and those of an acknowledged request must be 1.

use quoring_api::{
    command::{Command, IdempotencyKey, Reply, Timestamp},
    error::Error,
    format::encode_plain,
};
use quoring_core::{
    additions::{AddedProposal, AnyProposal},
    shard::births::RecordLimits,
};
use rand::{RngExt as _, rngs::StdRng};
use tokio::sync::oneshot::{Receiver, error::TryRecvError};

use super::{
    clients::TABLE,
    net::NodeIndex,
    requests::{self, ANSWER_MS, spawn_on},
    rng,
    scenario::violation,
    transactions::requests::{add, get, op, transact},
    world::{Failure, World},
};

/// Two large answers are beyond the bytes, so answers are stripped before their records go.
const TINY_LIMITS: RecordLimits = RecordLimits::new(6, 1_500);
const LARGE_ANSWER_BYTES: usize = 1_000;

const SEND_INTERVAL_MS: u64 = 20;
const LIMIT_INTERVAL_MS: u64 = 500;

struct Request {
    birth: Timestamp,
    is_acknowledged: bool,
}

pub(crate) struct Duplicates {
    rng: StdRng,
    requests: Vec<Request>,
    attempts: Vec<(usize, Receiver<Result<(), Error>>)>,
    forgotten: u64,
}

fn rows(number: usize) -> Vec<String> {
    (0..=number % 3).map(|part| format!("once-{number}-{part}")).collect()
}

impl Duplicates {
    pub(crate) fn new(seed: u64) -> Self {
        Self { rng: rng(seed, "duplicates", 0), requests: Vec::new(), attempts: Vec::new(), forgotten: 0 }
    }

    pub(crate) fn step(&mut self, world: &World) {
        if world.now % LIMIT_INTERVAL_MS == 1 {
            limit_records(world);
        }
        self.collect();
        if world.now.is_multiple_of(SEND_INTERVAL_MS)
            && let Some(place) = world.any_up(&mut self.rng)
            && let Some(node) = world.nodes[place].headless()
        {
            let count = self.requests.len();
            let number = match self.rng.random_range(0..3) {
                0 => count,
                1 => self.rng.random_range(count.saturating_sub(8)..=count),
                _ => self.rng.random_range(0..=count),
            };
            if number == count {
                self.requests.push(Request { birth: node.host().clock().now(), is_acknowledged: false });
            }
            self.send(world, place, number);
        }
    }

    fn send(&mut self, world: &World, place: NodeIndex, number: usize) {
        let (birth, key) = (self.requests[number].birth, u128::MAX - number as u128);
        let mut writes: Vec<_> = rows(number).iter().map(|row| add(TABLE, row, 1)).collect();
        if number % 4 < 2 {
            let put = requests::command("", vec![0; LARGE_ANSWER_BYTES]).writes.remove(0).ops.remove(0);
            writes[0].ops.extend([op("large", put.action), op("large", get())]);
        }
        let answer = spawn_on(world, place, move |node, deadline| async move {
            let router = node.router().with_birth(birth);
            if !number.is_multiple_of(6) {
                return transact(&router, writes, Some(key), deadline).await.map(drop);
            }
            let idempotency_key = Some(IdempotencyKey { key, fingerprint: key });
            match router.write(Command { writes, idempotency_key }, deadline).await? {
                Reply::Done(_) => Ok(()),
                other => Err(Error::Invalid(format!("{other:?}"))),
            }
        });
        self.attempts.push((number, answer));
    }

    fn collect(&mut self) {
        self.attempts.retain_mut(|(number, answer)| {
            match answer.try_recv() {
                Err(TryRecvError::Empty) => return true,
                Ok(Ok(())) => self.requests[*number].is_acknowledged = true,
                Ok(Err(Error::Unknown(why))) if why.contains("no longer knows the outcome") => {
                    self.forgotten += 1
                }
                _ => {}
            }
            false
        });
    }

    /// Repeats every request once more, and checks the counters.
    pub(crate) fn finish(mut self, world: &mut World) -> Result<(), Failure> {
        let place = world.any_up(&mut self.rng).ok_or_else(|| violation("no node is up"))?;
        for number in 0..self.requests.len() {
            self.send(world, place, number);
            world.ticks(2)?;
        }
        world.ticks(ANSWER_MS)?;
        self.collect();
        for (number, request) in self.requests.iter().enumerate() {
            let counts =
                rows(number).iter().map(|row| read(world, place, row)).collect::<Result<Vec<_>, _>>()?;
            if counts.iter().any(|count| *count > 1) {
                return Err(violation(format!("request {number} was applied twice: {counts:?}")));
            }
            if counts.iter().any(|count| *count != counts[0].max(request.is_acknowledged.into())) {
                return Err(violation(format!("request {number} is lost, in whole or in part: {counts:?}")));
            }
        }
        let is_telling = self.forgotten > 0 && self.requests.iter().any(|request| request.is_acknowledged);
        is_telling.then_some(()).ok_or_else(|| violation("no request was applied and then forgotten"))
    }
}

/// The intents of a dead gateway may still be in the way.
fn read(world: &mut World, place: NodeIndex, row: &str) -> Result<u64, Failure> {
    for _ in 0..10 {
        if let Ok(count) = requests::get(world, place, row)? {
            return Ok(count);
        }
    }
    Err(Failure::TimedOut(format!("{row} is read")))
}

/// Gives the tiny limits to every shard, also to those that merges have made.
fn limit_records(world: &World) {
    for id in world.map().into_iter().flat_map(|map| map.shards.into_values()).map(|shard| shard.group) {
        let Some((place, _)) = world.leader(id) else { continue };
        drop(spawn_on(world, place, move |node, deadline| async move {
            let command = AddedProposal::KeepBirths { floor: None, limits: Some(TINY_LIMITS) };
            let command = encode_plain(&<AnyProposal>::Added(command), &[]);
            node.host().get(id)?.propose(command.into(), deadline).await.ok()
        }));
    }
}
