//! Clients whose transactions read ranges. Each turn is one of three kinds.
//!
//! - It lists the newest rows of a [`History`], and appends to some. Every other append inserts its row. A
//!   list has read the absent rows as empty, so a phantom becomes a cycle that the judge of appends finds.
//!   Some turns get those rows one by one instead, each as a whole row.
//! - It replaces a job at one end of a queue. The queue therefore has the same length at every instant,
//!   although rows vanish between a preview and its locks.
//! - It moves coins, which are columns, between a few rows: one coin without reading its new row, or all
//!   coins of a row by deleting that row under its digest. A column that the digest misses is lost with the
//!   row, so the rows no longer have all coins.

use std::collections::BTreeSet;

use quoring::{
    cluster::router::Router,
    tools::check::appends::{self, Element, Ending, Transaction},
};
use quoring_api::{
    command::{Action, Condition, OpResult, RowOp, ScannedRow, Value, Write},
    error::{Error, Outcome},
    names::{NameRange, after_name},
    update::Change,
};
use quoring_core::shard::ranges::{Found, Purpose, Range};
use rand::{RngExt as _, rngs::StdRng, seq::SliceRandom as _};
use tokio::{
    sync::oneshot::{Receiver, error::TryRecvError},
    time::Instant,
};

use super::{
    history::{History, Lists, called_at, returned_at, shown},
    requests::{add, applied, op, transact_ranges, update},
};
use crate::{
    requests::{ANSWER_MS, COLUMN, spawn_on},
    rng,
    world::{Failure, World},
};

/// Appends after which a new row takes the place of an old one.
const ROW_APPENDS: usize = 2;

/// Number of rows in a range, with the absent ones.
const LISTED_ROWS: usize = 12;

/// The table of the queues. Each is a folder, and so has few shards under the partitioner `folders`.
const QUEUES: &str = "queues";
const QUEUE_JOBS: usize = 3;

/// The table of the rows with coins.
const PURSES: &str = "purses";
const PURSE_ROWS: usize = 3;
const COINS: usize = 4;

/// Time after which a client gives up on a node that is not running, ms.
const PATIENCE_MS: u64 = ANSWER_MS + 1_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    /// It only lists.
    Snapshot,
    /// It only appends.
    Blind,
    /// One transaction lists and appends.
    List,
    /// One transaction lists, and a second one appends under that digest.
    Digest,
    Queue,
    /// One transaction gets whole rows, and appends.
    Rows,
    /// One transaction gets whole rows, and a second one appends if those are unchanged, or still absent.
    RowDigests,
    MoveCoin,
    EmptyPurse,
}

const KINDS: [Kind; 9] = [
    Kind::Snapshot,
    Kind::Blind,
    Kind::List,
    Kind::Digest,
    Kind::Queue,
    Kind::Rows,
    Kind::RowDigests,
    Kind::MoveCoin,
    Kind::EmptyPurse,
];

impl Kind {
    fn has_coins(self) -> bool {
        matches!(self, Self::MoveCoin | Self::EmptyPurse)
    }
}

#[derive(Debug, Clone)]
struct Turn {
    kind: Kind,
    range: Range,
    /// The names that it reads, and the appends. A turn at the queue has neither. Coins go to the first row.
    rows: Vec<String>,
    appends: Vec<(String, Element)>,
    /// The idempotency key of its write, which is then sent twice.
    key: Option<u128>,
    /// The name of a new job, and whether the queue or the purses are known to be filled.
    job: String,
    is_filled: bool,
}

/// What a turn has read; `None` if it was rejected. A wrong answer is [`Error::Invalid`].
type Answer = Result<Option<Lists>, Error>;

pub(super) struct Ranges {
    rng: StdRng,
    clients: usize,
    pub(super) beat_ms: u64,
    history: History,
    /// The turns under way, each with the time of its call.
    pending: Vec<(Turn, u64, Receiver<Answer>)>,
    /// The kinds of which a turn has taken effect.
    passed: BTreeSet<Kind>,
    wrong: Option<String>,
}

impl Ranges {
    pub(super) fn new(seed: u64, table: &str, clients: usize, beat_ms: u64) -> Self {
        let history = History::new(format!("ranges of {table}").leak(), ROW_APPENDS);
        let (rng, (pending, passed, wrong)) = (rng(seed, history.table, 0), Default::default());
        Self { rng, clients, beat_ms, history, pending, passed, wrong }
    }

    pub(super) fn is_idle(&self) -> bool {
        self.pending.is_empty()
    }

    /// Returns whether the history is worth judging: turns of all kinds have passed, or one is wrong.
    pub(super) fn has_enough(&self) -> bool {
        self.clients == 0 || self.passed.len() == KINDS.len() || self.wrong.is_some()
    }

    /// Runs the clients for this ms.
    pub(super) fn step(&mut self, world: &World, is_paused: bool) {
        for (turn, called, mut answer) in std::mem::take(&mut self.pending) {
            match answer.try_recv() {
                Ok(answer) => self.note(turn, called, answer, world.now),
                Err(TryRecvError::Empty) if world.now < called + PATIENCE_MS => {
                    self.pending.push((turn, called, answer));
                }
                Err(_) => self.note(turn, called, Err(Error::Unknown("no answer".into())), world.now),
            }
        }
        while !is_paused
            && world.now.is_multiple_of(self.beat_ms)
            && self.pending.len() < self.clients
            && let Some(at) = world.any_up(&mut self.rng)
        {
            let turn = self.choose(format!("{:08}-{}", world.now, self.pending.len()));
            let sent = turn.clone();
            let answer = spawn_on(world, at, |node, deadline| async move {
                match sent.kind {
                    Kind::Queue => sent.replace_job(node.router(), deadline).await,
                    Kind::MoveCoin | Kind::EmptyPurse => sent.move_coins(node.router(), deadline).await,
                    Kind::Rows | Kind::RowDigests => sent.append_after_rows(node.router(), deadline).await,
                    _ => sent.append(node.router(), deadline).await,
                }
            });
            self.pending.push((turn, world.now, answer));
        }
    }

    fn choose(&mut self, job: String) -> Turn {
        let Self { rng, history, .. } = self;
        let (kind, folder) = (KINDS[rng.random_range(0..KINDS.len())], format!("{}/", history.table));
        let mut rows = history.newest_rows(if kind == Kind::Queue { 0 } else { LISTED_ROWS });
        let (table, names, most) = match &rows[..] {
            [first, .., last] => {
                (history.table, NameRange { from: first.clone(), to: Some(after_name(last)) }, LISTED_ROWS)
            }
            _ => (QUEUES, NameRange::of_prefix(&folder), QUEUE_JOBS),
        };
        let mut range = Range::new(table.into(), None, names, Purpose::Values);
        range.reverse = rng.random_bool(0.5);
        range.limit = rng.random_bool(0.5).then(|| rng.random_range(1..=most as u32));
        if kind.has_coins() {
            rows = (0..PURSE_ROWS).map(|number| format!("{folder}{number}")).collect();
            rows.shuffle(rng);
        } else if matches!(kind, Kind::Rows | Kind::RowDigests) {
            let count = rng.random_range(1..=3);
            rows = history.choose_rows(count, rng);
        }
        let count = if matches!(kind, Kind::Snapshot | Kind::Queue) || kind.has_coins() {
            0
        } else {
            rng.random_range(1..=2)
        };
        let written = history.choose_rows(count, rng).into_iter();
        let appends = written.map(|row| (row.clone(), history.new_element(&row))).collect();
        let key = rng.random_bool(0.3).then(|| rng.random());
        let is_filled = self.passed.iter().any(|it| *it == kind || (it.has_coins() && kind.has_coins()));
        Turn { kind, range, rows, appends, key, job: folder + &job, is_filled }
    }

    fn note(&mut self, turn: Turn, called: u64, answer: Answer, now: u64) {
        let ending = match &answer {
            Ok(Some(_)) => Ending::Ok,
            Err(error @ (Error::Invalid(_) | Error::NotFound(_) | Error::Refused(_))) => {
                self.wrong.get_or_insert(format!("from {called} to {now} ms, {turn:?}: {error}"));
                return;
            }
            Err(error) if error.outcome() == Outcome::Unknown => Ending::Unknown,
            Ok(None) | Err(_) => Ending::Failed,
        };
        self.passed.extend((ending == Ending::Ok).then_some(turn.kind));
        let transaction = Transaction {
            origin: format!("{:?} of a range", turn.kind),
            reads: answer.ok().flatten().unwrap_or_default(),
            appends: turn.appends,
            ending,
            called: called_at(called),
            returned: returned_at(now),
        };
        self.history.note(transaction, now);
    }

    /// Judges all turns. Returns a summary.
    pub(super) fn judge(self, world: &mut World) -> Result<String, Failure> {
        match self.wrong {
            Some(wrong) => Err(Failure::NotLinearizable(wrong)),
            None => self.history.judge(world),
        }
    }
}

/// Returns the rows of a transaction's lists; `None` if a condition has failed.
fn listed_rows(found: Found) -> Result<Option<Vec<ScannedRow>>, Error> {
    match found {
        Found::Rows(all) => Ok(Some(all.concat())),
        Found::Failed(_) => Ok(None),
        other => Err(Error::Invalid(format!("the ranges end as {other:?}"))),
    }
}

fn whole_row(table: &str, row: &str, purpose: Purpose) -> Range {
    Range::new(table.into(), None, NameRange::of_name(row), purpose)
}

/// Returns the condition that a row is as it was found among these, or still absent.
fn row_unchanged(table: &str, row: &str, found: &[ScannedRow]) -> Range {
    let get = whole_row(table, row, Purpose::Values);
    match found.iter().find(|found| found.row == row) {
        Some(found) => get.clone().expecting(&get.digest(std::slice::from_ref(found))),
        None => whole_row(table, row, Purpose::Exists(false)),
    }
}

fn put_coin(column: String) -> RowOp {
    op(PURSES, Action::Put { column, value: Value { bytes: "1".into(), content_type: None, ttl_ms: None } })
}

fn require(holds: bool, otherwise: impl FnOnce() -> String) -> Result<(), Error> {
    holds.then_some(()).ok_or_else(|| Error::Invalid(otherwise()))
}

impl Turn {
    /// Runs the turn's write, and returns the rows of its lists. A repeat must get the same answer.
    async fn write(
        &self,
        router: &Router,
        writes: Vec<Write>,
        ranges: Vec<Range>,
        deadline: Instant,
    ) -> Result<Option<Vec<ScannedRow>>, Error> {
        let send = || transact_ranges(router, writes.clone(), ranges.clone(), self.key, deadline);
        let first = send().await?;
        if self.key.is_some()
            && let Ok(again) = send().await
        {
            let is_same = again.rows.results == first.rows.results && again.found == first.found;
            require(is_same, || format!("a repeat gets {again:?} after {first:?}"))?;
        }
        if first.found.is_accepted() {
            let Some(results) = applied(&first.rows.results)? else { return Ok(None) };
            let has_missed = results.concat().contains(&OpResult::Deleted(0));
            require(!has_missed, || "the digest holds without its row".into())?;
        }
        listed_rows(first.found)
    }

    fn unchanged(&self, listed: &[ScannedRow]) -> Vec<Range> {
        vec![self.range.clone().expecting(&self.range.digest(listed))]
    }

    fn appending(&self) -> Vec<Write> {
        let append = |(row, element): &(String, Element)| {
            let change = Change::Append(appends::text(&[*element]).into());
            Write { row: row.clone(), ops: vec![op(&self.range.table, update(change))] }
        };
        self.appends.iter().map(append).collect()
    }

    async fn append_after_rows(&self, router: &Router, deadline: Instant) -> Answer {
        let table = &self.range.table;
        let gets = self.rows.iter().map(|row| whole_row(table, row, Purpose::Values)).collect();
        let found = if self.kind == Kind::Rows {
            self.write(router, self.appending(), gets, deadline).await?
        } else {
            let read = transact_ranges(router, Vec::new(), gets, None, deadline).await?;
            let found = listed_rows(read.found)?.unwrap_or_default();
            let conditions = self.rows.iter().map(|row| row_unchanged(table, row, &found)).collect();
            self.write(router, self.appending(), conditions, deadline).await?.map(|_| found)
        };
        found.map(|found| shown(&self.rows, &found).map_err(Error::Invalid)).transpose()
    }

    async fn move_coins(&self, router: &Router, deadline: Instant) -> Answer {
        let gets = self.rows.iter().map(|row| whole_row(PURSES, row, Purpose::Headers)).collect();
        let read = transact_ranges(router, Vec::new(), gets, None, deadline).await?;
        let (found, to) = (listed_rows(read.found)?.unwrap_or_default(), &self.rows[0]);
        let count: usize = found.iter().map(|row| row.columns.len()).sum();
        require(count == COINS || (count == 0 && !self.is_filled), || format!("the purses have {found:?}"))?;
        let new = |count| (0..count).map(|number| put_coin(format!("{}-{number}", self.job))).collect();
        let (taken, coins, conditions) = match found.last() {
            None => (None, new(COINS), self.rows.iter().map(|row| row_unchanged(PURSES, row, &[])).collect()),
            Some(ScannedRow { row, columns, .. }) if self.kind == Kind::MoveCoin => {
                let delete = op(PURSES, Action::Delete { column: columns[0].0.clone() });
                let exists = whole_row(PURSES, row, Purpose::Exists(true));
                (Some((row, RowOp { condition: Condition::Exists, ..delete })), new(1), vec![exists])
            }
            Some(ScannedRow { row, columns, .. }) => {
                let unchanged = row_unchanged(PURSES, row, &found);
                (Some((row, op(PURSES, Action::DeleteRow))), new(columns.len()), vec![unchanged])
            }
        };
        let mut writes = vec![Write { row: to.clone(), ops: coins }];
        match taken {
            Some((from, delete)) if from == to => writes[0].ops.insert(0, delete),
            Some((from, delete)) => writes.push(Write { row: from.clone(), ops: vec![delete] }),
            None => {}
        }
        Ok(self.write(router, writes, conditions, deadline).await?.map(|_| Lists::new()))
    }

    async fn append(&self, router: &Router, deadline: Instant) -> Answer {
        let (writes, list) = (self.appending(), vec![self.range.clone()]);
        let listed = match self.kind {
            Kind::Blind => {
                return Ok(self.write(router, writes, Vec::new(), deadline).await?.map(|_| Lists::new()));
            }
            Kind::Digest => {
                let read = transact_ranges(router, Vec::new(), list, None, deadline).await?;
                let listed = listed_rows(read.found)?.unwrap_or_default();
                self.write(router, writes, self.unchanged(&listed), deadline).await?.map(|_| listed)
            }
            _ => self.write(router, writes, list, deadline).await?,
        };
        let Some(listed) = listed else { return Ok(None) };
        let mut rows = self.rows.clone();
        if let Some(last) = listed.last().filter(|_| self.range.limit == Some(listed.len() as u32)) {
            rows.retain(|row| if self.range.reverse { *row >= last.row } else { *row <= last.row });
        }
        shown(&rows, &listed).map(Some).map_err(Error::Invalid)
    }

    async fn replace_job(&self, router: &Router, deadline: Instant) -> Answer {
        let exists = |is| Range::new(QUEUES.into(), None, self.range.names.clone(), Purpose::Exists(is));
        let read =
            transact_ranges(router, Vec::new(), vec![self.range.clone(), exists(true)], None, deadline);
        let (writes, conditions) = if let Some(jobs) = listed_rows(read.await?.found)? {
            let wanted = self.range.limit.map_or(QUEUE_JOBS, |limit| limit as usize);
            require(jobs.len() == wanted, || format!("the queue has {jobs:?}"))?;
            let ops = vec![op(QUEUES, Action::Delete { column: COLUMN.into() })];
            (vec![Write { row: jobs[0].row.clone(), ops }, add(QUEUES, &self.job, 1)], self.unchanged(&jobs))
        } else {
            require(!self.is_filled, || "the queue is empty".into())?;
            let jobs = (0..QUEUE_JOBS).map(|number| add(QUEUES, &format!("{}-{number}", self.job), 1));
            (jobs.collect(), vec![exists(false)])
        };
        Ok(self.write(router, writes, conditions, deadline).await?.map(|_| Lists::new()))
    }
}
