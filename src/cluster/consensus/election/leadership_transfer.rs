//! Leadership transfer. Once a leader has begun a transfer it takes no writes, and openraft cannot cancel it.
//! Therefore the transferee is asked first whether it can lead. If it then does not take over soon, the
//! leader campaigns again.
//!
//! The leader first lets its entries in flight end, and holds further commands back. Otherwise the successor
//! could commit such an entry and remove the old leader before that has heard of the commit. The entry's
//! writes would then have an unknown outcome. A command that was held back never enters this leader's log,
//! so its gateway sends it to the successor.

use std::{sync::atomic::Ordering, time::Duration};

use quoring_api::{error::Error, ids::NodeId};
use tokio::time::{Instant, sleep};

use super::{
    TICK_INTERVAL, TRANSFER_APPLY_TIMEOUT, TRANSFER_CHECK_TIMEOUT, TRANSFER_DRAIN_TIMEOUT, TRANSFER_TIMEOUT,
};
use crate::cluster::{
    consensus::{
        group::{CAUGHT_UP_ENTRIES, Group},
        types::{Metrics, Vote},
        wire::{self, Answer, method},
    },
    peer::{ConnectionClass, Peer},
};
use crate::runtime::distance::LONGEST_ROUND_TRIP;

impl Group {
    /// At the leader: transfers leadership to another voter, and returns once that leads. If the voter does
    /// not respond, lacks entries, or is not elected in time, this replica continues to lead.
    pub async fn transfer_leadership_to(&self, to: NodeId) -> Result<(), Error> {
        self.drain_and_transfer(to, TRANSFER_DRAIN_TIMEOUT).await
    }

    /// Works as [`Group::transfer_leadership_to`]. Entries in flight get at most `drain_time`, as they never
    /// end on a disk that hangs.
    async fn drain_and_transfer(&self, to: NodeId, drain_time: Duration) -> Result<(), Error> {
        let status = self.status();
        let matched = status.matched.get(&to).copied().unwrap_or(0);
        if !status.voters.contains(&to) || matched + CAUGHT_UP_ENTRIES < status.last {
            return Err(Error::Refused(format!("node {to} has not caught up with group {}", self.id)));
        }
        if self.signals.streams.is_paused(to) {
            return Err(Error::Refused(format!("the disk of node {to} is full")));
        }
        let vote = self.metrics(|metrics| metrics.vote);
        let asked = Instant::now();
        self.check_transferee(to, vote).await?;
        let round_trip = asked.elapsed().clamp(self.clock.distance(), LONGEST_ROUND_TRIP);
        let hold = self.proposer.drain(Instant::now() + drain_time).await;
        // From now on this replica takes no writes in this term, and no longer claims the group.
        self.transfer_term.store(status.term, Ordering::Relaxed);
        self.handed_over_term.fetch_max(status.term, Ordering::Relaxed);
        let transferred = self.raft.trigger().transfer_leader(to.0).await;
        drop(hold);
        transferred.map_err(|error| Error::Unavailable(error.to_string()))?;
        // The order and the successor's first append take one round trip, and its votes take another.
        if self.wait_for_transfer(status.term, Instant::now() + TRANSFER_TIMEOUT + 2 * round_trip).await {
            return Ok(());
        }
        // On a disk that hangs, the abort never ends, and openraft never reports the successor.
        let succeeded = async {
            while self.follower.arrived_term() <= status.term {
                sleep(TICK_INTERVAL).await;
            }
        };
        tokio::select! {
            biased;
            () = self.abort_transfer(&vote) => {}
            () = succeeded => {}
        }
        Err(Error::Unavailable(format!("node {to} did not become the leader of group {}", self.id)))
    }

    /// Returns the leader that this replica knows, with its term.
    pub(crate) fn term_and_leader(&self) -> Option<(u64, NodeId)> {
        self.metrics(|metrics| Some((metrics.current_term, NodeId(metrics.current_leader?))))
    }

    /// Returns whether the leader of this term, or of a later one, has given up its leadership.
    pub(crate) fn was_handed_over_since(&self, term: u64) -> bool {
        self.handed_over_term.load(Ordering::Relaxed) >= term
    }

    /// Notes a transfer that a leader has announced to all its voters.
    pub(super) fn note_transfer(&self, leader: &Vote) {
        self.handed_over_term.fetch_max(leader.leader_id.term, Ordering::Relaxed);
    }

    async fn check_transferee(&self, to: NodeId, vote: Vote) -> Result<(), Error> {
        let body = wire::message(self.id, &(vote, self.rules.is_serving()));
        let deadline = Instant::now() + TRANSFER_CHECK_TIMEOUT;
        let answer = self
            .links
            .call(&Peer::Node(to), ConnectionClass::Control, method::TRANSFER_CHECK, body, deadline)
            .await;
        let answer = answer.map_err(|error| error.to_string()).and_then(|answer| {
            wire::read::<Answer<()>>(&answer).unwrap_or_else(|malformed| Err(malformed.to_string()))
        });
        answer.map_err(|why| {
            Error::Refused(format!("node {to} cannot become the leader of group {}: {why}", self.id))
        })
    }

    /// At a follower: answers whether it could take over from the leader that asks. The check goes through
    /// openraft's own task, which would have to do it. A replica that is stuck in applying could be elected,
    /// and would then serve no requests.
    pub(crate) async fn answer_transfer_check(&self, body: &[u8]) -> Answer<()> {
        // An earlier release sends only its vote.
        let (leader, is_serving) =
            wire::read(body).or_else(|_| wire::read::<Vote>(body).map(|leader| (leader, false)))?;
        let committed = self.status().commit;
        let is_applied =
            |metrics: &Metrics| metrics.last_applied.as_ref().map_or(0, |id| id.index) >= committed;
        let wait = self.raft.wait(Some(TRANSFER_APPLY_TIMEOUT));
        if wait.metrics(is_applied, "what is committed is applied").await.is_err() {
            return Err("it does not apply committed entries in time".into());
        }
        match self.candidacy().await.filter(|_| self.should_lead()) {
            Some((vote, _)) if vote == leader => {
                if is_serving {
                    self.rules.expect_transfer();
                }
                Ok(())
            }
            Some(_) => Err("it follows another leader".into()),
            None => Err("it cannot be elected".into()),
        }
    }

    /// At the leader: transfers leadership to one of the live voters, trying the one with the longest log
    /// first. No voter is asked after the deadline, but a transfer that has begun is waited for: if it were
    /// interrupted, this replica would neither lead nor hand over, and a group of two would take no more
    /// writes. If no voter accepts, nothing happens.
    pub async fn transfer_leadership(&self, lives: impl Fn(NodeId) -> bool, deadline: Instant) {
        let status = self.status();
        let mut others: Vec<NodeId> =
            status.voters.iter().copied().filter(|id| *id != self.me && lives(*id)).collect();
        others.sort_by_key(|id| std::cmp::Reverse(status.matched.get(id).copied().unwrap_or(0)));
        for to in others {
            if !self.is_leader() || Instant::now() >= deadline {
                return;
            }
            let drain_time = TRANSFER_DRAIN_TIMEOUT.min(deadline.saturating_duration_since(Instant::now()));
            match self.drain_and_transfer(to, drain_time).await {
                Ok(()) => return,
                Err(error) => tracing::debug!(group = %self.id, %error, "transfer a leadership"),
            }
        }
    }
}
