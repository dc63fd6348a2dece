//! Early answers (`consensus/early/mod.rs`). Node 0 leads, and appends two entries. The second one is a write
//! that node 1 has forwarded. Any node may crash, or vote in a later term, at any time.

use crate::explore::{Model, explore};

const LOST: &str = "a leader can be elected that lacks an answered write";
const STALE: &str = "a read misses what an answer has shown";
const UNHELD: &str = "an answer leaves during a hold";

const NODES: usize = 5;
const LEADER: usize = 0;
const GATEWAY: usize = 1;

/// The index of the forwarded write.
const WRITE: u8 = 2;

#[derive(Clone, Copy, PartialEq)]
enum Rule {
    Sound,
    NoticePrecedesSync,
    AnswerPrecedesSync,
    AcceptsAfterItsVote,
    AnyTwoNodesSuffice,
    PassesOtherEntries,
    IgnoresHolds,
    ReadsIgnoreNotices,
    ReadsAwaitOnlyForwardedWrites,
}

/// The entry before the write.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum First {
    /// A write of another row, which the reply may reflect.
    Write,
    /// The same in a group of five voters.
    WriteAmongFive,
    /// The nodes 3 and 4 replace the nodes 1 and 2.
    Move,
    /// A backup's mark, which begins a hold.
    Mark,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
struct Node {
    has: u8,
    synced: u8,
    has_voted: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct State {
    first: First,
    nodes: [Node; NODES],
    /// The entries that the leader has sent. They may arrive after its crash.
    sent: u8,
    /// The entries that the leader has applied.
    applied: u8,
    has_hold_ended: bool,
    is_announced: bool,
    is_answered: bool,
}

impl State {
    /// Returns the voters that a node with this many entries knows.
    fn voters(&self, entries: u8) -> &'static [usize] {
        match self.first {
            First::WriteAmongFive => &[0, 1, 2, 3, 4],
            First::Move if entries > 0 => &[0, 3, 4],
            _ => &[0, 1, 2],
        }
    }

    fn has_majority(&self, entries: u8, agrees: impl Fn(usize) -> bool) -> bool {
        let voters = self.voters(entries);
        voters.iter().filter(|voter| agrees(**voter)).count() * 2 > voters.len()
    }

    fn is_held(&self) -> bool {
        self.first == First::Mark && self.sent > 0 && !self.has_hold_ended
    }

    fn begins_with_write(&self) -> bool {
        matches!(self.first, First::Write | First::WriteAmongFive)
    }
}

impl Rule {
    fn may_announce(self, state: &State) -> bool {
        let leader = state.nodes[LEADER];
        let stored = if self == Self::NoticePrecedesSync { leader.has } else { leader.synced };
        let is_majority = state.has_majority(state.applied, |node| node == LEADER || node == GATEWAY);
        stored == WRITE
            && (is_majority || self == Self::AnyTwoNodesSuffice)
            && (state.begins_with_write() || state.applied > 0 || self == Self::PassesOtherEntries)
            && (!state.is_held() || self == Self::IgnoresHolds)
    }

    /// Returns the index that a read of the row of this entry waits for.
    fn awaited(self, state: &State, entry: u8) -> u8 {
        match self {
            Self::ReadsIgnoreNotices => 0,
            Self::ReadsAwaitOnlyForwardedWrites if entry != WRITE => 0,
            _ if state.is_announced && (entry == WRITE || state.begins_with_write()) => entry,
            _ => 0,
        }
    }
}

impl Model for Rule {
    type State = State;
    type Step = (usize, &'static str);

    fn initial(&self) -> Vec<State> {
        let state = |first| State {
            first,
            nodes: Default::default(),
            sent: 0,
            applied: 0,
            has_hold_ended: false,
            is_announced: false,
            is_answered: false,
        };
        [First::Write, First::WriteAmongFive, First::Move, First::Mark].map(state).into()
    }

    fn next(&self, state: &State, out: &mut Vec<(Self::Step, State)>) {
        let mut push = |node, step, change: &dyn Fn(&mut State)| {
            let mut next = state.clone();
            change(&mut next);
            out.push(((node, step), next));
        };
        let is_member = |at: &usize| state.voters(0).contains(at) || state.voters(1).contains(at);
        for at in (0..NODES).filter(is_member) {
            let node = state.nodes[at];
            push(at, "syncs", &|it| it.nodes[at].synced = node.has);
            // A vote is stored behind all entries.
            push(at, "votes", &|it| it.nodes[at] = Node { synced: node.has, has_voted: true, ..node });
            // A leader does not resume its term.
            let has_voted = node.has_voted || at == LEADER;
            push(at, "crashes", &|it| it.nodes[at] = Node { has: node.synced, has_voted, ..node });
            if at != LEADER && node.has < state.sent && !node.has_voted {
                push(at, "accepts", &|it| it.nodes[at].has += 1);
            }
        }
        let leader = state.nodes[LEADER];
        let gateway = state.nodes[GATEWAY];
        if !leader.has_voted && leader.has < WRITE {
            push(LEADER, "appends", &|it| (it.nodes[LEADER].has, it.sent) = (leader.has + 1, leader.has + 1));
        }
        let has_next = |node: usize| state.nodes[node].synced > state.applied;
        if !leader.has_voted && state.has_majority(state.applied, has_next) && state.has_majority(1, has_next)
        {
            push(LEADER, "applies", &|it| it.applied += 1);
        }
        if state.is_held() && state.applied > 0 {
            push(LEADER, "ends the hold", &|it| it.has_hold_ended = true);
        }
        if self.may_announce(state) {
            push(LEADER, "sends the notice", &|it| it.is_announced = true);
        }
        let stored = if *self == Self::AnswerPrecedesSync { gateway.has } else { gateway.synced };
        // This gateway takes the entry without a record of it, so its vote has not protected the entry.
        let is_late = *self == Self::AcceptsAfterItsVote && gateway.has_voted;
        if state.is_announced && (stored == WRITE || is_late) {
            push(GATEWAY, "answers", &|it| it.is_answered = true);
        }
    }

    fn broken_property(&self, state: &State) -> Option<&'static str> {
        if !state.is_answered {
            return None;
        }
        let can_win = |candidate: &Node| {
            let grants =
                |voter: usize| state.nodes[voter].has_voted && state.nodes[voter].has <= candidate.has;
            candidate.has_voted && state.has_majority(candidate.has, grants)
        };
        if state.nodes.iter().any(|node| node.has < WRITE && can_win(node)) {
            return Some(LOST);
        }
        if state.is_held() {
            return Some(UNHELD);
        }
        let is_missed = |entry| (self.awaited(state, entry)..entry).contains(&state.applied);
        let has_rows = |entry: &u8| *entry == WRITE || state.begins_with_write();
        (1..=WRITE).filter(has_rows).any(is_missed).then_some(STALE)
    }
}

#[test]
fn an_early_answer_is_durable_and_visible() {
    const MOST_STATES: usize = 1_000_000;
    explore(&Rule::Sound, MOST_STATES).is_clean("early answers", 10_000);
    for (rule, name, property) in [
        (Rule::NoticePrecedesSync, "the leader does not wait for its sync", LOST),
        (Rule::AnswerPrecedesSync, "the gateway does not wait for its sync", LOST),
        (Rule::AcceptsAfterItsVote, "the gateway has voted before the entry arrives", LOST),
        (Rule::AnyTwoNodesSuffice, "the two nodes are no majority", LOST),
        (Rule::PassesOtherEntries, "a change of members is not applied", LOST),
        (Rule::IgnoresHolds, "a notice passes a hold", UNHELD),
        (Rule::ReadsIgnoreNotices, "reads wait only for the commit index", STALE),
        (Rule::ReadsAwaitOnlyForwardedWrites, "reads pass the entries before a notice", STALE),
    ] {
        explore(&rule, MOST_STATES).breaks(name, property);
    }
}
