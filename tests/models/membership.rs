//! Membership changes and votes, with replicas that are wiped and return to the same store.
//!
//! **Modelled.** A shard on A, B, C, led by C; D is a fourth worker. The membership changes by joint
//! consensus from {A,B,C} to {A,C,D} and back. Leaders append a write or a change, send one entry at a time
//! to any node (a learner is a node that receives entries without being a voter), and are deposed or
//! restarted at any time. A replica that leaders have removed is wiped, and begins again with an empty log.
//!
//! A second, smaller model lets a leader take the move back from the joint voters.
//!
//! **In the code.** `Stand`, `Vote`: `consensus/election/votes.rs`. `Send`, `Append`: openraft,
//! `consensus/replication/receiver.rs`. `Note`: `node/worker/wipe.rs` → `wipe_replicas` and the router's
//! `needs_replica`. `Wipe`: `consensus/host.rs` → `wipe`, `raft-store/src/log/` → `drop_group`. The
//! leadership check of reads: `consensus/leadership_check.rs`.
//!
//! **Left out, and why that is sound.** Pre-votes, leases and transfers: they only decide when a replica
//! campaigns, and here it may at any time. Messages in flight: a request and its reply are one step, as votes
//! and entries are durable before the reply. A late request of a deposed leader or an old candidate is
//! refused by the vote; a late reply to either changes only a node that has stepped down. Snapshots and
//! purging: a log is whole. Followers' crashes: everything modelled of them is durable.
//!
//! **Bounds.** Terms 1 and 2 of four nodes, five entries, one wipe, and one of A and B campaigns beside C;
//! 380,000 states. With both campaigning the floor was clean in 1,927,389 states, in an optimised build by
//! hand. Several wipes are not covered.
//!
//! **Properties.** A leader has everything that leaders with lower votes committed. A committed entry is
//! never replaced. A leadership check by votes (decision 11) never succeeds for a leader that a newer one has
//! overtaken by a committed entry.

use crate::explore::{Model, Outcome, explore};

const NODES: usize = 4;
const LENGTH: usize = 5;
/// Sets of voters, a bit for each.
const ABC: u8 = 0b0111;
const ACD: u8 = 0b1101;
/// Kinds of entries: a write, and then the membership changes in their order, each with its two sets of
/// voters.
const WRITE: u8 = 0;
const VOTERS: [[u8; 2]; 5] = [[ABC, ABC], [ABC, ACD], [ACD, ACD], [ACD, ABC], [ABC, ABC]];

/// State that a wiped replica keeps beside its vote.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Rule {
    /// Nothing.
    NoFloor,
    /// The end of its log, its floor: it gives no vote to a candidate below, itself included.
    Floor,
    /// The same, but it campaigns below its floor, and counts its own vote.
    FloorButStands,
    /// The same, but only until its log has an entry.
    FloorOnlyWhileEmpty,
}

/// Whether a leader may return from the first joint voters to the old ones.
#[derive(Clone, Copy, PartialEq, Eq)]
enum TakeBack {
    Never,
    AtOnce,
    /// Every change waits for a committed entry of its leader (`consensus/membership.rs`).
    AfterBarrier,
}

/// A vote's term and node in one number that keeps their order: 4 times the term, plus the node.
type Vote = u8;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
struct Log {
    len: u8,
    entries: [(Vote, u8); LENGTH],
}

impl Log {
    fn get(&self, index: usize) -> Option<(Vote, u8)> {
        (index < self.len as usize).then(|| self.entries[index])
    }

    /// Returns the log's end, by which candidates are compared.
    fn end(&self) -> (Vote, u8) {
        (self.len.checked_sub(1).map_or(0, |last| self.entries[last as usize].0), self.len)
    }

    fn cut(&mut self, len: usize) {
        self.entries[len..].fill((0, 0));
        self.len = len as u8;
    }

    fn push(&mut self, entry: (Vote, u8)) {
        self.entries[self.len as usize] = entry;
        self.len += 1;
    }

    /// Returns the last membership change: its index + 1, and its kind.
    fn change(&self) -> (usize, u8) {
        let changes = self.entries[..self.len as usize].iter().enumerate().rev();
        changes
            .filter(|(_, entry)| entry.1 != WRITE)
            .map(|(at, entry)| (at + 1, entry.1))
            .next()
            .unwrap_or((0, 0))
    }

    fn common(&self, other: &Log) -> usize {
        (0..LENGTH).take_while(|at| self.get(*at).is_some() && self.get(*at) == other.get(*at)).count()
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Role {
    Follower,
    /// A candidate, with the nodes that have voted for it.
    Candidate(u8),
    /// A leader, with the length of each other log as far as it knows.
    Leader([u8; NODES]),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct Node {
    vote: Vote,
    role: Role,
    log: Log,
    floor: (Vote, u8),
    /// Marked for a wipe, as the shard does not need it.
    noted: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct State {
    nodes: [Node; NODES],
    committed: Log,
    /// The lowest vote of a leader that committed each entry.
    by: [Vote; LENGTH],
    wipes: u8,
    broken_property: Option<&'static str>,
}

#[derive(Debug, Clone)]
#[allow(dead_code)]
enum Step {
    Stand { node: usize },
    Vote { by: usize, to: usize },
    Append { leader: usize, kind: u8 },
    Send { leader: usize, to: usize },
    Restart { node: usize },
    Note { node: usize, leader: usize },
    Wipe { node: usize },
}

/// A rule, and the bounds: the last term, the nodes that may campaign, the length of a log, and the number of
/// wipes.
struct Members {
    rule: Rule,
    take_back: TakeBack,
    terms: u8,
    stand: u8,
    length: usize,
    wipes: u8,
}

fn is_majority(set: u8, voters: [u8; 2]) -> bool {
    voters.iter().all(|voters| (set & voters).count_ones() * 2 > voters.count_ones())
}

fn set(is: impl Fn(usize) -> bool) -> u8 {
    (0..NODES).filter(|node| is(*node)).fold(0, |set, node| set | 1 << node)
}

impl State {
    /// Returns the sets of voters by a node's own log.
    fn voters(&self, node: usize) -> [u8; 2] {
        VOTERS[self.nodes[node].log.change().1 as usize]
    }

    /// Returns whether a leadership check succeeds: no voter of some majority has a newer vote.
    fn proves(&self, leader: usize) -> bool {
        let vote = self.nodes[leader].vote;
        is_majority(set(|node| self.nodes[node].vote <= vote), self.voters(leader))
    }

    fn commit(&mut self, leader: usize) {
        let Node { vote, role: Role::Leader(matched), log, .. } = self.nodes[leader] else { return };
        let voters = self.voters(leader);
        for len in (1..=log.len as usize).rev() {
            let has = set(|node| node == leader || matched[node] as usize >= len);
            if log.entries[len - 1].0 != vote || !is_majority(has, voters) {
                continue;
            }
            if self.committed.common(&log) < len.min(self.committed.len as usize) {
                self.broken_property = Some(REPLACED);
            }
            for at in 0..len {
                if at >= self.committed.len as usize {
                    self.committed.push(log.entries[at]);
                    self.by[at] = vote;
                }
            }
            return;
        }
    }

    /// Makes a candidate with a majority the leader.
    fn elect(&mut self, node: usize) {
        let Role::Candidate(votes) = self.nodes[node].role else { return };
        if !is_majority(votes, self.voters(node)) {
            return;
        }
        let (vote, mut log) = (self.nodes[node].vote, self.nodes[node].log);
        let lacks = |at: usize| self.by[at] < vote && log.get(at) != self.committed.get(at);
        if (0..self.committed.len as usize).any(lacks) {
            self.broken_property = Some(INCOMPLETE);
        }
        if (log.len as usize) < LENGTH {
            log.push((vote, WRITE));
        }
        self.nodes[node].log = log;
        self.nodes[node].role = Role::Leader([0; NODES]);
    }
}

impl Members {
    fn meets_floor(&self, node: &Node, end: (Vote, u8)) -> bool {
        match self.rule {
            Rule::NoFloor => true,
            Rule::FloorOnlyWhileEmpty => node.log.len > 0 || end >= node.floor,
            Rule::Floor | Rule::FloorButStands => end >= node.floor,
        }
    }

    fn leader(&self, state: &State, at: usize, matched: [u8; NODES], out: &mut Vec<(Step, State)>) {
        let node = &state.nodes[at];
        let (changed, kind) = node.log.change();
        let is_settled = state.committed.common(&node.log) >= changed;
        if (node.log.len as usize) < self.length {
            let mut kinds = vec![];
            if node.log.entries[..node.log.len as usize].last().is_none_or(|last| last.1 != WRITE) {
                kinds.push(WRITE);
            }
            let has_committed = state.committed.entries.iter().any(|entry| entry.0 == node.vote);
            let may_change = is_settled && (has_committed || self.take_back != TakeBack::AfterBarrier);
            if may_change && (kind as usize) + 1 < VOTERS.len() {
                kinds.push(kind + 1);
            }
            if may_change && kind == 1 && self.take_back != TakeBack::Never {
                kinds.push(4);
            }
            for kind in kinds {
                let mut next = state.clone();
                next.nodes[at].log.push((node.vote, kind));
                next.commit(at);
                out.push((Step::Append { leader: at, kind }, next));
            }
        }
        for to in (0..NODES).filter(|to| *to != at && state.nodes[*to].vote <= node.vote) {
            let mut next = state.clone();
            let there = &mut next.nodes[to];
            let common = node.log.common(&there.log);
            if let Some(entry) = node.log.get(common) {
                there.log.cut(common);
                there.log.push(entry);
            }
            let has = node.log.common(&there.log) as u8;
            // The replica has acknowledged something since.
            there.noted = false;
            (there.vote, there.role) = (node.vote, Role::Follower);
            let mut matched = matched;
            matched[to] = matched[to].max(has);
            next.nodes[at].role = Role::Leader(matched);
            next.commit(at);
            out.push((Step::Send { leader: at, to }, next));
        }
        if is_settled && state.proves(at) {
            let voters = VOTERS[kind as usize];
            for gone in (0..NODES).filter(|gone| (voters[0] | voters[1]) & 1 << gone == 0) {
                if state.nodes[gone].log.len > 0 && state.wipes < self.wipes && !state.nodes[gone].noted {
                    let mut next = state.clone();
                    next.nodes[gone].noted = true;
                    out.push((Step::Note { node: gone, leader: at }, next));
                }
            }
        }
    }
}

impl Model for Members {
    type State = State;
    type Step = Step;

    fn initial(&self) -> Vec<State> {
        let node = Node { vote: 6, role: Role::Follower, log: Log::default(), floor: (0, 0), noted: false };
        let mut nodes = [node; NODES];
        nodes[2].role = Role::Leader([0; NODES]);
        nodes[3].vote = 0;
        vec![State { nodes, committed: Log::default(), by: [0; LENGTH], wipes: 0, broken_property: None }]
    }

    fn next(&self, state: &State, out: &mut Vec<(Step, State)>) {
        for at in 0..NODES {
            let node = &state.nodes[at];
            let end = node.log.end();
            let voters = state.voters(at);
            let vote = (node.vote / 4 + 1) * 4 + at as u8;
            let may = self.rule == Rule::FloorButStands || self.meets_floor(node, end);
            let is_voter = (voters[0] | voters[1]) & 1 << at != 0;
            // An empty log has no membership, except the initial ones of the first three nodes.
            let has_members = node.log.len > 0 || (at < 3 && node.floor == (0, 0));
            if may
                && self.stand & 1 << at != 0
                && is_voter
                && has_members
                && vote / 4 <= self.terms
                && !matches!(node.role, Role::Leader(_))
            {
                let mut next = state.clone();
                (next.nodes[at].vote, next.nodes[at].role) = (vote, Role::Candidate(1 << at));
                next.elect(at);
                out.push((Step::Stand { node: at }, next));
            }
            match node.role {
                Role::Follower => {}
                Role::Candidate(votes) => {
                    for by in (0..NODES).filter(|by| (voters[0] | voters[1]) & !votes & 1 << by != 0) {
                        let voter = &state.nodes[by];
                        if voter.vote <= node.vote && end >= voter.log.end() && self.meets_floor(voter, end) {
                            let mut next = state.clone();
                            (next.nodes[by].vote, next.nodes[by].role) = (node.vote, Role::Follower);
                            next.nodes[at].role = Role::Candidate(votes | 1 << by);
                            next.elect(at);
                            out.push((Step::Vote { by, to: at }, next));
                        }
                    }
                }
                Role::Leader(matched) => self.leader(state, at, matched, out),
            }
            if node.role != Role::Follower {
                let mut next = state.clone();
                next.nodes[at].role = Role::Follower;
                out.push((Step::Restart { node: at }, next));
            }
            if node.noted && state.wipes < self.wipes {
                let mut next = state.clone();
                let floor = node.floor.max(end);
                next.nodes[at] =
                    Node { role: Role::Follower, log: Log::default(), floor, noted: false, ..*node };
                next.wipes += 1;
                out.push((Step::Wipe { node: at }, next));
            }
        }
    }

    fn broken_property(&self, state: &State) -> Option<&'static str> {
        let overtaken = |at: usize| {
            let node = &state.nodes[at];
            let newest = state.by[..state.committed.len as usize].iter().max();
            matches!(node.role, Role::Leader(_))
                && newest.is_some_and(|by| *by > node.vote)
                && state.proves(at)
        };
        state.broken_property.or_else(|| (0..NODES).any(overtaken).then_some(STALE))
    }
}

const INCOMPLETE: &str = "a leader lacks what was committed";
const REPLACED: &str = "a committed entry was replaced";
const STALE: &str = "an overtaken leader proves that it leads";

const LIMIT: usize = 500_000;
/// Nodes that may campaign beside C, which leads already.
const A: u8 = 1;
const B: u8 = 2;
const C: u8 = 4;

fn run(rule: Rule, stand: u8, length: usize) -> Outcome {
    explore(&Members { rule, take_back: TakeBack::Never, terms: 2, stand, length, wipes: 1 }, LIMIT)
}

#[test]
fn without_a_floor_a_former_member_leads_without_committed_entries() {
    run(Rule::NoFloor, A, LENGTH).breaks("no floor", INCOMPLETE);
}

#[test]
fn floor_preserves_committed_entries() {
    run(Rule::Floor, B, LENGTH).is_clean("floor, B stands", 370_000);
}

#[test]
fn floor_that_ends_with_the_first_entry_is_not_enough() {
    run(Rule::FloorOnlyWhileEmpty, A, LENGTH).breaks("floor while empty", INCOMPLETE);
}

#[test]
fn a_replica_below_its_floor_may_not_stand() {
    run(Rule::FloorButStands, B, LENGTH).breaks("floor, but stands", INCOMPLETE);
}

#[test]
fn a_move_may_be_taken_back_only_after_the_barrier() {
    let run = |take_back| {
        explore(&Members { rule: Rule::Floor, take_back, terms: 2, stand: A | C, length: 4, wipes: 0 }, LIMIT)
    };
    run(TakeBack::AtOnce).breaks("no barrier", INCOMPLETE);
    run(TakeBack::AfterBarrier).is_clean("barrier", 100_000);
}
