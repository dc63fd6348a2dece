//! Marks the phases of an entry in the timelines of its timed requests.

use quoring_api::ids::GroupId;
use raft_store::Store;
use tokio::time::Instant;

use crate::runtime::trace::{Phase, Timer};

/// Records that an entry is proposed. Returns what to call when it is committed.
pub(super) fn proposed(timers: Vec<Timer>, store: Store, group: GroupId, at: Instant) -> impl FnOnce() {
    timers.iter().for_each(|timer| timer.lock().enter(Phase::Fsync, at));
    move || {
        // Followers can be a majority before the leader has synced. No time is left for `Replicate` then.
        let (synced, now) = (synced_at(&store, group, at), Instant::now());
        for timer in timers {
            let mut timeline = timer.lock();
            timeline.enter(Phase::Replicate, synced.unwrap_or(now));
            timeline.enter(Phase::Apply, now);
        }
    }
}

/// Records that a request waits no longer. If its entry is not committed, this tells a stalled disk from
/// missing followers.
pub(super) fn ended(timer: &Timer, store: &Store, group: GroupId) {
    let mut timeline = timer.lock();
    if let (Phase::Fsync, proposed) = timeline.current()
        && let Some(synced) = synced_at(store, group, proposed)
    {
        timeline.enter(Phase::Replicate, synced);
    }
}

/// openraft tells the index of an entry only when it is committed, so its sync is found by time. The result
/// is one sync early if that of the previous entry began while this one was on its way to the writer.
fn synced_at(store: &Store, group: GroupId, proposed: Instant) -> Option<Instant> {
    store.first_sync_since(group.0, proposed.into_std()).map(Instant::from_std)
}
