//! Clients of the simulated cluster. Each runs one operation at a time, on any of a few keys, at any node.
//! Calls and answers become the history.
//!
//! An unknown outcome stays unknown. Half of the writes carry an `Idempotency-Key`. Where the outcome of such
//! a write is unknown, the client retries it under the same key, as a real client would, and the answer is
//! the outcome of the one write.

use std::{collections::BTreeMap, time::Duration};

use bytes::Bytes;
use quoring::{
    cluster::router::{Consistency, Target},
    node::headless::HeadlessNode,
    tools::check::{Op, Outcome, Recorder, Seen, Value as Number},
};
use quoring_api::{
    command::{
        Action, Command, IdempotencyKey, OpResult, Query, QueryResult, Reply, RowOp, Value, Write,
        WriteResult,
    },
    error::{Error, Outcome as Fate},
};
use rand::{RngExt, rngs::StdRng};
use tokio::{sync::oneshot, time::Instant};

use super::{
    node::Node,
    rng,
    world::{Failure, World},
};

/// Timeout of an operation.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(2_000);

/// Interval between two operations of a client, ms.
const THINK_TIME_MS: std::ops::RangeInclusive<u64> = 5..=80;

/// Time beyond the timeout after which a client gives up on a node that is gone, ms.
const GRACE_MS: u64 = 1_000;

/// Maximum retries of a write with an idempotency key.
const MAX_RETRIES: u32 = 5;

/// One of this many values of a client is large enough to be sent ahead of its entry, by this many leading
/// zeros.
const LARGE_EVERY: Number = 16;
const PADDING_BYTES: usize = 128 << 10;

pub(crate) const TABLE: &str = "history";
const COLUMN: &str = "value";

/// How clients read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reads {
    Linearizable,
    /// From the state of a node that believes it leads, without a leadership check: an injected bug.
    Unconfirmed,
}

/// The answer of a node.
type Response = Result<(Outcome, Option<u64>), Error>;

struct PendingRequest {
    key: usize,
    op: Op,
    called: u64,
    command: Option<Command>,
    retries: u32,
    given_up_at: u64,
    /// `None` while a retry waits for its time.
    answer: Option<oneshot::Receiver<Response>>,
    /// An earlier attempt may have taken effect, or may yet.
    in_doubt: bool,
}

struct Client {
    number: u64,
    rng: StdRng,
    written: Number,
    next_at: u64,
    pending: Option<PendingRequest>,
    /// The value last seen of each key, with its version, for conditions.
    seen: Vec<Seen>,
}

/// Versions reported for a key: when each was known, and the version.
#[derive(Default)]
struct Versions(Vec<(u64, u64)>);

pub(crate) struct Clients {
    clients: Vec<Client>,
    keys: usize,
    reads: Reads,
    recorder: Recorder,
    versions: BTreeMap<usize, Versions>,
    /// While set, no client begins an operation.
    pub(crate) paused: bool,
    pub(crate) writes_large_values: bool,
    /// These clients send no births, so they may retry only where shards keep their records.
    pub(crate) retries: bool,
}

fn row(key: usize) -> String {
    format!("key-{key}")
}

impl Clients {
    pub(crate) fn new(seed: u64, count: u64, keys: usize, reads: Reads) -> Self {
        let client = |number| Client {
            number,
            rng: rng(seed, "client", number),
            written: 0,
            next_at: 0,
            pending: None,
            seen: vec![None; keys],
        };
        Self {
            clients: (1..=count).map(client).collect(),
            keys,
            reads,
            recorder: Recorder::default(),
            versions: BTreeMap::new(),
            paused: false,
            writes_large_values: false,
            retries: true,
        }
    }

    /// Returns the number of operations with a known outcome so far.
    pub(crate) fn completed(&self) -> u64 {
        self.recorder.known_outcomes()
    }

    /// Returns whether no operation is in flight.
    pub(crate) fn are_idle(&self) -> bool {
        self.clients.iter().all(|client| client.pending.is_none())
    }

    /// Checks the whole history, and returns a summary.
    pub(crate) fn judge(&self) -> Result<String, Failure> {
        self.recorder.verify().map_err(Failure::NotLinearizable)
    }

    /// Runs every client for this ms.
    pub(crate) fn step(&mut self, world: &mut World) -> Result<(), Failure> {
        for place in 0..self.clients.len() {
            let mut client = std::mem::replace(&mut self.clients[place], Client::placeholder());
            let result = self.run(&mut client, world);
            self.clients[place] = client;
            result?;
        }
        Ok(())
    }

    fn run(&mut self, client: &mut Client, world: &mut World) -> Result<(), Failure> {
        let Some(mut pending) = client.pending.take() else {
            if world.now >= client.next_at && !self.paused {
                let pending = self.choose(client, world);
                client.pending = self.ask(client, pending, world);
            }
            return Ok(());
        };
        let Some(answer) = &mut pending.answer else {
            // A retry is due.
            if world.now >= client.next_at {
                client.pending = self.ask(client, pending, world);
            } else {
                client.pending = Some(pending);
            }
            return Ok(());
        };
        let response = match answer.try_recv() {
            Ok(response) => response,
            Err(oneshot::error::TryRecvError::Empty) if world.now < pending.given_up_at => {
                client.pending = Some(pending);
                return Ok(());
            }
            // The node is gone, or is not running.
            Err(_) => Err(Error::Unknown("no answer".into())),
        };
        client.next_at = world.now + client.rng.random_range(THINK_TIME_MS);
        pending.answer = None;
        match response {
            Ok((outcome, version)) => self.record_response(client, &pending, outcome, version, world)?,
            Err(error) => {
                let is_read = pending.op == Op::Get;
                pending.in_doubt |= !is_read && error.outcome() == Fate::Unknown;
                if matches!(error, Error::Invalid(_) | Error::NotFound(_)) {
                    return Err(Failure::InvariantViolated(format!(
                        "{:?} was answered {error:?}",
                        pending.op
                    )));
                }
                let named = pending.command.as_ref().is_some_and(|command| command.idempotency_key.is_some());
                if pending.in_doubt && named && pending.retries < MAX_RETRIES {
                    pending.retries += 1;
                    client.next_at = world.now + (100 << pending.retries);
                    client.pending = Some(pending);
                } else if pending.in_doubt {
                    self.recorder.note(&row(pending.key), pending.op, Outcome::Unknown, pending.called);
                }
                // Otherwise nothing happened, and never will. If that is not true, the checker sees it.
            }
        }
        Ok(())
    }

    fn record_response(
        &mut self,
        client: &mut Client,
        pending: &PendingRequest,
        outcome: Outcome,
        version: Option<u64>,
        world: &World,
    ) -> Result<(), Failure> {
        self.recorder.note(&row(pending.key), pending.op, outcome, pending.called);
        let Some(seen) = pending.op.shows(outcome, version) else { return Ok(()) };
        client.seen[pending.key] = seen;
        let Some((_, version)) = seen else { return Ok(()) };
        // Versions only grow: a version known before the operation was called is not newer than the
        // operation's own.
        let known = self.versions.entry(pending.key).or_default();
        let before = known.0.iter().filter(|(at, _)| *at < pending.called).map(|(_, version)| *version).max();
        if before.is_some_and(|before| before > version) {
            return Err(Failure::InvariantViolated(format!(
                "version {version} of {} came after {before:?} was told ({:?} at {} ms)",
                row(pending.key),
                pending.op,
                world.now
            )));
        }
        known.0.push((self.recorder.moment(), version));
        Ok(())
    }

    /// Chooses the client's next operation.
    fn choose(&self, client: &mut Client, world: &World) -> PendingRequest {
        let key = client.rng.random_range(0..self.keys);
        client.written += 1;
        let value = client.number << 32 | client.written;
        let (op, condition) = Op::choose(client.rng.random_range(0..Op::CHOICES), client.seen[key], value);
        let action = match op {
            Op::Get => None,
            Op::Delete => Some(Action::Delete { column: COLUMN.into() }),
            Op::Put(new) | Op::Swap { new, .. } => {
                let is_large = self.writes_large_values && client.written.is_multiple_of(LARGE_EVERY);
                let padding = "0".repeat(if is_large { PADDING_BYTES } else { 0 });
                let bytes = Bytes::from(format!("{padding}{new}"));
                let value = Value { bytes, content_type: None, ttl_ms: None };
                Some(Action::Put { column: COLUMN.into(), value })
            }
        };
        let named = client.rng.random_bool(0.5) && self.retries;
        let name = u128::from(value);
        let command = action.map(|action| Command {
            writes: vec![Write {
                row: row(key),
                ops: vec![RowOp { table: TABLE.into(), action, condition }],
            }],
            idempotency_key: named.then_some(IdempotencyKey { key: name, fingerprint: name }),
        });
        PendingRequest {
            key,
            op,
            called: self.recorder.moment(),
            command,
            retries: 0,
            given_up_at: world.now,
            answer: None,
            in_doubt: false,
        }
    }

    /// Sends the operation to a node. If no node is up, the client tries again later.
    fn ask(&self, client: &mut Client, mut pending: PendingRequest, world: &World) -> Option<PendingRequest> {
        let is_retry = pending.in_doubt;
        let mut place = world.any_up(&mut client.rng);
        let unconfirmed = self.reads == Reads::Unconfirmed && pending.op == Op::Get;
        if unconfirmed {
            place = believed_leader(world, pending.key).or(place);
        }
        let Some(place) = place else {
            client.next_at = world.now + 100;
            return is_retry.then_some(pending);
        };
        let (headless, handle) =
            (world.nodes[place].headless()?.clone(), world.nodes[place].handle()?.clone());
        let (sender, answer) = oneshot::channel();
        let (key, op, command) = (pending.key, pending.op, pending.command.clone());
        handle.spawn(async move {
            let deadline = Instant::now() + REQUEST_TIMEOUT;
            let response = match command {
                Some(command) => write(&headless, op, command, deadline).await,
                None if unconfirmed => read(&headless, key, Consistency::Stale, deadline).await,
                None => read(&headless, key, Consistency::Linearizable, deadline).await,
            };
            // The client may have given up.
            let _ = sender.send(response);
        });
        pending.answer = Some(answer);
        pending.given_up_at = world.now + REQUEST_TIMEOUT.as_millis() as u64 + GRACE_MS;
        Some(pending)
    }
}

impl Client {
    fn placeholder() -> Self {
        Self { number: 0, rng: rng(0, "", 0), written: 0, next_at: 0, pending: None, seen: Vec::new() }
    }
}

/// Returns a worker that believes it leads the shard of a key; of several, the one elected first.
fn believed_leader(world: &World, key: usize) -> Option<usize> {
    let leads = |node: &Node| {
        let headless = node.headless()?;
        let located = headless.router().locate(&row(key))?;
        Some((headless.host().get(located.group)?.leader_term()?, node.place))
    };
    world.nodes.iter().filter_map(leads).min().map(|(_, place)| place)
}

async fn read(headless: &HeadlessNode, key: usize, consistency: Consistency, deadline: Instant) -> Response {
    let row = row(key);
    let query = Query::Cell { table: TABLE.into(), row: row.clone(), column: COLUMN.into() };
    let served = headless.router().query(Target::Row(&row), query, consistency, deadline).await?;
    Ok(match served.result {
        QueryResult::Cell(cell) => {
            let value = std::str::from_utf8(&cell.bytes).ok().and_then(|text| text.parse().ok());
            let value = value.ok_or_else(|| Error::Invalid(format!("no client wrote {cell:?}")))?;
            (Outcome::Got(Some(value)), Some(cell.version))
        }
        QueryResult::Missing(_) => (Outcome::Got(None), None),
        other => return Err(Error::Invalid(format!("{other:?}"))),
    })
}

async fn write(headless: &HeadlessNode, op: Op, command: Command, deadline: Instant) -> Response {
    let reply = headless.router().write(command, deadline).await?;
    let Reply::Done(written) = reply else { return Err(Error::Invalid(format!("{reply:?}"))) };
    Ok(match (op, &written[..]) {
        (Op::Delete, [WriteResult::Applied { results, .. }]) => match results[..] {
            [OpResult::Deleted(count)] => (Outcome::Deleted(count > 0), None),
            _ => return Err(Error::Invalid(format!("{written:?}"))),
        },
        (Op::Put(_), [WriteResult::Applied { version, .. }]) => (Outcome::Written, Some(*version)),
        (Op::Swap { .. }, [WriteResult::Applied { version, .. }]) => (Outcome::Swapped(true), Some(*version)),
        (Op::Swap { .. }, [WriteResult::Failed { .. }]) => (Outcome::Swapped(false), None),
        _ => return Err(Error::Invalid(format!("{written:?}"))),
    })
}
