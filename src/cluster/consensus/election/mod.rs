//! Elections: which replica campaigns, when, and who votes for it.
//!
//! openraft's own timers are off (`host::config`). A replica campaigns in these cases only:
//! - *No leader is heard.* [`detector`] decides this at each tick ([`ticker`]).
//! - *The leader's process is gone.* [`failover`] does not wait for a timeout.
//! - *The group is new.* After a split, the leader of the parent campaigns in the child ([`failover`]). Any
//!   other group begins with the member that initializes it ([`votes`]).
//! - *The leadership is transferred.* The transferee campaigns. If it does not take over, the old leader does
//!   ([`leadership_transfer`]).
//!
//! In the first two cases and after a split, a candidate needs the pre-votes of a majority first
//! ([`campaign`]). Every vote goes through [`votes`], which has the rules that safety depends on. Timeouts
//! only decide when there is an election:
//!
//! | timeout                |   ms | purpose                                       | at least             |
//! |------------------------|-----:|-----------------------------------------------|----------------------|
//! | TICK_INTERVAL          |  100 | between checks of all groups                  |                      |
//! | STALL_THRESHOLD        |  500 | a tick this late: this node was stalled       | tick                 |
//! | HEARTBEAT_INTERVAL     |  200 | between heartbeats while nothing changes      | tick                 |
//! | HEARTBEAT_TIMEOUT      | 1000 | for the response to a heartbeat               |                      |
//! | LEADER_ALIVE_WINDOW    | 1000 | no vote for others after hearing the leader   | 2 heartbeats         |
//! | ELECTION_TIMEOUT       | 1400 | silence of a leader until followers campaign  | window + heartbeat   |
//! | LEADERLESS_TIMEOUT     |  600 | the same where no node claims to lead         | 2 heartbeats         |
//! | STARTUP_TIMEOUT        |  200 | the same in a group that has just started     | heartbeat            |
//! | CAMPAIGN_STAGGER       |  250 | between the campaigns of a group's members    | ELECTION_DURATION    |
//! | STARTUP_STAGGER        |  100 | the same in a group that has just started     |                      |
//! | CORRUPT_HANDICAP       | 3000 | until a member with a corrupt state campaigns | FAILOVER_TIMEOUT     |
//! | PRE_VOTE_TIMEOUT       |  600 | for a pre-vote round                          | CONFIRM_DOWN_TIMEOUT |
//! | CONFIRM_DOWN_TIMEOUT   |  200 | for a voter to find the leader's process gone |                      |
//! | ELECTION_DURATION      |  180 | for a candidate to win                        |                      |
//! | FAILOVER_TIMEOUT       | 2000 | for a failover                                | ELECTION_TIMEOUT     |
//! | FAILOVER_STAGGER       |   60 | between the first campaigns in a failover     |                      |
//! | PRE_VOTE_PAUSE         |   30 | between pre-vote rounds in a failover         |                      |
//! | CAMPAIGN_PAUSE         |   40 | between campaigns in a new shard              |                      |
//! | TRANSFER_APPLY_TIMEOUT |  300 | for a transferee to apply what is committed   |                      |
//! | TRANSFER_CHECK_TIMEOUT |  700 | for a transferee to say that it can lead      | apply + round trip   |
//! | TRANSFER_DRAIN_TIMEOUT | 1000 | for the entries in flight before a transfer   |                      |
//! | TRANSFER_TIMEOUT       |  400 | for a transferee to be elected                | ELECTION_DURATION    |
//!
//! The staggers, CAMPAIGN_PAUSE and TRANSFER_TIMEOUT grow with the distance between the nodes
//! ([`crate::runtime::distance`]).

mod campaign;
mod detector;
pub(crate) mod failover;
mod full_disks;
pub(crate) mod heartbeat;
mod leadership_transfer;
pub(crate) mod ticker;
mod votes;

use std::time::Duration;

use crate::runtime::distance::LONGEST_ROUND_TRIP;

const TICK_INTERVAL: Duration = Duration::from_millis(100);
const STALL_THRESHOLD: Duration = Duration::from_millis(500);
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(200);
const HEARTBEAT_TIMEOUT: Duration = LEADER_ALIVE_WINDOW;
pub(crate) const LEADER_ALIVE_WINDOW: Duration = Duration::from_millis(1000);

/// Followers campaign in turn: each adds its stagger to this.
const ELECTION_TIMEOUT: Duration = Duration::from_millis(1400);

/// Applies after a failed election, and where a live leader no longer claims the group.
const LEADERLESS_TIMEOUT: Duration = Duration::from_millis(600);

/// Elections in a row that get no more time than that.
const PROMPT_ELECTIONS: u32 = 3;

/// Is added for each further one.
const ELECTION_BACKOFF: Duration = Duration::from_millis(500);

/// Leaves time for a candidate's sync and a voter's, of over a second each.
const MAX_ELECTION_BACKOFF: Duration = Duration::from_secs(3);

/// Short, as a leader, if there is one, claims the group within a heartbeat.
const STARTUP_TIMEOUT: Duration = Duration::from_millis(200);

/// Leaves time for the election of the member before.
const CAMPAIGN_STAGGER: Duration = Duration::from_millis(250);

/// Short, as there was no leader to disturb if two compete.
const STARTUP_STAGGER: Duration = Duration::from_millis(100);

/// Leaves time for the election of any other member that can win one.
const CORRUPT_HANDICAP: Duration = Duration::from_millis(3000);

const PRE_VOTE_TIMEOUT: Duration = Duration::from_millis(600);
const CONFIRM_DOWN_TIMEOUT: Duration = Duration::from_millis(200);

/// Is given to a candidate: this replica, or the one that it has just voted for.
const ELECTION_DURATION: Duration = Duration::from_millis(180);

/// Ends the failover; then the ordinary timeouts take over.
pub(crate) const FAILOVER_TIMEOUT: Duration = Duration::from_secs(2);

/// Leaves time for one election.
const FAILOVER_STAGGER: Duration = Duration::from_millis(60);

const PRE_VOTE_PAUSE: Duration = Duration::from_millis(30);

/// Leaves time for the other members, which may still have to start the shard.
const CAMPAIGN_PAUSE: Duration = Duration::from_millis(40);

/// Rules out a stalled replica, which does not respond in time.
const TRANSFER_APPLY_TIMEOUT: Duration = Duration::from_millis(300);
const TRANSFER_CHECK_TIMEOUT: Duration = TRANSFER_APPLY_TIMEOUT.saturating_add(LONGEST_ROUND_TRIP);

/// Leaves time for a round of an overloaded leader.
const TRANSFER_DRAIN_TIMEOUT: Duration = Duration::from_millis(1000);

/// Is ample: an election takes some 10 ms, beside its round trips.
pub(super) const TRANSFER_TIMEOUT: Duration = Duration::from_millis(400);

/// Returns whether `time` is at least as long as the others together.
const fn covers(time: Duration, others: &[Duration]) -> bool {
    let (mut sum, mut at) = (Duration::ZERO, 0);
    while at < others.len() {
        sum = sum.saturating_add(others[at]);
        at += 1;
    }
    time.as_nanos() >= sum.as_nanos()
}

const _: () = {
    // Heartbeats are sent at ticks: one may follow the other after both intervals.
    let heartbeat = HEARTBEAT_INTERVAL.saturating_add(TICK_INTERVAL);
    assert!(covers(HEARTBEAT_INTERVAL, &[TICK_INTERVAL]) && covers(STALL_THRESHOLD, &[TICK_INTERVAL]));
    // One late heartbeat is no silence.
    assert!(covers(LEADER_ALIVE_WINDOW, &[heartbeat, heartbeat]));
    // When the first follower campaigns, the others have not heard the leader within the window either,
    // although its last heartbeat may have reached them later.
    assert!(covers(ELECTION_TIMEOUT, &[LEADER_ALIVE_WINDOW, heartbeat]));
    // A stall of this node that is too short to be noticed does not look like a leader's silence.
    assert!(covers(ELECTION_TIMEOUT, &[STALL_THRESHOLD, TICK_INTERVAL, heartbeat]));
    // The first claim of a leader that was just elected arrives before its followers miss it.
    assert!(covers(LEADERLESS_TIMEOUT, &[HEARTBEAT_INTERVAL, HEARTBEAT_INTERVAL]));
    assert!(covers(STARTUP_TIMEOUT, &[HEARTBEAT_INTERVAL]));
    // Members that campaign by turns do not compete.
    assert!(covers(CAMPAIGN_STAGGER, &[ELECTION_DURATION]));
    assert!(covers(TRANSFER_TIMEOUT, &[ELECTION_DURATION]));
    // A candidate still waits when a voter has found that the leader is down.
    assert!(covers(PRE_VOTE_TIMEOUT, &[CONFIRM_DOWN_TIMEOUT, LONGEST_ROUND_TRIP]));
    // Only one heartbeat is in flight, so the most distant follower gets one per round trip.
    let distant_heartbeat = LONGEST_ROUND_TRIP.saturating_add(TICK_INTERVAL);
    assert!(covers(LEADER_ALIVE_WINDOW, &[distant_heartbeat, distant_heartbeat]));
    // A distant candidate is elected, and its entries are committed, before anybody gives up on them.
    assert!(covers(LEADERLESS_TIMEOUT, &[ELECTION_DURATION, LONGEST_ROUND_TRIP]));
    assert!(covers(TRANSFER_DRAIN_TIMEOUT, &[LONGEST_ROUND_TRIP, LONGEST_ROUND_TRIP]));
    // No member takes part in a failover any more.
    assert!(covers(CORRUPT_HANDICAP, &[FAILOVER_TIMEOUT]));
    // When a failover gives up, the followers' timeouts are over.
    assert!(covers(FAILOVER_TIMEOUT, &[ELECTION_TIMEOUT]));
};
