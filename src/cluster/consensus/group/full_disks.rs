//! Applies the [rules for full disks](room) to a running group.
//!
//! The coordinator group is exempt. Its few entries fit into any reserve, and a node needs the map and the
//! tokens to serve at all.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::atomic::Ordering,
};

use openraft::EntryPayload;
use parking_lot::Mutex;
use quoring_api::{
    format::ClusterVersion,
    ids::{GroupId, NodeId},
};
use tokio::time::Instant;

use super::{CAUGHT_UP_ENTRIES, Group};
use crate::cluster::consensus::{
    room::{self, Admission, Intake, Verdict, Voter},
    types::{AppendRequest, Metrics, voter_sets},
    wire::Answer,
};

/// An entry takes up to this many times its size: in the WAL, in the log's tables, and in the state.
const COPIES_OF_AN_ENTRY: u64 = 3;

impl Group {
    /// At the leader: returns whether the disk of any member, this one included, has no room left for more
    /// data.
    pub fn has_full_disk(&self) -> bool {
        self.is_full(self.me) || !self.full_peers().is_empty()
    }

    fn is_full(&self, member: NodeId) -> bool {
        if member == self.me { self.store.available_bytes() == 0 } else { self.liveness.is_disk_full(member) }
    }

    fn full_peers(&self) -> BTreeSet<NodeId> {
        if !self.liveness.knows_full_disk() {
            return BTreeSet::new();
        }
        self.metrics(|metrics| {
            let members = metrics.membership_config.membership().nodes().map(|(id, _)| NodeId(*id));
            members.filter(|id| *id != self.me && self.is_full(*id)).collect()
        })
    }

    /// A replica of an earlier release would take all that it has missed, whether or not that fits.
    fn can_pause(&self) -> bool {
        self.id != GroupId::COORDINATOR && self.cluster_version() >= ClusterVersion::FULL_DISKS
    }

    /// Returns what full disks mean for writes now. A follower passes them, as it names the leader then.
    pub(crate) fn room(&self) -> Verdict {
        if !self.has_full_disk() || !self.is_leader() {
            Verdict::FREE
        } else if self.can_pause() {
            self.judge_disks()
        } else {
            Verdict { growth: Admission::Refuse, ..Verdict::FREE }
        }
    }

    fn judge_disks(&self) -> Verdict {
        // The metrics are copied: the holder of the detector's lock may be waiting for them.
        let (sets, matched, commit) = self.metrics(|metrics| {
            (voter_sets(metrics), matched(metrics), metrics.local_committed.map_or(0, |id| id.index))
        });
        room::judge(&sets, &self.me, |id| {
            let (is_me, is_full) = (*id == self.me, self.is_full(*id));
            // A full voter may have no space even for a few entries.
            let slack = if is_full { 0 } else { CAUGHT_UP_ENTRIES };
            Voter {
                is_up: is_me || !(self.links.is_down(*id) || self.liveness.suspects(*id)),
                is_full,
                is_current: is_me
                    || matched.get(id).is_none_or(|index| *index > 0 && index + slack >= commit),
            }
        })
    }

    /// Pauses the full members that the group can do without, and returns whether a pause has ended. A
    /// follower does so too, because it begins to send at the moment of its election.
    pub(crate) fn update_pauses(&self) -> bool {
        let mut paused = self.full_peers();
        self.signals.has_full_peer.store(!paused.is_empty(), Ordering::Relaxed);
        paused.retain(|_| self.can_pause());
        if paused.is_empty() {
            self.limit_backlog(u64::MAX);
        } else {
            *self.signals.known_commit.lock() = self.metrics(|metrics| metrics.local_committed);
            if !self.judge_disks().pauses {
                paused = &paused - &self.voters();
            }
            let (matched, mut allowed) = (self.metrics(matched), self.catch_up_to.lock());
            allowed.retain(|id, upto| matched.get(id).is_some_and(|index| *index < *upto));
            paused.retain(|id| !allowed.contains_key(id));
        }
        self.signals.streams.pause(paused)
    }

    /// At the leader: lets a full member have the entries up to an index. The index 0 takes that back.
    pub(crate) fn let_catch_up(&self, member: NodeId, upto: u64) {
        self.catch_up_to.lock().insert(member, upto);
    }

    /// Keeps no more log for lagging members than a full one can take. It would get stuck in a longer log,
    /// before the deletes at its end, whereas a snapshot gets smaller with each delete.
    pub(crate) fn limit_backlog(&self, bytes: u64) {
        self.backlog_limit.store(bytes, Ordering::Relaxed);
    }

    /// Returns whether this replica may be getting no entries, although its leader serves.
    pub(crate) fn may_be_paused(&self) -> bool {
        self.is_full(self.me)
            && self.can_pause()
            && self.leader().is_some_and(|leader| leader != self.me)
            && self.hears_leader()
    }

    /// Refuses entries that were committed without this replica, unless its disk can take them. New entries
    /// always pass: their leader has admitted them for this disk, or is about to pause it.
    pub(in crate::cluster::consensus) fn check_room_for(
        &self,
        append: &AppendRequest,
        intake: &Mutex<Intake>,
    ) -> Answer<()> {
        if append.leader_commit <= append.prev_log_id || !self.can_pause() {
            return Ok(());
        }
        let last = self.metrics(|metrics| metrics.last_log_index.unwrap_or(0));
        let missed = append.leader_commit.map_or(0, |id| id.index).saturating_sub(last);
        let (mut entries, mut bytes) = (0, 0);
        for entry in append.entries.iter().filter(|entry| entry.log_id.index > last) {
            entries += 1;
            if let EntryPayload::Normal(command) = &entry.payload {
                bytes += command.0.len() as u64 * COPIES_OF_AN_ENTRY;
            }
        }
        let whole = bytes.saturating_mul(missed) / u64::max(entries, 1);
        let fits =
            |step| room::may_catch_up(self.store.free_bytes(), self.store.reserve_bytes(), step, whole);
        match intake.lock().accept(Instant::now(), bytes, fits) {
            true => Ok(()),
            false => Err("this node's disk has no space for the entries that it has missed".into()),
        }
    }
}

/// Returns the match index of each member; none at a follower.
fn matched(metrics: &Metrics) -> BTreeMap<NodeId, u64> {
    let mut matched = BTreeMap::new();
    for (id, last) in metrics.replication.iter().flatten() {
        matched.insert(NodeId(*id), last.map_or(0, |id| id.index));
    }
    matched
}
