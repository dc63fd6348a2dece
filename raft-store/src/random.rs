//! The source of all random choices of a store, and of the program around it.
//!
//! A thread draws from a generator that the operating system has seeded, and that is fit for secrets. A
//! simulation gives its threads a [`Seeded`] source instead, so that a seed repeats its run. The source
//! belongs to the thread because the released [`Options`](crate::Options) can take no further field.

use std::{
    cell::RefCell,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use parking_lot::Mutex;
use rand::{
    Rng, RngExt as _,
    distr::{Distribution, StandardUniform},
    rngs::StdRng,
};
use uuid::{Builder, Uuid};

thread_local! {
    static SEEDED: RefCell<Option<Seeded>> = const { RefCell::new(None) };
}

/// A source whose draws follow from its seed. Its clones continue one sequence.
#[derive(Debug, Clone)]
pub struct Seeded {
    rng: Arc<Mutex<StdRng>>,
    serials: Arc<AtomicU64>,
}

impl Seeded {
    /// Creates a source that draws from this generator.
    pub fn new(rng: StdRng) -> Self {
        Self { rng: Arc::new(Mutex::new(rng)), serials: Arc::default() }
    }

    /// Makes the calling thread draw from this source from now on. Only a simulation may do that: the ids of
    /// leases are secrets.
    pub fn use_on_this_thread(&self) {
        SEEDED.set(Some(self.clone()));
    }
}

/// Lends the thread's generator to `draw`, which must not call this module.
pub fn with<T>(draw: impl FnOnce(&mut dyn Rng) -> T) -> T {
    SEEDED.with_borrow(|seeded| match seeded {
        Some(seeded) => draw(&mut *seeded.rng.lock()),
        None => draw(&mut rand::rng()),
    })
}

/// Returns a random value: any integer, or a fraction from 0 to 1.
pub fn value<T>() -> T
where
    StandardUniform: Distribution<T>,
{
    with(|rng| rng.random())
}

/// Returns a random UUID, of version 4.
pub fn uuid() -> Uuid {
    Builder::from_random_bytes(value()).into_uuid()
}

/// Returns a number above 0 that the process has not had before. A simulated node counts on its own, or its
/// numbers would depend on the other tests of the process.
pub fn serial() -> u64 {
    static SERIALS: AtomicU64 = AtomicU64::new(0);
    SEEDED.with_borrow(|seeded| seeded.as_ref().map_or(&SERIALS, |own| &own.serials).fetch_add(1, Relaxed))
        + 1
}

#[cfg(test)]
mod tests {
    use std::thread;

    use rand::SeedableRng as _;

    use super::*;

    #[test]
    fn only_a_seeded_thread_repeats_its_draws() {
        let draw = |seed: Option<u64>| {
            let on_a_new_thread = thread::spawn(move || {
                seed.inspect(|seed| Seeded::new(StdRng::seed_from_u64(*seed)).use_on_this_thread());
                (uuid(), value::<u64>(), serial())
            });
            on_a_new_thread.join().unwrap()
        };
        assert_eq!(draw(Some(1)), draw(Some(1)));
        assert_ne!(draw(Some(1)), draw(Some(2)));
        assert_ne!(draw(None), draw(None));
    }
}
