//! When, and up to which index, a group's log may be compacted.
//!
//! There are two bounds. Entries that every member has are purged as soon as they amount to some MiB on the
//! node, which is before their segments have to be recycled: thus most entries are written to the WAL and
//! never again. Entries that a member lacks, because it is away or is being sent a snapshot, are retained for
//! it up to half the size of the state: entries are cheaper than a snapshot. Followers retain them, too,
//! as their leader tells them the replicated index: one of them may have to lead before the member has caught
//! up.
//!
//! No member can raise these bounds. A member that is slower than the writes has its
//! stream ended when a purge passes it (`replication/streams.rs`). The log behind its snapshot is retained
//! only while it is not much larger than another snapshot.

use std::sync::{Arc, atomic::Ordering};

use openraft::ServerState;
use quoring_api::{error::Error, ids::NodeId};

use super::{group::Group, host::Host, types::LogId};
use crate::runtime::tasks::spawn_blocking;

/// Lagging members get the state's size divided by this. An entry costs more to apply than a snapshot's cell.
const LAGGING_STATE_DIVISOR: u64 = 2;
/// Log bytes retained for lagging members, per group, however small its state is.
const LAGGING_GROUP_BYTES: u64 = 32 << 20;
/// The same for all groups of a node together.
const LAGGING_NODE_BYTES: u64 = 1 << 30;
/// Log bytes retained for lagging members, per group, however full the disk is.
const MIN_LAGGING_BYTES: u64 = 1 << 20;
/// Beside a full disk, lagging members get at least one part in this many of the reserve.
const LAGGING_RESERVE_DIVISOR: u64 = 8;

/// Behind a snapshot, the log may exceed [`LAGGING_GROUP_BYTES`] by this multiple of the state's size. A
/// member that needs more takes data at less than half the rate of the writes, or its transfer was throttled.
const RETAINED_PER_STATE_BYTE: u64 = 2;

/// The value of [`LogLimits::reclaimable_bytes`] while the node is idle or its disk is nearly full.
const EAGER_RECLAIMABLE_BYTES: u64 = 1 << 20;

/// Number of announcements of the replicated index while a group's share of [`LogLimits::reclaimable_bytes`]
/// accumulates.
const ANNOUNCE_STEPS: u64 = 8;

/// Bounds on the length of logs; see [`Host::compact`].
#[derive(Debug, Clone, Copy)]
pub struct LogLimits {
    /// All logs of the node are compacted once this many bytes could be purged in total.
    pub reclaimable_bytes: u64,
    /// Entries retained per group for a member that lacks them, within the bound on their bytes.
    pub retain_for_lagging: u64,
    /// Entries always kept per group, for members that are slightly behind.
    pub keep: u64,
    /// Approximate upper bound on the bytes always kept, for all groups together.
    pub keep_bytes: u64,
}

impl LogLimits {
    /// Returns the limits for a store whose log has memtables of `log_memtables_bytes`.
    pub fn within(log_memtables_bytes: u64) -> Self {
        Self {
            reclaimable_bytes: log_memtables_bytes / 4,
            retain_for_lagging: u64::MAX,
            keep: 2048,
            keep_bytes: log_memtables_bytes / 32,
        }
    }

    /// Returns the limits for a node to which space matters more than flushes.
    pub(crate) fn eager(self) -> Self {
        Self { reclaimable_bytes: self.reclaimable_bytes.min(EAGER_RECLAIMABLE_BYTES), ..self }
    }
}

/// State of a group's log that compaction depends on. All indexes count from 1; 0 is none.
#[derive(Debug, Clone, Copy, Default)]
struct LogState {
    purged: u64,
    /// The index up to which openraft knows of a snapshot and the state is durable.
    snapshot: u64,
    applied: u64,
    /// The last index that every other member has; `None` if there is no other.
    replicated_index: Option<u64>,
    /// The last index that may be purged without harm to members that are being sent a snapshot; `None` if
    /// there are none.
    retained: Option<u64>,
    /// The disk space that all logs of the node may take for lagging members; `None` if it is not measured.
    room_bytes: Option<u64>,
    /// The size of the state; 0 if it does not matter.
    state_bytes: u64,
    entries: u64,
    bytes: u64,
}

impl LogState {
    /// Returns the index up to which the log can be purged now, on a node with this many groups.
    fn purge_index(&self, limits: &LogLimits, groups: u64) -> u64 {
        self.compact_index(self.snapshot, limits, groups)
    }

    /// Returns how many bytes could be purged if everything applied were durable.
    fn reclaimable_bytes(&self, limits: &LogLimits, groups: u64) -> u64 {
        self.bytes_up_to(self.compact_index(self.applied, limits, groups))
    }

    /// Returns how many bytes are retained only for members that are being sent a snapshot.
    fn retained_bytes(&self, limits: &LogLimits, groups: u64) -> u64 {
        let without = LogState { retained: None, ..*self };
        without.reclaimable_bytes(limits, groups).saturating_sub(self.reclaimable_bytes(limits, groups))
    }

    /// At the leader: returns whether the replicated index has moved far enough from `announced` to announce
    /// it again.
    fn should_announce(&self, announced: u64, limits: &LogLimits, groups: u64) -> bool {
        let replicated_index = self.replicated_index.unwrap_or(0);
        let more = self.bytes_up_to(replicated_index).saturating_sub(self.bytes_up_to(announced));
        replicated_index < announced
            || (replicated_index > announced
                && more >= limits.reclaimable_bytes / groups.max(1) / ANNOUNCE_STEPS)
    }

    /// Updates the state for a purge up to this index.
    fn purge(&mut self, upto: u64) {
        self.bytes -= self.bytes_up_to(upto);
        self.entries = self.entries.saturating_sub(upto.saturating_sub(self.purged));
        self.purged = upto;
    }

    /// Returns approximately how many bytes a purge up to this index frees, as if all entries had the same
    /// size.
    fn bytes_up_to(&self, upto: u64) -> u64 {
        let entries = upto.saturating_sub(self.purged).min(self.entries);
        let bytes = u128::from(self.bytes) * u128::from(entries) / u128::from(self.entries.max(1));
        u64::try_from(bytes).unwrap_or(u64::MAX)
    }

    fn compact_index(&self, upto: u64, limits: &LogLimits, groups: u64) -> u64 {
        let groups = groups.max(1);
        let upto = self.retained.map_or(upto, |retained| upto.min(retained));
        let room_bytes = self.room_bytes.map_or(u64::MAX, |room| (room / groups).max(MIN_LAGGING_BYTES));
        let lagging_bytes =
            least_lagging_bytes(groups).max(self.state_bytes / LAGGING_STATE_DIVISOR).min(room_bytes);
        let upto = match self.replicated_index.map(|replicated_index| upto.min(replicated_index)) {
            // The rest is small enough to be retained for the lagging members.
            Some(replicated_index)
                if upto.saturating_sub(replicated_index.max(self.purged)) <= limits.retain_for_lagging
                    && self.bytes_up_to(upto) - self.bytes_up_to(replicated_index) <= lagging_bytes =>
            {
                replicated_index
            }
            _ => upto,
        };
        let entry_bytes = (self.bytes / self.entries.max(1)).max(1);
        let keep = limits.keep.min(limits.keep_bytes / groups / entry_bytes);
        upto.saturating_sub(keep)
    }
}

fn least_lagging_bytes(groups: u64) -> u64 {
    LAGGING_GROUP_BYTES.min(LAGGING_NODE_BYTES / groups)
}

impl Host {
    /// Compacts the logs. This takes two calls: the first makes the applied state durable and records a
    /// snapshot there, the next one purges the entries before it. Returns true if there should be another
    /// call soon.
    pub async fn compact(&self, limits: &LogLimits) -> Result<bool, Error> {
        self.incoming_snapshots.review(|id| self.get(id).is_some());
        let log_state = |group: Arc<Group>| (self.log_state(&group), group);
        let mut logs: Vec<_> = self.all().into_iter().map(log_state).collect();
        let count = logs.len() as u64;
        // Lagging members get half of what is left, so that no write is rejected because of them.
        let held_bytes: u64 = logs.iter().map(|(log, _)| log.bytes).sum();
        let room_bytes = self.store().available_bytes().saturating_add(held_bytes) / 2;
        let reserve_bytes = self.store().reserve_bytes().min(self.store().free_bytes());
        for (log, group) in &mut logs {
            // Equal disks fill up at almost the same time. The first one then lacks few entries, and has no
            // space for a snapshot in their place.
            let least = if group.has_full_disk() { reserve_bytes / LAGGING_RESERVE_DIVISOR } else { 0 };
            let most = group.backlog_limit.load(Ordering::Relaxed).saturating_mul(count);
            log.room_bytes = Some(room_bytes.max(least).min(most));
            if log.replicated_index.is_none_or(|index| index >= log.purged) {
                group.has_outrun_member.store(false, Ordering::Relaxed);
            }
            if log.bytes > least_lagging_bytes(count) && !group.has_outrun_member.load(Ordering::Relaxed) {
                let (group, peak) = (group.clone(), group.peak_state_bytes.load(Ordering::Relaxed));
                let measured = spawn_blocking(move || group.state_bytes(None)).await;
                log.state_bytes = measured.ok().flatten().unwrap_or(0).max(peak);
            }
            group.peak_state_bytes.store(log.state_bytes, Ordering::Relaxed);
        }
        self.bound_retention_by_state(&mut logs, limits).await;
        self.bound_retention_by_disk(&mut logs, limits);
        for (log, group) in &mut logs {
            if group.is_leader() && log.should_announce(group.signals.replicated_index.get(), limits, count) {
                group.signals.replicated_index.set(log.replicated_index.unwrap_or(0));
                // Announces the index if no append follows.
                let _ = group.raft.trigger().heartbeat().await;
            }
            let upto = log.purge_index(limits, count);
            if upto > log.purged {
                // A low replicated index alone proves nothing: a new leader has 0 for a member that is away.
                if log.replicated_index.is_some_and(|index| index < upto) {
                    group.has_outrun_member.store(true, Ordering::Relaxed);
                }
                // Fails only when the group has stopped.
                let _ = group.raft.trigger().purge_log(upto).await;
                // A member that is only slightly behind has had one round to get past the last purge.
                if group.signals.wanted_purge.swap(upto, Ordering::Relaxed) > log.purged {
                    end_streams_before(group, upto);
                }
                log.purge(upto);
            }
        }
        let reclaimable: u64 = logs.iter().map(|(log, _)| log.reclaimable_bytes(limits, count)).sum();
        let is_due = |log: &LogState| {
            let own = log.reclaimable_bytes(limits, count);
            // Skips logs that hold next to nothing of the total.
            let has_share = reclaimable >= limits.reclaimable_bytes && own * count * 2 >= reclaimable;
            has_share && own > 0 && log.snapshot < log.applied
        };
        let due: Vec<_> = logs.iter().filter(|(log, _)| is_due(log)).map(|(_, group)| group).collect();
        if due.is_empty() {
            return Ok(false);
        }
        // One flush serves all groups.
        let flushed = self.store().make_durable().await;
        flushed.map_err(|error| Error::Unavailable(format!("flush: {error}")))?;
        for group in due {
            let _ = group.raft.trigger().snapshot().await;
        }
        Ok(true)
    }

    /// Stops retaining the log behind a snapshot where another snapshot is cheaper.
    async fn bound_retention_by_state(&self, logs: &mut [(LogState, Arc<Group>)], limits: &LogLimits) {
        let count = logs.len() as u64;
        for (log, group) in logs {
            let Some(excess) = log.retained_bytes(limits, count).checked_sub(LAGGING_GROUP_BYTES) else {
                continue;
            };
            let state = self.store().reader(group.id.0);
            let state_bytes = spawn_blocking(move || state.size_bytes()).await;
            if state_bytes
                .is_ok_and(|bytes| bytes.is_ok_and(|bytes| excess > bytes * RETAINED_PER_STATE_BYTE))
            {
                tracing::warn!(group = %group.id, "a replica is slower than the writes, and needs another snapshot");
                group.signals.retention.release();
                log.retained = None;
            }
        }
    }

    /// Retains less log for members that are being sent a snapshot if the disk is full: at most what fits
    /// beside the reserve, so that no write is rejected because of it.
    fn bound_retention_by_disk(&self, logs: &mut [(LogState, Arc<Group>)], limits: &LogLimits) {
        let count = logs.len() as u64;
        let retained = |(log, _): &(LogState, Arc<Group>)| log.retained_bytes(limits, count);
        let all: u64 = logs.iter().map(retained).sum();
        if all <= self.store().available_bytes() {
            return;
        }
        if let Some((log, group)) = logs.iter_mut().max_by_key(|log| retained(log)) {
            tracing::warn!(group = %group.id, "no disk space to retain the log behind a snapshot transfer");
            group.signals.retention.release();
            log.retained = None;
        }
    }

    /// Returns what compaction needs to know about a group's log.
    fn log_state(&self, group: &Group) -> LogState {
        let (size, durable) = (self.store().log_size(group.id.0), self.store().durable_index(group.id.0));
        group.metrics(|metrics| {
            let index = |id: &Option<LogId>| id.map_or(0, |id| id.index);
            let members = metrics.replication.iter().flatten();
            let replicated_index =
                members.filter(|(id, _)| **id != group.me.0).map(|(_, matched)| index(matched)).min();
            let leads = metrics.state == ServerState::Leader;
            let matched = |member: NodeId| {
                metrics.replication.as_ref().and_then(|all| all.get(&member.0)).map_or(0, index)
            };
            let last = metrics.last_log_index.unwrap_or(0);
            LogState {
                purged: index(&metrics.purged),
                snapshot: index(&metrics.snapshot).min(durable),
                applied: index(&metrics.last_applied),
                replicated_index: if leads {
                    replicated_index
                } else {
                    Some(group.signals.replicated_index.get())
                },
                retained: group.signals.retention.limit(leads.then_some(matched), last),
                room_bytes: None,
                state_bytes: 0,
                entries: size.entries,
                bytes: size.bytes,
            }
        })
    }
}

/// Ends the streams that hold up a purge up to this index.
fn end_streams_before(group: &Group, upto: u64) {
    let behind: Vec<NodeId> = group.metrics(|metrics| {
        let members = metrics.replication.iter().flatten();
        let is_behind = |matched: &Option<LogId>| matched.is_none_or(|id| id.index < upto);
        members.filter(|(_, matched)| is_behind(matched)).map(|(id, _)| NodeId(*id)).collect()
    });
    for member in behind {
        if group.signals.streams.end(member) {
            tracing::info!(group = %group.id, %member, "a replica lags behind the log, and needs a snapshot");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMITS: LogLimits =
        LogLimits { reclaimable_bytes: 10_000, retain_for_lagging: 400, keep: 50, keep_bytes: 40_000 };

    /// 600 entries of 100 bytes after index 400, of which all but 20 are applied.
    fn log() -> LogState {
        LogState {
            purged: 400,
            snapshot: 700,
            applied: 980,
            entries: 600,
            bytes: 60_000,
            ..LogState::default()
        }
    }

    #[test]
    fn what_is_durable_goes_but_for_a_few() {
        assert_eq!(log().purge_index(&LIMITS, 2), 650);
        assert_eq!(log().reclaimable_bytes(&LIMITS, 2), 53_000);
        let mut purged = log();
        purged.purge(650);
        assert_eq!(
            (purged.entries, purged.bytes, purged.reclaimable_bytes(&LIMITS, 2)),
            (350, 35_000, 28_000)
        );
        assert_eq!(LogState::default().purge_index(&LIMITS, 2), 0);
        assert_eq!(LogState::default().reclaimable_bytes(&LIMITS, 2), 0);
    }

    #[test]
    fn fewer_are_kept_of_large_ones_and_by_many_groups() {
        assert_eq!(log().purge_index(&LIMITS, 40), 690);
        let large = LogState { bytes: 600_000, ..log() };
        assert_eq!(large.purge_index(&LIMITS, 2), 680);
        assert_eq!(LogState { bytes: 600 << 20, ..log() }.purge_index(&LIMITS, 2), 700);
    }

    #[test]
    fn what_a_member_lacks_is_kept_until_it_is_much() {
        let lagging = LogState { replicated_index: Some(410), ..log() };
        assert!(lagging.purge_index(&LIMITS, 2) <= 400);
        // The member lacks 570 of the applied entries: more than are retained.
        assert_eq!(lagging.reclaimable_bytes(&LIMITS, 2), 53_000);
        assert_eq!(LogState { replicated_index: Some(600), ..lagging }.reclaimable_bytes(&LIMITS, 2), 15_000);
        assert_eq!(LogState { snapshot: 980, ..lagging }.purge_index(&LIMITS, 2), 930);
        let large = LogState { bytes: 600 << 20, snapshot: 450, ..lagging };
        assert_eq!(large.purge_index(&LIMITS, 2), 450);
        assert_eq!(LogState { snapshot: 440, ..large }.purge_index(&LIMITS, 2), 410);
        assert_eq!(LogState { snapshot: 440, ..large }.purge_index(&LIMITS, 100), 440);
    }

    #[test]
    fn less_is_kept_for_a_member_on_a_small_disk() {
        // The member lacks 30 entries of 1 MiB.
        let lagging = LogState { bytes: 600 << 20, snapshot: 440, replicated_index: Some(410), ..log() };
        let purged =
            |room_mib: u64| LogState { room_bytes: Some(room_mib << 20), ..lagging }.purge_index(&LIMITS, 2);
        assert_eq!([60, 59, 0].map(purged), [410, 440, 440]);
    }

    #[test]
    fn a_large_state_keeps_half_its_size_within_the_free_space() {
        // The member lacks 290 entries of 1 MiB.
        let lagging = LogState { bytes: 600 << 20, replicated_index: Some(410), ..log() };
        let purged = |(state_mib, room_mib): (u64, u64)| {
            LogState { state_bytes: state_mib << 20, room_bytes: Some(room_mib << 20), ..lagging }
                .purge_index(&LIMITS, 2)
        };
        assert_eq!([(580, 580), (579, 580), (580, 579)].map(purged), [410, 700, 700]);
    }

    /// A replica that is being sent a snapshot has nothing yet.
    #[test]
    fn what_comes_behind_a_snapshot_is_kept_for_who_gets_it() {
        let sent = LogState { snapshot: 790, replicated_index: Some(0), ..log() };
        assert!(sent.purge_index(&LIMITS, 2) <= 400);
        assert_eq!(LogState { snapshot: 801, ..sent }.purge_index(&LIMITS, 2), 751);
    }

    #[test]
    fn it_is_told_in_steps() {
        let log = LogState { replicated_index: Some(700), ..log() };
        assert!(
            log.should_announce(400, &LIMITS, 2)
                && !log.should_announce(694, &LIMITS, 2)
                && !log.should_announce(700, &LIMITS, 2)
        );
        assert!(log.should_announce(701, &LIMITS, 2), "a new member has less");
    }

    #[test]
    fn a_long_log_that_all_have_is_long_for_nobody() {
        let log = LogState { snapshot: 980, replicated_index: Some(940), ..log() };
        assert_eq!(log.purge_index(&LIMITS, 2), 890);
    }
}
