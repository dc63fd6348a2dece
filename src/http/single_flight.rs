//! Readers that ask the same share one read.
//!
//! **A reader shares only a read that began after it arrived**, so its answer is linearizable. Suppose that
//! read 1 has found version 5 and is on its way back. A put of version 6 is acknowledged, and then a reader
//! arrives. The reader notes that one read has begun, so it does not take the result of read 1. It begins
//! read 2 when read 1 has ended, and all readers that have arrived until then share read 2.
//!
//! A question whose reply never changes needs no such rule; see [`SingleFlight::read_once`].

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use parking_lot::Mutex;
use tokio::{
    sync::OnceCell,
    time::{Instant, timeout_at},
};

/// The questions `Q` that are being read, each with the number of its readers. `R` is a reply.
pub(crate) struct SingleFlight<Q, R>(Arc<Mutex<Questions<Q, R>>>);

type Questions<Q, R> = BTreeMap<Q, (usize, Arc<Reads<R>>)>;

/// The reads of one question.
struct Reads<R> {
    begun: AtomicU64,
    /// The number and the reply of the last read. The reader that holds the lock may begin the next one.
    last: tokio::sync::Mutex<Option<(u64, R)>>,
    /// The reply, if it never changes.
    constant: OnceCell<R>,
}

impl<Q: Ord + Clone, R: Clone> SingleFlight<Q, R> {
    pub(crate) fn new() -> Self {
        Self(Arc::default())
    }

    /// Returns the reply to `read`, which is a read of this question, or to the read of another reader.
    /// An error is not shared, because other readers have more time.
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

    /// Returns a reply that never changes. All readers get the first reply to a `read`, for as long as one of
    /// them keeps its [`Reader`]. An error is not shared.
    pub(crate) async fn read_once<E>(
        &self,
        question: Q,
        read: impl Future<Output = Result<R, E>>,
    ) -> Result<(R, Reader<Q, R>), E> {
        let reader = Reader::new(self, question);
        let reply = reader.reads.constant.get_or_try_init(|| read).await?.clone();
        Ok((reply, reader))
    }

    #[cfg(test)]
    pub(super) fn is_empty(&self) -> bool {
        self.0.lock().is_empty()
    }
}

/// Counts one reader of a question until it is dropped.
pub(crate) struct Reader<Q: Ord, R> {
    all: Arc<Mutex<Questions<Q, R>>>,
    question: Q,
    reads: Arc<Reads<R>>,
}

impl<Q: Ord + Clone, R> Reader<Q, R> {
    fn new(all: &SingleFlight<Q, R>, question: Q) -> Self {
        let unread = || Reads { begun: AtomicU64::new(0), last: None.into(), constant: OnceCell::new() };
        let mut questions = all.0.lock();
        let entry = questions.entry(question);
        // The first reader's question is cloned, so that the readers of a large one in an `Arc` share it.
        let question = entry.key().clone();
        let (readers, reads) = entry.or_insert_with(|| (0, Arc::new(unread())));
        *readers += 1;
        Self { all: Arc::clone(&all.0), question, reads: Arc::clone(reads) }
    }
}

impl<Q: Ord, R> Drop for Reader<Q, R> {
    fn drop(&mut self) {
        let mut questions = self.all.lock();
        match questions.get_mut(&self.question) {
            Some((readers, _)) if *readers > 1 => *readers -= 1,
            _ => drop(questions.remove(&self.question)),
        }
    }
}
