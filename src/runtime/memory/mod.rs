//! Memory budgets that bodies share: those of requests, of responses, or of replies to other nodes. Memory is
//! reserved before it is filled, by the size that it will really have, and is held until the bytes have left.
//! A part is kept for small bodies, so that large ones cannot keep them out.

pub(crate) mod budgets;

use std::sync::Arc;

use bytes::Bytes;
use metrics::Gauge;
use quoring_api::{error::Error, units::display_size_bytes};
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::{Instant, timeout_at},
};

/// The largest body that needs no reservation. The number of requests in flight limits such bodies.
pub(crate) const SMALL_BODY_BYTES: usize = 4 << 10;
/// The largest body that may use the quarter of a budget that is kept for small bodies.
pub(crate) const MEDIUM_BODY_BYTES: usize = 256 << 10;

/// A limit on memory, and how much of it is taken.
#[derive(Debug, Clone)]
pub(crate) struct MemoryBudget(Arc<Parts>);

#[derive(Debug)]
struct Parts {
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
        Self(Arc::new(Parts { small_bodies, shared, max_bytes, what, gauge }))
    }

    /// Returns a reservation that holds nothing yet.
    pub(crate) fn nothing(&self) -> Reservation {
        Reservation { budget: self.clone(), bytes: 0, refused_bytes: 0, taken: None }
    }

    /// Reserves memory for a body that has this many bytes so far.
    pub(crate) fn reserve(&self, bytes: usize) -> Result<Reservation, Error> {
        let mut reservation = self.nothing();
        reservation.take(bytes).map(|()| reservation)
    }

    /// Like [`Self::reserve`], but waits until the deadline for memory to be released.
    pub(crate) async fn reserve_until(&self, bytes: usize, deadline: Instant) -> Result<Reservation, Error> {
        let mut reservation = self.nothing();
        if let Err(full) = reservation.take(bytes) {
            let released = Arc::clone(&self.0.shared).acquire_many_owned(self.count(bytes));
            reservation.taken =
                Some(timeout_at(deadline, released).await.ok().and_then(Result::ok).ok_or(full)?);
            reservation.set_bytes(bytes);
        }
        Ok(reservation)
    }

    /// Like [`Self::reserve`], for a body that can no longer be refused. See [`Reservation::force_to`].
    pub(crate) fn force_reserve(&self, bytes: usize) -> Reservation {
        let mut reservation = self.nothing();
        reservation.force_to(bytes);
        reservation
    }

    /// Returns how much to take for a body. One larger than the shared part takes all of it: it would
    /// otherwise be refused forever.
    fn count(&self, bytes: usize) -> u32 {
        u32::try_from(bytes.min(self.0.max_bytes - self.0.max_bytes / 4)).unwrap_or(u32::MAX)
    }

    #[cfg(test)]
    pub(crate) fn free(&self) -> usize {
        self.0.small_bodies.available_permits() + self.0.shared.available_permits()
    }
}

/// Memory held for a body, released when dropped.
#[derive(Debug)]
pub(crate) struct Reservation {
    budget: MemoryBudget,
    bytes: usize,
    refused_bytes: usize,
    /// It is from one of the two parts of the budget.
    taken: Option<OwnedSemaphorePermit>,
}

impl Reservation {
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the largest size that it could not grow to, if there was one.
    pub(crate) fn refused_bytes(&self) -> Option<usize> {
        (self.refused_bytes > 0).then_some(self.refused_bytes)
    }

    /// Makes sure that a body of this size may be filled. After a refusal, it holds what it held before.
    pub(crate) fn grow_to(&mut self, bytes: usize) -> Result<(), Error> {
        if bytes <= self.bytes.max(SMALL_BODY_BYTES) { Ok(()) } else { self.take(bytes) }
    }

    /// Grows for a body that is copied into a buffer of this size. A large body needs room for both buffers.
    /// One reservation asks for that room, because the old buffer of a body that needs the whole budget would
    /// keep a second reservation out forever.
    pub(crate) fn reallocate(&mut self, bytes: usize) -> Result<(), Error> {
        self.grow_to(if bytes > MEDIUM_BODY_BYTES { self.bytes + bytes } else { bytes })?;
        self.shrink_to(bytes);
        Ok(())
    }

    /// Like [`Self::grow_to`], for a body that can no longer be refused: takes all that is left if that is
    /// less.
    pub(crate) fn force_to(&mut self, bytes: usize) {
        if self.grow_to(bytes).is_err() {
            let shared = &self.budget.0.shared;
            let own = self.taken.as_ref().filter(|taken| Arc::ptr_eq(taken.semaphore(), shared));
            let _ = self.take(own.map_or(0, OwnedSemaphorePermit::num_permits) + shared.available_permits());
            self.set_bytes(bytes);
        }
    }

    /// Releases what it holds beyond this size.
    pub(crate) fn shrink_to(&mut self, bytes: usize) {
        if let Some(taken) = &mut self.taken {
            drop(taken.split(taken.num_permits().saturating_sub(bytes)));
        }
        self.set_bytes(self.bytes.min(bytes));
    }

    /// Moves what it holds into a new reservation.
    pub(crate) fn hand_over(&mut self) -> Self {
        let nothing = self.budget.nothing();
        std::mem::replace(self, nothing)
    }

    fn take(&mut self, bytes: usize) -> Result<(), Error> {
        check_fits(bytes, budgets::granted_bytes())?;
        let (parts, count) = (&self.budget.0, self.budget.count(bytes));
        let small_bodies = (bytes <= MEDIUM_BODY_BYTES).then_some(&parts.small_bodies);
        let take_from = |part: &Arc<Semaphore>| {
            let own = self.taken.as_mut().filter(|taken| Arc::ptr_eq(taken.semaphore(), part));
            let missing = count.saturating_sub(own.as_ref().map_or(0, |own| own.num_permits() as u32));
            let Ok(more) = Arc::clone(part).try_acquire_many_owned(missing) else { return false };
            match own {
                Some(own) => own.merge(more),
                None => self.taken = Some(more),
            }
            true
        };
        if small_bodies.into_iter().chain([&parts.shared]).any(take_from) {
            self.set_bytes(bytes);
            return Ok(());
        }
        self.refused_bytes = self.refused_bytes.max(bytes);
        let most = display_size_bytes(parts.max_bytes as u64);
        Err(Error::Busy(format!("the memory for {} is in use (limit {most})", parts.what)))
    }

    fn set_bytes(&mut self, bytes: usize) {
        if bytes != self.bytes {
            self.budget.0.gauge.increment(bytes as f64 - self.bytes as f64);
            self.bytes = bytes;
        }
    }
}

/// Refuses a body that would end the process although it is alone. For example, 64 MiB of control characters
/// take 384 MiB in JSON, beside the values themselves, which a container of 512 MiB does not survive.
fn check_fits(bytes: usize, granted_bytes: Option<u64>) -> Result<(), Error> {
    match granted_bytes {
        Some(granted_bytes) if bytes as u64 > granted_bytes / 2 => Err(Error::Refused(format!(
            "the request needs more than half of this node's memory of {}; ask for less at once",
            display_size_bytes(granted_bytes)
        ))),
        _ => Ok(()),
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.set_bytes(0);
    }
}

/// Returns the same bytes, which from now on keep `held` until the last of them is dropped.
pub(crate) fn attach(bytes: Bytes, held: impl Send + 'static) -> Bytes {
    Bytes::from_owner(Holding { bytes, _held: held })
}

/// See [`attach`].
struct Holding<T> {
    bytes: Bytes,
    _held: T,
}

impl<T> AsRef<[u8]> for Holding<T> {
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
        assert!(matches!(memory.reserve(1 << 20), Err(Error::Busy(_))));
        drop(larger);
        assert_eq!(memory.free(), MOST);
    }

    #[test]
    fn a_lone_body_may_grow_beyond_the_budget_but_not_beyond_the_machine() {
        let mut body = memory().nothing();
        for bytes in [MOST / 4, MOST / 2, MOST, 2 * MOST] {
            body.reallocate(bytes).unwrap();
            assert_eq!(body.bytes(), bytes);
        }
        assert_eq!([256, 257].map(|mib| check_fits(mib << 20, Some(512 << 20)).is_ok()), [true, false]);
    }

    #[test]
    fn memory_is_held_until_the_last_byte_is_dropped() {
        let memory = memory();
        let mut held = attach(vec![7; 4 << 20].into(), memory.reserve(4 << 20).unwrap());
        let rest = held.split_off(1 << 20);
        assert!(matches!(memory.reserve(4 << 20), Err(Error::Busy(_))));
        drop(memory.force_reserve(4 << 20));
        drop(held);
        assert_eq!(memory.free(), MOST - (4 << 20));
        assert_eq!(rest.len(), 3 << 20);
        drop(rest);
        assert_eq!(memory.free(), MOST);
    }

    #[test]
    fn a_reservation_grows_and_shrinks() {
        let memory = memory();
        let mut held = memory.nothing();
        for (bytes, taken) in [(SMALL_BODY_BYTES, 0), (9_000, 9_000), (5_000, 9_000), (2 << 20, 2 << 20)] {
            held.grow_to(bytes).unwrap();
            assert_eq!(MOST - memory.free(), taken);
        }
        let other = memory.reserve(3 << 20).unwrap();
        assert!(held.grow_to(4 << 20).is_err());
        assert_eq!((held.bytes(), held.refused_bytes()), (2 << 20, Some(4 << 20)));
        held.force_to(4 << 20);
        assert_eq!((held.bytes(), memory.free()), (4 << 20, MOST / 4));
        held.shrink_to(1 << 20);
        assert_eq!(MOST - memory.free(), 4 << 20);
        drop((held, other));
        assert_eq!(memory.free(), MOST);
    }
}
