//! The leader's part in early answers: it follows its entries to their sync, and sends the notices.

use std::{
    collections::{BTreeMap, VecDeque},
    ops::RangeInclusive,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::SeqCst},
    },
};

use bytes::Bytes;
use openraft::EntryPayload;
use parking_lot::Mutex;
use quoring_api::{
    command::Timestamp,
    ids::{GroupId, NodeId},
};
use quoring_core::{footprint::Footprint, quorum::has_quorum};
use raft_store::{RaftLog, Reader};

use super::notice::{NOTICE, Notice, Ticket};
use crate::cluster::{
    consensus::{
        machine::Rules,
        types::{Entry, LogId, Vote},
    },
    peer::Conn,
};

/// What goes with a command that a follower may answer, or that may precede such a command.
#[derive(Clone)]
pub(crate) struct Offer {
    pub(crate) footprint: Footprint,
    pub(crate) caller: Option<Caller>,
}

/// The connection and the number of the call that has brought a command. No other process has that
/// connection, so a notice cannot reach a call of a restarted node.
pub(crate) type Caller = (Arc<Conn>, u64);

/// What the announced entries ask of a read.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Announced {
    /// The index that must be applied before the read.
    pub(crate) index: u64,
    /// The read must take all cells as expired that end by this time.
    pub(crate) time: Timestamp,
}

pub(crate) struct Announcer {
    group: GroupId,
    me: NodeId,
    reader: Reader,
    rules: Arc<dyn Rules>,
    /// The index of the last announced entry. Most reads look no further. It changes under the lock.
    announced: AtomicU64,
    entries: Mutex<Entries>,
}

/// The proposer's entries in flight bound both lists.
#[derive(Default)]
struct Entries {
    /// The entries that openraft has not appended yet. The address of its bytes identifies an entry.
    proposed: Vec<(Bytes, Offers)>,
    /// The appended entries of one term that may not be applied yet, in order.
    appended: VecDeque<(LogId, Offers)>,
}

/// The offers of all commands of an entry.
struct Offers {
    time: Timestamp,
    footprint: Footprint,
    /// Each caller, after the place of its command.
    callers: Vec<(u32, Caller)>,
}

impl Entries {
    fn forget_up_to(&mut self, applied: u64) {
        self.appended.retain(|(id, _)| id.index > applied);
    }

    fn announced(&self, vote: &Vote, indexes: RangeInclusive<u64>, rows: &Footprint) -> Announced {
        let mut announced = Announced::default();
        let is_pending = |id: &LogId| id.leader_id == vote.leader_id && indexes.contains(&id.index);
        for (id, offers) in self.appended.iter().filter(|(id, _)| is_pending(id)) {
            announced.time = announced.time.max(offers.time);
            if rows.overlaps(&offers.footprint) {
                announced.index = id.index;
            }
        }
        announced
    }
}

impl Announcer {
    pub(crate) fn new(group: GroupId, me: NodeId, reader: Reader, rules: Arc<dyn Rules>) -> Arc<Self> {
        Arc::new(Self { group, me, reader, rules, announced: AtomicU64::new(0), entries: Mutex::default() })
    }

    /// Returns the group's log, which now tells this announcer of its appends.
    pub(crate) fn observe(self: &Arc<Self>, log: RaftLog) -> RaftLog {
        // The store's writer may outlive the group, and must not keep the state open.
        let announcer = Arc::downgrade(self);
        log.observed_by(Arc::new(move |entries| {
            let last = announcer.upgrade()?.note_append(entries)?;
            let announcer = announcer.clone();
            Some(Box::new(move || {
                if let Some(announcer) = announcer.upgrade() {
                    announcer.note_sync(last);
                }
            }))
        }))
    }

    /// Notes an entry that is about to be proposed, with one offer for each of its commands.
    pub(crate) fn begin(&self, entry: &Bytes, time: Timestamp, offers: Vec<Offer>) {
        let footprint = Footprint::union(offers.iter().map(|offer| &offer.footprint));
        let callers = (0..).zip(offers).filter_map(|(place, offer)| Some((place, offer.caller?))).collect();
        self.entries.lock().proposed.push((entry.clone(), Offers { time, footprint, callers }));
    }

    /// Notes that such an entry is no longer in flight. An announced entry stays until it is applied, because
    /// a deposed leader may still be finishing reads.
    pub(crate) fn end(&self, entry: &Bytes) {
        let applied = self.applied_index();
        let mut entries = self.entries.lock();
        entries.proposed.retain(|(bytes, _)| bytes.as_ptr() != entry.as_ptr());
        entries.forget_up_to(applied);
    }

    /// Returns the last of these entries that has a caller.
    fn note_append(&self, appended: &[Entry]) -> Option<LogId> {
        let mut entries = self.entries.lock();
        let mut last = None;
        for Entry { log_id, payload } in appended {
            let EntryPayload::Normal(command) = payload else { continue };
            let is_it = |(bytes, _): &(Bytes, _)| bytes.as_ptr() == command.0.as_ptr();
            let Some(at) = entries.proposed.iter().position(is_it) else { continue };
            let (_, offers) = entries.proposed.remove(at);
            if !offers.callers.is_empty() {
                last = Some(*log_id);
            }
            entries.appended.retain(|(id, _)| id.leader_id == log_id.leader_id);
            entries.appended.push_back((*log_id, offers));
        }
        last
    }

    /// Sends the notices of the entries up to this one, which the leader has synced.
    fn note_sync(&self, synced: LogId) {
        let (applied, members) = self.reader.applied_with_members();
        let Some(applied) = applied.filter(|applied| applied.leader_id == synced.leader_id) else { return };
        // This comes second, so that the rules know the effects of all entries up to `applied`.
        let is_allowed = self.rules.allows_early_answers();
        let is_majority_with = |other: NodeId| {
            has_quorum(members.membership().get_joint_config(), |id| [self.me.0, other.0].contains(id))
        };
        let mut notices = BTreeMap::<(u64, u64), (Arc<Conn>, Vec<Ticket>)>::new();
        let mut entries = self.entries.lock();
        entries.forget_up_to(applied.index);
        let is_synced = |(id, _): &&mut (LogId, _)| id.leader_id == synced.leader_id && *id <= synced;
        for (next, (id, offers)) in
            (applied.index + 1..).zip(entries.appended.iter_mut().take_while(is_synced))
        {
            // A gap is an entry without offers.
            if id.index != next || !is_allowed {
                break;
            }
            for (place, (conn, call)) in offers.callers.drain(..) {
                if conn.peer().node.is_some_and(is_majority_with) {
                    self.announced.store(id.index, SeqCst);
                    let key = (id.index, conn.id());
                    notices.entry(key).or_insert((conn, Vec::new())).1.push(Ticket { place, call });
                }
            }
        }
        drop(entries);
        for ((index, _), (conn, tickets)) in notices {
            let notice = Notice { group: self.group, term: synced.leader_id.term, index, tickets };
            // Nobody waits for the answer. After a failure, the callers get the leader's reply.
            let _ = conn.call(NOTICE, notice.encode());
        }
    }

    /// Returns what a read of these rows, which has arrived under this vote, has to respect.
    pub(crate) fn announced(&self, vote: &Vote, rows: impl FnOnce() -> Footprint) -> Announced {
        let last = self.announced.load(SeqCst);
        let applied = self.applied_index();
        if last <= applied {
            return Announced::default();
        }
        let rows = rows();
        self.entries.lock().announced(vote, applied + 1..=last, &rows)
    }

    fn applied_index(&self) -> u64 {
        self.reader.applied().map_or(0, |id| id.index)
    }
}

#[cfg(test)]
mod tests {
    use raft_store::types::leader_vote;

    use super::*;

    #[test]
    fn a_read_waits_for_its_rows_and_takes_the_time_of_all_announced_entries() {
        let vote = leader_vote(2, 1);
        let entry = |(index, row, ms)| {
            let offers = Offers { time: Timestamp(ms), footprint: Footprint::of([row]), callers: Vec::new() };
            (LogId::new(vote.leader_id, index), offers)
        };
        // The leader's clock has stepped back before entry 7.
        let appended = [(5, "ann", 10), (6, "bob", 30), (7, "ann", 20), (8, "cat", 40)].map(entry).into();
        let entries = Entries { proposed: Vec::new(), appended };
        let asked = |vote, rows| {
            let Announced { index, time } = entries.announced(&vote, 5..=7, &rows);
            (index, time.0)
        };
        assert_eq!(asked(vote, Footprint::of(["ann"])), (7, 30));
        assert_eq!(asked(vote, Footprint::of(["bob"])), (6, 30));
        assert_eq!(asked(vote, Footprint::of(["cat"])), (0, 30));
        assert_eq!(asked(vote, Footprint::All), (7, 30));
        assert_eq!(asked(leader_vote(3, 1), Footprint::All), (0, 0));
    }
}
