//! Discards a corrupted or stale state and installs another replica's in its place.
//!
//! This is safe because a Raft voter is its vote and its log, and **neither is touched**. The state is a
//! function of the committed entries up to its applied log id, and another replica's state at its applied log
//! id is a value of the same function. It can therefore replace what was lost here, as long as it covers what
//! the log no longer has:
//! - *It reaches the log.* A state older than the purge point would leave a gap, and is refused. A group
//!   whose log goes back to its first entry lacks nothing: the log is applied again.
//! - *The log agrees with it, or restarts after it* ([`repair_log`]), as after Raft's InstallSnapshot.
//!   If the log has the state's last entry, it stays whole; if it ends before that, or has another entry
//!   there, all of it is deleted. The entry at that *index* decides: a log that is shorter or wrong may well
//!   end in a higher term.
//! - *Nothing committed is lost.* The state's last entry is committed. A log with another entry at its index
//!   has nothing from there on that is or will be committed (log matching), and what it has before is in the
//!   state. The replica thus still has every committed entry that it was counted for, and its log ends no
//!   lower than that: a candidate that lacks such an entry does not get its vote, as before.
//! - *Until then the replica is silent.* It is not opened while it lacks a state, so it grants no votes and
//!   acknowledges nothing, as if its node were down.

use std::sync::Arc;

use crate::{
    error::StoreError,
    log::{Logs, group::LogGroup, read},
    state::{engine::Data, snapshot::sink::StagedSnapshot},
};

/// See [`crate::Store::freeze`].
pub(crate) fn freeze(data: &Data) -> Result<(), StoreError> {
    let groups = data.all();
    let claimed = groups.iter().take_while(|group| group.claim()).count();
    // A fork happens while the parent's state machine is in use. Either one of them could not be claimed, or
    // the fork is over, and the next call sees the child.
    let news = data.all().len() > groups.len();
    match groups.get(claimed).or(groups.first().filter(|_| news)) {
        None => Ok(()),
        Some(used) => {
            groups[..claimed].iter().for_each(|group| group.release());
            Err(StoreError::InUse(used.id))
        }
    }
}

/// See [`crate::Store::discard_state_of`]. Each step is durable before the next, so a crash leaves either the
/// whole state or a log that [lacks](lacks_state) one. A log that began at its first entry would instead be
/// applied again, and bring the old state back.
pub(crate) fn discard(data: &Data, logs: &Logs, id: u64) -> Result<(), StoreError> {
    let Some(applied) = data.last_applied(id) else { return Ok(()) };
    data.flush()?;
    logs.open(id).purge(&logs.writer, applied)?;
    logs.sync()?;
    data.drop_group(id)
}

/// Returns whether a group lacks the state before its log.
pub(crate) fn lacks_state(data: &Data, log: &LogGroup) -> bool {
    let applied = data.last_applied(log.id);
    log.is_alive() && applied.map_or(0, |last| last.index + 1) < log.bounds().0
}

/// Returns the lowest index that a state must have reached to be of use for this log.
pub(crate) fn min_snapshot_index(log: &LogGroup) -> u64 {
    log.bounds().0.saturating_sub(1)
}

/// See [`crate::Store::restore`]. The caller prevents others from opening the group meanwhile.
pub(crate) fn restore(data: &Data, logs: &Logs, staged: StagedSnapshot) -> Result<(), StoreError> {
    let meta = staged.meta().clone();
    let id = staged.group();
    let refused = |reason| StoreError::SnapshotRefused { group: id, reason };
    let Some(log) = logs.get(id).filter(|log| lacks_state(data, log)) else {
        return Err(refused("this replica already has a state"));
    };
    let Some(last) = meta.last_log_id else { return Err(refused("it is empty")) };
    if last.index < min_snapshot_index(&log) {
        return Err(refused("it ends before the purge point of this replica's log"));
    }
    let group = data.group(id);
    if !group.claim() {
        return Err(StoreError::InUse(id));
    }
    let installed = staged.install(&group, &meta);
    group.release();
    installed?;
    repair_log(data, logs, &log)
}

/// Resets a log that lacks its state's last entry, so that it begins after that entry. The state is durable.
fn repair_log(data: &Data, logs: &Logs, log: &Arc<LogGroup>) -> Result<(), StoreError> {
    let Some(applied) = data.last_applied(log.id) else { return Ok(()) };
    // A group that never had an entry, such as a child that was just forked, is left to openraft.
    if log.bounds().1.is_some() && !read::has_entry(&logs.stored, log, applied)? {
        log.reset_after(&logs.writer, applied)?;
        logs.writer.step_inline();
    }
    Ok(())
}

/// Repairs all logs. A crash may have interrupted [`restore`], or come between the installation of a snapshot
/// and the purge after it. openraft repairs only a log that ends before its state in a lower term.
pub(crate) fn repair_logs(data: &Data, logs: &Logs) -> Result<(), StoreError> {
    logs.all().iter().try_for_each(|log| repair_log(data, logs, log))
}
