//! Clients with rows of their own. Each changes several of them at a time, and reads those of all clients:
//! single rows, and the whole table in pages, linearizably and stale. [`super::row_checker`] judges each
//! answer. One more client only lists the table by name.
//!
//! An unanswered change is retried under its `Idempotency-Key`, at any node, until it is answered.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use bytes::Bytes;
use quoring::{
    cluster::{
        router::{
            Consistency, Target,
            across::{
                Shards as _,
                batch::{self, WriteError},
                names::NameSelection,
                scan::{self, Selection},
            },
        },
        rpc::shard::{GetRow, RowReply},
    },
    node::headless::HeadlessNode,
};
use quoring_api::{
    command::{
        Action, Cell, Command, Condition, IdempotencyKey, OpResult, Query, QueryResult, RowOp, ScannedRow,
        Value, Write, WriteResult,
    },
    error::Error,
};
use quoring_core::{config::Settings, ring::partitioner};
use rand::{RngExt, rngs::StdRng, seq::SliceRandom};
use tokio::{sync::oneshot, time::Instant};

use super::{
    requests::age,
    rng,
    row_checker::{Change, Found, Look, Part, RowChecker, RowPosition},
    transactions::requests::{applied, list, op},
    world::{Failure, World},
};

pub(crate) const TABLE: &str = "owned";

/// Each change writes both columns: a reader that finds them different has seen half of a change.
const COLUMNS: [&str; 2] = ["one", "two"];

/// Rows of each client: enough for a TTL to end before the row's next change.
const ROWS: u64 = 16;

/// Maximum rows of one batch.
const MAX_BATCH_ROWS: usize = 5;

/// Timeout of a request, and the time beyond it after which the client gives up on a node that is gone.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(2_000);
const GRACE_MS: u64 = 1_000;

/// Interval between two requests of a client, and before a retry, ms.
const THINK_TIME_MS: std::ops::RangeInclusive<u64> = 10..=200;
const RETRY_DELAY_MS: u64 = 200;

/// The number of the client that lists by name, and its further pause between two lists, ms.
const LISTER: u64 = 0;
const LIST_PAUSE_MS: u64 = 2_000;

/// TTLs that end within a run, and one that no clock may end in it, ms.
const SHORT_MS: std::ops::RangeInclusive<u64> = 100..=1_500;
const LONG_MS: u64 = 3_600_000;

/// Maximum rounding error of a time that a node reports by its own clock, ms.
const ROUNDED_MS: u64 = 2;

/// A request of a client.
#[derive(Debug, Clone)]
enum Request {
    /// Rows with the numbers of their changes.
    Batch(Vec<(String, usize, Change)>),
    Row(String, Consistency),
    /// A page of the table behind a place, with a maximum of rows.
    Part(Option<RowPosition>, u32, Consistency),
    /// All pages of a linearizable list by name, each with a maximum of rows.
    Names {
        reverse: bool,
        limit: u32,
    },
}

/// The answer to a request; those to reads include the maximum age, if it is known.
#[derive(Debug)]
enum Response {
    /// The version of each row.
    Written(BTreeMap<String, u64>),
    Row(Option<Found>, Option<Duration>),
    Part(Part, Option<Duration>),
    Names(BTreeMap<String, Found>),
}

struct PendingRequest {
    request: Request,
    called: u64,
    given_up_at: u64,
    answer: Option<oneshot::Receiver<Result<Response, Error>>>,
}

struct RowWriter {
    number: u64,
    rng: StdRng,
    /// Number of batches so far, which names the latest.
    batches: u64,
    next_at: u64,
    pending: Option<PendingRequest>,
}

pub(crate) struct RowWriters {
    writers: Vec<RowWriter>,
    rows: RowChecker,
    told: u64,
    /// While set, no client begins a request.
    pub(crate) paused: bool,
}

fn row(writer: u64, number: u64) -> String {
    format!("row-{writer}-{number}")
}

impl RowWriters {
    /// Creates `count` clients. `off_ms` is the maximum difference between the times of two leaders.
    pub(crate) fn new(seed: u64, count: u64, off_ms: u64) -> Self {
        let writer = |number| RowWriter {
            number,
            rng: rng(seed, "owner", number),
            batches: 0,
            next_at: 0,
            pending: None,
        };
        let names = (1..=count).flat_map(|writer| (0..ROWS).map(move |number| row(writer, number)));
        let place = |name: String| (partitioner::position(Settings::default().partitioner, &name).0, name);
        let rows = RowChecker::new(names.map(place), off_ms);
        let numbers = (1..=count).chain((count > 0).then_some(LISTER));
        Self { writers: numbers.map(writer).collect(), rows, told: 0, paused: false }
    }

    /// Returns the number of answered requests so far.
    pub(crate) fn completed(&self) -> u64 {
        self.told
    }

    /// Returns whether no request is in flight.
    pub(crate) fn are_idle(&self) -> bool {
        self.writers.iter().all(|writer| writer.pending.is_none())
    }

    /// Runs every client for this ms.
    pub(crate) fn step(&mut self, world: &World) -> Result<(), Failure> {
        let Self { writers, rows, told, paused } = self;
        for writer in writers {
            let Some(pending) = &mut writer.pending else {
                if world.now >= writer.next_at && !*paused {
                    let request = writer.choose(rows, world.now);
                    writer.ask(request, world);
                }
                continue;
            };
            let answer = match pending.answer.as_mut().map(oneshot::Receiver::try_recv) {
                Some(Ok(answer)) => answer,
                Some(Err(oneshot::error::TryRecvError::Empty)) if world.now < pending.given_up_at => continue,
                // The node is gone or not running, or there was none to ask.
                _ => Err(Error::Unknown("no answer".into())),
            };
            if pending.answer.take().is_some() {
                let pause_ms = if writer.number == LISTER { LIST_PAUSE_MS } else { 0 };
                writer.next_at = world.now + writer.rng.random_range(THINK_TIME_MS) + pause_ms;
            }
            match answer {
                Ok(answer) => {
                    *told += 1;
                    let Some(pending) = writer.pending.take() else { continue };
                    let next = judge(rows, pending, answer, world);
                    let next = next
                        .map_err(|why| Failure::InvariantViolated(format!("at {} ms: {why}", world.now)))?;
                    if let Some(next) = next.filter(|_| !*paused) {
                        writer.ask(next, world);
                    }
                }
                Err(error @ (Error::Invalid(_) | Error::NotFound(_))) => {
                    return Err(Failure::InvariantViolated(format!(
                        "{:?} was answered {error:?}",
                        pending.request
                    )));
                }
                Err(_) => match &pending.request {
                    Request::Batch(_) if world.now >= writer.next_at => {
                        let request = pending.request.clone();
                        writer.ask(request, world);
                    }
                    Request::Batch(_) => {}
                    Request::Row(..) | Request::Part(..) | Request::Names { .. } => writer.pending = None,
                },
            }
        }
        Ok(())
    }
}

impl RowWriter {
    /// Chooses the client's next request.
    fn choose(&mut self, rows: &mut RowChecker, now: u64) -> Request {
        let rng = &mut self.rng;
        if self.number == LISTER {
            return Request::Names { reverse: rng.random_bool(0.5), limit: rng.random_range(4..=16) };
        }
        let consistency = if rng.random_bool(0.4) { Consistency::Stale } else { Consistency::Linearizable };
        match rng.random_range(0..10) {
            0..=4 => {
                let mut own: Vec<u64> = (0..ROWS).collect();
                own.shuffle(rng);
                own.truncate(rng.random_range(1..=MAX_BATCH_ROWS));
                self.batches += 1;
                let mut change = |number: u64| {
                    let change = match rng.random_range(0..10) {
                        0 | 1 => Change::Delete,
                        2..=4 => Change::Put { ttl_ms: Some(rng.random_range(SHORT_MS)) },
                        5 => Change::Put { ttl_ms: Some(LONG_MS) },
                        _ => Change::Put { ttl_ms: None },
                    };
                    let row = row(self.number, number);
                    let number = rows.begin(&row, change, now);
                    (row, number, change)
                };
                Request::Batch(own.into_iter().map(&mut change).collect())
            }
            5 | 6 => Request::Row(rows.any(rng), consistency),
            _ => Request::Part(None, rng.random_range(2..=12), consistency),
        }
    }

    /// Sends the request to any node; if none is up, the client tries again later.
    fn ask(&mut self, request: Request, world: &World) {
        let place = world.any_up(&mut self.rng);
        let node = place.and_then(|place| {
            let node = &world.nodes[place];
            Some((node.headless()?.clone(), node.handle()?.clone()))
        });
        let name = u128::from(self.number) << 64 | u128::from(self.batches);
        let answer = node.map(|(headless, handle)| {
            let (sender, answer) = oneshot::channel();
            let request = request.clone();
            handle.spawn(async move {
                let told = answer_of(&headless, request, name, Instant::now() + REQUEST_TIMEOUT).await;
                // The client may have given up.
                let _ = sender.send(told);
            });
            answer
        });
        self.next_at = world.now + RETRY_DELAY_MS;
        let given_up_at = world.now + REQUEST_TIMEOUT.as_millis() as u64 + GRACE_MS;
        self.pending = Some(PendingRequest { request, called: world.now, given_up_at, answer });
    }
}

/// Judges an answer, and returns the request that follows from it.
fn judge(
    rows: &mut RowChecker,
    pending: PendingRequest,
    told: Response,
    world: &World,
) -> Result<Option<Request>, String> {
    let now = world.now;
    let look = |consistency, age: Option<Duration>| {
        // Without an age a stale read claims nothing about its contents.
        let as_of = age.map_or(0, |age| {
            let age_ms = u64::try_from(age.as_millis()).unwrap_or(u64::MAX);
            // A simulated clock is too slow by up to half a thousandth.
            world.latest_possible(now.saturating_sub(age_ms.saturating_add(age_ms / 1_000 + ROUNDED_MS)))
        });
        let stale_as_of = (consistency == Consistency::Stale).then_some(as_of);
        Look { called: pending.called, answered: now, stale_as_of }
    };
    match (&pending.request, told) {
        (Request::Batch(changes), Response::Written(versions)) => {
            for (row, ..) in changes {
                let version = versions.get(row).ok_or_else(|| format!("nothing is told of {row}"))?;
                rows.told(row, *version, now)?;
            }
            Ok(None)
        }
        (Request::Row(row, consistency), Response::Row(found, age)) => {
            rows.judge(row, found, look(*consistency, age)).map(|()| None)
        }
        (Request::Part(behind, limit, consistency), Response::Part(part, age)) => {
            rows.judge_part(behind.as_ref(), &part, look(*consistency, age))?;
            Ok(part.next.map(|next| Request::Part(Some(next), *limit, *consistency)))
        }
        (Request::Names { .. }, Response::Names(mut listed)) => {
            for row in rows.names() {
                rows.judge(&row, listed.remove(&row), look(Consistency::Linearizable, None))?;
            }
            listed.is_empty().then_some(None).ok_or_else(|| format!("nobody wrote {listed:?}"))
        }
        (request, told) => Err(format!("{request:?} was answered {told:?}")),
    }
}

/// Runs a request on a node.
async fn answer_of(
    headless: &Arc<HeadlessNode>,
    request: Request,
    name: u128,
    deadline: Instant,
) -> Result<Response, Error> {
    match request {
        Request::Batch(changes) => write(headless, &changes, name, deadline).await.map(Response::Written),
        Request::Row(row, consistency) => {
            let is_as_batch = consistency == Consistency::Linearizable && row.ends_with(['0', '2', '4']);
            if is_as_batch && let Some(columns) = read_as_batch(headless, &row, deadline).await? {
                return Ok(Response::Row((!columns.is_empty()).then(|| found(&columns)).transpose()?, None));
            }
            let query = GetRow { table: TABLE.into(), row: row.clone() };
            let served = headless.router().ask(Target::Row(&row), query, consistency, deadline).await?;
            let found = match served.result {
                RowReply::Found(columns) => Some(found(&columns)?),
                RowReply::Missing(_) => None,
                RowReply::TooLarge => return Err(Error::Invalid(format!("{row} is too large"))),
            };
            Ok(Response::Row(found, age(headless, served.as_of)))
        }
        Request::Part(behind, limit, consistency) => {
            let selection = Selection::all(TABLE, consistency);
            let listed = scan::page(headless.router(), &selection, behind, limit, deadline).await?;
            let row = |row: ScannedRow| Ok(((row.position, row.row), found(&row.columns)?));
            let rows = listed.rows.into_iter().map(row).collect::<Result<_, Error>>()?;
            Ok(Response::Part(Part { rows, next: listed.next }, age(headless, listed.as_of)))
        }
        Request::Names { reverse, limit } => {
            let selection = NameSelection { reverse, ..NameSelection::all(TABLE, Consistency::Linearizable) };
            let listed = list(headless.router(), &selection, limit, deadline).await?;
            let row = |row: ScannedRow| Ok((row.row, found(&row.columns)?));
            listed.into_iter().map(row).collect::<Result<_, _>>().map(Response::Names)
        }
    }
}

/// Reads the columns of a row by the query that a batch sends for two gets; `None` if only the log can.
async fn read_as_batch(
    headless: &HeadlessNode,
    row: &str,
    deadline: Instant,
) -> Result<Option<Vec<(String, Cell)>>, Error> {
    let ops = COLUMNS.map(|column| op(TABLE, Action::Get { column: column.into() })).into();
    let query = Query::Snapshot(vec![Write { row: row.into(), ops }]);
    let served =
        headless.router().query(Target::Row(row), query, Consistency::Linearizable, deadline).await?;
    let QueryResult::Snapshot(Some(snapshot)) = served.result else { return Ok(None) };
    let got = |(column, result): (&str, &OpResult)| match result {
        OpResult::Got(cell) => cell.clone().map(|cell| (column.to_owned(), cell)),
        _ => None,
    };
    let rows = applied(&snapshot.evaluated.results)?;
    Ok(rows.map(|rows| COLUMNS.into_iter().zip(rows[0]).filter_map(got).collect()))
}

/// Writes a batch under one idempotency key, and returns the rows' versions.
async fn write(
    headless: &HeadlessNode,
    changes: &[(String, usize, Change)],
    name: u128,
    deadline: Instant,
) -> Result<BTreeMap<String, u64>, Error> {
    let write = |index: usize| {
        let (row, number, change) = &changes[index];
        let op = |action| RowOp { table: TABLE.into(), action, condition: Condition::Always };
        let ops = match change {
            Change::Delete => vec![op(Action::DeleteRow)],
            Change::Put { ttl_ms } => {
                let bytes = Bytes::from(number.to_string());
                let value = Value { bytes, content_type: None, ttl_ms: *ttl_ms };
                COLUMNS.map(|column| op(Action::Put { column: column.into(), value: value.clone() })).into()
            }
        };
        Write { row: row.clone(), ops }
    };
    let propose = |part: Vec<usize>| {
        let writes = part.into_iter().map(write).collect();
        let idempotency_key = Some(IdempotencyKey { key: name, fingerprint: name });
        headless.router().write(Command { writes, idempotency_key }, deadline)
    };
    let rows: Vec<&str> = changes.iter().map(|(row, ..)| row.as_str()).collect();
    let results = batch::write_rows(headless.router(), &rows, propose).await;
    let mut versions = BTreeMap::new();
    for (row, result) in rows.into_iter().zip(results) {
        match result {
            Ok(WriteResult::Applied { version, .. }) => versions.insert(row.to_owned(), version),
            Err(WriteError::Failed(error)) => return Err(error),
            other => return Err(Error::Invalid(format!("{row} was answered {other:?}"))),
        };
    }
    Ok(versions)
}

/// Returns the change that the columns of a row show.
fn found(columns: &[(String, Cell)]) -> Result<Found, Error> {
    let number = |cell: &Cell| std::str::from_utf8(&cell.bytes).ok()?.parse().ok();
    let is_healthy = columns.iter().map(|(name, _)| name.as_str()).eq(COLUMNS);
    match columns {
        [(_, one), (_, two)] if is_healthy && one.bytes == two.bytes && one.version == two.version => {
            let number = number(one).ok_or_else(|| Error::Invalid(format!("nobody wrote {one:?}")))?;
            Ok(Found { number, version: one.version })
        }
        _ => Err(Error::Invalid(format!("a row is shown in half of a change: {columns:?}"))),
    }
}
