//! Readers that ask the same share one read.
//!
//! **A reader shares only a read that began after it arrived**, so its answer is linearizable. Suppose that
//! read 1 has found version 5 and is on its way back. A put of version 6 is acknowledged, and then a reader
//! arrives. The reader notes that one read has begun, so it does not take the result of read 1. It begins
//! read 2 when read 1 has ended, and all readers that have arrived until then share read 2.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use parking_lot::Mutex;
use tokio::time::{Instant, timeout_at};

/// The questions `Q` that are being read, each with the number of its readers. `R` is a reply.
pub(crate) struct SingleFlight<Q, R>(Mutex<Questions<Q, R>>);

type Questions<Q, R> = BTreeMap<Q, (usize, Arc<Reads<R>>)>;

/// The reads of one question.
struct Reads<R> {
    begun: AtomicU64,
    /// The number and the reply of the last read. The reader that holds the lock may begin the next one.
    last: tokio::sync::Mutex<Option<(u64, R)>>,
}

impl<Q: Ord + Clone, R: Clone> SingleFlight<Q, R> {
    pub(crate) fn new() -> Self {
        Self(Mutex::new(BTreeMap::new()))
    }

    /// Returns the reply to `read`, which is a linearizable read of this question, or to that of another
    /// reader. An error is not shared, because other readers have more time.
    pub(crate) async fn read<E>(
        &self,
        question: Q,
        read: impl Future<Output = Result<R, E>>,
        deadline: Instant,
    ) -> Result<R, E> {
        let reader = Reader::new(self, question);
        let begun_before = reader.reads.begun.load(Ordering::SeqCst);
        // A read without time ends at once, and says why the shard does not answer.
        let Ok(mut last) = timeout_at(deadline, reader.reads.last.lock()).await else {
            return read.await;
        };
        if let Some((_, reply)) = last.as_ref().filter(|(number, _)| *number > begun_before) {
            return Ok(reply.clone());
        }
        *last = None;
        let number = reader.reads.begun.fetch_add(1, Ordering::SeqCst) + 1;
        let reply = read.await?;
        *last = Some((number, reply.clone()));
        Ok(reply)
    }

    #[cfg(test)]
    pub(super) fn is_empty(&self) -> bool {
        self.0.lock().is_empty()
    }
}

/// Counts one reader of a question until it is dropped.
struct Reader<'a, Q: Ord, R> {
    all: &'a SingleFlight<Q, R>,
    question: Q,
    reads: Arc<Reads<R>>,
}

impl<'a, Q: Ord + Clone, R> Reader<'a, Q, R> {
    fn new(all: &'a SingleFlight<Q, R>, question: Q) -> Self {
        let unread = || (0, Arc::new(Reads { begun: AtomicU64::new(0), last: None.into() }));
        let mut questions = all.0.lock();
        let (readers, reads) = questions.entry(question.clone()).or_insert_with(unread);
        *readers += 1;
        Self { all, question, reads: Arc::clone(reads) }
    }
}

impl<Q: Ord, R> Drop for Reader<'_, Q, R> {
    fn drop(&mut self) {
        let mut questions = self.all.0.lock();
        match questions.get_mut(&self.question) {
            Some((readers, _)) if *readers > 1 => *readers -= 1,
            _ => drop(questions.remove(&self.question)),
        }
    }
}
