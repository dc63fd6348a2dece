//! The observations of the leading coordinator, as plain data: the input of plans and of the status. They are
//! not replicated. A new leader starts without any, and that alone triggers no action.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use quoring_api::{
    command::Timestamp,
    ids::{GroupId, KeyRange, NodeId, WorkerId},
};

use super::membership::Membership;
use crate::ring::map::Shard;

/// All observations of workers, shards and coordinators.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Observed {
    /// The joined workers. A worker that is missing here was not heard from since this leader was elected: it
    /// keeps its replicas and gets no new ones.
    pub workers: BTreeMap<NodeId, ObservedWorker>,
    /// The shards, as their leaders report them.
    pub shards: BTreeMap<GroupId, ObservedShard>,
    /// The replicas on each worker that has reported them under the present map.
    pub replicas: BTreeMap<NodeId, Arc<BTreeSet<GroupId>>>,
    /// Outgoing workers that the shard's leader has confirmed to be no members, for the order that is being
    /// judged.
    pub released: BTreeSet<(GroupId, NodeId)>,
    /// The ids that only ping.
    pub pinged: BTreeMap<WorkerId, ObservedPinger>,
    /// How long the first active worker has waited, as far as this leader knows, milliseconds.
    pub first_worker_waited_ms: u64,
    /// The node that leads the coordinator group.
    pub coordinator_leader: Option<NodeId>,
    /// The term of that leader.
    pub coordinator_term: u64,
    /// The members of the coordinator group, as its leader sees them.
    pub membership: Membership,
    /// Log entries by which the slowest coordinator being added lags.
    pub learner_lag: Option<u64>,
}

/// The observations of a joined worker.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ObservedWorker {
    /// Whether it was heard from within `inactive_after`, for display only: a ping, which anybody may send
    /// for it, makes it active as well.
    pub active: bool,
    /// Whether its own process was heard from within `inactive_after`. Plans and the rules for leaving rely
    /// only on such workers.
    pub alive: bool,
    /// Whether its process was not heard from yet, but still has time to report.
    pub unknown: bool,
    /// How long its own process has been silent, milliseconds: to this leader, and to most of the workers
    /// that share shards with it. Time during which this leader was itself cut off does not count.
    pub silent_for_ms: u64,
    /// When it was last heard from, by this leader's clock.
    pub last_ping: Option<Timestamp>,
    /// How far its clock is off, milliseconds; `None` while that is within the limit.
    pub clock_off_ms: Option<i64>,
    /// Whether its disk does not finish its syncs, or it is about to stop, by its own report.
    pub unfit_to_lead: bool,
    /// Whether a part of its state is corrupt, or some of its replicas do not run yet, by its own report.
    pub incomplete: bool,
    /// Whether it has a replica of the coordinator group, by its own report.
    pub coordinates: bool,
    /// Space left on its disk for more data, bytes; `None` if not reported.
    pub room_bytes: Option<u64>,
}

/// The observations of an id that only pings.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ObservedPinger {
    /// Whether it was heard from within `inactive_after`.
    pub active: bool,
    /// When it was last heard from, by this leader's clock.
    pub last_ping: Option<Timestamp>,
}

/// The newest report about a shard.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ObservedShard {
    /// The shard's leader; `None` if its replicas report that there is none.
    pub leader: Option<NodeId>,
    /// The leader's term.
    pub term: u64,
    /// The worker that sent the report. Of two leaders in one term, the one with the higher node number has
    /// superseded the other, as votes are ordered by term and node.
    pub reporter: Option<NodeId>,
    /// The voting members, each once: while they change, those before and after it.
    pub voters: Vec<NodeId>,
    /// Whether the change of the voters is not committed yet. Also if `voters` are those in the map, a
    /// majority of the old ones is still needed.
    pub changing: bool,
    /// The non-voting members.
    pub learners: Vec<NodeId>,
    /// The last committed index.
    pub commit: Option<u64>,
    /// The last index applied at the leader.
    pub applied: Option<u64>,
    /// The estimated size of its data at the leader, bytes.
    pub bytes: Option<u64>,
    /// The key range that `bytes` covers; `None` if the shard was never split.
    pub key_range: Option<KeyRange>,
    /// Log entries by which the slowest member being added lags.
    pub behind: Option<u64>,
}

impl Observed {
    /// Returns whether a worker has reported under the present map that it has no replica of a shard.
    pub fn reports_no_replica(&self, shard: &Shard, node: NodeId) -> bool {
        self.replicas.get(&node).is_some_and(|held| !held.contains(&shard.group))
    }

    /// Returns whether a worker that was replaced in a shard may still be one of its members. It is none, and
    /// does not become one, if the shard's leader has confirmed that, or if it has no replica. A shard that
    /// was split off may have members without a replica, though: it has the members of its parent.
    pub fn may_vote(&self, shard: &Shard, outgoing: NodeId) -> bool {
        let has_none = shard.parent.is_none() && self.reports_no_replica(shard, outgoing);
        !has_none && !self.released.contains(&(shard.group, outgoing))
    }
}
