//! The watches of an etcd keyspace: a shared feed that forgets, watches that lag, progress, and lost history.
//!
//! **Modelled.** Each revision changes one of two keys, and a stream has a watch on each key. The feed reads
//! pages of any length, and drops its oldest batch at any time. A round takes its goal from the feed, and may
//! read a page for the watches that are behind. The shard compacts and sweeps, and may be restored.
//!
//! **In the code.** The shard's part is `shard/etcd`, and the gateway is `router/etcd`.
//!
//! **Left out, and why that is sound.** A revision has one event, because no page divides a revision. A page
//! arrives at once, because its events never change. A watch that begins later is like one that has already
//! come that far. A compaction alone does not affect a running watch, so it happens with a step of the sweep.
//!
//! **Properties.** A watch has had each event up to its position once. Progress overtakes no event. No watch
//! goes on across a restore.
//!
//! **Bounds.** Four revisions, and one restore.

use crate::explore::{Model, Outcome, explore};

const LAST_REVISION: u32 = 4;

/// A set of revisions: revision `r` is bit `r`.
type Revisions = u8;

/// The revisions that may change the key of each watch.
const KEYS: [Revisions; 2] = [0b0101_0101, 0b1010_1010];

fn between(after: u32, reached: u32) -> Revisions {
    (after + 1..=reached).map(|revision| 1 << revision).sum()
}

/// The rule that the code follows, or one change to it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Rule {
    Sound,
    /// A watch moves over a batch that begins after its position.
    JumpsToFeed,
    /// A watch takes all events of a batch that begins before its position.
    TakesWholeBatches,
    /// A watch moves over a page that was read only for the other's key.
    SharesBacklog,
    /// The shard gives a page although the sweep has removed its first revision.
    ReadsSweptRevision,
    /// Progress waits only for the watches that the feed can serve.
    ProgressIgnoresLaggards,
    RaisesByOne,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct Batch {
    after: u32,
    reached: u32,
    events: Revisions,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
struct Watch {
    position: u32,
    got: Revisions,
    backlog: Option<Batch>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
struct State {
    revision: u32,
    written: Revisions,
    whole_from: u32,
    is_restored: bool,
    feed: Vec<Batch>,
    feed_reached: u32,
    goal: u32,
    /// A watch is `None` once it has ended as compacted.
    watches: [Option<Watch>; 2],
    broken: Option<&'static str>,
}

#[derive(Debug, Clone)]
#[allow(dead_code)]
enum Step {
    Write,
    Sweep,
    Restore,
    Follow { until: u32 },
    Evict,
    BeginRound,
    ReadBacklog { until: u32 },
    Pass { watch: usize, batch: Batch },
    Progress,
}

impl Rule {
    /// Reads the shard's history; `None` if it is compacted.
    fn page(self, state: &State, after: u32, reached: u32) -> Option<Batch> {
        let events = state.written & between(after, reached) & (Revisions::MAX << state.whole_from);
        let first = after + 1 + u32::from(self == Self::ReadsSweptRevision);
        (first >= state.whole_from).then_some(Batch { after, reached, events })
    }

    fn read_backlog(self, state: &mut State, is_behind: [bool; 2], after: u32, until: u32) {
        let span: Revisions = (0..2).filter(|watch| is_behind[*watch]).map(|watch| KEYS[watch]).sum();
        let page = self.page(state, after, until).map(|page| Batch { events: page.events & span, ..page });
        for (watch, is_behind) in state.watches.iter_mut().zip(is_behind) {
            watch.take_if(|watch| page.is_none() && is_behind && watch.position + 1 < state.whole_from);
            if let Some(watch) = watch {
                watch.backlog = page.filter(|_| is_behind || self == Self::SharesBacklog);
            }
        }
    }

    fn pass(self, state: &mut State, index: usize, batch: Batch) {
        let watch = state.watches[index].unwrap();
        let after = if self == Self::TakesWholeBatches { batch.after } else { watch.position };
        let events = batch.events & KEYS[index] & between(after, batch.reached);
        let got = watch.got | events;
        state.watches[index] = Some(Watch { position: batch.reached, got, backlog: None });
        state.broken = (watch.got & events != 0)
            .then_some(REPEAT)
            .or((got != state.written & KEYS[index] & between(0, batch.reached)).then_some(GAP))
            .or((state.is_restored && batch.reached == state.revision).then_some(STALE));
    }
}

impl Model for Rule {
    type State = State;
    type Step = Step;

    fn initial(&self) -> Vec<State> {
        vec![State { whole_from: 1, watches: [Some(Watch::default()); 2], ..State::default() }]
    }

    fn next(&self, state: &State, out: &mut Vec<(Step, State)>) {
        let mut push = |step, change: &dyn Fn(&mut State)| {
            let mut next = state.clone();
            change(&mut next);
            out.push((step, next));
        };
        let State { revision, goal, .. } = *state;
        if revision < LAST_REVISION && !state.is_restored {
            push(Step::Write, &|next| {
                (next.revision, next.written) = (revision + 1, between(0, revision + 1))
            });
            let raised = revision + if *self == Self::RaisesByOne { 1 } else { 2 };
            // That rule would break here too, which would hide its gap.
            if *self != Self::ReadsSweptRevision {
                push(Step::Restore, &|next| {
                    (next.revision, next.whole_from, next.is_restored) = (raised, raised, true)
                });
            }
        }
        if state.whole_from < revision {
            push(Step::Sweep, &|next| next.whole_from += 1);
        }
        for until in state.feed_reached + 1..=revision {
            push(Step::Follow { until }, &|next| match self.page(state, state.feed_reached, until) {
                Some(batch) => (next.feed, next.feed_reached) = ([&state.feed[..], &[batch]].concat(), until),
                None => (next.feed, next.feed_reached) = (Vec::new(), state.whole_from),
            });
        }
        if let [_, rest @ ..] = &state.feed[..] {
            push(Step::Evict, &|next| next.feed = rest.to_vec());
        }
        push(Step::BeginRound, &|next| {
            next.goal = state.feed_reached;
            next.watches.iter_mut().flatten().for_each(|watch| watch.backlog = None);
        });
        let cached_after = state.feed.first().map_or(state.feed_reached, |batch| batch.after);
        let is_behind = state.watches.map(|watch| watch.is_some_and(|watch| watch.position < cached_after));
        let watches = || (0..2).filter_map(|index| Some((index, state.watches[index]?)));
        if let Some(after) = watches().map(|(_, watch)| watch.position).min().filter(|at| *at < cached_after)
        {
            for until in after + 1..=goal {
                push(Step::ReadBacklog { until }, &|next| self.read_backlog(next, is_behind, after, until));
            }
        }
        for (watch, Watch { position, backlog, .. }) in watches() {
            for &batch in backlog.iter().chain(&state.feed) {
                let continues = batch.after <= position || *self == Self::JumpsToFeed;
                if continues && (position + 1..=goal).contains(&batch.reached) {
                    push(Step::Pass { watch, batch }, &|next| self.pass(next, watch, batch));
                }
            }
        }
        let is_ignored = |index: usize| *self == Self::ProgressIgnoresLaggards && is_behind[index];
        if watches().all(|(index, watch)| watch.position == goal || is_ignored(index)) {
            let is_early =
                watches().any(|(index, it)| it.got != state.written & KEYS[index] & between(0, goal));
            push(Step::Progress, &|next| next.broken = is_early.then_some(OVERTAKEN));
        }
    }

    fn broken_property(&self, state: &State) -> Option<&'static str> {
        state.broken
    }
}

const GAP: &str = "a watch has missed an event";
const REPEAT: &str = "a watch has had an event twice";
const OVERTAKEN: &str = "progress has overtaken an event";
const STALE: &str = "a watch has gone on across a restore";

fn check(rule: Rule) -> Outcome {
    explore(&rule, 200_000)
}

#[test]
fn a_watch_gets_each_event_once_or_ends() {
    check(Rule::Sound).is_clean("two watches", 5_000);
}

#[test]
fn a_watch_must_move_only_over_a_batch_that_continues_it() {
    check(Rule::JumpsToFeed).breaks("a laggard jumps to the feed", GAP);
    check(Rule::SharesBacklog).breaks("a page lacks the watch's key", GAP);
    check(Rule::ReadsSweptRevision).breaks("a page lacks a swept revision", GAP);
    check(Rule::TakesWholeBatches).breaks("two batches overlap", REPEAT);
}

#[test]
fn progress_must_wait_for_every_watch() {
    check(Rule::ProgressIgnoresLaggards).breaks("a laggard is ignored", OVERTAKEN);
}

/// A watch that has seen everything asks for the next revision, which a raise by one leaves readable.
#[test]
fn a_restore_must_raise_the_revision_by_two() {
    check(Rule::RaisesByOne).breaks("a raise by one", STALE);
}
