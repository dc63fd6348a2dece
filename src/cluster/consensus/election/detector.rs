//! Failure detector: which node leads each group according to heartbeats, and which nodes have fallen silent.
//! There are no clocks, tasks or messages here: [`super::heartbeat`] supplies times and messages, and
//! [`super::ticker`] supplies replica states and carries out the decisions.
//!
//! A node tells every other node which groups it leads that the other is a member of: its *claims*. They have
//! a version and are sent in full only when they have changed; a heartbeat without claims renews them. Thus
//! the cost of a quiet pair of nodes does not depend on how many groups they share.
//!
//! Safety does not depend on this module: elections are decided by Raft's votes on disk, and reads by
//! [`crate::cluster::consensus::leadership_check`]. A mistake here costs an unnecessary election or a late
//! one.
//!
//! Rules
//! - A group is *led* at a moment if its replica here has accepted an elected leader, and that leader claimed
//!   the group in that very term with a heartbeat at that moment, or sent it an append. A newly accepted
//!   leader counts as heard when the change was noticed: its first claim is on the way.
//! - Claims are valid on the connection they came on, and as long as the connection for log entries is the
//!   same: a node that reconnects may have lost what was sent there.
//! - A large frame that is arriving from the process that made the claims renews them, too, and any response
//!   of a process shows that it is alive: on a link full of log entries heartbeats are late. Other traffic
//!   does not renew claims: a process may go on without its groups.
//! - A node that was itself stalled does not count the silence against others ([`FailureDetector::tick`]).

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Weak},
    time::Duration,
};

use quoring_api::ids::{GroupId, NodeId};
use quoring_core::quorum::has_quorum;
use tokio::time::Instant;

use super::{
    CAMPAIGN_STAGGER, CORRUPT_HANDICAP, ELECTION_BACKOFF, ELECTION_TIMEOUT, HEARTBEAT_INTERVAL,
    LEADER_ALIVE_WINDOW, LEADERLESS_TIMEOUT, MAX_ELECTION_BACKOFF, PROMPT_ELECTIONS, STALL_THRESHOLD,
    STARTUP_STAGGER, STARTUP_TIMEOUT, TICK_INTERVAL,
};
use crate::cluster::peer::PeerProcess;

/// The term that a leader without a majority claims: it leads nobody.
pub(super) const NO_TERM: u64 = 0;

/// Maximum number of groups per response whose leader has to send an append.
const MAX_UNCONFIRMED: usize = 256;

/// The vote of a replica.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct VotedFor {
    pub(super) term: u64,
    pub(super) node: NodeId,
    /// Whether a majority has elected that node.
    pub(super) elected: bool,
}

/// The current state of a group's replica on this node.
#[derive(Debug, Clone, Copy)]
pub(super) struct ReplicaState {
    pub(super) group: GroupId,
    pub(super) voted_for: VotedFor,
    /// This replica leads, and is not transferring its leadership.
    pub(super) leads: bool,
    /// The term of the last append that the replica has accepted from a leader; 0 if it may have missed some
    /// since.
    pub(super) append_term: u64,
    /// It has accepted an append since the last tick.
    pub(super) appended: bool,
}

/// State of a group that is kept between ticks.
#[derive(Debug)]
struct GroupState {
    voted_for: VotedFor,
    /// The vote is still the one that the group started with, and no leader has been heard yet.
    is_starting: bool,
    /// When the group was last led, or the vote last changed.
    led_at: Instant,
    /// The leader is alive, but does not claim the group.
    unclaimed: bool,
    /// When this replica last campaigned.
    campaigned_at: Option<Instant>,
    /// The elections that this replica has voted in since it last accepted a leader.
    elections: u32,
    leads: bool,
}

impl GroupState {
    /// Returns how long the group may seem to have no leader before its members campaign; `None` if this
    /// replica leads.
    fn election_timeout(&self, me: NodeId) -> Option<Duration> {
        if self.leads {
            None
        } else if self.is_starting {
            Some(STARTUP_TIMEOUT)
        } else if !self.voted_for.elected || self.unclaimed || self.voted_for.node == me {
            // Votes are synced. With slow disks, each election would cut off the one before.
            let backoff = ELECTION_BACKOFF * self.elections.saturating_sub(PROMPT_ELECTIONS);
            Some(LEADERLESS_TIMEOUT + backoff.min(MAX_ELECTION_BACKOFF))
        } else {
            Some(ELECTION_TIMEOUT)
        }
    }
}

/// The claims received from another node.
#[derive(Debug)]
struct ReceivedClaims {
    /// The connection that they came on, and the count of connections for log entries at that time.
    conn: (u64, u64),
    version: u64,
    claims: BTreeMap<GroupId, u64>,
    /// When the node last renewed its claims.
    at: Instant,
    /// The process that made the claims, and when a large frame from it last made progress.
    activity: ProcessActivity,
    /// Groups whose replica here does not follow the node as claimed.
    unconfirmed: Vec<GroupId>,
}

/// Signs of life of a node's process, other than its heartbeats.
#[derive(Debug, Default)]
struct ProcessActivity {
    /// Owned by the process's connections.
    process: Weak<PeerProcess>,
    count: u64,
    /// When the count was last seen to change.
    at: Option<Instant>,
}

impl ProcessActivity {
    fn of(process: &Arc<PeerProcess>, count: fn(&PeerProcess) -> u64) -> Self {
        Self { process: Arc::downgrade(process), count: count(process), at: None }
    }

    fn refresh(&mut self, now: Instant, count: fn(&PeerProcess) -> u64) {
        let Some(process) = self.process.upgrade() else { return };
        let count = count(&process);
        if std::mem::replace(&mut self.count, count) != count {
            self.at = Some(now);
        }
    }
}

/// The claims sent to another node, and how it has responded.
#[derive(Debug, Default)]
struct SentClaims {
    version: u64,
    claims: Vec<(GroupId, u64)>,
    /// The version that the node last acknowledged; 0 if unknown.
    acked_version: u64,
    /// A heartbeat is in flight.
    in_flight: bool,
    last: Option<Instant>,
    /// When the last heartbeat that the node has answered was sent.
    answered: Option<Instant>,
    /// When the first of the heartbeats that it has not answered was sent.
    unanswered: Option<Instant>,
    /// The process that receives the heartbeats, and when it last answered any call.
    activity: ProcessActivity,
}

impl SentClaims {
    fn is_suspected(&self, now: Instant) -> bool {
        self.unanswered.is_some_and(|since| {
            now >= self.activity.at.map_or(since, |at| at.max(since)) + LEADER_ALIVE_WINDOW
        })
    }
}

/// A heartbeat to send: the version of the claims, and the claims unless the receiver has them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Heartbeat {
    pub(super) to: NodeId,
    pub(super) version: u64,
    pub(super) claims: Option<Vec<(GroupId, u64)>>,
}

/// The response to a heartbeat.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct HeartbeatAck {
    /// The version of the sender's claims that the receiver has now; 0 if none.
    pub(super) version: u64,
    /// Groups in which the sender has to send an append.
    pub(super) unconfirmed: Vec<GroupId>,
    /// The claims are the first on their connections: messages sent on earlier connections may be lost.
    pub(super) reconnected: bool,
}

/// Tracks leaders and silent nodes by the rules in the module's documentation.
#[derive(Debug, Default)]
pub(super) struct FailureDetector {
    me: NodeId,
    /// Part of this node's state cannot be read.
    is_corrupted: bool,
    /// See [`crate::runtime::distance::Distance`].
    distance: Duration,
    last_tick: Option<Instant>,
    groups: BTreeMap<GroupId, GroupState>,
    received: BTreeMap<NodeId, ReceivedClaims>,
    sent: BTreeMap<NodeId, SentClaims>,
}

/// Notes the group for each node that claims it although this replica does not follow that node in that term,
/// or may have missed its appends. Told so in the response, the node sends an append: this replica learns of
/// the leader, or the leader of a newer term.
fn check_claims(received: &mut BTreeMap<NodeId, ReceivedClaims>, replica: &ReplicaState) {
    for (node, received) in received {
        let Some(term) = received.claims.get(&replica.group).filter(|term| **term != NO_TERM) else {
            continue;
        };
        let claimed = VotedFor { term: *term, node: *node, elected: true };
        let is_confirmed = replica.voted_for == claimed && replica.append_term == *term;
        if !is_confirmed && received.unconfirmed.len() < MAX_UNCONFIRMED {
            received.unconfirmed.push(replica.group);
        }
    }
}

/// Returns how many members of the group may campaign before this one; `None` if this node is no voter. All
/// members know the same order, and it differs from group to group and from term to term.
fn stagger_rank(me: NodeId, voters: &BTreeSet<NodeId>, group: GroupId, state: &GroupState) -> Option<u32> {
    if !voters.contains(&me) {
        return None;
    }
    let leader = state.voted_for.elected.then_some(state.voted_for.node);
    if leader == Some(me) {
        // This replica led before a restart: members that have not heard it since still count it in.
        return Some(if state.is_starting { 0 } else { u32::try_from(voters.len()).unwrap_or(u32::MAX) });
    }
    let others: Vec<NodeId> = voters.iter().copied().filter(|id| Some(*id) != leader).collect();
    let place = others.iter().position(|id| *id == me)? as u64;
    let count = others.len() as u64;
    let rank = (place + group.0 % count + state.voted_for.term % count) % count;
    let behind_leader = u32::from(state.is_starting && leader.is_some());
    Some(u32::try_from(rank).unwrap_or(u32::MAX).saturating_add(behind_leader))
}

impl FailureDetector {
    /// Sets this node's id, before its first group starts.
    pub(super) fn set_me(&mut self, me: NodeId) {
        self.me = me;
    }

    /// Sets whether part of this node's state cannot be read: the other members then campaign first.
    pub(super) fn set_corrupted(&mut self, is_corrupted: bool) {
        self.is_corrupted = is_corrupted;
    }

    /// Sets the round trip between the nodes.
    pub(super) fn set_distance(&mut self, distance: Duration) {
        self.distance = distance;
    }

    /// Checks all groups, and returns those in which this replica is to campaign. `voters` is called only for
    /// groups without a leader.
    pub(super) fn tick(
        &mut self,
        now: Instant,
        replicas: &[ReplicaState],
        voters: impl Fn(GroupId) -> BTreeSet<NodeId>,
    ) -> Vec<GroupId> {
        if let Some(last) = self.last_tick.replace(now) {
            let late = now.saturating_duration_since(last + TICK_INTERVAL);
            if late >= STALL_THRESHOLD {
                self.extend_deadlines(late, now);
            }
        }
        for received in self.received.values_mut() {
            received.unconfirmed.clear();
            received.activity.refresh(now, PeerProcess::arriving);
        }
        for sent in self.sent.values_mut() {
            sent.activity.refresh(now, PeerProcess::answered);
        }
        let mut campaigns = Vec::new();
        for replica in replicas {
            self.observe(now, replica);
            let Some(state) = self.groups.get_mut(&replica.group) else { continue };
            let Some(due) = state.election_timeout(self.me).map(|timeout| state.led_at + timeout) else {
                continue;
            };
            if now < due {
                continue;
            }
            let voters = voters(replica.group);
            let Some(rank) = stagger_rank(self.me, &voters, replica.group, state) else { continue };
            let is_last = self.is_corrupted && voters.len() > 1;
            let due = if is_last { due + CORRUPT_HANDICAP } else { due };
            let stagger = if state.is_starting { STARTUP_STAGGER } else { CAMPAIGN_STAGGER };
            // The request for votes of one member reaches the next one before that is a candidate itself.
            let stagger = stagger + self.distance / 2;
            // A rejected candidate retries after every member has had time to campaign.
            let round = stagger * u32::try_from(voters.len()).unwrap_or(u32::MAX);
            let may_retry = state.campaigned_at.is_none_or(|campaigned_at| now >= campaigned_at + round);
            if now >= due + stagger * rank && may_retry {
                state.campaigned_at = Some(now);
                campaigns.push(replica.group);
            }
        }
        if self.groups.len() > replicas.len() {
            let there: BTreeSet<GroupId> = replicas.iter().map(|replica| replica.group).collect();
            self.groups.retain(|group, _| there.contains(group));
        }
        campaigns
    }

    /// Extends all deadlines after a stall of this node: messages that arrived meanwhile are unread, so no
    /// node was silent.
    fn extend_deadlines(&mut self, late: Duration, now: Instant) {
        for received in self.received.values_mut() {
            received.at = (received.at + late).min(now);
        }
        for state in self.groups.values_mut() {
            state.led_at = (state.led_at + late).min(now);
        }
        for sent in self.sent.values_mut() {
            sent.unanswered = sent.unanswered.map(|since| (since + late).min(now));
        }
    }

    fn observe(&mut self, now: Instant, replica: &ReplicaState) {
        let state = self.groups.entry(replica.group).or_insert_with(|| GroupState {
            voted_for: replica.voted_for,
            is_starting: true,
            led_at: now,
            unclaimed: false,
            campaigned_at: None,
            elections: 0,
            leads: false,
        });
        state.leads = replica.leads;
        if state.voted_for != replica.voted_for {
            (state.voted_for, state.is_starting, state.led_at, state.campaigned_at) =
                (replica.voted_for, false, now, None);
            state.elections = if replica.voted_for.elected { 0 } else { state.elections.saturating_add(1) };
        }
        state.unclaimed = false;
        check_claims(&mut self.received, replica);
        if replica.leads {
            (state.led_at, state.is_starting) = (now, false);
            return;
        }
        if replica.appended {
            (state.led_at, state.is_starting) = (now, false);
        }
        let leader = replica.voted_for.node;
        if replica.voted_for.elected
            && let Some(received) = self.received.get(&leader)
        {
            if received.claims.get(&replica.group) == Some(&replica.voted_for.term) {
                state.is_starting = false;
                state.led_at =
                    state.led_at.max(received.activity.at.map_or(received.at, |at| at.max(received.at)));
            } else {
                // The leader has sent a heartbeat later than a first claim could have taken.
                state.unclaimed = received.at > state.led_at + HEARTBEAT_INTERVAL * 2;
            }
        }
    }

    /// Returns whether a group was lately led under the replica's current vote. A vote that no tick has seen
    /// yet is new, and so counts.
    pub(super) fn is_led(&self, now: Instant, group: GroupId, voted_for: VotedFor) -> bool {
        let state = self.groups.get(&group).filter(|state| state.voted_for == voted_for);
        state.is_none_or(|state| state.leads || now < state.led_at + LEADER_ALIVE_WINDOW)
    }

    /// Returns whether this node's replica may vote for `candidate` over the leader or candidate that it has
    /// voted for. `voted_for` is the replica's current vote.
    pub(super) fn allows_candidate(
        &self,
        now: Instant,
        group: GroupId,
        candidate: NodeId,
        voted_for: VotedFor,
        voters: &[BTreeSet<NodeId>],
    ) -> bool {
        // A leader that asks to be elected no longer leads.
        if !voted_for.elected || voted_for.node == candidate {
            return true;
        }
        let Some(state) = self.groups.get(&group) else { return false };
        if state.voted_for != voted_for {
            return false;
        }
        if state.leads {
            return self.lost_quorum(now, voters);
        }
        let is_leaderless = state.unclaimed || state.is_starting || voted_for.node == self.me;
        let enough = if is_leaderless { HEARTBEAT_INTERVAL + TICK_INTERVAL } else { LEADER_ALIVE_WINDOW };
        now.saturating_duration_since(state.led_at) >= enough
    }

    /// Handles another node's heartbeat, which `process` sent on connection `conn`.
    pub(super) fn handle_heartbeat(
        &mut self,
        now: Instant,
        (conn, process): (u64, &Arc<PeerProcess>),
        from: NodeId,
        version: u64,
        claims: Option<Vec<(GroupId, u64)>>,
    ) -> HeartbeatAck {
        let conn = (conn, process.connections());
        if let Some(claims) = claims {
            let reconnected = self.received.get(&from).is_none_or(|received| received.conn != conn);
            let claims = claims.into_iter().collect();
            let activity = ProcessActivity::of(process, PeerProcess::arriving);
            self.received.insert(
                from,
                ReceivedClaims { conn, version, claims, at: now, activity, unconfirmed: Vec::new() },
            );
            return HeartbeatAck { version, unconfirmed: Vec::new(), reconnected };
        }
        match self.received.get_mut(&from) {
            Some(received) if received.conn == conn && received.version == version => {
                received.at = received.at.max(now);
                HeartbeatAck {
                    version,
                    unconfirmed: std::mem::take(&mut received.unconfirmed),
                    reconnected: false,
                }
            }
            _ => HeartbeatAck::default(),
        }
    }

    /// Updates the claims for each node, if they have changed, and returns the heartbeats to send.
    pub(super) fn heartbeats(
        &mut self,
        now: Instant,
        changed: Option<BTreeMap<NodeId, Vec<(GroupId, u64)>>>,
    ) -> Vec<Heartbeat> {
        if let Some(mut claims) = changed {
            for (node, sent) in &mut self.sent {
                let claims = claims.remove(node).unwrap_or_default();
                if sent.claims != claims {
                    (sent.claims, sent.version) = (claims, sent.version + 1);
                }
            }
            for (node, claims) in claims {
                self.sent.insert(node, SentClaims { version: 1, claims, ..SentClaims::default() });
            }
        }
        // Drop nodes without claims, once they have acknowledged that or are unreachable.
        self.sent.retain(|_, sent| {
            sent.in_flight
                || !sent.claims.is_empty()
                || (sent.acked_version != sent.version && !sent.is_suspected(now))
        });
        let mut heartbeats = Vec::new();
        for (node, sent) in &mut self.sent {
            let is_changed = sent.acked_version != sent.version && sent.unanswered.is_none();
            if sent.in_flight
                || !(is_changed || sent.last.is_none_or(|last| now >= last + HEARTBEAT_INTERVAL))
            {
                continue;
            }
            (sent.in_flight, sent.last) = (true, Some(now));
            let claims = (sent.acked_version != sent.version).then(|| sent.claims.clone());
            heartbeats.push(Heartbeat { to: *node, version: sent.version, claims });
        }
        heartbeats
    }

    /// Records which process receives the heartbeats to a node.
    pub(super) fn track_process(&mut self, node: NodeId, process: &Arc<PeerProcess>) {
        if let Some(sent) = self.sent.get_mut(&node)
            && sent.activity.process.as_ptr() != Arc::as_ptr(process)
        {
            sent.activity = ProcessActivity::of(process, PeerProcess::answered);
        }
    }

    /// Handles the response to the heartbeat sent at `sent_at`: the version that the node has, or `None` on
    /// failure.
    pub(super) fn handle_response(&mut self, node: NodeId, sent_at: Instant, version: Option<u64>) {
        let Some(sent) = self.sent.get_mut(&node) else { return };
        sent.in_flight = false;
        match version {
            Some(version) => {
                (sent.acked_version, sent.unanswered, sent.answered) = (version, None, Some(sent_at))
            }
            None => {
                sent.acked_version = 0;
                sent.unanswered.get_or_insert(sent_at);
            }
        }
    }

    /// Returns how long ago each node that follows this one in any group was last known to be alive.
    pub(super) fn inactive_for(&self, now: Instant) -> BTreeMap<NodeId, Duration> {
        let ago = |answered: Instant| now.saturating_duration_since(answered);
        let last = |sent: &SentClaims| sent.answered.max(sent.activity.at);
        self.sent.iter().filter_map(|(node, sent)| Some((*node, ago(last(sent)?)))).collect()
    }

    /// Returns whether any node has stopped responding.
    pub(super) fn suspects_any(&self, now: Instant) -> bool {
        self.sent.values().any(|sent| sent.is_suspected(now))
    }

    /// Returns whether too many voters have stopped responding for this leader to commit anything. A voter
    /// that was not asked yet counts as responding.
    pub(super) fn lost_quorum(&self, now: Instant, voters: &[BTreeSet<NodeId>]) -> bool {
        !has_quorum(voters, |node| !self.suspects(now, *node))
    }

    /// Returns whether a node has stopped responding.
    pub(super) fn suspects(&self, now: Instant, node: NodeId) -> bool {
        self.sent.get(&node).is_some_and(|sent| sent.is_suspected(now))
    }
}

#[cfg(test)]
mod tests {
    //! Tests of the failure detector by direct calls, with made-up times and messages passed by hand.

    use proptest::prelude::*;

    use super::*;

    const MS: Duration = Duration::from_millis(1);
    const GROUP: GroupId = GroupId(7);

    /// A node with its own failure detector and one group.
    struct Member {
        me: NodeId,
        detector: FailureDetector,
        voted_for: VotedFor,
        leads: bool,
        append_term: u64,
        appended: bool,
        /// The process of node 1.
        leader: Arc<PeerProcess>,
    }

    fn voters(count: u64) -> BTreeSet<NodeId> {
        (1..=count).map(NodeId).collect()
    }

    fn led_by(node: u64, term: u64) -> VotedFor {
        VotedFor { term, node: NodeId(node), elected: true }
    }

    impl Member {
        fn new(me: u64, voted_for: VotedFor) -> Self {
            let mut detector = FailureDetector::default();
            detector.set_me(NodeId(me));
            Self {
                me: NodeId(me),
                detector,
                voted_for,
                leads: false,
                append_term: 0,
                appended: false,
                leader: Arc::default(),
            }
        }

        fn tick(&mut self, now: Instant, count: u64) -> bool {
            let replica = ReplicaState {
                group: GROUP,
                voted_for: self.voted_for,
                leads: self.leads,
                append_term: self.append_term,
                appended: std::mem::take(&mut self.appended),
            };
            !self.detector.tick(now, &[replica], |_| voters(count)).is_empty()
        }

        fn allows(&self, now: Instant, candidate: u64) -> bool {
            self.detector.allows_candidate(now, GROUP, NodeId(candidate), self.voted_for, &[voters(3)])
        }

        fn handle_heartbeat(&mut self, now: Instant, version: u64, claims: Option<&[u64]>) -> HeartbeatAck {
            let claims = claims.map(|terms| terms.iter().map(|term| (GROUP, *term)).collect());
            self.detector.handle_heartbeat(now, (1, &self.leader), NodeId(1), version, claims)
        }
    }

    /// Returns a follower of node 1 in term 3 that has been running for a while and hears its leader.
    fn follower(me: u64, now: &mut Instant) -> Member {
        let mut member = Member::new(me, led_by(1, 3));
        member.append_term = 3;
        member.handle_heartbeat(*now, 1, Some(&[3]));
        for _ in 0..10 {
            *now += TICK_INTERVAL;
            member.handle_heartbeat(*now, 1, None);
            assert!(!member.tick(*now, 3));
        }
        member
    }

    /// Returns how long after `now` a member campaigns if it hears nothing more.
    fn campaigns_after(member: &mut Member, now: Instant, count: u64) -> Duration {
        (1..100).map(|n| TICK_INTERVAL * n).find(|after| member.tick(now + *after, count)).expect("it stands")
    }

    #[test]
    fn live_leader_blocks_campaign_and_votes() {
        let mut now = Instant::now();
        let mut member = follower(2, &mut now);
        for _ in 0..100 {
            now += HEARTBEAT_INTERVAL;
            assert_eq!(
                member.handle_heartbeat(now, 1, None),
                HeartbeatAck { version: 1, ..HeartbeatAck::default() }
            );
            assert!(!member.tick(now, 3) && !member.allows(now, 3));
        }
        // Appends count as well, if heartbeats are delayed behind them.
        for _ in 0..50 {
            now += TICK_INTERVAL;
            member.appended = true;
            assert!(!member.tick(now, 3) && !member.allows(now, 3));
        }
    }

    /// A link full of log entries delays heartbeats and their responses for seconds.
    #[test]
    fn large_frames_from_a_leader_and_answers_of_a_voter_are_signs_of_life() {
        let mut now = Instant::now();
        let (mut member, mut leader) = (follower(2, &mut now), Member::new(1, led_by(1, 3)));
        leader.leads = true;
        let voter = Arc::new(PeerProcess::default());
        let sent = BTreeMap::from([(NodeId(2), vec![(GROUP, 3)]), (NodeId(3), vec![(GROUP, 3)])]);
        assert_eq!(leader.detector.heartbeats(now, Some(sent)).len(), 2);
        leader.detector.track_process(NodeId(2), &voter);
        leader.detector.handle_response(NodeId(2), now, None);
        leader.detector.handle_response(NodeId(3), now, None);
        for _ in 0..50 {
            now += TICK_INTERVAL;
            member.leader.note(true, false);
            assert!(!member.tick(now, 3) && !member.allows(now, 3));
            voter.note(false, true);
            assert!(!leader.tick(now, 3) && !leader.detector.lost_quorum(now, &[voters(3)]));
        }
        // This does not help if a voter receives nothing, or if the leader's process is another one.
        member.leader = Arc::default();
        for _ in 0..10 {
            now += TICK_INTERVAL;
            voter.note(true, false);
            member.leader.note(true, true);
            leader.tick(now, 3);
            member.tick(now, 3);
        }
        assert!(leader.detector.lost_quorum(now, &[voters(3)]) && member.allows(now, 3));
    }

    #[test]
    fn a_silent_leader_is_replaced_within_two_seconds_by_one_after_the_other() {
        let (mut now, mut same) = {
            let start = Instant::now();
            (start, start)
        };
        let (mut two, mut three) = (follower(2, &mut now), follower(3, &mut same));
        let times = [campaigns_after(&mut two, now, 3), campaigns_after(&mut three, now, 3)];
        let (first, second) = (times.iter().min().unwrap(), times.iter().max().unwrap());
        assert!(*first >= LEADER_ALIVE_WINDOW && *second <= Duration::from_secs(2), "{times:?}");
        assert!(*second >= *first + CAMPAIGN_STAGGER - TICK_INTERVAL, "{times:?}");
        assert!(!two.allows(now + LEADER_ALIVE_WINDOW - MS, 3));
        assert!(two.allows(now + LEADER_ALIVE_WINDOW, 3));
    }

    #[test]
    fn a_leader_that_lives_and_claims_no_more_is_replaced_sooner() {
        let mut now = Instant::now();
        let mut member = follower(2, &mut now);
        member.handle_heartbeat(now + TICK_INTERVAL, 2, Some(&[]));
        let mut campaigned_at = None;
        for n in 2..30 {
            let at = now + TICK_INTERVAL * n;
            member.handle_heartbeat(at, 2, None);
            if member.tick(at, 3) {
                campaigned_at = Some(TICK_INTERVAL * n);
                break;
            }
        }
        assert!(
            campaigned_at.unwrap() < ELECTION_TIMEOUT && campaigned_at.unwrap() >= LEADERLESS_TIMEOUT,
            "{campaigned_at:?}"
        );
        assert!(member.allows(now + TICK_INTERVAL * 30, 3));
        // A claim in another term does not count: the replica has voted in this one.
        let mut other = follower(2, &mut now);
        other.handle_heartbeat(now, 2, Some(&[2]));
        assert!(campaigns_after(&mut other, now, 3) <= ELECTION_TIMEOUT + CAMPAIGN_STAGGER * 2);
    }

    #[test]
    fn a_new_leader_has_its_time() {
        let mut now = Instant::now();
        let mut member = follower(2, &mut now);
        now += LEADER_ALIVE_WINDOW;
        assert!(!member.tick(now, 3));
        member.voted_for = led_by(3, 4);
        assert!(!member.allows(now, 1), "the promise is news");
        assert!(!member.tick(now, 3) && !member.allows(now + LEADER_ALIVE_WINDOW - MS, 1));
        assert!(campaigns_after(&mut member, now, 3) >= ELECTION_TIMEOUT);
    }

    #[test]
    fn a_candidate_that_did_not_win_is_followed_by_another() {
        let mut now = Instant::now();
        let mut member = follower(2, &mut now);
        member.voted_for = VotedFor { term: 4, node: NodeId(3), elected: false };
        assert!(!member.tick(now, 3));
        assert!(member.allows(now, 3) && member.allows(now, 1));
        let after = campaigns_after(&mut member, now, 3);
        assert!(
            after >= LEADERLESS_TIMEOUT && after <= LEADERLESS_TIMEOUT + CAMPAIGN_STAGGER * 3 + TICK_INTERVAL,
            "{after:?}"
        );
    }

    #[test]
    fn after_a_restart_the_former_leader_is_first() {
        let now = Instant::now();
        let mut times = Vec::new();
        for me in 1..=3 {
            let mut member = Member::new(me, led_by(1, 3));
            assert!(!member.tick(now, 3));
            assert!(member.allows(now, 1), "it says itself that it does not lead");
            times.push(campaigns_after(&mut member, now, 3));
        }
        assert!(times[0] < times[1].min(times[2]) && times[1] != times[2], "{times:?}");
        assert!(*times.iter().max().unwrap() < LEADER_ALIVE_WINDOW + CAMPAIGN_STAGGER, "{times:?}");
    }

    #[test]
    fn only_voters_campaign_and_a_single_voter_at_once() {
        let now = Instant::now();
        let mut learner = Member::new(9, led_by(1, 3));
        assert!((0..100).all(|n| !learner.tick(now + TICK_INTERVAL * n, 3)));
        let mut alone = Member::new(1, led_by(1, 3));
        assert!(!alone.tick(now, 1));
        assert!(campaigns_after(&mut alone, now, 1) <= STARTUP_TIMEOUT);
    }

    #[test]
    fn member_with_a_corrupt_state_lets_the_others_campaign_first() {
        let mut now = Instant::now();
        let mut member = follower(2, &mut now);
        member.detector.set_corrupted(true);
        assert!(campaigns_after(&mut member, now, 3) >= ELECTION_TIMEOUT + CORRUPT_HANDICAP - TICK_INTERVAL);
        let mut alone = Member::new(1, led_by(1, 3));
        alone.detector.set_corrupted(true);
        assert!(!alone.tick(now, 1));
        assert!(campaigns_after(&mut alone, now, 1) <= STARTUP_TIMEOUT);
    }

    #[test]
    fn stalled_node_resets_deadlines() {
        let mut now = Instant::now();
        let mut member = follower(2, &mut now);
        now += Duration::from_secs(60);
        assert!(!member.tick(now, 3) && !member.allows(now, 3));
        member.handle_heartbeat(now, 1, None);
        assert!(!member.tick(now + TICK_INTERVAL, 3));
        // Then the usual timeout applies.
        let after = campaigns_after(&mut member, now + TICK_INTERVAL, 3);
        assert!(after >= ELECTION_TIMEOUT - TICK_INTERVAL && after <= Duration::from_secs(2), "{after:?}");
    }

    #[test]
    fn lost_claims_are_told_again() {
        let mut now = Instant::now();
        let mut member = follower(2, &mut now);
        // Another version, another connection or another process does not renew claims.
        assert_eq!(member.handle_heartbeat(now, 2, None), HeartbeatAck::default());
        assert_eq!(
            member.detector.handle_heartbeat(now, (2, &Arc::default()), NodeId(1), 1, None),
            HeartbeatAck::default()
        );
        assert_eq!(
            member.detector.handle_heartbeat(now, (1, &Arc::default()), NodeId(3), 1, None),
            HeartbeatAck::default()
        );
        let reconnected =
            member.detector.handle_heartbeat(now, (2, &Arc::default()), NodeId(1), 1, Some(vec![(GROUP, 3)]));
        assert_eq!(reconnected, HeartbeatAck { version: 1, unconfirmed: vec![], reconnected: true });
        // The leader does not send the claims again until it is asked to.
        let mut leader = FailureDetector::default();
        let claims = || Some(BTreeMap::from([(NodeId(2), vec![(GROUP, 3)])]));
        let heartbeats = leader.heartbeats(now, claims());
        assert_eq!(heartbeats, [Heartbeat { to: NodeId(2), version: 1, claims: Some(vec![(GROUP, 3)]) }]);
        assert!(leader.heartbeats(now + HEARTBEAT_INTERVAL, None).is_empty(), "one at a time");
        leader.handle_response(NodeId(2), now, Some(1));
        assert_eq!(
            leader.heartbeats(now + HEARTBEAT_INTERVAL, claims()),
            [Heartbeat { to: NodeId(2), version: 1, claims: None }]
        );
        leader.handle_response(NodeId(2), now + HEARTBEAT_INTERVAL, Some(0));
        let again = leader.heartbeats(now + HEARTBEAT_INTERVAL, None);
        assert_eq!(again, [Heartbeat { to: NodeId(2), version: 1, claims: Some(vec![(GROUP, 3)]) }]);
        leader.handle_response(NodeId(2), now + HEARTBEAT_INTERVAL, Some(1));
        // Without claims, the detector sends the empty list once, and then drops the node.
        let none = leader.heartbeats(now + HEARTBEAT_INTERVAL, Some(BTreeMap::new()));
        assert_eq!(none, [Heartbeat { to: NodeId(2), version: 2, claims: Some(vec![]) }]);
        leader.handle_response(NodeId(2), now + HEARTBEAT_INTERVAL, Some(2));
        assert!(leader.heartbeats(now + HEARTBEAT_INTERVAL * 9, None).is_empty() && leader.sent.is_empty());
    }

    #[test]
    fn a_replica_that_does_not_follow_as_claimed_asks_for_the_leader_itself() {
        let mut now = Instant::now();
        let mut member = follower(2, &mut now);
        for (voted_for, append_term) in [(led_by(1, 3), 0), (led_by(1, 2), 2), (led_by(3, 4), 4)] {
            (member.voted_for, member.append_term) = (voted_for, append_term);
            member.tick(now, 3);
            assert_eq!(member.handle_heartbeat(now, 1, None).unconfirmed, [GROUP], "{voted_for:?}");
            assert!(member.handle_heartbeat(now, 1, None).unconfirmed.is_empty(), "once a look");
        }
    }

    #[test]
    fn a_leader_without_answers_knows_that_it_lost_quorum() {
        let (start, all) = (Instant::now(), [voters(3)]);
        let mut leader = Member::new(1, led_by(1, 3));
        leader.leads = true;
        assert!(!leader.tick(start, 3));
        let claims = || (2..=3).map(|id| (NodeId(id), vec![(GROUP, 3)])).collect();
        assert_eq!(leader.detector.heartbeats(start, Some(claims())).len(), 2);
        assert!(
            !leader.detector.lost_quorum(start + LEADER_ALIVE_WINDOW * 9, &all),
            "who was not waited for is not lost"
        );
        leader.detector.handle_response(NodeId(2), start, None);
        assert!(!leader.detector.lost_quorum(start + LEADER_ALIVE_WINDOW, &all), "one of three");
        leader.detector.handle_response(NodeId(3), start, None);
        assert!(
            !leader.detector.lost_quorum(start + LEADER_ALIVE_WINDOW - MS, &all)
                && !leader.allows(start + LEADER_ALIVE_WINDOW - MS, 2)
        );
        assert!(
            leader.detector.lost_quorum(start + LEADER_ALIVE_WINDOW, &all)
                && leader.allows(start + LEADER_ALIVE_WINDOW, 2)
        );
        // A joint configuration needs both majorities.
        assert!(leader.detector.lost_quorum(start + LEADER_ALIVE_WINDOW, &[voters(1), voters(3)]));
        assert!(!leader.detector.lost_quorum(start + LEADER_ALIVE_WINDOW, &[voters(1)]));
        assert_eq!(leader.detector.heartbeats(start + LEADER_ALIVE_WINDOW, None).len(), 2);
        leader.detector.handle_response(NodeId(3), start + LEADER_ALIVE_WINDOW, Some(1));
        assert!(!leader.detector.lost_quorum(start + LEADER_ALIVE_WINDOW * 2, &all));
        assert_eq!(leader.me, NodeId(1));
    }

    proptest! {
        /// Whatever was lost, late or delayed: once the leader's heartbeats arrive again, no member
        /// campaigns; without them every voter does, each at a different time.
        #[test]
        fn any_past_ends_in_peace_or_in_an_election(
            past in prop::collection::vec((0u64..4000, 0u8..4), 0..40),
            group in 0u64..9,
            count in 3u64..6,
        ) {
            let mut now = Instant::now();
            let mut members: Vec<Member> = (2..=count).map(|me| Member::new(me, led_by(1, group + 1))).collect();
            for (wait, what) in past {
                now += MS * u32::try_from(wait).unwrap();
                for member in &mut members {
                    match what {
                        0 => drop(member.handle_heartbeat(now, 1, Some(&[group + 1]))),
                        1 => drop(member.handle_heartbeat(now, 1, None)),
                        2 => drop(member.handle_heartbeat(now, 2, Some(&[]))),
                        _ => member.appended = true,
                    }
                    member.tick(now, count);
                }
            }
            for n in 0..40 {
                now += TICK_INTERVAL;
                for member in &mut members {
                    member.handle_heartbeat(now, 5, (n == 0).then_some(&[group + 1]));
                    let campaigns = member.tick(now, count);
                    prop_assert!(n == 0 || !campaigns);
                }
            }
            let mut times: Vec<_> = members.iter_mut().map(|member| campaigns_after(member, now, count)).collect();
            times.sort_unstable();
            prop_assert!(times[0] >= LEADER_ALIVE_WINDOW && times[0] <= Duration::from_secs(2));
            prop_assert!(times.windows(2).all(|pair| pair[0] + TICK_INTERVAL < pair[1]), "{times:?}");
        }
    }

    /// Each election takes 2 s, as the votes wait for slow disks.
    #[test]
    fn elections_that_keep_failing_get_more_time() {
        let mut now = Instant::now();
        let mut member = follower(2, &mut now);
        let mut is_cut_off = |member: &mut Member, term| {
            member.voted_for = VotedFor { term, node: member.me, elected: false };
            (0..20).any(|_| {
                now += TICK_INTERVAL;
                member.tick(now, 3)
            })
        };
        assert!(is_cut_off(&mut member, 4));
        assert!((5..12).any(|term| !is_cut_off(&mut member, term)));
    }
}
