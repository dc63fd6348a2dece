//! The change log of watches, through lapsed subscriptions, trimming, splits and merges.
//!
//! **Modelled.** The ring has two positions, in one shard or in two. A shard has a counter, a log, and at
//! most one subscription, which anybody may begin, and which may lapse at any time. A write always takes a
//! number. An expiry takes one only while it is watched. A merge keeps the whole log of a source, or its last
//! record. One reader takes its first numbers shard by shard, and then reads pages of one record.
//!
//! **In the code.** `shard/changes` has the log: `subscriptions.rs`, `read.rs` and `transfer.rs`. The reader
//! is `router/watch/cursor.rs`.
//!
//! **Left out, and why that is sound.** Replication: a shard is its log. Larger pages: they are small ones
//! with nothing in between. Other scopes: their writes only take numbers and push records out. Transactions:
//! a row's change is logged when it is applied, as any other. Recoveries: they end all subscriptions, as a
//! lapse does.
//!
//! **Properties.** At each position, the reader gets exactly the changes after its start, in order, or is
//! told that it is lost. It is told so only after a lapse, or after records were removed.
//!
//! **Bounds.** Up to three changes, one lapse, one trim, and a split and a merge; under 100,000 states each.

use std::ops::Range;

use crate::explore::{Model, Outcome, explore};

const POSITIONS: usize = 2;

const GAP: &str = "the reader misses a change";
const REPEAT: &str = "the reader gets a change twice, or one from before its start";
const NEEDLESS_LOSS: &str = "the reader is lost without a cause";

type Number = u8;

/// The rule that the code follows, or one change to it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Rule {
    Sound,
    /// A merge keeps one since: the lower one.
    LowerSince,
    /// A merge keeps one since: the higher one.
    HigherSince,
    /// A subscription begins at the counter, and takes no number.
    SubscribesWithoutNumber,
    /// The same for the arc in which a subscription begins through a merge.
    MergesWithoutNumber,
    /// A merge leaves since as it is, although it drops records.
    ForgetsDroppedRecords,
}

/// How many more steps of each kind may happen.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct Budget {
    changes: u8,
    lapses: u8,
    trims: u8,
    /// Splits and merges.
    reshapes: u8,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct Item {
    number: Number,
    position: usize,
    /// How many changes its position has had before.
    index: u8,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct Subscription {
    since: [Number; POSITIONS],
    /// The number of the last change that was logged.
    last: Number,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct Shard {
    arc: Range<usize>,
    counter: Number,
    subscription: Option<Subscription>,
    /// By ascending numbers. The items with one number are a record.
    log: Vec<Item>,
    trimmed: Number,
}

/// The reader at one position.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct Cursor {
    number: Number,
    /// The index of the change that it must get next.
    owed: u8,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct State {
    shards: Vec<Shard>,
    /// The number of changes that each position has had.
    changes: [u8; POSITIONS],
    reader: [Option<Cursor>; POSITIONS],
    /// Whether a subscription has lapsed, or a record was removed, since the reader took its first number.
    may_be_lost: bool,
    budget: Budget,
    broken: Option<&'static str>,
}

#[derive(Debug, Clone, Copy)]
enum Step {
    /// These name a position.
    Write(usize),
    Expire(usize),
    /// These name a shard.
    Subscribe(usize),
    Lapse(usize),
    Trim(usize),
    Begin(usize),
    Read(usize),
    Split,
    /// It says of each source whether only its last record is kept.
    Merge([bool; POSITIONS]),
}

struct Changes {
    rule: Rule,
    budget: Budget,
}

impl Shard {
    fn new(arc: Range<usize>, counter: Number) -> Self {
        Self { arc, counter, subscription: None, log: Vec::new(), trimmed: 0 }
    }

    /// Returns the next page after a frontier, and the number that it reaches; `None` if the reader is lost.
    fn page(&self, after: [Number; POSITIONS]) -> Option<(Vec<Item>, Number)> {
        let Subscription { since, last } = self.subscription?;
        let lowest = self.arc.clone().map(|at| after[at]).min()?;
        let is_unknown = |at: usize| after[at] < since[at] || after[at] > self.counter;
        if self.arc.clone().any(is_unknown) || lowest < self.trimmed.min(last) {
            return None;
        }
        let Some(record) = self.log.iter().map(|item| item.number).find(|it| *it > lowest && lowest < last)
        else {
            return Some((Vec::new(), self.counter));
        };
        let is_new = |item: &&Item| self.arc.contains(&item.position) && item.number > after[item.position];
        let items = self.log.iter().filter(|item| item.number == record).filter(is_new).copied().collect();
        Some((items, if record >= last { self.counter } else { record }))
    }
}

impl State {
    fn note_cause(&mut self) {
        self.may_be_lost |= self.reader.iter().any(Option::is_some);
    }

    fn change(&mut self, position: usize, is_write: bool) -> Option<()> {
        self.budget.changes = self.budget.changes.checked_sub(1)?;
        let shard = self.shards.iter_mut().find(|shard| shard.arc.contains(&position))?;
        shard.counter += Number::from(is_write || shard.subscription.is_some());
        if let Some(subscription) = &mut shard.subscription {
            subscription.last = shard.counter;
            shard.log.push(Item { number: shard.counter, position, index: self.changes[position] });
        }
        self.changes[position] += 1;
        Some(())
    }

    /// Reads a page. A reader that is lost has no further step.
    fn read(&mut self, shard: usize) -> Option<()> {
        let (shard, mut reader) = (&self.shards[shard], [self.reader[0]?, self.reader[1]?]);
        let Some((items, reached)) = shard.page(reader.map(|cursor| cursor.number)) else {
            self.broken = Some(NEEDLESS_LOSS);
            return (!self.may_be_lost).then_some(());
        };
        for Item { position, index, .. } in items {
            let owed = &mut reader[position].owed;
            if index != *owed {
                self.broken = Some(if index > *owed { GAP } else { REPEAT });
            }
            *owed += 1;
        }
        for at in shard.arc.clone() {
            reader[at].number = reader[at].number.max(reached);
            if reached == shard.counter && reader[at].owed < self.changes[at] {
                self.broken = Some(GAP);
            }
        }
        self.reader = reader.map(Some);
        Some(())
    }
}

impl Changes {
    /// Returns the state after a step; `None` if the step cannot happen.
    fn after(&self, mut state: State, step: Step) -> Option<State> {
        match step {
            Step::Write(position) => state.change(position, true)?,
            Step::Expire(position) => state.change(position, false)?,
            Step::Subscribe(shard) => {
                let shard = Some(&mut state.shards[shard]).filter(|shard| shard.subscription.is_none())?;
                shard.counter += Number::from(self.rule != Rule::SubscribesWithoutNumber);
                shard.subscription = Some(Subscription { since: [shard.counter; POSITIONS], last: 0 });
            }
            Step::Lapse(shard) => {
                state.budget.lapses = state.budget.lapses.checked_sub(1)?;
                state.shards[shard].subscription.take()?;
                state.note_cause();
            }
            Step::Trim(shard) => {
                state.budget.trims = state.budget.trims.checked_sub(1)?;
                let Shard { log, trimmed, .. } = &mut state.shards[shard];
                *trimmed = log.first()?.number;
                log.retain(|item| item.number > *trimmed);
                state.note_cause();
            }
            Step::Begin(shard) => {
                let shard = Some(&state.shards[shard]).filter(|shard| shard.subscription.is_some())?;
                for at in shard.arc.clone() {
                    state.reader[at].get_or_insert(Cursor { number: shard.counter, owed: state.changes[at] });
                }
            }
            Step::Read(shard) => state.read(shard)?,
            Step::Split => {
                state.budget.reshapes = state.budget.reshapes.checked_sub(1)?;
                // The parent keeps all its records.
                let mut child = Shard { arc: 1..POSITIONS, ..state.shards[0].clone() };
                child.log.retain(|item| item.position == 1);
                state.shards[0].arc = 0..1;
                state.shards.push(child);
            }
            Step::Merge(is_cut) => {
                state.budget.reshapes = state.budget.reshapes.checked_sub(1)?;
                let (target, has_dropped) = self.merged(&state.shards, is_cut);
                state.shards = vec![target];
                if has_dropped {
                    state.note_cause();
                }
            }
        }
        Some(state)
    }

    /// Returns the target of a merge, and whether it lacks records that a source had.
    fn merged(&self, sources: &[Shard], is_cut: [bool; POSITIONS]) -> (Shard, bool) {
        let mut target = Shard::new(0..POSITIONS, sources[0].counter.max(sources[1].counter));
        if sources.iter().all(|source| source.subscription.is_none()) {
            return (target, false);
        }
        target.counter += Number::from(self.rule != Rule::MergesWithoutNumber);
        let (mut since, mut last, mut has_dropped) = ([target.counter; POSITIONS], 0, false);
        for (at, source) in sources.iter().enumerate() {
            let Some(own) = source.subscription else { continue };
            let mut kept: Vec<Item> = source.log.iter().filter(|item| item.position == at).copied().collect();
            let dropped = if is_cut[at] { kept.len().saturating_sub(1) } else { 0 };
            let dropped = kept.drain(..dropped).next_back().map_or(0, |item| item.number);
            let trimmed =
                source.trimmed.max(if self.rule == Rule::ForgetsDroppedRecords { 0 } else { dropped });
            since[at] = own.since[at].max(trimmed.min(own.last));
            (last, has_dropped) = (last.max(own.last), has_dropped || dropped > 0);
            target.log.extend(kept);
        }
        target.log.sort_by_key(|item| item.number);
        let since = match self.rule {
            Rule::LowerSince => [since[0].min(since[1]); POSITIONS],
            Rule::HigherSince => [since[0].max(since[1]); POSITIONS],
            _ => since,
        };
        (Shard { subscription: Some(Subscription { since, last }), ..target }, has_dropped)
    }
}

impl Model for Changes {
    type State = State;
    type Step = Step;

    fn initial(&self) -> Vec<State> {
        let state = |shards| State {
            shards,
            changes: [0; POSITIONS],
            reader: [None; POSITIONS],
            may_be_lost: false,
            budget: self.budget,
            broken: None,
        };
        let two = vec![Shard::new(0..1, 1), Shard::new(1..POSITIONS, 1)];
        vec![state(vec![Shard::new(0..POSITIONS, 1)]), state(two)]
    }

    fn next(&self, state: &State, out: &mut Vec<(Step, State)>) {
        let of_positions = (0..POSITIONS).flat_map(|at| [Step::Write(at), Step::Expire(at)]);
        let of_shard = [Step::Subscribe, Step::Lapse, Step::Trim, Step::Begin, Step::Read];
        let of_shards = (0..state.shards.len()).flat_map(|shard| of_shard.map(|step| step(shard)));
        let merges = [[false, false], [false, true], [true, false], [true, true]].map(Step::Merge);
        let reshapes = if state.shards.len() == 1 { &[Step::Split][..] } else { &merges[..] };
        for step in of_positions.chain(of_shards).chain(reshapes.iter().copied()) {
            out.extend(self.after(state.clone(), step).filter(|next| next != state).map(|next| (step, next)));
        }
    }

    fn broken_property(&self, state: &State) -> Option<&'static str> {
        state.broken
    }
}

/// A subscription lapses, beside a split or a merge.
const LAPSING: Budget = Budget { changes: 2, lapses: 1, trims: 1, reshapes: 1 };
/// The logs are longer, and the shards split and merge again, or the reverse.
const LONG: Budget = Budget { changes: 3, lapses: 0, trims: 1, reshapes: 2 };

fn check(rule: Rule, budget: Budget) -> Outcome {
    explore(&Changes { rule, budget }, 400_000)
}

#[test]
fn a_reader_gets_exactly_the_changes_after_its_start_or_is_lost() {
    check(Rule::Sound, LAPSING).is_clean("a lapse", 20_000);
    check(Rule::Sound, LONG).is_clean("longer logs", 80_000);
}

#[test]
fn a_merge_must_keep_since_for_each_arc() {
    check(Rule::LowerSince, LAPSING).breaks("the lower since", GAP);
    check(Rule::HigherSince, LAPSING).breaks("the higher since", NEEDLESS_LOSS);
    check(Rule::ForgetsDroppedRecords, LONG).breaks("since is below dropped records", GAP);
}

/// An expiry between a lapse and the next subscription leaves no other trace.
#[test]
fn a_subscription_must_take_a_number() {
    check(Rule::SubscribesWithoutNumber, LAPSING).breaks("a subscription without a number", GAP);
    check(Rule::MergesWithoutNumber, LAPSING).breaks("a merge without a number", GAP);
}
