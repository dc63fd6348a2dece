//! The replicated index: the last index that every member of a group is known to have. The leader computes it
//! and sends it with each append, so that its followers can compact their logs.

use std::sync::Arc;

use parking_lot::Mutex;

use crate::cluster::consensus::types::AppendRequest;

/// The term, the leader and the commit index of an append. They never fall from one append to the next.
type Progress = (u64, u64, Option<u64>);

/// A replica's value of the replicated index; 0 before anything is known. Clones share their value.
#[derive(Debug, Clone, Default)]
pub(crate) struct ReplicatedIndex(Arc<Mutex<(Progress, u64)>>);

impl ReplicatedIndex {
    /// Sets the index at the leader.
    pub(crate) fn set(&self, index: u64) {
        self.0.lock().1 = index;
    }

    /// Takes the index that came with an append, unless a later append has brought one.
    ///
    /// A heartbeat has a connection of its own, and can overtake the appends of a session. For example, a
    /// commit notice leaves with index 0, and the leader then announces 16 by a heartbeat, which arrives
    /// first. If the notice counted, the follower of an idle group would keep its whole log.
    ///
    /// Of two appends with the same progress, the higher index counts. The index falls when a member is
    /// added, which takes a commit.
    pub(crate) fn receive(&self, index: u64, append: &AppendRequest) {
        let leader = append.vote.leader_id;
        let progress = (leader.term, leader.node_id, append.leader_commit.map(|id| id.index));
        let mut known = self.0.lock();
        *known = (*known).max((progress, index));
    }

    pub(crate) fn get(&self) -> u64 {
        self.0.lock().1
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::consensus::types::{LogId, Vote};

    /// Returns the index after these appends, each with its term, its commit index and its replicated index.
    fn after(appends: &[(u64, u64, u64)]) -> u64 {
        let known = ReplicatedIndex::default();
        for &(term, commit, index) in appends {
            let vote = Vote::new_committed(term, 1);
            let leader_commit = Some(LogId::new(vote.leader_id, commit));
            known.receive(
                index,
                &AppendRequest { vote, prev_log_id: None, entries: Vec::new(), leader_commit },
            );
        }
        known.get()
    }

    #[test]
    fn an_overtaken_append_does_not_take_back_an_announcement() {
        assert_eq!(after(&[(2, 16, 16), (2, 16, 0)]), 16);
        assert_eq!(after(&[(2, 16, 16), (2, 15, 0)]), 16);
        assert_eq!(after(&[(2, 16, 16), (1, 17, 0)]), 16);
    }

    #[test]
    fn a_later_commit_or_a_later_leader_can_lower_the_index() {
        assert_eq!(after(&[(2, 16, 16), (2, 17, 0)]), 0);
        assert_eq!(after(&[(2, 16, 16), (3, 12, 4)]), 4);
    }
}
