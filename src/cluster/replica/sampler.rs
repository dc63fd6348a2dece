//! Samples the positions of a shard's requests, while the coordinators look for the places to cut it at.

use std::{
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    time::Duration,
};

use parking_lot::Mutex;
use quoring_api::{
    command::{Columns, Proposal, Query},
    ids::Position,
    partitioner::AnyPartitioner,
    transaction::Step,
};
use quoring_core::{
    additions::{
        AnyProposal, AnyQuery,
        Extended::{Added, Released},
        facts,
    },
    coordinator::scaling::Span,
};
use tokio::{sync::Notify, time::timeout};

/// The most requests in a sample. Of nine pieces, each is then right to about 5 %.
const MAX_SAMPLED_REQUESTS: usize = 4_096;

/// The longest time that a sample takes.
const SAMPLE_TIME: Duration = Duration::from_secs(3);

#[derive(Default)]
pub(super) struct Sampler {
    /// A request reads no more than this, unless a sample is being taken.
    is_on: AtomicBool,
    spans: Mutex<Vec<Span>>,
    full: Notify,
}

impl Sampler {
    /// Returns the spans of the next requests.
    pub(super) async fn sample(&self) -> Vec<Span> {
        let full = self.full.notified();
        self.spans.lock().clear();
        self.is_on.store(true, Relaxed);
        // A smaller sample will do. If the caller gives up, the sampler stops when it is full.
        let _ = timeout(SAMPLE_TIME, full).await;
        self.is_on.store(false, Relaxed);
        std::mem::take(&mut self.spans.lock())
    }

    /// Notes an encoded proposal. A batch counts at its first row, because a cut does it no harm.
    pub(super) fn note_write(&self, partitioner: AnyPartitioner, proposal: &[u8]) {
        self.note(|| match postcard::from_bytes::<AnyProposal<&str, &[u8]>>(proposal).ok()? {
            Added(proposal) => facts::span_of_proposal(&proposal, partitioner),
            Released(Proposal::Command(command)) => {
                Some(at(partitioner.position(command.writes.first()?.row)))
            }
            Released(Proposal::Step(step @ (Step::Prepare { .. } | Step::Commit { .. }))) => {
                Some(step.span(|row| partitioner.position(row)))
            }
            Released(_) => None,
        });
    }

    /// Notes a query. A list counts at the start of its folder.
    pub(super) fn note_query(&self, partitioner: AnyPartitioner, query: &AnyQuery) {
        let query = match query {
            Released(query) => query,
            Added(query) => return self.note(|| facts::span_of_query(query, partitioner)),
        };
        self.note(|| match query {
            Query::Cell { row, .. }
            | Query::Row { row, .. }
            | Query::Columns(Columns { row, .. })
            | Query::Lock { row, .. } => Some(at(partitioner.position(row))),
            Query::Snapshot(writes) => {
                let positions = writes.iter().map(|write| partitioner.position(&write.row));
                positions.clone().min().zip(positions.max())
            }
            Query::Names(scan) => Some(at(partitioner.arc_of_names(scan.ranges.first()?).start)),
            Query::Scan(scan) => Some(at(partitioner.arc_of_prefix(&scan.prefix).start)),
            _ => None,
        });
    }

    fn note(&self, span: impl FnOnce() -> Option<Span>) {
        let Some(span) = self.is_on.load(Relaxed).then(span).flatten() else { return };
        let mut spans = self.spans.lock();
        spans.push(span);
        if spans.len() >= MAX_SAMPLED_REQUESTS {
            self.is_on.store(false, Relaxed);
            self.full.notify_waiters();
        }
    }
}

fn at(position: Position) -> Span {
    (position, position)
}

#[cfg(test)]
mod tests {
    use quoring_api::partitioner::AnyPartitioner::Folders;
    use quoring_core::{
        additions::{AddedProposal, AddedQuery},
        shard::consul::{Access, Change, Question, Read, Write},
    };

    use super::{super::codec::encode, *};

    #[tokio::test(start_paused = true)]
    async fn consuls_requests_count_at_the_row_of_their_datacenter() {
        let sampler = Sampler::default();
        let requests = async {
            let write = Write::new("eu", Access::default(), Change::Renew("s".into()));
            sampler.note_write(Folders, &encode(&<AnyProposal>::Added(AddedProposal::Consul(write))));
            let read = Read::new("eu", Access::default(), Question::Key("k".into()), 0);
            sampler.note_query(Folders, &AnyQuery::Added(AddedQuery::Consul(read)));
        };
        assert_eq!(tokio::join!(sampler.sample(), requests).0, [at(Folders.position("consul/eu")); 2]);
    }
}
