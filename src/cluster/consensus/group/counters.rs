//! What a replica counts for operators: its requests, and how its elections end.

use std::sync::atomic::{AtomicU64, Ordering};

use metrics::counter;
use parking_lot::Mutex;
use quoring_api::ids::NodeId;
use tokio::time::Instant;

use crate::{
    cluster::consensus::types::Vote,
    runtime::metrics::{RAFT_ELECTIONS_LOST_TOTAL, RAFT_ELECTIONS_TOTAL, RAFT_LEADER_CHANGES_TOTAL},
};

/// The counters of one replica. Its proposer counts the writes.
pub(crate) struct Counters {
    me: NodeId,
    pub(crate) since: Instant,
    pub(crate) reads: AtomicU64,
    elections: Mutex<Elections>,
}

#[derive(Default)]
struct Elections {
    /// The last leader that this replica has known.
    leader: Option<u64>,
    /// The term of this replica's election, while it is undecided.
    candidacy: Option<u64>,
}

impl Counters {
    pub(super) fn new(me: NodeId) -> Self {
        Self { me, since: Instant::now(), reads: AtomicU64::new(0), elections: Mutex::default() }
    }

    /// Counts a query.
    pub(crate) fn count_read(&self) {
        self.reads.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts an election that this replica starts after this vote. One that is still undecided is lost.
    pub(crate) fn count_election(&self, vote: &Vote) {
        self.observe_vote(vote);
        counter!(RAFT_ELECTIONS_TOTAL).increment(1);
        if self.elections.lock().candidacy.replace(vote.leader_id.term + 1).is_some() {
            counter!(RAFT_ELECTIONS_LOST_TOTAL).increment(1);
        }
    }

    /// Counts what the present vote shows. A leader that comes and goes between two calls is missed.
    pub(crate) fn observe_vote(&self, Vote { leader_id, committed }: &Vote) {
        let mut elections = self.elections.lock();
        let node = leader_id.node_id;
        if *committed && elections.leader.replace(node).is_some_and(|before| before != node) {
            counter!(RAFT_LEADER_CHANGES_TOTAL).increment(1);
        }
        let is_other = node != self.me.0;
        let decided = elections.candidacy.take_if(|term| *term <= leader_id.term && (*committed || is_other));
        if decided.is_some() && is_other {
            counter!(RAFT_ELECTIONS_LOST_TOTAL).increment(1);
        }
    }
}

#[cfg(test)]
mod tests {
    use metrics_exporter_prometheus::PrometheusBuilder;
    use raft_store::types::leader_vote as elected;

    use super::*;

    #[test]
    fn an_election_is_lost_by_a_repeat_or_to_another_node() {
        let recorder = PrometheusBuilder::new().build_recorder();
        let voted = |term, node| Vote { committed: false, ..elected(term, node) };
        metrics::with_local_recorder(&recorder, || {
            let counters = Counters::new(NodeId(1));
            counters.count_election(&elected(1, 2));
            counters.count_election(&voted(2, 1));
            [voted(3, 1), voted(4, 2), elected(4, 2)].iter().for_each(|vote| counters.observe_vote(vote));
            counters.count_election(&elected(4, 2));
            [elected(4, 2), elected(5, 1), elected(6, 3)].iter().for_each(|vote| counters.observe_vote(vote));
        });
        let text = recorder.handle().render();
        for line in ["elections_total 3\n", "elections_lost_total 2\n", "leader_changes_total 2\n"] {
            assert!(text.contains(line), "{text}");
        }
    }
}
