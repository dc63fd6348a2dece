//! Finds the server that leads the shard of a request, so that no node has to forward the request.
//!
//! The client asks each of its own servers which arcs it leads, and so never learns of another address. An
//! answer is only a hint: any node answers any request, so an outdated one costs a hop and nothing else. No
//! request waits for an answer.

use std::{
    borrow::Cow,
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use http::uri::PathAndQuery;
use percent_encoding::percent_decode_str;
use quoring_api::{
    bodies::cluster::AnyLedArcs, ids::Position, names::NameRange, partitioner::AnyPartitioner,
};
use serde::Deserialize;
use tokio::time::Instant;

use super::{Request, listing::RangeJson};

/// How often a client in use asks each server, and how long it waits for the answer.
pub(super) const REFRESH_INTERVAL: Duration = Duration::from_secs(2);

/// The age at which an answer no longer counts. After a pause, a client must not trust a server that may have
/// gone silent meanwhile.
const MAX_AGE: Duration = Duration::from_secs(3);

/// The pause after a server has refused the question, as an older node does, or for a token without the
/// right. A node's audit log records each refusal.
const REFUSED_PAUSE: Duration = Duration::from_secs(300);

/// What each server has said, in the order of the servers.
#[derive(Debug)]
pub(super) struct Leaders(Mutex<Vec<Said>>);

#[derive(Debug, Clone, Default)]
struct Said {
    /// The last answer, and when it came.
    led: Option<(Instant, AnyLedArcs)>,
    ask_at: Option<Instant>,
}

impl Leaders {
    pub(super) fn new(servers: usize) -> Self {
        Self(Mutex::new(vec![Said::default(); servers]))
    }

    fn said(&self) -> MutexGuard<'_, Vec<Said>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sends no more requests to a server that has failed, until it answers the question again.
    pub(super) fn forget(&self, server: usize) {
        self.said()[server].led = None;
    }

    /// Returns the servers that the caller is to ask now.
    pub(super) fn take_due(&self) -> Vec<usize> {
        let (now, mut due) = (Instant::now(), Vec::new());
        for (server, said) in self.said().iter_mut().enumerate() {
            if said.ask_at.is_none_or(|at| at <= now) {
                said.ask_at = Some(now + REFRESH_INTERVAL);
                due.push(server);
            }
        }
        due
    }

    /// Returns the server that is known to lead a destination.
    pub(super) fn find(&self, destination: &Destination<'_>) -> Option<usize> {
        let (now, said) = (Instant::now(), self.said());
        let leads = |led: &AnyLedArcs| {
            let position = destination.position(led.partitioner);
            led.arcs[..led.arcs.partition_point(|arc| arc.start <= position)]
                .last()
                .is_some_and(|arc| arc.contains(position))
        };
        let answers = said.iter().enumerate().filter_map(|(server, said)| Some((server, said.led.as_ref()?)));
        let claims = answers.filter(|(_, (at, led))| now < *at + MAX_AGE && leads(led));
        claims.max_by_key(|(_, (at, _))| *at).map(|(server, _)| server)
    }

    /// Records a server's answer, or that it gave none.
    pub(super) fn note(&self, server: usize, led: Option<AnyLedArcs>) {
        self.said()[server].led = led.map(|led| (Instant::now(), led));
    }

    /// Records that a server has refused the question.
    pub(super) fn note_refusal(&self, server: usize) {
        self.said()[server] = Said { led: None, ask_at: Some(Instant::now() + REFUSED_PAUSE) };
    }
}

/// The names that select the shard of a request.
pub(super) enum Destination<'r> {
    Row(Cow<'r, str>),
    /// The shard with the highest position decides a transaction.
    Transaction {
        rows: Vec<String>,
        ranges: Vec<NameRange>,
    },
}

#[derive(Deserialize)]
struct Items {
    #[serde(default, rename = "if")]
    conditions: Vec<Item>,
    #[serde(default)]
    then: Vec<Item>,
}

/// The names in a condition or an operation.
#[derive(Deserialize)]
struct Item {
    #[serde(alias = "key")]
    row: Option<String>,
    #[serde(default)]
    prefix: String,
    from: Option<String>,
    to: Option<String>,
    lease: Option<String>,
}

impl<'r> Destination<'r> {
    pub(super) fn of(request: &'r Request) -> Option<Self> {
        if request.path.path() != "/txn" {
            return row_of(&request.path).map(Self::Row);
        }
        let Items { conditions, then } = serde_json::from_slice(&request.body).ok()?;
        let (mut rows, mut ranges) = (Vec::new(), Vec::new());
        for Item { row, prefix, from, to, lease } in conditions.into_iter().chain(then) {
            // The shard of a lease decides instead, and only nodes know the row of a lease.
            if lease.is_some_and(|lease| lease != "keep") {
                return None;
            }
            match row {
                Some(row) => rows.push(row),
                None => ranges.extend(RangeJson { table: None, prefix, from, to }.names()),
            }
        }
        Some(Self::Transaction { rows, ranges })
    }

    fn position(&self, partitioner: AnyPartitioner) -> Position {
        let end = |names: &NameRange| match (partitioner, &names.to) {
            (AnyPartitioner::Ordered, Some(to)) => partitioner.position(to),
            _ => partitioner.arc_of_names(names).last(),
        };
        match self {
            Self::Row(row) => partitioner.position(row),
            Self::Transaction { rows, ranges } => {
                let rows = rows.iter().map(|row| partitioner.position(row));
                rows.chain(ranges.iter().map(end)).max().unwrap_or_default()
            }
        }
    }
}

/// Returns the row of a request that needs its leader. Any replica answers a read with a weaker consistency.
fn row_of(path: &PathAndQuery) -> Option<Cow<'_, str>> {
    if path.query().is_some_and(|query| query.split('&').any(|pair| pair.starts_with("consistency="))) {
        return None;
    }
    let row = match path.path().strip_prefix("/kv/") {
        Some(key) => key,
        None => path.path().strip_prefix("/data/")?.split('/').nth(1)?,
    };
    percent_decode_str(row).decode_utf8().ok()
}
