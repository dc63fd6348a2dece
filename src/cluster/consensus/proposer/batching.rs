//! Decides when to propose a group's next entry. There are no clocks or tasks here: callers pass the time.
//!
//! A *round* is the time from an entry's proposal to its completion.
//!
//! **Many entries where a round is waiting.** They follow each other as closely as [`Rounds`] allows. Raft
//! orders the entries either way, so no rule here bears on safety.
//!
//! **Otherwise one entry at a time.** A second entry in flight splits commands that could have gone together,
//! and costs every replica another append, sync and apply. It is worth that if many commands are waiting, so
//! that all processors have work while the first entry is synced, or if the first one takes long.
//!
//! **Linger.** A client that was just answered sends its next command soon, but clients do not all do so at
//! the same moment. If the next entry were proposed at once, it would take only the first of their commands,
//! and the others would wait for all of it. Therefore it lingers until most of them have arrived. The number
//! expected is that of the commands in the previous entry plus those that arrived while it was in flight,
//! which covers all clients if each sends again once answered. It lingers for two rounds at most: the clients
//! may have left. A lone client waits only after a transaction across shards: its locks are released after
//! its answer, and that command counts as another client.
//!
//! **What the rules gain.** With one shard, a single entry in flight gives 27 % more puts at 16 connections.
//! Without its two exceptions it loses 12 % at 256 connections, and more with batches. The linger gives up to
//! a quarter more puts than a linger of half a round.
//!
//! **Alternatives that gain less, or lose:**
//!
//! - Lingering for all expected commands, or for one round only, gains less.
//! - Expecting twice the commands of the previous entry loses 12 % with four clients.
//! - Ending the linger when another shard's entry arrives gains nothing.
//! - Waiting for 64 or 128 KiB before a second entry slows batches by 5 to 10 %.
//! - Proposing for all shards together, every 2 or 4 ms, loses 20 to 30 % at 16 connections.
//! - Lingering for up to 16 ms while rounds vary gains nothing with 32 shards. A fixed limit of 15 ms gains
//!   up to a sixth there, but delays writes behind a distant majority.

use std::time::Duration;

use tokio::time::Instant;

use crate::cluster::consensus::rounds::{MAX_ROUNDS_IN_FLIGHT, Rounds};

/// Maximum number of entries per group that are proposed and not yet applied, where a round is mostly
/// processor time.
const BUSY_ENTRIES_IN_FLIGHT: usize = 2;

/// Maximum bytes of commands in flight at which a third or later entry may follow. Large entries fill a link
/// by themselves, and commands that wait here can still be refused without doubt.
const MAX_BYTES_IN_FLIGHT: usize = 2 << 20;

/// From this size on, about a hundred small commands, the fixed cost of an entry is small beside the cost of
/// its commands.
const LARGE_ENTRY_BYTES: usize = 32 << 10;

/// An entry that takes longer than this has a distant majority, or a slow disk.
const LONG_ROUND: Duration = Duration::from_millis(10);

/// Maximum linger, in rounds; [`LINGER_MAX`] applies, too.
const LINGER_ROUNDS: u32 = 2;

/// Maximum linger, however long a round takes.
const LINGER_MAX: Duration = Duration::from_millis(4);

/// Percentage of the expected commands to wait for: the last few are late too often.
const LINGER_PERCENT: usize = 80;

/// The decision on the waiting commands.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Decision {
    /// Propose them.
    Propose,
    /// Wait for an entry in flight.
    Wait,
    /// Propose them at this moment, or earlier if enough others arrive.
    Linger(Instant),
}

/// Decides when to propose, by the rules in the module's documentation.
#[derive(Debug, Default)]
pub(super) struct BatchPolicy {
    in_flight: usize,
    in_flight_bytes: usize,
    rounds: Rounds,
    /// When the last entry was proposed.
    proposed: Option<Instant>,
    linger: Option<Linger>,
}

#[derive(Debug)]
struct Linger {
    until: Instant,
    /// Number of waiting commands that ends the linger.
    commands: usize,
}

impl BatchPolicy {
    /// Decides what to do with `waiting` commands of `waiting_bytes` in total.
    pub(super) fn decide(&self, now: Instant, waiting: usize, waiting_bytes: usize) -> Decision {
        let is_large = waiting_bytes >= LARGE_ENTRY_BYTES;
        if let Some((gap, last)) = self.rounds.gap().zip(self.proposed) {
            let has_room = self.in_flight < BUSY_ENTRIES_IN_FLIGHT
                || (self.in_flight < MAX_ROUNDS_IN_FLIGHT && self.in_flight_bytes < MAX_BYTES_IN_FLIGHT);
            return match has_room {
                false => Decision::Wait,
                true if is_large || self.in_flight == 0 || now >= last + gap => Decision::Propose,
                true => Decision::Linger(last + gap),
            };
        }
        if self.in_flight > 0 {
            let is_long = self.proposed.is_none_or(|at| now.saturating_duration_since(at) >= LONG_ROUND);
            let has_room = self.in_flight < BUSY_ENTRIES_IN_FLIGHT && (is_large || is_long);
            return if has_room { Decision::Propose } else { Decision::Wait };
        }
        match &self.linger {
            Some(linger) if !is_large && waiting < linger.commands && now < linger.until => {
                Decision::Linger(linger.until)
            }
            _ => Decision::Propose,
        }
    }

    pub(super) fn has_waiting_rounds(&self) -> bool {
        self.rounds.gap().is_some()
    }

    /// Returns whether no entry is in flight.
    pub(super) fn is_idle(&self) -> bool {
        self.in_flight == 0
    }

    /// Records that an entry with this many bytes of commands was proposed.
    pub(super) fn proposed(&mut self, now: Instant, bytes: usize) {
        self.in_flight += 1;
        self.in_flight_bytes += bytes;
        (self.proposed, self.linger) = (Some(now), None);
    }

    /// Records that an entry with this many bytes is no longer in flight.
    pub(super) fn ended(&mut self, bytes: usize) {
        self.in_flight -= 1;
        self.in_flight_bytes -= bytes;
    }

    /// Records that an entry of `commands` commands was applied while `waiting` others wait. An entry that is
    /// refused says nothing about rounds.
    pub(super) fn applied(&mut self, now: Instant, proposed: Instant, commands: usize, waiting: usize) {
        self.rounds.note(now, now.saturating_duration_since(proposed));
        let length = (self.rounds.average() * LINGER_ROUNDS).min(LINGER_MAX);
        let commands = ((commands + waiting) * LINGER_PERCENT).div_ceil(100);
        self.linger = Some(Linger { until: now + length, commands });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn a_second_entry_goes_when_it_is_large_or_the_first_takes_long() {
        let start = Instant::now();
        let mut policy = BatchPolicy::default();
        assert_eq!(policy.decide(start, 1, 1), Decision::Propose);
        policy.proposed(start, 1);
        assert_eq!(policy.decide(start, 10, LARGE_ENTRY_BYTES - 1), Decision::Wait);
        assert_eq!(policy.decide(start, 1, LARGE_ENTRY_BYTES), Decision::Propose);
        assert_eq!(policy.decide(start + LONG_ROUND, 1, 1), Decision::Propose);
        policy.proposed(start, 1);
        assert_eq!(policy.decide(start + LONG_ROUND, 1, LARGE_ENTRY_BYTES), Decision::Wait);
    }

    /// Returns a policy after a hundred rounds of this length.
    fn after_rounds(
        start: Instant,
        round: Duration,
        commands: usize,
        waiting: usize,
    ) -> (BatchPolicy, Instant) {
        let (mut policy, mut now) = (BatchPolicy::default(), start);
        for _ in 0..100 {
            policy.proposed(now, 1);
            policy.ended(1);
            policy.applied(now + round, now, commands, waiting);
            now += round;
        }
        (policy, now)
    }

    #[test]
    fn an_entry_lingers_until_most_are_back_or_two_rounds_are_over() {
        let (policy, now) = after_rounds(Instant::now(), MS, 6, 4);
        let Decision::Linger(until) = policy.decide(now, 7, 7) else { panic!("{policy:?}") };
        assert!(until > now + MS && until <= now + 2 * MS, "{:?}", until - now);
        assert_eq!(policy.decide(now, 8, 8), Decision::Propose);
        assert_eq!(policy.decide(now, 1, LARGE_ENTRY_BYTES), Decision::Propose);
        assert_eq!(policy.decide(until, 1, 1), Decision::Propose);
    }

    #[test]
    fn two_in_turn_come_together_and_one_alone_waits_for_nobody() {
        let (policy, now) = after_rounds(Instant::now(), MS, 1, 1);
        assert!(matches!(policy.decide(now, 1, 1), Decision::Linger(_)), "{policy:?}");
        assert_eq!(policy.decide(now, 2, 2), Decision::Propose);
        let (policy, now) = after_rounds(Instant::now(), MS, 1, 0);
        assert_eq!(policy.decide(now, 1, 1), Decision::Propose);
    }

    /// Returns a policy whose floor is 20 ms, after rounds of this length, with one entry in flight.
    fn far_away(round: Duration) -> (BatchPolicy, Instant) {
        let (mut policy, now) = after_rounds(Instant::now(), round, 2, 0);
        policy.rounds.note_floor(now, 20 * MS);
        policy.proposed(now, 1);
        (policy, now)
    }

    #[test]
    fn behind_a_distant_majority_entries_follow_each_other_as_the_queues_allow() {
        let gap = |round| {
            let (policy, now) = far_away(round);
            match policy.decide(now, 1, 1) {
                Decision::Linger(until) => Some((until - now).as_micros().div_ceil(100)),
                _ => None,
            }
        };
        assert_eq!([20, 22, 30, 200].map(|ms| gap(ms * MS)), [Some(7), Some(10), Some(50), None]);
        let (mut policy, mut now) = far_away(22 * MS);
        while policy.decide(now + MS, 1, 1) == Decision::Propose {
            now += MS;
            policy.proposed(now, 1);
        }
        assert_eq!(policy.in_flight, MAX_ROUNDS_IN_FLIGHT);
    }

    #[test]
    fn large_entries_stay_few_however_far_the_majority_is() {
        let (mut policy, now) = far_away(22 * MS);
        assert_eq!(policy.decide(now, 1, MAX_BYTES_IN_FLIGHT), Decision::Propose);
        policy.proposed(now, MAX_BYTES_IN_FLIGHT);
        assert_eq!(policy.decide(now + 10 * MS, 1, 1), Decision::Wait);
    }
}
