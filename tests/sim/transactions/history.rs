//! The lists that clients append to, and all that the clients have learned of them.

use std::collections::{BTreeMap, BTreeSet};

use quoring::{
    cluster::router::{Consistency, across::names::NameSelection},
    tools::check::appends::{self, Element, Ending, Transaction},
};
use quoring_api::{command::ScannedRow, error::Error};
use rand::{rngs::StdRng, seq::IndexedRandom as _};

use super::requests;
use crate::{
    requests::run_on,
    scenario::violation,
    world::{Failure, World},
};

/// Number of lists in use at a time.
const ACTIVE_LISTS: usize = 6;

/// Attempts at the last read. The cluster is healthy, but a late `Prepare` may still lock a row.
const LAST_READS: usize = 5;

/// Rows, each with its list.
pub(super) type Lists = Vec<(String, Vec<Element>)>;

#[derive(Default)]
struct List {
    /// The elements that were sent, and not refused for certain.
    possible: BTreeSet<Element>,
    /// The elements that were acknowledged, each with that time.
    acknowledged: Vec<(u64, Element)>,
}

pub(super) struct History {
    pub(super) table: &'static str,
    /// Appends after which a new list takes the place of an old one. Rows therefore appear all the time.
    list_appends: usize,
    lists: BTreeMap<String, List>,
    active: Vec<String>,
    last_element: Element,
    transactions: Vec<Transaction>,
    answers: u64,
}

/// Returns the moment of a call in this ms. It follows the answers that have arrived by then.
pub(super) fn called_at(ms: u64) -> u64 {
    ms * 10 + 1
}

pub(super) fn returned_at(ms: u64) -> u64 {
    ms * 10
}

/// Returns the lists of these rows, as a list by name shows them.
pub(super) fn shown(rows: &[String], listed: &[ScannedRow]) -> Result<Lists, String> {
    let mut lists: BTreeMap<_, _> = rows.iter().map(|row| (row.clone(), Vec::new())).collect();
    for row in listed {
        let (Some(list), [(_, cell)]) = (lists.get_mut(&row.row), &row.columns[..]) else {
            return Err(format!("{row:?} is listed, and is none of {rows:?}"));
        };
        *list = appends::parse(&cell.bytes);
    }
    Ok(lists.into_iter().collect())
}

impl History {
    pub(super) fn new(table: &'static str, list_appends: usize) -> Self {
        let (lists, active, transactions) = Default::default();
        let mut history =
            Self { table, list_appends, lists, active, last_element: 0, transactions, answers: 0 };
        (0..ACTIVE_LISTS).for_each(|_| history.begin_list());
        history
    }

    fn begin_list(&mut self) {
        let row = format!("list-{:04}", self.lists.len());
        self.lists.insert(row.clone(), List::default());
        self.active.push(row);
    }

    /// Returns some of the rows in use.
    pub(super) fn choose_rows(&self, count: usize, rng: &mut StdRng) -> Vec<String> {
        self.active.sample(rng, count).cloned().collect()
    }

    /// Returns the newest rows, in ascending order.
    pub(super) fn newest_rows(&self, count: usize) -> Vec<String> {
        self.lists.keys().skip(self.lists.len().saturating_sub(count)).cloned().collect()
    }

    /// Returns a new element that is about to be sent to a row.
    pub(super) fn new_element(&mut self, row: &str) -> Element {
        self.last_element += 1;
        let possible = &mut self.lists.get_mut(row).unwrap().possible;
        possible.insert(self.last_element);
        if possible.len() >= self.list_appends && self.active.iter().any(|active| active == row) {
            self.active.retain(|active| active != row);
            self.begin_list();
        }
        self.last_element
    }

    /// Returns whether a row may differ from what it once held, by another element than `own`.
    pub(super) fn may_have_left(&self, row: &str, list: &[Element], own: Option<Element>) -> bool {
        self.lists[row].possible.iter().any(|element| !list.contains(element) && Some(*element) != own)
    }

    /// Returns the elements of a row that were acknowledged before this ms.
    pub(super) fn acknowledged_before(&self, row: &str, ms: u64) -> BTreeSet<Element> {
        self.lists[row].acknowledged.iter().filter(|(at, _)| *at < ms).map(|(_, element)| *element).collect()
    }

    /// Returns the number of requests that a shard has decided.
    pub(super) fn answers(&self) -> u64 {
        self.answers
    }

    pub(super) fn count_answer(&mut self) {
        self.answers += 1;
    }

    /// Records a transaction that has ended in this ms.
    pub(super) fn note(&mut self, transaction: Transaction, now: u64) {
        for (row, element) in &transaction.appends {
            let list = self.lists.get_mut(row).unwrap();
            match transaction.ending {
                Ending::Ok => list.acknowledged.push((now, *element)),
                Ending::Failed => drop(list.possible.remove(element)),
                Ending::Unknown => {}
            }
        }
        self.transactions.push(transaction);
    }

    /// Records a list by name or a plain read. It is no snapshot: each row is a read of its own.
    pub(super) fn note_reads(&mut self, origin: &str, lists: Lists, called: u64, now: u64) {
        self.transactions.extend(lists.into_iter().map(|read| Transaction {
            origin: origin.to_owned(),
            reads: vec![read],
            appends: Vec::new(),
            ending: Ending::Ok,
            called,
            returned: returned_at(now),
        }));
    }

    /// Reads all lists, and judges the whole history. Returns a summary.
    pub(super) fn judge(mut self, world: &mut World) -> Result<String, Failure> {
        let mut errors = Vec::new();
        while errors.len() < LAST_READS {
            let at = world.nodes.iter().position(|node| node.is_up()).expect("the cluster is whole");
            let (called, all) =
                (called_at(world.now), NameSelection::all(self.table, Consistency::Linearizable));
            match run_on(world, at, |node, until| async move {
                requests::list(node.router(), &all, 1_000, until).await
            })? {
                Ok(listed) => {
                    let lists = shown(&self.newest_rows(usize::MAX), &listed).map_err(violation)?;
                    self.note_reads("the last list", lists, called, world.now);
                    return appends::verify(&self.transactions).map_err(Failure::NotLinearizable);
                }
                Err(error @ Error::Invalid(_)) => return Err(violation(error)),
                Err(error) => errors.push(error),
            }
        }
        Err(Failure::TimedOut(format!("the last list: {errors:?}")))
    }
}
