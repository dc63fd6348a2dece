//! Lets a simulation hold up the work inside a store: such a node is slow, while its votes, its appends and
//! their syncs go on.
//!
//! Work that waits at the gate waits as a task and blocks no thread. A store without a gate, which is every
//! store outside of a simulation, never waits here.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::sync::watch;

/// Kinds of work that can be held up.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stage {
    /// Applying committed entries. Later work of the same task, such as installs, waits too.
    Apply,
    /// Receiving a chunk of a snapshot.
    Receive,
    /// Turning a completely received snapshot into the state.
    Install,
    /// Making applied state durable. A flush covers all groups, so none ends while one group's flush is held.
    /// The flushes within installs and drops are not held here.
    Flush,
}

type Holds = BTreeSet<(Stage, u64)>;

/// Holds up work by stage and group. Clones are the same gate; it is open at first.
#[derive(Debug, Clone)]
pub struct Gate(Arc<watch::Sender<Holds>>, Arc<Disk>);

/// The state of a simulated disk.
#[derive(Debug, Default)]
struct Disk {
    is_full: AtomicBool,
    is_reserve_used: AtomicBool,
    space: parking_lot::Mutex<Option<(u64, u64)>>,
}

impl Default for Gate {
    fn default() -> Gate {
        Gate(Arc::new(watch::Sender::new(Holds::new())), Arc::default())
    }
}

impl Gate {
    /// Holds a group's work at this stage from now on. Work that has already passed continues.
    pub fn hold(&self, stage: Stage, group: u64) {
        self.0.send_modify(|holds| {
            holds.insert((stage, group));
        });
    }

    /// Lets a group's work at this stage continue.
    pub fn release(&self, stage: Stage, group: u64) {
        self.0.send_modify(|holds| {
            holds.remove(&(stage, group));
        });
    }

    /// Lets all work continue.
    pub fn release_all(&self) {
        self.0.send_modify(Holds::clear);
    }

    /// Sets whether the disk has only its reserve left. A store with a gate does not measure the real disk.
    pub fn set_disk_full(&self, is_full: bool) {
        self.1.is_full.store(is_full, Ordering::Relaxed);
    }

    pub(crate) fn is_disk_full(&self) -> bool {
        self.1.is_full.load(Ordering::Relaxed)
    }

    /// Sets whether the disk lacks its reserve, too, while it is full.
    pub fn set_reserve_used(&self, is_used: bool) {
        self.1.is_reserve_used.store(is_used, Ordering::Relaxed);
    }

    /// Sets the free bytes and the reserve of the disk while it is full. It is not for programs.
    #[doc(hidden)]
    pub fn set_space(&self, free_bytes: u64, reserve_bytes: u64) {
        *self.1.space.lock() = Some((free_bytes, reserve_bytes));
    }

    pub(crate) fn space(&self) -> Option<(u64, u64)> {
        *self.1.space.lock()
    }

    pub(crate) fn is_reserve_used(&self) -> bool {
        self.1.is_reserve_used.load(Ordering::Relaxed)
    }

    /// Waits while the group's work at this stage is held.
    pub(crate) async fn pass(&self, stage: Stage, group: u64) {
        self.wait(|holds| !holds.contains(&(stage, group))).await;
    }

    /// Waits while any group's work at this stage is held.
    pub(crate) async fn pass_all(&self, stage: Stage) {
        self.wait(|holds| holds.iter().all(|(held, _)| *held != stage)).await;
    }

    async fn wait(&self, open: impl FnMut(&Holds) -> bool) {
        // Fails only without a sender, and this is one.
        let _ = self.0.subscribe().wait_for(open).await;
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn only_held_work_waits() {
        let gate = Gate::default();
        gate.hold(Stage::Apply, 7);
        let mut held = Box::pin(gate.pass(Stage::Apply, 7));
        assert_eq!(held.as_mut().now_or_never(), None);
        assert_eq!(gate.pass(Stage::Apply, 8).now_or_never(), Some(()));
        assert_eq!(gate.pass(Stage::Install, 7).now_or_never(), Some(()));
        assert_eq!(gate.pass_all(Stage::Flush).now_or_never(), Some(()));
        gate.release(Stage::Apply, 7);
        assert_eq!(held.now_or_never(), Some(()));
    }

    #[test]
    fn a_flush_is_of_all_groups() {
        let gate = Gate::default();
        gate.hold(Stage::Flush, 7);
        gate.hold(Stage::Flush, 8);
        gate.release(Stage::Flush, 7);
        assert_eq!(gate.pass_all(Stage::Flush).now_or_never(), None);
        gate.release_all();
        assert_eq!(gate.pass_all(Stage::Flush).now_or_never(), Some(()));
    }
}
