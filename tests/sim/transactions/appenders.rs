//! Clients that append to lists and read them: by transactions, by plain requests, and by lists by name.
//!
//! A turn is two requests on the same rows, the second as soon as the first is answered. So a read follows a
//! transaction that is not resolved yet, and a condition demands what was just read. Each client is one
//! session, which it takes from node to node.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use quoring::{
    cluster::router::{
        Consistency, Router, Target,
        across::{
            Shards as _,
            names::NameSelection,
            session::{Frontier, Promise, Session},
        },
    },
    node::headless::HeadlessNode,
    tools::check::appends::{self, Element, Ending, Transaction},
};
use quoring_api::{
    command::{
        Action, Command, Condition, IdempotencyKey, OpResult, Query, QueryResult, Reply, RowOp, Write,
        WriteResult,
    },
    error::{Error, Outcome},
    names::NameRange,
    update::Change,
};
use rand::{RngExt as _, rngs::StdRng};
use tokio::{
    sync::oneshot::{Receiver, error::TryRecvError},
    time::Instant,
};

use super::{
    history::{History, Lists, called_at, returned_at, shown},
    requests::{applied, get, list, op, transact, update},
};
use crate::{
    requests::{ANSWER_MS, COLUMN, spawn_on},
    rng,
    world::World,
};

/// Time beyond the timeout after which a client gives up on a node that is gone, ms.
const GRACE_MS: u64 = 1_000;

/// Maximum sends of a request with an idempotency key, and the pause between them, ms.
const MAX_SENDS: u32 = 5;
const RETRY_DELAY_MS: u64 = 200;

/// Maximum distance of a turn from its beat, ms: about as long as a transaction takes.
const OFF_BEAT_MS: u64 = 20;

/// Maximum error of an age that a node measures by its own clock, ms.
const ROUNDED_MS: u64 = 3;

/// Number of rows that a list by name selects.
const LISTED_ROWS: usize = 14;

/// What a transaction does with one row.
#[derive(Debug, Clone)]
struct Item {
    row: String,
    required: Option<Vec<Element>>,
    is_read: bool,
    element: Option<Element>,
}

#[derive(Debug, Clone)]
enum Request {
    /// A transaction, or with one item a plain write. Its idempotency key is unique.
    Items(Vec<Item>, Option<u128>),
    /// A read of a row, which is linearizable unless it has another promise.
    Read(String, Option<Promise>),
    /// A list of consecutive rows by name.
    List { rows: Vec<String>, reverse: bool, limit: u32, promise: Option<Promise> },
}

/// What was read, or the row whose condition is said to have failed.
type Answer = Result<Lists, String>;

struct Pending {
    request: Request,
    called: u64,
    sends: u32,
    /// The node that has it, by name.
    node: String,
    /// `None` while the next send waits for its time.
    answer: Option<Receiver<Result<(Answer, Frontier), Error>>>,
    /// Whether an earlier send may have taken effect.
    is_in_doubt: bool,
    /// The answer that this repeat must get again.
    first: Option<Answer>,
}

pub(super) struct Appender {
    number: u64,
    rng: StdRng,
    beat_ms: u64,
    /// The time of the next send, or at which the client gives up on the last one.
    due: u64,
    /// The rows for the second request of this turn.
    rows: Option<Vec<String>>,
    pending: Option<Pending>,
    frontier: Frontier,
    /// Of each row, the last list that the session has read, and all elements that it has read or written.
    last_read: BTreeMap<String, Vec<Element>>,
    known: BTreeMap<String, BTreeSet<Element>>,
}

impl Appender {
    pub(super) fn new(seed: u64, table: &str, number: u64, beat_ms: u64) -> Self {
        let (rng, (frontier, last_read, known)) =
            (rng(seed, &format!("appender of {table}"), number), Default::default());
        Self { number, rng, beat_ms, due: 0, rows: None, pending: None, frontier, last_read, known }
    }

    pub(super) fn is_idle(&self) -> bool {
        self.pending.is_none()
    }

    /// Takes the next turn at once, and further ones at this beat.
    pub(super) fn hurry(&mut self, beat_ms: u64) {
        self.beat_ms = beat_ms;
        if self.is_idle() {
            self.due = 0;
        }
    }

    /// Runs the client for this ms.
    pub(super) fn step(
        &mut self,
        history: &mut History,
        world: &World,
        is_paused: bool,
    ) -> Result<(), String> {
        if let Some(answer) = self.pending.as_mut().and_then(|pending| pending.answer.as_mut()) {
            let told = match answer.try_recv() {
                Ok(told) => told,
                Err(TryRecvError::Empty) if world.now < self.due => return Ok(()),
                // The node is gone, or is not running.
                Err(_) => Err(Error::Unknown("no answer".into())),
            };
            let next_beat =
                (world.now + 1).next_multiple_of(self.beat_ms) + self.rng.random_range(0..OFF_BEAT_MS);
            self.due = if self.rows.is_some() { world.now } else { next_beat };
            let pending = Pending { answer: None, ..self.pending.take().unwrap() };
            let request = pending.request.clone();
            let judged = match told {
                Ok((answer, frontier)) => {
                    self.frontier = frontier;
                    self.accept(pending, answer, history, world)
                }
                Err(error) => self.fail(pending, &error, history, world.now),
            };
            judged.map_err(|why| format!("appender {}, {request:?}: {why}", self.number))?;
        }
        if world.now >= self.due && (self.pending.is_some() || !is_paused) {
            self.send(history, world);
        }
        Ok(())
    }

    fn choose(&mut self, history: &mut History) -> Request {
        let rng = &mut self.rng;
        let rows = self.rows.take().unwrap_or_else(|| {
            let count = rng.random_range(2..=4);
            self.rows.insert(history.choose_rows(count, rng)).clone()
        });
        let promise = match rng.random_range(0..6) {
            0 | 1 => Some(Promise::Session),
            2 => Some(Promise::Bounded { max_stale_ms: rng.random_range(0..600) }),
            _ => None,
        };
        // Most turns write first, and read then.
        let writes = rng.random_bool(if self.rows.is_some() { 0.7 } else { 0.35 });
        let (count, is_conditional) = match rng.random_range(0..10) {
            0..=4 if !writes => return Request::Read(rows[0].clone(), promise),
            5 | 6 if !writes => {
                let (reverse, limit) = (rng.random_bool(0.5), rng.random_range(3..=12));
                return Request::List { rows: history.newest_rows(LISTED_ROWS), reverse, limit, promise };
            }
            0 | 1 => (1, false),
            2..=4 => (rows.len(), true),
            _ => (rows.len(), false),
        };
        let item = |(place, row): (usize, String)| {
            let is_required = is_conditional && (place == 1 || rng.random_bool(0.2));
            let element = (writes && (place == 0 || rng.random_bool(0.7))).then(|| history.new_element(&row));
            Item {
                required: is_required.then(|| self.last_read.get(&row).cloned().unwrap_or_default()),
                is_read: (element.is_none() && !is_required) || rng.random_bool(0.5),
                element,
                row,
            }
        };
        let items: Vec<Item> = rows.into_iter().take(count).enumerate().map(item).collect();
        Request::Items(items, (writes && rng.random_bool(0.5)).then(|| rng.random()))
    }

    /// Sends the pending request or a new one to any node, unless none is up.
    fn send(&mut self, history: &mut History, world: &World) {
        let Some(at) = world.any_up(&mut self.rng) else { return };
        let pending = self.pending.take().unwrap_or_else(|| Pending {
            request: self.choose(history),
            called: world.now,
            sends: 0,
            node: String::new(),
            answer: None,
            is_in_doubt: false,
            first: None,
        });
        let (table, request, frontier) = (history.table, pending.request.clone(), self.frontier.clone());
        let answer = spawn_on(world, at, move |node, deadline| ask(node, table, request, frontier, deadline));
        let node = world.nodes[at].name.clone();
        self.pending = Some(Pending { sends: pending.sends + 1, node, answer: Some(answer), ..pending });
        self.due = world.now + ANSWER_MS + GRACE_MS;
    }

    fn fail(
        &mut self,
        mut pending: Pending,
        error: &Error,
        history: &mut History,
        now: u64,
    ) -> Result<(), String> {
        if matches!(error, Error::Invalid(_) | Error::NotFound(_) | Error::Refused(_)) {
            return Err(format!("the answer is {error:?}"));
        }
        let (Request::Items(_, key), None) = (&pending.request, &pending.first) else { return Ok(()) };
        pending.is_in_doubt |= error.outcome() == Outcome::Unknown;
        if pending.is_in_doubt && key.is_some() && pending.sends < MAX_SENDS {
            (self.pending, self.due) = (Some(pending), now + RETRY_DELAY_MS);
        } else {
            let ending = if pending.is_in_doubt { Ending::Unknown } else { Ending::Failed };
            history.note(self.transaction(&pending, ending, Lists::new(), now), now);
        }
        Ok(())
    }

    fn accept(
        &mut self,
        pending: Pending,
        answer: Answer,
        history: &mut History,
        world: &World,
    ) -> Result<(), String> {
        history.count_answer();
        if let Some(first) = &pending.first {
            return (*first == answer)
                .then_some(())
                .ok_or(format!("a repeat gets {answer:?} after {first:?}"));
        }
        let lists = answer.clone().unwrap_or_default();
        match &pending.request {
            Request::Read(_, promise) | Request::List { promise, .. } => {
                self.check_promise(*promise, &lists, pending.called, history, world)?;
                // Any other read shows a state of any time before its answer.
                let called = if promise.is_none() { called_at(pending.called) } else { 0 };
                history.note_reads(&self.origin(&pending), lists.clone(), called, world.now);
            }
            Request::Items(items, key) => {
                let may_fail = |item: &Item| {
                    item.required
                        .as_ref()
                        .is_some_and(|list| history.may_have_left(&item.row, list, item.element))
                };
                if let Err(row) = &answer
                    && !items.iter().any(|item| item.row == *row && may_fail(item))
                {
                    return Err(format!("it is rejected for {row}, whose condition holds"));
                }
                let ending = if answer.is_ok() { Ending::Ok } else { Ending::Failed };
                history.note(self.transaction(&pending, ending, lists.clone(), world.now), world.now);
                for item in items.iter().filter(|_| answer.is_ok()) {
                    self.known.entry(item.row.clone()).or_default().extend(item.element);
                }
                if key.is_some() && self.rng.random_bool(0.15) {
                    self.pending = Some(Pending { first: Some(answer), ..pending });
                }
            }
        }
        for (row, list) in lists {
            self.known.entry(row.clone()).or_default().extend(&list);
            self.last_read.insert(row, list);
        }
        Ok(())
    }

    fn check_promise(
        &self,
        promise: Option<Promise>,
        lists: &Lists,
        called: u64,
        history: &History,
        world: &World,
    ) -> Result<(), String> {
        for (row, list) in lists {
            let promised = match promise {
                None => return Ok(()),
                Some(Promise::Session) => self.known.get(row).cloned().unwrap_or_default(),
                Some(Promise::Bounded { max_stale_ms }) => {
                    let as_of = world.latest_possible(called.saturating_sub(max_stale_ms + ROUNDED_MS));
                    history.acknowledged_before(row, as_of)
                }
            };
            if let Some(missing) = promised.iter().find(|element| !list.contains(element)) {
                return Err(format!("called at {called} ms, it shows {row} as {list:?}, without {missing}"));
            }
        }
        Ok(())
    }

    fn origin(&self, pending: &Pending) -> String {
        let kind = match &pending.request {
            Request::Items(_, None) => "without a key".to_owned(),
            Request::Items(..) => format!("with a key, sent {} times", pending.sends),
            Request::Read(_, promise) => format!("a read, promise {promise:?}"),
            Request::List { promise, .. } => format!("a list, promise {promise:?}"),
        };
        format!("appender {} at {}, {kind}", self.number, pending.node)
    }

    fn transaction(&self, pending: &Pending, ending: Ending, mut reads: Lists, now: u64) -> Transaction {
        let Request::Items(items, _) = &pending.request else { unreachable!("reads have no outcome") };
        reads.extend(items.iter().filter_map(|item| Some((item.row.clone(), item.required.clone()?))));
        Transaction {
            origin: self.origin(pending),
            reads,
            appends: items.iter().filter_map(|item| Some((item.row.clone(), item.element?))).collect(),
            ending,
            called: called_at(pending.called),
            returned: returned_at(now),
        }
    }
}

impl Item {
    fn write(&self, table: &str) -> Write {
        let check = self.required.as_ref().map(|list| {
            let value = (!list.is_empty()).then(|| appends::text(list).into());
            let condition = if list.is_empty() { Condition::Absent } else { Condition::Always };
            RowOp { condition, ..op(table, Action::Check { column: COLUMN.into(), value }) }
        });
        let append = self.element.map(|element| update(Change::Append(appends::text(&[element]).into())));
        let actions = append.into_iter().chain(self.is_read.then(get));
        Write {
            row: self.row.clone(),
            ops: check.into_iter().chain(actions.map(|action| op(table, action))).collect(),
        }
    }
}

/// Runs a request of a session on a node.
async fn ask(
    node: Arc<HeadlessNode>,
    table: &str,
    request: Request,
    frontier: Frontier,
    deadline: Instant,
) -> Result<(Answer, Frontier), Error> {
    let promise = match &request {
        Request::Read(_, promise) | Request::List { promise, .. } => *promise,
        Request::Items(..) => None,
    };
    let consistency = if promise.is_some() { Consistency::Stale } else { Consistency::Linearizable };
    let session = Session::new(node.router().clone(), frontier, promise);
    let answer = match request {
        Request::Items(items, key) => {
            run_items(node.router(), &session, table, &items, key, deadline).await?
        }
        Request::Read(row, _) => {
            let query = Query::Cell { table: table.into(), row: row.clone(), column: COLUMN.into() };
            let list = match session.query(Target::Row(&row), query, consistency, deadline).await?.result {
                QueryResult::Cell(cell) => appends::parse(&cell.bytes),
                QueryResult::Missing(_) => Vec::new(),
                other => return Err(Error::Invalid(format!("{other:?}"))),
            };
            Ok(vec![(row, list)])
        }
        Request::List { rows, reverse, limit, .. } => {
            let ranges =
                vec![NameRange { from: rows[0].clone(), to: rows.last().map(|last| format!("{last}\0")) }];
            let selection = NameSelection { ranges, reverse, ..NameSelection::all(table, consistency) };
            Ok(shown(&rows, &list(&session, &selection, limit, deadline).await?).map_err(Error::Invalid)?)
        }
    };
    Ok((answer, session.frontier()))
}

async fn run_items(
    router: &Router,
    session: &Session<Router>,
    table: &str,
    items: &[Item],
    key: Option<u128>,
    deadline: Instant,
) -> Result<Answer, Error> {
    let writes = items.iter().map(|item| item.write(table)).collect();
    let written = if items.len() == 1 {
        let idempotency_key = key.map(|key| IdempotencyKey { key, fingerprint: key });
        match session.write(Command { writes, idempotency_key }, deadline).await? {
            Reply::Done(written) => written,
            other => return Err(Error::Invalid(format!("{other:?}"))),
        }
    } else {
        let decision = transact(router, writes, key, deadline).await?;
        session.note(&decision.covered);
        decision.results
    };
    let Some(results) = applied(&written)? else { return rejected_row(items, &written).map(Err) };
    let read = |(item, results): (&Item, &[OpResult])| match results.last() {
        Some(OpResult::Got(cell)) => {
            Ok((item.row.clone(), cell.as_ref().map_or(Vec::new(), |cell| appends::parse(&cell.bytes))))
        }
        _ => Err(Error::Invalid(format!("the results are {written:?}"))),
    };
    items.iter().zip(results).filter(|(item, _)| item.is_read).map(read).collect::<Result<_, _>>().map(Ok)
}

/// Returns the row that a rejection names. Its cause must be the row's condition, which is its first
/// operation, and a cell that had to be absent must be shown to exist.
fn rejected_row(items: &[Item], written: &[WriteResult]) -> Result<String, Error> {
    let failed = items.iter().zip(written).find(|(_, result)| matches!(result, WriteResult::Failed { .. }));
    match failed {
        Some((Item { row, required: Some(list), .. }, WriteResult::Failed { op: 0, current }))
            if current.is_some() || !list.is_empty() =>
        {
            Ok(row.clone())
        }
        _ => Err(Error::Invalid(format!("the rejection has a wrong cause: {written:?}"))),
    }
}
