//! Ranges in transactions: range intents, pending inserts, the double read, expiry, splits and merges.
//!
//! **Modelled.** A range has three names, each with a cell or without. The last name is in the home's shard.
//! A transaction reads and locks the other shards, reads the home in its commit entry, and releases its locks
//! by arc. It may abort at any time, and its `Prepare` may arrive after that. A snapshot reads all shards
//! twice instead. Beside them, plain writes insert and delete cells, and a *mover* deletes one cell and
//! inserts another by a two-phase commit. A transaction may also retreat from its second shard.
//!
//! A snapshot with journals confirms its shards in the second round. A read that locks has no home: its locks
//! may lapse at any time, and it asks afterwards whether one has.
//!
//! **In the code.** The shard's part is `shard/ranges`, and the gateway is `router/across/txn`.
//!
//! **Left out, and why that is sound.** The decision is one step, because `transactions.rs` shows that there
//! is one outcome. A transaction's own writes follow its reads, and are like the mover's. A digest stands for
//! the versions that it covers, and a cut list is a shorter range. A range intent changes no cell, so a
//! backup does not need it. A first round without a read barrier sees an old state, as an earlier read would.
//!
//! **Properties.** A transaction has read what the range holds at its commit entry, and a snapshot what it
//! holds between the two rounds. A cell that anybody has seen expired is gone. No lock outlasts its release.
//!
//! **Bounds.** Two plain writes, one mover, one split or merge, or one expiry under two transactions.

use crate::explore::{Model, Outcome, explore};

const NAMES: usize = 3;
const HOME: usize = 2;

/// A set of names: name `n` is bit `n`. Names are numbered in ring order.
type Names = u8;

const ALL: Names = 0b111;
const OUTSIDE_HOME: Names = 0b011;

/// The version of each name's cell, or 0 if it has none.
type Cells = [u8; NAMES];

fn members(names: Names) -> impl Iterator<Item = usize> {
    (0..NAMES).filter(move |name| names >> name & 1 == 1)
}

/// The rule that the code follows, or one change to it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Rule {
    Sound,
    /// A `Prepare` locks the cells that it finds, and not the absent names.
    LocksOnlyCells,
    /// A range is read although an absent name in it has an intent.
    PassesPendingInserts,
    /// Only plain writes wait for a range intent.
    PreparesPassRanges,
    /// The upper half of a split lacks the range intent, or a merge drops that of its upper source.
    LosesRangeIntent,
    /// `Resolve` goes only to the shard that has the beginning of the arc.
    ResolvesByPosition,
    /// A retreat frees all parts that the transaction has in the shard.
    RetreatFreesShard,
    /// The two rounds of a snapshot compare their cells, and not the shards' version counters.
    ComparesOnlyCells,
    ComparesOnlyCounters,
    /// A confirmation leaves out one of its three checks.
    ConfirmsWithoutJournal,
    ConfirmsPastIntents,
    ConfirmsExpiredCells,
    /// The lower half of a split confirms the whole arc that was read.
    JournalOutlastsSplit,
    IgnoresLapses,
    /// A plain read judges a cell under a range intent by the shard's time.
    LockedRangesExpire,
    ReclaimsLockedRanges,
    /// A `Prepare` does not wait for the intent that keeps an overdue cell alive, and reads the cell as this.
    PassesKeptCell {
        as_live: bool,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Readers {
    /// The number of transactions that lock the range.
    Locking(usize),
    Snapshot,
    Journaled,
    /// A read whose locks lapse.
    Lapsing,
}

/// What happens beside the readers and the plain writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Beside {
    Nothing,
    /// The mover changes these names.
    Mover(Names),
    /// The first cell of name 0 expires, and plain reads look at it.
    Expiry,
    /// Names 0 and 1 begin in one shard, and are parted.
    Split,
    /// Names 0 and 1 are brought into one shard.
    Merge,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
struct Txn {
    /// The names that a `Prepare` has read, and the first name of each such arc.
    read: Names,
    arc_starts: Names,
    seen: Cells,
    locked: Names,
    /// Whether its intent on name 0 is older than the expiry.
    is_early: bool,
    is_decided: bool,
    /// The names whose shards have answered a `Resolve` since their `Prepare`.
    resolved: Names,
    /// The names whose locks have lapsed.
    lapsed: Names,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
struct Mover {
    prepared: Names,
    intents: Names,
    drafts: Cells,
    /// Whether it is committed, once that is decided.
    outcome: Option<bool>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
struct Snapshot {
    /// The names that this round has read.
    read: Names,
    seen: Cells,
    counters: [u8; NAMES],
    /// The truth between the rounds, once the first has ended.
    between: Option<Cells>,
    /// The names that journals have recorded since they were read, and those that no journal follows.
    changed: Names,
    unfollowed: Names,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
struct State {
    cells: Cells,
    /// The version counter of each name's shard.
    counters: [u8; NAMES],
    /// The cells if the mover had run whole at its commit entry, without one that was seen expired.
    truth: Cells,
    /// Whether names 0 and 1 are in one shard.
    is_joined: bool,
    is_past_expiry: bool,
    writes_left: u8,
    txns: [Txn; 2],
    mover: Mover,
    snapshot: Option<Snapshot>,
    has_phantom: bool,
}

#[derive(Debug, Clone)]
#[allow(dead_code)]
enum Step {
    Prepare { txn: usize, arc: Names },
    Retreat { txn: usize },
    Lapse { arc: Names },
    Commit { txn: usize },
    Abort { txn: usize },
    Resolve { txn: usize, arc: Names },
    Read { arc: Names },
    Write { name: usize },
    PrepareMove { name: usize },
    DecideMove { commits: bool },
    ResolveMove { name: usize },
    Expire,
    SeeExpired,
    Reclaim,
    SplitOrMerge,
}

/// Takes a step, and the change that it makes to the state.
type Push<'a> = dyn FnMut(Step, &dyn Fn(&mut State)) + 'a;

impl State {
    fn shards(&self) -> impl Iterator<Item = Names> + use<> {
        let arcs: &[Names] = if self.is_joined { &[0b011, 0b100] } else { &[0b001, 0b010, 0b100] };
        arcs.iter().copied()
    }

    fn present(&self) -> Names {
        members(ALL).map(|name| u8::from(self.cells[name] > 0) << name).sum()
    }

    fn locked(&self) -> Names {
        self.txns[0].locked | self.txns[1].locked
    }

    fn is_overdue(&self) -> bool {
        self.is_past_expiry && self.cells[0] == 1
    }

    /// Returns whether a range intent keeps the overdue cell alive.
    fn is_kept(&self) -> bool {
        self.is_overdue() && self.txns.iter().any(|txn| txn.locked & 1 == 1 && txn.is_early)
    }

    /// Reads a cell by the shard's time.
    fn read(&mut self, name: usize) -> u8 {
        if name == 0 && self.is_overdue() {
            self.truth[0] = 0;
            return 0;
        }
        self.cells[name]
    }

    /// Takes a version, and returns what a write makes of a name: it deletes a cell, or else inserts one.
    fn draft(&mut self, name: usize) -> u8 {
        let shard = self.shards().find(|arc| arc >> name & 1 == 1).unwrap();
        members(shard).for_each(|name| self.counters[name] += 1);
        if self.cells[name] > 0 { 0 } else { self.counters[name] }
    }
}

struct Ranges {
    rule: Rule,
    readers: Readers,
    beside: Beside,
}

impl Ranges {
    fn may_read(&self, state: &State, arc: Names) -> bool {
        let noticed = if self.rule == Rule::PassesPendingInserts { state.present() } else { ALL };
        let awaits_cell =
            arc & 1 == 1 && state.is_kept() && !matches!(self.rule, Rule::PassesKeptCell { .. });
        state.mover.intents & noticed & arc == 0 && !awaits_cell
    }

    fn prepare(&self, state: &mut State, txn: usize, arc: Names) {
        let is_live = state.is_kept() && self.rule == Rule::PassesKeptCell { as_live: true };
        for name in members(arc) {
            state.txns[txn].seen[name] = if is_live { state.cells[name] } else { state.read(name) };
        }
        let lockable = if self.rule == Rule::LocksOnlyCells { state.present() } else { ALL };
        let one = &mut state.txns[txn];
        one.read |= arc;
        one.arc_starts |= 1 << arc.trailing_zeros();
        one.locked |= arc & lockable;
        one.is_early |= arc & 1 == 1 && !state.is_past_expiry;
    }

    /// Returns the names to whose shards a transaction has yet to send `Resolve`.
    fn unresolved(&self, txn: Txn) -> Names {
        !txn.resolved & if self.rule == Rule::ResolvesByPosition { txn.arc_starts } else { txn.read }
    }

    fn steps_of(&self, state: &State, txn: usize, push: &mut Push<'_>) {
        let one = state.txns[txn];
        for shard in state.shards() {
            let arc = shard & OUTSIDE_HOME & !one.read;
            if arc != 0 && self.may_read(state, arc) {
                push(Step::Prepare { txn, arc }, &|next| self.prepare(next, txn, arc));
            }
            if one.is_decided && shard & self.unresolved(one) != 0 {
                push(Step::Resolve { txn, arc: shard }, &|next| {
                    next.txns[txn].locked &= !shard;
                    next.txns[txn].resolved |= shard & one.read;
                });
            }
        }
        if !one.is_decided && one.arc_starts & 0b010 != 0 {
            let freed = if state.is_joined && self.rule == Rule::RetreatFreesShard { 0b011 } else { 0b010 };
            push(Step::Retreat { txn }, &|next| {
                let one = &mut next.txns[txn];
                (one.read, one.arc_starts, one.seen[1]) = (one.read & 1, one.arc_starts & 1, 0);
                one.locked &= !freed;
            });
        }
        push(Step::Abort { txn }, &|next| next.txns[txn].is_decided = true);
        if !one.is_decided && one.read == OUTSIDE_HOME && self.may_read(state, 1 << HOME) {
            push(Step::Commit { txn }, &|next| {
                next.has_phantom = [one.seen[0], one.seen[1], state.cells[HOME]] != state.truth;
                next.txns[txn].is_decided = true;
            });
        }
    }

    /// Only a lapse before the last `Prepare` matters. The release finds it, because no lock comes back.
    fn steps_of_a_lapsing_read(&self, state: &State, push: &mut Push<'_>) {
        let one = state.txns[0];
        for shard in state.shards().filter(|_| one.read != ALL) {
            let arc = shard & !one.read;
            if arc != 0 && self.may_read(state, arc) {
                push(Step::Prepare { txn: 0, arc }, &|next| {
                    self.prepare(next, 0, arc);
                    let succeeds =
                        one.read | arc == ALL && (one.lapsed == 0 || self.rule == Rule::IgnoresLapses);
                    next.has_phantom = succeeds && next.txns[0].seen != next.truth;
                });
            }
            push(Step::Lapse { arc: shard }, &|next| {
                next.txns[0].lapsed |= one.locked & shard;
                next.txns[0].locked &= !shard;
            });
        }
    }

    fn confirm(&self, state: &mut State, snapshot: Snapshot, arc: Names) {
        let is_changed = snapshot.changed & arc != 0 && self.rule != Rule::ConfirmsWithoutJournal;
        let is_expired = arc & 1 == 1 && snapshot.seen[0] == 1 && state.is_past_expiry;
        let read = snapshot.read | arc;
        let holds = !is_changed && (!is_expired || self.rule == Rule::ConfirmsExpiredCells);
        state.has_phantom = holds && read == ALL && Some(snapshot.seen) != snapshot.between;
        state.snapshot = (holds && read != ALL).then_some(Snapshot { read, ..snapshot });
    }

    /// Records what a step has done to the names that a snapshot has read.
    fn record(&self, before: &State, state: &mut State) {
        let Some(snapshot) = state.snapshot.as_mut().filter(|_| self.readers == Readers::Journaled) else {
            return;
        };
        let read = if snapshot.between.is_some() { ALL } else { snapshot.read };
        let changed: Names =
            members(read).map(|name| u8::from(before.cells[name] != state.cells[name]) << name).sum();
        snapshot.changed |= changed & !snapshot.unfollowed;
        match self.rule {
            _ if before.is_joined == state.is_joined => {}
            Rule::JournalOutlastsSplit => snapshot.unfollowed = read & 0b010,
            _ => snapshot.changed |= read & 0b011,
        }
    }

    /// Has a snapshot read an arc. One that notices a change ends, and would lock the range next.
    fn read(&self, state: &mut State, before: Snapshot, arc: Names) {
        let mut now = Snapshot { read: before.read | arc, ..before };
        for name in members(arc) {
            (now.seen[name], now.counters[name]) = (state.read(name), state.counters[name]);
        }
        let has_changed = (now.seen != before.seen && self.rule != Rule::ComparesOnlyCounters)
            || (now.counters != before.counters && self.rule != Rule::ComparesOnlyCells);
        state.snapshot = match now.between {
            Some(_) if has_changed => None,
            _ if now.read != ALL => Some(now),
            None => Some(Snapshot { read: 0, between: Some(state.truth), ..now }),
            Some(between) => {
                state.has_phantom = now.seen != between;
                None
            }
        };
    }

    fn steps_of_the_mover(&self, state: &State, names: Names, push: &mut Push<'_>) {
        let mover = state.mover;
        let Some(is_committed) = mover.outcome else {
            let locked = if self.rule == Rule::PreparesPassRanges { 0 } else { state.locked() };
            for name in members(names & !mover.prepared & !locked) {
                push(Step::PrepareMove { name }, &|next| {
                    next.mover.drafts[name] = next.draft(name);
                    next.mover.prepared |= 1 << name;
                    next.mover.intents |= 1 << name;
                });
            }
            if mover.prepared == names {
                push(Step::DecideMove { commits: true }, &|next| {
                    members(names).for_each(|name| next.truth[name] = mover.drafts[name]);
                    next.mover.outcome = Some(true);
                });
            }
            return push(Step::DecideMove { commits: false }, &|next| next.mover.outcome = Some(false));
        };
        // `Resolve` takes no version, so no counter shows it.
        for name in members(mover.intents) {
            push(Step::ResolveMove { name }, &|next| {
                next.mover.intents &= !(1 << name);
                next.cells[name] = if is_committed { mover.drafts[name] } else { state.cells[name] };
            });
        }
    }

    fn steps_of_expiry(&self, state: &State, push: &mut Push<'_>) {
        push(Step::Expire, &|next| next.is_past_expiry = true);
        if state.is_overdue() && (!state.is_kept() || self.rule == Rule::LockedRangesExpire) {
            push(Step::SeeExpired, &|next| next.truth[0] = 0);
        }
        if state.is_overdue() && (!state.is_kept() || self.rule == Rule::ReclaimsLockedRanges) {
            push(Step::Reclaim, &|next| (next.cells[0], next.truth[0]) = (0, 0));
        }
    }

    fn split_or_merge(&self, state: &mut State) {
        let counter = state.counters[0].max(state.counters[1]);
        (state.is_joined, state.counters[0], state.counters[1]) = (!state.is_joined, counter, counter);
        if self.rule == Rule::LosesRangeIntent {
            state.txns.iter_mut().for_each(|txn| txn.locked &= !0b010);
        }
    }
}

impl Model for Ranges {
    type State = State;
    type Step = Step;

    fn initial(&self) -> Vec<State> {
        vec![State {
            cells: [1, 0, 0],
            truth: [1, 0, 0],
            counters: [1; NAMES],
            is_joined: self.beside == Beside::Split,
            writes_left: if matches!(self.beside, Beside::Mover(_) | Beside::Expiry) { 1 } else { 2 },
            snapshot: matches!(self.readers, Readers::Snapshot | Readers::Journaled).then(Snapshot::default),
            ..State::default()
        }]
    }

    fn next(&self, state: &State, out: &mut Vec<(Step, State)>) {
        let push: &mut Push<'_> = &mut |step, change| {
            let mut next = *state;
            change(&mut next);
            self.record(state, &mut next);
            out.push((step, next));
        };
        if let Readers::Locking(count) = self.readers {
            (0..count).for_each(|txn| self.steps_of(state, txn, push));
        }
        if self.readers == Readers::Lapsing {
            self.steps_of_a_lapsing_read(state, push);
        }
        if let Some(snapshot) = state.snapshot {
            let confirms = self.readers == Readers::Journaled && snapshot.between.is_some();
            let (passes, act) = (
                confirms && self.rule == Rule::ConfirmsPastIntents,
                if confirms { Self::confirm } else { Self::read },
            );
            let arcs = state.shards().map(|shard| shard & !snapshot.read);
            for arc in arcs.filter(|arc| *arc != 0 && (passes || self.may_read(state, *arc))) {
                push(Step::Read { arc }, &|next| act(self, next, snapshot, arc));
            }
        }
        for name in members(!state.locked() & !state.mover.intents).filter(|_| state.writes_left > 0) {
            push(Step::Write { name }, &|next| {
                let cell = next.draft(name);
                (next.cells[name], next.truth[name], next.writes_left) = (cell, cell, state.writes_left - 1);
            });
        }
        match (self.beside, state.is_joined) {
            (Beside::Mover(names), _) => self.steps_of_the_mover(state, names, push),
            (Beside::Expiry, _) => self.steps_of_expiry(state, push),
            (Beside::Split, true) | (Beside::Merge, false) => {
                push(Step::SplitOrMerge, &|next| self.split_or_merge(next));
            }
            (Beside::Nothing | Beside::Split | Beside::Merge, _) => {}
        }
    }

    fn broken_property(&self, state: &State) -> Option<&'static str> {
        let is_left = state.txns.iter().any(|txn| txn.locked != 0 && self.unresolved(*txn) == 0);
        state.has_phantom.then_some(PHANTOM).or(is_left.then_some(LEFT))
    }
}

const PHANTOM: &str = "a range was not as it was read, at the reader's instant";
const LEFT: &str = "a range intent outlasts its release";

const ONE: Readers = Readers::Locking(1);
const TWO: Readers = Readers::Locking(2);

/// The mover inserts in a shard that the transaction prepares, or in the home.
const MOVERS: [Beside; 3] = [Beside::Mover(0b011), Beside::Mover(0b101), Beside::Mover(0b110)];

fn check(rule: Rule, readers: Readers, beside: Beside) -> Outcome {
    explore(&Ranges { rule, readers, beside }, 200_000)
}

#[test]
fn a_range_is_read_at_one_instant() {
    for beside in MOVERS.into_iter().chain([Beside::Expiry, Beside::Split, Beside::Merge]) {
        for readers in [ONE, Readers::Snapshot, Readers::Journaled, Readers::Lapsing] {
            check(Rule::Sound, readers, beside).is_clean(&format!("{readers:?}, {beside:?}"), 200);
        }
    }
}

#[test]
fn a_range_intent_must_stop_every_insert() {
    check(Rule::LocksOnlyCells, ONE, Beside::Nothing).breaks("absent names are free", PHANTOM);
    check(Rule::PreparesPassRanges, ONE, MOVERS[0]).breaks("a Prepare passes a range", PHANTOM);
}

#[test]
fn a_range_must_wait_for_pending_inserts() {
    for mover in MOVERS {
        for readers in [ONE, Readers::Snapshot] {
            check(Rule::PassesPendingInserts, readers, mover).breaks("a pending insert is passed", PHANTOM);
        }
    }
}

/// Equal cells hide one that came and went, and equal counters hide one that expired.
#[test]
fn a_double_read_must_compare_cells_and_counters() {
    check(Rule::ComparesOnlyCells, Readers::Snapshot, Beside::Nothing).breaks("no counters", PHANTOM);
    check(Rule::ComparesOnlyCounters, Readers::Snapshot, Beside::Expiry).breaks("no cells", PHANTOM);
}

#[test]
fn a_confirmation_must_meet_every_kind_of_change() {
    for (rule, beside) in [
        (Rule::ConfirmsWithoutJournal, Beside::Nothing),
        (Rule::ConfirmsPastIntents, MOVERS[0]),
        (Rule::ConfirmsExpiredCells, Beside::Expiry),
        (Rule::JournalOutlastsSplit, Beside::Split),
    ] {
        check(rule, Readers::Journaled, beside).breaks(&format!("{rule:?}"), PHANTOM);
    }
}

#[test]
fn a_read_must_fail_if_a_lock_has_lapsed() {
    for beside in [Beside::Nothing, Beside::Expiry] {
        check(Rule::IgnoresLapses, Readers::Lapsing, beside).breaks("a lapse is ignored", PHANTOM);
    }
}

#[test]
fn a_locked_range_must_not_expire() {
    check(Rule::LockedRangesExpire, ONE, Beside::Expiry).breaks("a locked range expires", PHANTOM);
    check(Rule::ReclaimsLockedRanges, ONE, Beside::Expiry).breaks("a locked range is reclaimed", PHANTOM);
}

/// As expired, the cell contradicts the first transaction. As live, it goes when the first one's intent does.
#[test]
fn a_second_range_must_wait_for_a_cell_that_the_first_keeps_alive() {
    check(Rule::Sound, TWO, Beside::Expiry).is_clean("two range intents", 4_000);
    for as_live in [false, true] {
        check(Rule::PassesKeptCell { as_live }, TWO, Beside::Expiry).breaks("a kept cell is read", PHANTOM);
    }
}

#[test]
fn range_intents_must_follow_their_arcs_through_splits_and_merges() {
    for beside in [Beside::Split, Beside::Merge] {
        check(Rule::LosesRangeIntent, ONE, beside).breaks("a range intent is lost", PHANTOM);
    }
    check(Rule::ResolvesByPosition, ONE, Beside::Split).breaks("Resolve reaches one half", LEFT);
    check(Rule::RetreatFreesShard, ONE, Beside::Merge).breaks("a retreat frees a kept part", PHANTOM);
}
