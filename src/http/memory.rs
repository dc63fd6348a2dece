//! Memory budgets that the bodies of requests, or of responses, share. Memory is taken as bytes arrive, not
//! as they are announced. A part is reserved for small bodies, so that large ones cannot keep them out.

use std::sync::Arc;

use bytes::Bytes;
use metrics::Gauge;
use quoring_api::units::display_size_bytes;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::{Instant, timeout_at},
};

use super::{
    error::{Kind, Problem},
    limits::MEDIUM_BODY_BYTES,
};

/// A limit on memory, and how much of it is taken.
#[derive(Clone)]
pub(crate) struct MemoryBudget {
    /// A quarter of the budget, only for bodies up to [`MEDIUM_BODY_BYTES`].
    small_bodies: Arc<Semaphore>,
    shared: Arc<Semaphore>,
    max_bytes: usize,
    /// The contents of the memory, named in error messages.
    what: &'static str,
    gauge: Gauge,
}

impl MemoryBudget {
    pub(crate) fn new(max_bytes: usize, what: &'static str, gauge: Gauge) -> Self {
        let small_bodies = max_bytes / 4;
        let [small_bodies, shared] =
            [small_bodies, max_bytes - small_bodies].map(|bytes| Arc::new(Semaphore::new(bytes)));
        Self { small_bodies, shared, max_bytes, what, gauge }
    }

    /// Reserves memory for a body that has this many bytes so far.
    pub(crate) fn reserve(&self, bytes: usize) -> Result<Reservation, Problem> {
        let taken = self.try_acquire(bytes).ok_or_else(|| self.full_error())?;
        Ok(self.reservation(Some(taken), bytes))
    }

    /// Like [`Self::reserve`], but waits until the deadline for memory to be released.
    pub(crate) async fn reserve_until(
        &self,
        bytes: usize,
        deadline: Instant,
    ) -> Result<Reservation, Problem> {
        if let Some(taken) = self.try_acquire(bytes) {
            return Ok(self.reservation(Some(taken), bytes));
        }
        let count = self.count(bytes).ok_or_else(|| self.full_error())?;
        match timeout_at(deadline, Arc::clone(&self.shared).acquire_many_owned(count)).await {
            Ok(Ok(taken)) => Ok(self.reservation(Some(taken), bytes)),
            _ => Err(self.full_error()),
        }
    }

    fn full_error(&self) -> Problem {
        let most = display_size_bytes(self.max_bytes as u64);
        Problem::new(Kind::Busy, format!("the memory for {} is in use (limit {most})", self.what))
    }

    /// Like [`Self::reserve`], for a body that can no longer be refused: takes all that is left if that
    /// is less.
    pub(crate) fn force_reserve(&self, bytes: usize) -> Reservation {
        let taken = self.try_acquire(bytes).or_else(|| self.try_acquire(self.shared.available_permits()));
        self.reservation(taken, bytes)
    }

    fn try_acquire(&self, bytes: usize) -> Option<OwnedSemaphorePermit> {
        let count = self.count(bytes)?;
        let of = |part: &Arc<Semaphore>| Arc::clone(part).try_acquire_many_owned(count).ok();
        let small_bodies = if bytes <= MEDIUM_BODY_BYTES { of(&self.small_bodies) } else { None };
        small_bodies.or_else(|| of(&self.shared))
    }

    /// Returns how much to take for a body. One larger than the shared part takes all of it: it would
    /// otherwise be refused forever.
    fn count(&self, bytes: usize) -> Option<u32> {
        u32::try_from(bytes.min(self.max_bytes - self.max_bytes / 4)).ok()
    }

    fn reservation(&self, taken: Option<OwnedSemaphorePermit>, bytes: usize) -> Reservation {
        self.gauge.increment(bytes as f64);
        Reservation { bytes, gauge: self.gauge.clone(), _taken: taken }
    }

    #[cfg(test)]
    pub(crate) fn free(&self) -> usize {
        self.small_bodies.available_permits() + self.shared.available_permits()
    }
}

/// Memory held for a body, released when dropped.
#[derive(Debug)]
pub(crate) struct Reservation {
    bytes: usize,
    gauge: Gauge,
    _taken: Option<OwnedSemaphorePermit>,
}

impl Reservation {
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the same bytes, which from now on hold this memory, and `permit`, until the last of them
    /// is dropped.
    pub(crate) fn attach(self, bytes: Bytes, permit: Option<OwnedSemaphorePermit>) -> Bytes {
        Bytes::from_owner(ReservedBytes { bytes, _memory: self, _permit: permit })
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.gauge.decrement(self.bytes as f64);
    }
}

/// See [`Reservation::attach`].
struct ReservedBytes {
    bytes: Bytes,
    _memory: Reservation,
    _permit: Option<OwnedSemaphorePermit>,
}

impl AsRef<[u8]> for ReservedBytes {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MOST: usize = 8 << 20;

    fn memory() -> MemoryBudget {
        MemoryBudget::new(MOST, "test bodies", Gauge::noop())
    }

    #[test]
    fn large_bodies_leave_memory_for_smaller_ones() {
        let memory = memory();
        let mut large = Vec::new();
        while let Ok(reserved) = memory.reserve(1 << 20) {
            large.push(reserved);
        }
        assert_eq!(large.len(), 6);
        let mut middling = Vec::new();
        while let Ok(reserved) = memory.reserve(MEDIUM_BODY_BYTES) {
            middling.push(reserved);
        }
        assert_eq!(middling.len(), (2 << 20) / MEDIUM_BODY_BYTES);
        drop((large, middling));
        assert_eq!(memory.free(), MOST);
    }

    #[test]
    fn body_larger_than_the_budget_gets_all_of_it() {
        let memory = memory();
        let larger = memory.reserve(2 * MOST).unwrap();
        assert_eq!(memory.reserve(1 << 20).unwrap_err().kind, Kind::Busy);
        drop(larger);
        assert_eq!(memory.free(), MOST);
    }

    #[test]
    fn memory_is_held_until_the_last_byte_is_dropped() {
        let memory = memory();
        let mut held = memory.reserve(4 << 20).unwrap().attach(vec![7; 4 << 20].into(), None);
        let rest = held.split_off(1 << 20);
        assert_eq!(memory.reserve(4 << 20).unwrap_err().kind, Kind::Busy);
        drop(memory.force_reserve(4 << 20));
        drop(held);
        assert_eq!(memory.free(), MOST - (4 << 20));
        assert_eq!(rest.len(), 3 << 20);
        drop(rest);
        assert_eq!(memory.free(), MOST);
    }
}
