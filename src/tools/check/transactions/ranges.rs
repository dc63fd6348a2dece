//! Looks for phantoms: transactions read a range of rows while others insert into it.
//!
//! A range has a fixed set of possible rows, and each is inserted at most once. A row thus is a list of at
//! most one element, and a read of the range is a read of all these lists, even of the absent ones. A phantom
//! then shows as an ordinary cycle of [`appends`](crate::tools::check::appends).

use std::{
    collections::BTreeMap,
    fmt,
    sync::{
        OnceLock,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
};

use futures_util::future::join_all;
use quoring_client::{self as client, Response};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::lists::Lists;
use crate::tools::check::{
    appends::{Anomaly, Element, find_anomalies, text},
    recorder::Counts,
    requests::{Manner, Sender, TransactionWorkload, status, too_old, transaction},
    ruling::{Offer, Ruling, withheld},
};

/// The rows of a range in the order of their inserts, which fall before, between and after earlier ones.
const PLACES: [char; 12] = ['f', 'k', 'd', 'i', 'b', 'g', 'l', 'e', 'j', 'c', 'h', 'a'];

/// The number of inserts that begin at the same moment.
const RIVALS: usize = 3;

/// The only element of a row.
const PRESENT: Element = 1;

/// What a list has shown of each row, by name.
type Reads = Vec<(String, Vec<Element>)>;

/// The ranges of a run, and their history.
#[derive(Debug)]
pub(super) struct Ranges {
    /// It is separate, because a cluster may offer transactions and refuse ranges.
    pub sender: Sender,
    pub rows: Lists,
    pub offer: OnceLock<Offer>,
    /// The number of inserts that have begun.
    inserts: AtomicUsize,
}

/// What the readers of ranges have found.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(crate) struct RangeFindings {
    #[serde(flatten)]
    pub verdict: Ruling,
    pub operations: Counts,
    pub anomalies: Vec<Anomaly>,
}

/// The arguments of a list.
#[derive(Debug)]
struct Listing {
    prefix: String,
    limit: Option<usize>,
    reverse: bool,
}

/// The result of a list.
#[derive(Deserialize)]
struct Listed {
    rows: Vec<ListedRow>,
    digest: String,
}

#[derive(Deserialize)]
struct ListedRow {
    row: String,
}

fn prefix(insert: usize) -> String {
    format!("range-{}-", insert / PLACES.len())
}

fn name(insert: usize) -> String {
    format!("{}{}", prefix(insert), PLACES[insert % PLACES.len()])
}

impl Listing {
    fn random(prefix: String) -> Self {
        let limit = rand::random_ratio(1, 4).then(|| rand::random_range(1..=4));
        Self { prefix, limit, reverse: rand::random() }
    }

    /// Returns a condition or an operation with these members, on the range.
    fn item(&self, workload: &TransactionWorkload, mut members: Value) -> Value {
        members["table"] = workload.table.into();
        members["prefix"] = workload.row(&self.prefix).into();
        members
    }

    fn operation(&self, workload: &TransactionWorkload) -> Value {
        let mut members = json!({"op": "list", "reverse": self.reverse});
        if let Some(limit) = self.limit {
            members["limit"] = limit.into();
        }
        self.item(workload, members)
    }

    /// Returns what a list of these names says. If it is cut, it says nothing beyond its last name.
    fn reads(&self, names: &[&str]) -> Reads {
        let cut = names.last().filter(|_| self.limit == Some(names.len()));
        let is_covered = |name: &str| cut.is_none_or(|&last| (name > last) == self.reverse);
        let possible = PLACES.iter().map(|place| format!("{}{place}", self.prefix));
        let mut reads: BTreeMap<_, _> =
            possible.filter(|name| is_covered(name)).map(|name| (name, Vec::new())).collect();
        for &name in names {
            reads.entry(name.to_owned()).or_default().push(PRESENT);
        }
        reads.into_iter().collect()
    }
}

impl Ranges {
    pub(super) fn new(workload: TransactionWorkload) -> Self {
        Self {
            sender: Sender::new(workload),
            rows: Lists::default(),
            offer: OnceLock::new(),
            inserts: 0.into(),
        }
    }

    /// Returns the names of all rows that may exist.
    pub(super) fn names(&self) -> Vec<String> {
        (0..self.inserts.load(Relaxed)).map(name).collect()
    }

    /// Lets a few inserts race for one range, if the cluster offers ranges.
    pub(super) async fn round(&self) {
        if self.offer.get().is_none() {
            let offer = match self.read(&Listing::random(prefix(0))).await {
                Ok(_) => Some(Ok(())),
                // A node that has transactions without ranges does not know the operation.
                Err(error) if status(&error) == 400 => Some(Err(too_old(&error))),
                Err(error) => withheld(&error).map(Err),
            };
            let Some(offer) = offer else { return };
            self.offer.get_or_init(|| offer);
        }
        if self.offer.get() == Some(&Ok(())) {
            let first = self.inserts.fetch_add(RIVALS, Relaxed);
            join_all((first..first + RIVALS).map(|insert| self.insert(insert))).await;
        }
    }

    /// Inserts a row: blindly, beside a list of its range, or if the range is still as it was read.
    async fn insert(&self, insert: usize) {
        let (workload, listing) = (&self.sender.workload, Listing::random(prefix(insert)));
        let put = workload.write(&name(insert), json!({"op": "put", "value": text(&[PRESENT])}));
        let (mut conditions, mut operations, mut reads) = (Vec::new(), vec![put], Reads::new());
        match rand::random_range(0..8) {
            0 => {}
            // The list comes last, where it could most easily see the put by mistake.
            1..5 => operations.push(listing.operation(workload)),
            _ => {
                let Ok(Some((seen, digest))) = self.read(&listing).await else { return };
                let members = match seen.iter().all(|(_, list)| list.is_empty()) && rand::random() {
                    true => json!({"exists": false}),
                    false => json!({"digest": digest}),
                };
                conditions.push(listing.item(workload, members));
                reads = seen;
            }
        }
        let verdicts: &[u16] = if conditions.is_empty() { &[] } else { &[412] };
        let exchange =
            self.sender.send(transaction(&conditions, &operations), Manner::random(), verdicts).await;
        if let (Ok(answer), 2) = (&exchange.answer, operations.len()) {
            reads = self.result(&listing, answer, 1).unwrap_or_default().0;
        }
        self.rows.record(&exchange, reads, vec![(name(insert), PRESENT)]);
    }

    /// Reads a range in a transaction of its own.
    async fn read(&self, listing: &Listing) -> Result<Option<(Reads, String)>, client::Error> {
        let request = transaction(&[], &[listing.operation(&self.sender.workload)]);
        let exchange = self.sender.send(request, Manner::Read, &[]).await;
        let result = self.result(listing, exchange.answer.as_ref().map_err(Clone::clone)?, 0);
        Ok(result.inspect(|(reads, _)| self.rows.record(&exchange, reads.clone(), Vec::new())))
    }

    /// Returns the reads and the digest of the list at an index of a transaction's results.
    fn result(&self, listing: &Listing, answer: &Response, index: usize) -> Option<(Reads, String)> {
        let body: Value = serde_json::from_slice(&answer.body).unwrap_or_default();
        let Ok(Listed { rows, digest }) = Listed::deserialize(&body["results"][index]) else {
            self.sender.refusal.get_or_init(|| "/txn did not answer with the result of a list".into());
            return None;
        };
        let run = self.sender.workload.row("");
        let names: Vec<_> =
            rows.iter().map(|ListedRow { row }| row.strip_prefix(&run).unwrap_or(row)).collect();
        Some((listing.reads(&names), digest))
    }

    /// Judges the history. `unread` is why the last reads have failed.
    pub(super) fn findings(&self, unread: Option<&client::Error>) -> RangeFindings {
        let mut anomalies = find_anomalies(&self.rows.history.lock());
        // Most rows of a range have no part in the proof.
        for Anomaly { steps, transactions, .. } in &mut anomalies {
            for named in transactions.values_mut() {
                named.reads.retain(|(name, _)| steps.iter().any(|step| step.contains(name)));
            }
        }
        let operations = *self.sender.counts.lock();
        let doubt = match operations.writes {
            0 => Some("no insert into a range was acknowledged".to_owned()),
            _ => unread.map(|error| format!("the ranges' rows could not be read at the end: {error}")),
        };
        let verdict = Ruling::new(!anomalies.is_empty(), self.offer.get(), &self.sender, doubt);
        RangeFindings { verdict, operations, anomalies }
    }
}

impl fmt::Display for RangeFindings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let indented = |anomaly: &Anomaly| anomaly.to_string().replace('\n', "\n  ");
        let anomalies: Vec<_> = self.anomalies.iter().map(indented).collect();
        self.verdict.describe(f, "ranges", &self.operations.to_string(), &anomalies)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_shows_rows_as_absent_only_up_to_its_cut() {
        let absent = |limit, reverse, names: &[&str]| -> String {
            let reads = Listing { prefix: String::new(), limit, reverse }.reads(names);
            assert!(names.iter().all(|name| reads.contains(&(name.to_string(), vec![PRESENT]))));
            reads.into_iter().filter(|(_, list)| list.is_empty()).map(|(name, _)| name).collect()
        };
        assert_eq!(absent(None, false, &["b", "e", "stray"]), "acdfghijkl");
        assert_eq!(absent(Some(3), false, &["b", "e"]), "acdfghijkl");
        assert_eq!(absent(Some(2), false, &["b", "e"]), "acd");
        assert_eq!(absent(Some(2), true, &["k", "h"]), "ijl");
    }
}
