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
    let sent = HashMap::from([(NodeId(2), vec![(GROUP, 3)]), (NodeId(3), vec![(GROUP, 3)])]);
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
    let claims = || Some(HashMap::from([(NodeId(2), vec![(GROUP, 3)])]));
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
    let none = leader.heartbeats(now + HEARTBEAT_INTERVAL, Some(HashMap::new()));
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
    /// Whatever was lost, late or delayed: once the leader's heartbeats arrive again, no member campaigns;
    /// without them every voter does, each at a different time.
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
