//! The process and the runtime that a connection or a task belongs to.
//!
//! A value can outlive both. For example, a program makes a registration within `block_on` and then forks.
//! The child has a copy of the registration, but no task that renews its lease, and that lease is the
//! parent's.

use std::{
    process,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use tokio::{
    runtime::Handle,
    time::{Instant, sleep},
};

/// A runtime stands still if it does not run a new task within this time.
const STANDSTILL: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(super) struct Home {
    process: u32,
    runtime: Handle,
}

impl PartialEq for Home {
    fn eq(&self, other: &Self) -> bool {
        self.process == other.process && self.runtime.id() == other.runtime.id()
    }
}

impl Home {
    pub(super) fn here() -> Self {
        Self { process: process_id(), runtime: Handle::current() }
    }

    /// Returns whether a fork has copied this value from another process.
    pub(super) fn is_inherited(&self) -> bool {
        self.process != process_id()
    }

    /// Returns whether the caller runs on another runtime. It makes no system call.
    pub(super) fn is_other_runtime(&self) -> bool {
        Handle::try_current().is_ok_and(|current| current.id() != self.runtime.id())
    }
}

/// Finds out whether a runtime runs tasks. It keeps the time of its unanswered probe, so that a caller that
/// is cancelled often gets a verdict, too.
#[derive(Debug, Default)]
pub(super) struct Pulse(Arc<Mutex<Option<Instant>>>);

impl Pulse {
    /// Waits until a caller on another runtime finds that `home` runs no tasks.
    pub(super) async fn stopped(&self, home: &Home) {
        if !home.is_other_runtime() {
            return std::future::pending().await;
        }
        while !home.is_inherited() && self.probe(home).elapsed() < STANDSTILL {
            sleep(STANDSTILL / 2).await;
        }
    }

    fn probe(&self, home: &Home) -> Instant {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner).get_or_insert_with(|| {
            let sent = Arc::clone(&self.0);
            home.runtime.spawn(async move { sent.lock().unwrap_or_else(PoisonError::into_inner).take() });
            Instant::now()
        })
    }
}

pub(super) fn process_id() -> u32 {
    let id = process::id();
    #[cfg(test)]
    let id = id + FORKS.get();
    id
}

#[cfg(test)]
thread_local! {
    /// A real fork needs unsafe code, so a test changes the process id that its thread sees.
    pub(super) static FORKS: std::cell::Cell<u32> = const { std::cell::Cell::new(0) };
}
