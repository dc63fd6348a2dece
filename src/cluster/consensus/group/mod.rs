//! One Raft group on this node: the interface for the layers above.

mod counters;
mod full_disks;
mod lacks;
mod past_commits;
pub(crate) mod recovery;

use std::{
    any::Any,
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use openraft::{RaftState, ServerState, async_runtime::watch::WatchReceiver, errors::Fatal};
use parking_lot::{Mutex, RwLock};
use quoring_api::{
    command::Timestamp,
    error::Error,
    format::{ClusterVersion, SUPPORTED},
    ids::{GroupId, NodeId},
};
use raft_store::{
    Reader, Store,
    types::{Node, TypeConfig},
};
use tokio::{
    sync::oneshot,
    time::{Instant, sleep},
};

use self::{counters::Counters, past_commits::PastCommits};
use super::{
    early::{Announcer, Offer},
    election::TRANSFER_TIMEOUT,
    leadership_check::LeadershipChecks,
    machine::Rules,
    proposer::{Proposer, ProposerContext, timer::TimerQueue},
    replication::{
        ahead::Recipients,
        receiver::{self, Follower, Sessions},
        signals::Signals,
    },
    staleness::Staleness,
    types::{LogId, Metrics, MetricsReceiver, Raft, voter_sets},
};
use crate::{
    cluster::peer::Links,
    runtime::{
        clock::{Clock, Moment, agreement::Voters},
        trace::{self, Phase},
    },
};

/// Interval between checks whether the clocks agree: after a start they do within a round trip.
const CLOCK_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Log entries that a learner may lag behind and still count as caught up. The rest is replicated while the
/// membership change is under way, or while leadership is transferred to it.
pub(super) const CAUGHT_UP_ENTRIES: u64 = 64;

/// The groups that run on this node.
pub(super) type Groups = RwLock<BTreeMap<GroupId, Arc<Group>>>;

/// A Raft group that runs on this node.
pub struct Group {
    pub(super) id: GroupId,
    pub(super) me: NodeId,
    pub(super) raft: Raft,
    /// Kept, as `raft` would make a new one for each look, and a request takes several.
    metrics: MetricsReceiver,
    pub(super) sessions: Sessions,
    pub(super) follower: Arc<Follower>,
    pub(super) signals: Signals,
    pub(super) staleness: Staleness,
    liveness: Arc<dyn Liveness>,
    /// For full members that gain space by catching up: the index up to which they are not paused.
    catch_up_to: Mutex<BTreeMap<NodeId, u64>>,
    past_commits: Mutex<PastCommits>,
    /// The bytes of missed entries that a full member has space for; unlimited if none has said so.
    pub(super) backlog_limit: AtomicU64,
    /// A purge has passed the slowest member, so no long log helps that member.
    pub(super) has_outrun_member: AtomicBool,
    /// The largest size of the state since its log became long. That log serves both halves of a split.
    pub(super) peak_state_bytes: AtomicU64,
    /// Held while this replica answers a vote request, and while it checks that it has not voted and starts
    /// its own election. Otherwise it could depose the candidate that it has just helped to elect.
    pub(super) vote_lock: tokio::sync::Mutex<()>,
    /// The term in which this replica, as leader, has begun to transfer its leadership; 0 if none.
    pub(super) transfer_term: AtomicU64,
    /// The last term whose leader, to this replica's knowledge, has begun a transfer.
    pub(super) handed_over_term: AtomicU64,
    /// The voters that this replica, as leader, has last proposed: see [`Group::take_completed_change`].
    pub(super) proposed_voters: Mutex<Option<BTreeSet<NodeId>>>,
    pub(crate) clock: Arc<Clock>,
    /// A majority of the voters confirms this node's clock.
    clock_confirmed: AtomicBool,
    pub(super) rules: Arc<dyn Rules>,
    pub(super) store: Store,
    pub(super) reader: Reader,
    pub(super) proposer: Proposer,
    pub(super) announcer: Arc<Announcer>,
    pub(super) leadership_checks: Arc<LeadershipChecks>,
    pub(super) links: Arc<Links>,
    pub(crate) counters: Counters,
}

/// What a group asks about other nodes. [`super::election`] knows it from their responses to heartbeats.
pub(super) trait Liveness: Send + Sync {
    /// Returns how long ago each node that follows this one in any group was last known to be alive.
    fn inactive_for(&self) -> BTreeMap<NodeId, Duration>;

    /// Returns whether this leader can commit nothing, because too many voters have stopped responding.
    fn lost_quorum(&self, group: &Group) -> bool;

    /// Returns whether this replica leads, or has lately heard from its leader.
    fn hears_leader(&self, group: &Group) -> bool;

    /// Returns whether a node has stopped responding to this one's heartbeats.
    fn suspects(&self, node: NodeId) -> bool;

    /// Returns whether the disk of any other node may be full. This takes no lock.
    fn knows_full_disk(&self) -> bool;

    /// Returns whether the disk of another node is full.
    fn is_disk_full(&self, node: NodeId) -> bool;
}

/// What a group gets from its host.
pub(super) struct GroupContext {
    pub(super) store: Store,
    pub(super) clock: Arc<Clock>,
    pub(super) links: Arc<Links>,
    pub(super) leadership_checks: Arc<LeadershipChecks>,
    pub(super) liveness: Arc<dyn Liveness>,
    pub(super) timers: Arc<TimerQueue>,
    pub(super) announcer: Arc<Announcer>,
}

/// A replica's view of its group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Status {
    /// The leader, as far as this replica knows.
    pub leader: Option<NodeId>,
    /// The current term.
    pub term: u64,
    /// The commit index known to this replica.
    pub commit: u64,
    /// The last applied index.
    pub applied: u64,
    /// The last index in its log.
    pub last: u64,
    /// The voters in the latest membership: the union of both sets during a membership change.
    pub voters: BTreeSet<NodeId>,
    /// The learners in the latest membership.
    pub learners: BTreeSet<NodeId>,
    /// The voters in the last membership that is known to be committed: the group returns to it if the latest
    /// one is lost with its leader.
    pub committed_voters: BTreeSet<NodeId>,
    /// Whether this replica leads and has committed an entry in its current term. Until then it may be
    /// leader in name only.
    pub committed_in_current_term: bool,
    /// Whether the latest membership is a joint configuration.
    pub joint: bool,
    /// Whether the latest membership is known to be committed.
    pub members_committed: bool,
    /// At the leader: the match index of each other member.
    pub matched: BTreeMap<NodeId, u64>,
    /// At the leader: time since each other member's node last answered a heartbeat. Nodes that have never
    /// answered are absent.
    pub inactive_for: BTreeMap<NodeId, Duration>,
    /// Why the replica has stopped, if it has.
    pub stopped: Option<String>,
}

impl Status {
    /// At the leader: returns how many committed entries the slowest other voter has not acknowledged.
    pub(crate) fn voter_lag(&self) -> u64 {
        let others = self.voters.iter().filter(|voter| Some(**voter) != self.leader);
        let slowest = others.filter_map(|voter| self.matched.get(voter)).min();
        slowest.map_or(0, |matched| self.commit.saturating_sub(*matched))
    }
}

impl Group {
    pub(super) fn new(
        id: GroupId,
        me: NodeId,
        raft: Raft,
        rules: Arc<dyn Rules>,
        context: GroupContext,
        signals: Signals,
    ) -> Self {
        let GroupContext { store, clock, links, leadership_checks, liveness, timers, announcer } = context;
        let context =
            ProposerContext { store: &store, clock: &clock, links: &links, announcer: &announcer, timers };
        let proposer = Proposer::new(id, raft.clone(), rules.clone(), context);
        let (reader, metrics) = (store.reader(id.0), raft.metrics());
        Self {
            id,
            me,
            raft,
            metrics,
            sessions: Sessions::default(),
            follower: Arc::default(),
            signals,
            staleness: Staleness::default(),
            liveness,
            catch_up_to: Mutex::default(),
            past_commits: Mutex::default(),
            backlog_limit: AtomicU64::new(u64::MAX),
            has_outrun_member: AtomicBool::new(false),
            peak_state_bytes: AtomicU64::new(0),
            vote_lock: tokio::sync::Mutex::default(),
            transfer_term: AtomicU64::new(0),
            handed_over_term: AtomicU64::new(0),
            proposed_voters: Mutex::default(),
            clock,
            clock_confirmed: AtomicBool::new(false),
            rules,
            store,
            reader,
            proposer,
            announcer,
            leadership_checks,
            links,
            counters: Counters::new(me),
        }
    }

    /// Returns the group's id.
    pub fn id(&self) -> GroupId {
        self.id
    }

    /// Returns whether this replica believes that it leads.
    pub fn is_leader(&self) -> bool {
        self.metrics(|metrics| metrics.current_leader == Some(self.me.0) && self.leads(metrics))
    }

    fn leads(&self, metrics: &Metrics) -> bool {
        metrics.state == ServerState::Leader && self.is_current(metrics)
    }

    /// openraft stores a later term before it reports that term. On a disk that hangs, it therefore names the
    /// old leader for ever, and requests would wait there for their whole time, although another one leads.
    fn is_current(&self, metrics: &Metrics) -> bool {
        metrics.current_term >= self.follower.arrived_term()
    }

    /// Returns whether this leader can commit nothing, because too many voters have stopped responding.
    pub fn has_lost_quorum(&self) -> bool {
        self.liveness.lost_quorum(self)
    }

    /// Returns whether this leader has applied its whole log, and hears a majority.
    pub(crate) fn is_quiet(&self) -> bool {
        let applied = self.reader.applied().map(|id| id.index);
        self.metrics(|metrics| metrics.last_log_index <= applied) && !self.has_lost_quorum()
    }

    /// Returns the term in which this replica believes that it leads.
    pub fn leader_term(&self) -> Option<u64> {
        self.metrics(|metrics| self.leads(metrics).then_some(metrics.current_term))
    }

    /// Returns the term and the index of the last committed membership, if this replica leads and has
    /// committed an entry in its current term.
    pub fn term_and_membership(&self) -> Option<(u64, u64)> {
        self.metrics(|metrics| {
            let members = metrics.committed_membership_config.log_id().as_ref().map_or(0, |id| id.index);
            self.has_committed_in_current_term(metrics).then_some((metrics.current_term, members))
        })
    }

    /// Returns whether this replica believes that it leads, and has applied all entries of earlier leaders.
    pub fn leads_with_whole_state(&self) -> bool {
        let applied = self.reader.applied().map(|id| id.leader_id);
        self.metrics(|metrics| {
            metrics.state == ServerState::Leader && applied == Some(metrics.vote.leader_id)
        })
    }

    fn has_committed_in_current_term(&self, metrics: &Metrics) -> bool {
        metrics.current_leader == Some(self.me.0)
            && self.leads(metrics)
            && metrics.local_committed.as_ref().is_some_and(|id| id.leader_id == metrics.vote.leader_id)
    }

    /// Returns the leader, as far as this replica knows.
    pub fn leader(&self) -> Option<NodeId> {
        self.metrics(|metrics| metrics.current_leader.filter(|_| self.is_current(metrics)).map(NodeId))
    }

    /// Returns whether this replica leads, or has lately heard from its leader.
    pub(crate) fn hears_leader(&self) -> bool {
        self.liveness.hears_leader(self)
    }

    /// Appends a command to the log and returns the state machine's reply once it is applied here, which is
    /// after a majority has it on disk. The error says whether the command may still take effect.
    pub async fn propose(&self, command: Bytes, deadline: Instant) -> Result<Bytes, Error> {
        self.rules.admit(&command, self.cluster_version())?;
        self.propose_admitted(command, None, deadline).await
    }

    /// Works as [`Self::propose`], for a caller that has done what [`Rules::admit`] does.
    pub(crate) async fn propose_admitted(
        &self,
        command: Bytes,
        offer: Option<Offer>,
        deadline: Instant,
    ) -> Result<Bytes, Error> {
        trace::enter(Phase::Queue);
        // A leader that has lost its quorum rejects writes whose outcome it could only leave in doubt.
        if self.liveness.lost_quorum(self) {
            return Err(Error::NotLeader { leader: None });
        }
        if let Some(term) = self.transfer_term() {
            // Boxed because it is rare: otherwise every write's future would include it.
            let until = deadline.min(Instant::now() + TRANSFER_TIMEOUT);
            if !Box::pin(self.wait_for_transfer(term, until)).await {
                return Err(Error::NotLeader { leader: None });
            }
        }
        self.wait_for_confirmed_clock(deadline).await?;
        self.proposer.propose(command, offer, deadline).await
    }

    /// Returns whether this leader's rounds are mostly waiting. Only then do early answers gain more time
    /// than their notices and the followers' smaller batches cost.
    pub(crate) fn has_waiting_rounds(&self) -> bool {
        self.proposer.has_waiting_rounds()
    }

    /// See [`receiver::commit_early`].
    pub(crate) async fn commit_early(&self, entry: LogId) -> bool {
        receiver::commit_early(&self.raft, &self.follower, entry).await
    }

    /// Sends a large command to the followers, so that proposing it afterwards holds up no other command.
    /// After an error, the command should not be proposed.
    pub(crate) async fn send_ahead(&self, command: &Bytes, deadline: Instant) -> Result<(), Error> {
        if self.links.cluster_version() < Some(ClusterVersion::SCALING) || self.has_lost_quorum() {
            return Ok(());
        }
        // A lagging voter may not need the command for long. A healthy one confirms a few entries late.
        let Status { voters, matched, commit, .. } = self.status();
        let has_caught_up = |voter: &NodeId| {
            *voter != self.me
                && !self.signals.streams.is_paused(*voter)
                && matched.get(voter).is_some_and(|index| index + CAUGHT_UP_ENTRIES >= commit)
        };
        let followers = voters.into_iter().filter(has_caught_up).collect();
        let to = Recipients { group: self.id, me: self.me, voters: self.voter_sets(), followers };
        self.signals.outbox.send(&self.links, to, command, deadline).await
    }

    /// Returns the term in which this replica is transferring its leadership.
    pub(super) fn transfer_term(&self) -> Option<u64> {
        Some(self.transfer_term.load(Ordering::Relaxed)).filter(|term| *term > 0)
    }

    /// Waits until there is a leader in a later term than `term`, at most until the deadline. Returns whether
    /// there is. Writes on this replica wait for it: the transferee may never take over, and no other node
    /// knows which one will lead.
    pub(super) async fn wait_for_transfer(&self, term: u64, deadline: Instant) -> bool {
        let is_over = |metrics: &Metrics| metrics.current_term > term && metrics.current_leader.is_some();
        let wait = self.raft.wait(Some(deadline.saturating_duration_since(Instant::now())));
        let over = wait.metrics(is_over, "handed over").await.is_ok();
        if over {
            let _ = self.transfer_term.compare_exchange(term, 0, Ordering::Relaxed, Ordering::Relaxed);
        }
        over
    }

    /// Returns the voters: the sets of both configurations during a membership change.
    pub fn voter_sets(&self) -> Voters {
        self.metrics(voter_sets)
    }

    /// Records whether the clocks of a majority of voters confirm this node's time.
    pub fn set_clock_confirmed(&self, confirmed: bool) {
        self.clock_confirmed.store(confirmed, Ordering::Relaxed);
    }

    /// Returns the timestamp that an entry of a shard would get now; `None` while the node may not timestamp
    /// entries.
    pub fn stamp(&self) -> Option<Timestamp> {
        self.clock_confirmed.load(Ordering::Relaxed).then(|| self.clock.stamp()).flatten()
    }

    /// Waits until this node may timestamp the group's entries. Returns at once for a group
    /// whose entries expire nothing.
    async fn wait_for_confirmed_clock(&self, deadline: Instant) -> Result<(), Error> {
        if self.clock_confirmed.load(Ordering::Relaxed) || self.rules.confirm_every_ms().is_none() {
            return Ok(());
        }
        loop {
            if self.clock.is_confirmed(&self.voter_sets()) {
                self.set_clock_confirmed(true);
                return Ok(());
            }
            if !self.is_leader() {
                return Err(Error::NotLeader { leader: self.leader() });
            }
            if Instant::now() + CLOCK_POLL_INTERVAL >= deadline {
                return Err(Error::Unavailable(
                    "the clocks of most replicas do not confirm the time of this shard's leader; see /readyz of \
                     the workers"
                        .into(),
                ));
            }
            sleep(CLOCK_POLL_INTERVAL).await;
        }
    }

    /// Returns whether this replica holds state that the group counts as a replica: something was applied
    /// or installed, and the latest membership known here has this replica as a voter. A replica that is
    /// still being created has neither, or is replaying entries from before it joined.
    pub fn is_populated(&self) -> bool {
        let votes = |metrics: &Metrics| {
            metrics.membership_config.membership().voter_ids().any(|voter| voter == self.me.0)
        };
        self.reader.applied().is_some() && self.metrics(votes)
    }

    /// Returns the active cluster version, as far as this node knows it.
    pub(crate) fn cluster_version(&self) -> ClusterVersion {
        self.links.cluster_version().unwrap_or(SUPPORTED.min)
    }

    /// Returns a reader of this replica's applied state.
    pub fn reader(&self) -> &Reader {
        &self.reader
    }

    /// Returns the rules that the group was started with, if they are of this type.
    pub(crate) fn rules<R: Rules>(&self) -> Option<&R> {
        (&*self.rules as &dyn Any).downcast_ref()
    }

    /// Returns a moment such that every write acknowledged by then is visible through [`Group::reader`]
    /// from now on, if one is known (`consensus::staleness`).
    pub fn as_of(&self) -> Option<Moment> {
        self.staleness.as_of(self.reader.applied().map_or(0, |id| id.index))
    }

    /// Returns all members, voters and learners, in the latest membership.
    pub fn members(&self) -> BTreeMap<NodeId, Node> {
        self.metrics(|metrics| {
            let nodes = metrics.membership_config.membership().nodes();
            nodes.map(|(id, node)| (NodeId(*id), node.clone())).collect()
        })
    }

    /// Returns this replica's view of the group.
    pub fn status(&self) -> Status {
        // Read before the metrics are borrowed: the holder of the detector's lock may be waiting for them.
        let mut inactive_for = self.liveness.inactive_for();
        self.metrics(|metrics| {
            let membership = metrics.membership_config.membership();
            let committed = metrics.committed_membership_config.membership();
            let matched = metrics.replication.iter().flatten();
            inactive_for
                .retain(|id, _| metrics.state == ServerState::Leader && membership.get_node(&id.0).is_some());
            let voters: BTreeSet<NodeId> = membership.voter_ids().map(NodeId).collect();
            let members = membership.nodes().map(|(id, _)| NodeId(*id));
            Status {
                leader: metrics.current_leader.map(NodeId),
                term: metrics.current_term,
                commit: metrics.local_committed.as_ref().map_or(0, |id| id.index),
                applied: metrics.last_applied.as_ref().map_or(0, |id| id.index),
                last: metrics.last_log_index.unwrap_or(0),
                learners: members.filter(|id| !voters.contains(id)).collect(),
                voters,
                committed_voters: committed.voter_ids().map(NodeId).collect(),
                committed_in_current_term: self.has_committed_in_current_term(metrics),
                joint: membership.get_joint_config().len() > 1,
                members_committed: metrics.membership_config.log_id()
                    == metrics.committed_membership_config.log_id(),
                inactive_for,
                matched: matched
                    .map(|(id, log)| (NodeId(*id), log.as_ref().map_or(0, |id| id.index)))
                    .collect(),
                stopped: metrics.running_state.as_ref().err().map(ToString::to_string),
            }
        })
    }

    /// Returns the number of commands that this replica has proposed, and their bytes.
    pub(crate) fn proposed(&self) -> (u64, u64) {
        self.proposer.proposed()
    }

    /// Returns how far the slowest snapshot that this replica sends is, if it sends any.
    pub(crate) fn snapshot_sent_bytes(&self) -> Option<u64> {
        self.signals.retention.sent_bytes()
    }

    /// See [`Store::compaction_debt`].
    pub(crate) fn compaction_debt(&self) -> f64 {
        self.store.compaction_debt()
    }

    /// See [`Rules::state_bytes`].
    pub(crate) fn state_bytes(&self, up_to: Option<&[u8]>) -> Option<u64> {
        self.rules.state_bytes(&self.reader, up_to)
    }

    /// Returns whether this node knows of damage to its store.
    pub fn has_corrupt_store(&self) -> bool {
        self.store.is_corrupted()
    }

    /// Returns whether this replica has an entry or a vote, either of which shows that the group was
    /// initialized.
    pub async fn is_initialized(&self) -> Result<bool, Error> {
        let known = self
            .read_raft_state(|state| state.log_ids.last().is_some() || state.vote_ref().leader_id.term != 0);
        known.await.map_err(|error| Error::Unavailable(error.to_string()))
    }

    /// Returns whether this replica knows the members. A replica that has only voted does not.
    pub async fn has_members(&self) -> Result<bool, Error> {
        let known = self.read_raft_state(|state| {
            state.membership_state.effective().membership().voter_ids().next().is_some()
        });
        known.await.map_err(|error| Error::Unavailable(error.to_string()))
    }

    /// Reads Raft's own state. The caller may be cancelled, as at every stop, which openraft's
    /// `with_raft_state` would log as an error.
    pub(super) async fn read_raft_state<T: Send + 'static>(
        &self,
        read: impl FnOnce(&RaftState<TypeConfig>) -> T + Send + 'static,
    ) -> Result<T, Fatal<TypeConfig>> {
        let (sender, receiver) = oneshot::channel();
        self.raft.external_request(move |state| drop(sender.send(read(state)))).await?;
        receiver.await.map_err(|_| Fatal::Stopped)
    }

    /// Stops the replica; its data stays on disk.
    pub(super) async fn stop(&self) {
        // Fails only if the replica's task has panicked, and then it has stopped.
        let _ = self.raft.shutdown().await;
        self.signals.streams.end_all();
    }

    /// Returns the voters in the latest membership.
    pub(super) fn voters(&self) -> BTreeSet<NodeId> {
        self.metrics(|metrics| metrics.membership_config.membership().voter_ids().map(NodeId).collect())
    }

    pub(super) fn metrics<T>(&self, look: impl FnOnce(&Metrics) -> T) -> T {
        look(&self.metrics.borrow_watched())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    impl Group {
        /// Proposes a command that the rules have not seen, as a leader with a newer binary would.
        pub(crate) async fn propose_unchecked(
            &self,
            command: Bytes,
            deadline: Instant,
        ) -> Result<Bytes, Error> {
            self.proposer.propose(command, None, deadline).await
        }

        /// Returns whether the metrics meet a condition within this time.
        pub(crate) async fn reaches(&self, time: Duration, is_met: fn(&Metrics) -> bool) -> bool {
            self.raft.wait(Some(time)).metrics(is_met, "a test waits").await.is_ok()
        }
    }
}
