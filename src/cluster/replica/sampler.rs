//! Samples the positions of a shard's requests, while the coordinators look for the places to cut it at.

use std::{
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    time::Duration,
};

use parking_lot::Mutex;
use quoring_core::coordinator::scaling::Span;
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

    pub(super) fn is_on(&self) -> bool {
        self.is_on.load(Relaxed)
    }

    pub(super) fn note(&self, span: Option<Span>) {
        let Some(span) = span.filter(|_| self.is_on()) else { return };
        let mut spans = self.spans.lock();
        spans.push(span);
        if spans.len() >= MAX_SAMPLED_REQUESTS {
            self.is_on.store(false, Relaxed);
            self.full.notify_waiters();
        }
    }
}

#[cfg(test)]
mod tests {
    use quoring_api::partitioner::AnyPartitioner::Folders;
    use quoring_core::shard::{
        consul::{Access, Change, Question, Read, Write},
        request::{Borrowed, Query},
    };

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn consuls_requests_count_at_the_row_of_their_datacenter() {
        let sampler = Sampler::default();
        let requests = async {
            let write = Write::new("eu", Access::default(), Change::Renew("s".into()));
            sampler.note(Borrowed::Consul(write).facts(Folders).span);
            let read = Read::new("eu", Access::default(), Question::Key("k".into()), 0);
            sampler.note(Query::Consul(read).facts(Some(Folders)).span);
        };
        let at = Folders.position("consul/eu");
        assert_eq!(tokio::join!(sampler.sample(), requests).0, [(at, at); 2]);
    }
}
