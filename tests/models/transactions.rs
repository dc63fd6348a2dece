//! The commit protocol of transactions, with readers, expiry, splits, merges and the cut of a backup.
//!
//! **Modelled.** Two transactions append their numbers to two or three of three rows. Each prepares every
//! row but those of its home, commits at the home, resolves, and forgets. A message arrives at any later
//! time, or never. `Settle`, `Resolve` and `Forget` may arrive any number of times. A gateway gives up at any
//! time, and one that dies takes no further step. Anybody may settle a transaction at any time, and a home's
//! leader may finish a record at any time, so no timer is trusted.
//!
//! **In the code.** The steps are those of `quoring_api::transaction::Step`, which `shard/txn` applies. The
//! gateway is `router/across/txn`, the leaders' work is `worker/jobs/transactions.rs`, and the cut is
//! `node/backup/cut.rs`.
//!
//! **Left out, and why that is sound.** Replication: a shard is its log. Further attempts: each has a new id,
//! and is another transaction. Failed conditions and conflicts: the gateway gives up. Queues: a step that
//! waits for a row is one that arrives later. Rows are prepared and resolved one by one, which includes every
//! grouping into shards. A cut ends with its last mark, so an answer that is held until then is a lost one.
//! If a hold ends earlier, the cut is void.
//!
//! **Properties.** A transaction has one outcome, and its client is told no other. All rows are as if whole
//! transactions had run in the order of their commit entries. A read shows the rows as they were at an
//! instant of its own. No transaction commits that requires a cell which a reader has seen expired. A backup
//! has all of a transaction or nothing. From every state, the leaders alone remove all intents and records.
//!
//! **Bounds.** One reader, one split or merge, or one cut; up to 11,000 states each.

use crate::explore::{Model, Outcome, explore};

const ROWS: usize = 3;

/// A set of rows: row `n` is bit `n`. Rows are numbered in ring order.
type Rows = u8;

/// The numbers of the transactions that were appended, as digits of base 4, the first one highest.
type List = u8;

fn members(rows: Rows) -> impl Iterator<Item = usize> {
    (0..ROWS).filter(move |row| rows >> row & 1 == 1)
}

fn appended(list: List, txn: usize) -> List {
    list * 4 + txn as u8 + 1
}

fn contains(list: List, txn: usize) -> bool {
    (0..4).any(|digit| list >> (2 * digit) & 3 == txn as u8 + 1)
}

/// The rule that the code follows, or one change to it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Rule {
    Sound,
    /// `Settle` answers "aborted", and does not raise the refusal mark.
    NoRefusalMark,
    /// The upper half of a split, or the result of a merge, lacks the refusal mark of the highest row.
    LosesRefusalMark,
    /// `Forget` is sent once any row is resolved.
    ForgetsEarly,
    /// After an unknown outcome, the step is sent again.
    ResendsPrepare,
    ResendsCommit,
    /// After an unknown `Commit`, the gateway releases the rows without asking the home.
    AbortsUnasked,
    /// After an unknown `Commit`, the gateway tells its client what `Settle` has answered.
    ReportsSettle,
    /// The result of a merge does not count the intents that it has imported, and so never settles them.
    MergeOverlooksIntents,
    ReadsPassIntents,
    /// A snapshot of several shards has no second round.
    ReadsOnce,
    /// A read judges a locked row by the shard's time.
    LockedRowsExpire,
    /// Reclaiming removes the expired cell of a locked row.
    ReclaimsLockedRows,
    /// The answer leaves although a cut holds the shard's answers.
    BypassesHolds(Answer),
}

/// What a shard lets others know.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Answer {
    Prepare,
    Commit,
    Resolve,
    Settle,
    /// A commit record, which the home's leader reads in order to finish it.
    Record,
}

/// What happens beside the transactions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Beside {
    /// A linearizable read of any one row.
    Read,
    /// A transaction that reads all rows, and writes none.
    Snapshot,
    /// A cell of row 0 expires, which the first transaction requires; and a read.
    Expiry,
    /// Rows 1 and 2 begin in one shard, and are parted.
    Split,
    /// Rows 1 and 2 are brought into one shard.
    Merge,
    Cut,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
enum Commit {
    #[default]
    Unsent,
    InFlight,
    /// It has arrived, or will not be sent.
    Over,
}

/// A transaction's messages, and what anybody has learned of it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
struct Txn {
    /// The rows whose `Prepare` is in flight, and those that have answered it.
    preparing: Rows,
    prepared: Rows,
    commit: Commit,
    /// Whether a `Resolve` that applies, or one that aborts, may arrive at any of its rows.
    may_apply: bool,
    may_abort: bool,
    /// The rows that have answered a `Resolve` that applies.
    resolved: Rows,
    /// Whether its home has the commit record.
    has_record: bool,
    is_committed: bool,
    /// Whether the client was told that nothing is applied.
    is_denied: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct Intent {
    txn: u8,
    list: List,
    /// Whether the cell that expires was live at the intent's time.
    was_live: bool,
    is_overlooked: bool,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
struct Row {
    list: List,
    intent: Option<Intent>,
    /// The refusal mark of its shard.
    mark: u8,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
enum Expiring {
    #[default]
    Live,
    Expired,
    Reclaimed,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
enum Reader {
    #[default]
    Idle,
    /// Behind its barrier, where the row was `at_least` in truth, and locked by `awaited`.
    Waiting {
        row: u8,
        at_least: List,
        awaited: Option<u8>,
    },
    /// The first round of a snapshot.
    First {
        unread: Rows,
        seen: [List; ROWS],
    },
    /// The second round. `between` is the truth between the rounds.
    Second {
        unread: Rows,
        seen: [List; ROWS],
        between: [List; ROWS],
    },
    Done,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
struct State {
    rows: [Row; ROWS],
    txns: [Txn; 2],
    /// The rows if each transaction had run whole at its commit entry.
    truth: [List; ROWS],
    /// Whether rows 1 and 2 are in one shard.
    is_joined: bool,
    expiring: Expiring,
    was_seen_expired: bool,
    reader: Reader,
    /// The rows whose shards have the mark of the cut, their state there, and the records there.
    marked: Rows,
    pinned: [Row; ROWS],
    pinned_records: [bool; 2],
    /// The property that the last step has violated.
    broken: Option<&'static str>,
}

#[derive(Debug, Clone)]
#[allow(dead_code)]
enum Step {
    Prepare { txn: usize, row: usize },
    GiveUp { txn: usize },
    SendCommit { txn: usize },
    Commit { txn: usize },
    Settle { txn: usize },
    Finish { txn: usize },
    Resolve { txn: usize, row: usize, applies: bool },
    Forget { txn: usize },
    Barrier { row: usize },
    Read { row: usize },
    Expire,
    Reclaim,
    Split,
    Merge,
    Mark { row: usize },
}

/// Takes a step, and the change that it makes to the state.
type Push<'a> = dyn FnMut(Step, &dyn Fn(&mut State)) + 'a;

struct Transactions {
    rule: Rule,
    beside: Beside,
    /// The rows of each transaction. The first has the stamp 1, the second 2.
    rows: [Rows; 2],
}

impl State {
    /// Returns the rows of a row's shard.
    fn shard(&self, row: usize) -> Rows {
        if self.is_joined && row > 0 { 0b110 } else { 1 << row }
    }

    fn holder(&self, row: usize) -> Option<u8> {
        self.rows[row].intent.map(|intent| intent.txn)
    }

    fn require(&mut self, holds: bool, property: &'static str) {
        self.broken = self.broken.or((!holds).then_some(property));
    }
}

impl Transactions {
    fn home(&self, txn: usize) -> usize {
        self.rows[txn].ilog2() as usize
    }

    /// Returns the rows that `Commit` writes: those in the home's shard by the gateway's map.
    fn own(&self, txn: usize) -> Rows {
        self.rows[txn] & self.initial_shards().shard(self.home(txn))
    }

    fn others(&self, txn: usize) -> Rows {
        self.rows[txn] & !self.own(txn)
    }

    fn initial_shards(&self) -> State {
        State { is_joined: self.beside == Beside::Split, ..State::default() }
    }

    /// Returns whether an answer of a row's shard leaves before the cut is complete.
    fn leaves(&self, state: &State, row: usize, answer: Answer) -> bool {
        state.marked >> row & 1 == 0 || self.rule == Rule::BypassesHolds(answer)
    }

    /// Returns whether each transaction is in all of its rows, or in none.
    fn is_whole(&self, lists: [List; ROWS]) -> bool {
        (0..2).all(|txn| {
            members(self.rows[txn])
                .all(|row| contains(lists[row], txn) == contains(lists[self.home(txn)], txn))
        })
    }

    fn prepare(&self, state: &mut State, txn: usize, row: usize) {
        if self.rule != Rule::ResendsPrepare {
            state.txns[txn].preparing &= !(1 << row);
        }
        let was_live = state.expiring == Expiring::Live;
        if (txn, row) == (0, 0) && !was_live {
            return;
        }
        let list = appended(state.rows[row].list, txn);
        state.rows[row].intent = Some(Intent { txn: txn as u8, list, was_live, is_overlooked: false });
        if self.leaves(state, row, Answer::Prepare) {
            state.txns[txn].prepared |= 1 << row;
        }
    }

    fn commit(&self, state: &mut State, txn: usize) {
        let (home, own) = (self.home(txn), self.own(txn));
        let is_refused = state.rows[home].mark > txn as u8 || own & !state.shard(home) != 0;
        let (leaves, before) = (self.leaves(state, home, Answer::Commit), state.txns[txn]);
        if self.rule != Rule::ResendsCommit || is_refused {
            state.txns[txn].commit = Commit::Over;
        }
        if is_refused {
            state.txns[txn].may_abort |= leaves;
            state.txns[txn].is_denied |= leaves;
            return;
        }
        state.require(!before.is_committed && !before.may_abort, TWO_OUTCOMES);
        state.require(txn != 0 || !state.was_seen_expired, REVIVED);
        members(own).for_each(|row| state.rows[row].list = appended(state.rows[row].list, txn));
        members(self.rows[txn]).for_each(|row| state.truth[row] = appended(state.truth[row], txn));
        let one = &mut state.txns[txn];
        (one.is_committed, one.has_record) = (true, self.others(txn) != 0);
        one.may_apply |= leaves && one.has_record;
    }

    /// Applies `Settle` at the home, and returns whether the answer is "committed".
    fn settle(&self, state: &mut State, txn: usize) -> bool {
        let has_record = state.txns[txn].has_record;
        if !has_record && self.rule != Rule::NoRefusalMark {
            for row in members(state.shard(self.home(txn))) {
                state.rows[row].mark = state.rows[row].mark.max(txn as u8 + 1);
            }
        }
        has_record
    }

    fn resolve(state: &mut State, txn: usize, row: usize, applies: bool) {
        let intent = state.rows[row].intent.take_if(|intent| intent.txn == txn as u8);
        if let (Some(intent), true) = (intent, applies) {
            state.rows[row].list = intent.list;
        }
    }

    fn steps_of(&self, state: &State, txn: usize, push: &mut Push<'_>) {
        let (one, home, others) = (state.txns[txn], self.home(txn), self.others(txn));
        for row in members(one.preparing).filter(|row| state.holder(*row).is_none()) {
            push(Step::Prepare { txn, row }, &|next| self.prepare(next, txn, row));
        }
        if one.commit == Commit::Unsent {
            push(Step::GiveUp { txn }, &|next| {
                next.txns[txn] = Txn { commit: Commit::Over, may_abort: true, is_denied: true, ..one };
            });
            if one.prepared == others {
                push(Step::SendCommit { txn }, &|next| next.txns[txn].commit = Commit::InFlight);
            }
        }
        if one.commit == Commit::InFlight {
            // A record answers a `Commit` that is sent again.
            if !one.has_record && members(self.own(txn)).all(|row| state.holder(row).is_none()) {
                push(Step::Commit { txn }, &|next| self.commit(next, txn));
            }
            if self.rule == Rule::AbortsUnasked {
                push(Step::GiveUp { txn }, &|next| next.txns[txn].may_abort = true);
            }
        }
        if others == 0 {
            return;
        }
        push(Step::Settle { txn }, &|next| {
            let is_committed = self.settle(next, txn);
            if self.leaves(state, home, Answer::Settle) {
                next.txns[txn].may_apply |= is_committed;
                next.txns[txn].may_abort |= !is_committed;
                next.txns[txn].is_denied |= !is_committed && self.rule == Rule::ReportsSettle;
            }
        });
        if one.has_record && self.leaves(state, home, Answer::Record) {
            push(Step::Finish { txn }, &|next| next.txns[txn].may_apply = true);
        }
        for row in members(others) {
            if one.may_apply {
                push(Step::Resolve { txn, row, applies: true }, &|next| {
                    Self::resolve(next, txn, row, true);
                    next.txns[txn].resolved |= u8::from(self.leaves(state, row, Answer::Resolve)) << row;
                });
            }
            if one.may_abort {
                push(Step::Resolve { txn, row, applies: false }, &|next| {
                    Self::resolve(next, txn, row, false)
                });
            }
        }
        if one.resolved == others || (self.rule == Rule::ForgetsEarly && one.resolved != 0) {
            push(Step::Forget { txn }, &|next| next.txns[txn].has_record = false);
        }
    }

    fn steps_of_a_read(&self, state: &State, push: &mut Push<'_>) {
        match state.reader {
            Reader::Idle => (0..ROWS).for_each(|row| {
                let awaited = state.holder(row).filter(|_| self.rule != Rule::ReadsPassIntents);
                let reader = Reader::Waiting { row: row as u8, at_least: state.truth[row], awaited };
                push(Step::Barrier { row }, &|next| next.reader = reader);
            }),
            Reader::Waiting { row, at_least, awaited } => {
                let row = usize::from(row);
                if awaited.is_some() && awaited == state.holder(row) {
                    return;
                }
                let is_live = match (state.expiring, state.rows[row].intent) {
                    (Expiring::Expired, Some(intent)) => {
                        intent.was_live && self.rule != Rule::LockedRowsExpire
                    }
                    (expiring, _) => expiring == Expiring::Live,
                };
                push(Step::Read { row }, &|next| {
                    // Lists only grow, so these are the values that the row has had since the barrier.
                    next.require((at_least..=state.truth[row]).contains(&state.rows[row].list), STALE);
                    next.was_seen_expired = row == 0 && !is_live;
                    next.reader = Reader::Done;
                });
            }
            _ => {}
        }
    }

    fn steps_of_a_snapshot(&self, state: &State, push: &mut Push<'_>) {
        let (unread, seen, between) = match state.reader {
            Reader::Idle => (0b111, [0; ROWS], None),
            Reader::First { unread, seen } => (unread, seen, None),
            Reader::Second { unread, seen, between } => (unread, seen, Some(between)),
            Reader::Waiting { .. } | Reader::Done => return,
        };
        let is_free = |row: &usize| state.holder(*row).is_none() || self.rule == Rule::ReadsPassIntents;
        for row in members(unread).filter(is_free) {
            let (unread, mut seen) = (unread & !(1 << row), seen);
            let has_changed = seen[row] != state.rows[row].list;
            seen[row] = state.rows[row].list;
            push(Step::Read { row }, &|next| {
                next.reader = Reader::Done;
                match between {
                    None if unread != 0 => next.reader = Reader::First { unread, seen },
                    None if self.rule == Rule::ReadsOnce => next.require(self.is_whole(seen), FRACTURED),
                    None => next.reader = Reader::Second { unread: 0b111, seen, between: state.truth },
                    Some(_) if has_changed => {}
                    Some(between) if unread != 0 => next.reader = Reader::Second { unread, seen, between },
                    Some(between) => next.require(seen == between, STALE),
                }
            });
        }
    }

    fn steps_of_expiry(&self, state: &State, push: &mut Push<'_>) {
        let is_kept = state.rows[0].intent.is_some_and(|intent| intent.was_live);
        match state.expiring {
            Expiring::Live => push(Step::Expire, &|next| next.expiring = Expiring::Expired),
            Expiring::Expired if !is_kept || self.rule == Rule::ReclaimsLockedRows => {
                push(Step::Reclaim, &|next| next.expiring = Expiring::Reclaimed);
            }
            Expiring::Expired | Expiring::Reclaimed => {}
        }
    }

    fn split(&self, state: &mut State) {
        state.is_joined = false;
        if self.rule == Rule::LosesRefusalMark {
            state.rows[2].mark = 0;
        }
    }

    fn merge(&self, state: &mut State) {
        let [_, lower, upper] = state.rows.map(|row| row.mark);
        let mark = if self.rule == Rule::LosesRefusalMark { lower } else { lower.max(upper) };
        (state.is_joined, state.rows[1].mark, state.rows[2].mark) = (true, mark, mark);
        for intent in state.rows[1..].iter_mut().filter_map(|row| row.intent.as_mut()) {
            intent.is_overlooked = self.rule == Rule::MergeOverlooksIntents;
        }
    }

    fn mark(&self, state: &mut State, row: usize) {
        state.marked |= 1 << row;
        state.pinned[row] = Row { mark: 0, ..state.rows[row] };
        for txn in (0..2).filter(|txn| self.home(*txn) == row) {
            state.pinned_records[txn] = state.txns[txn].has_record;
        }
        if state.marked == 0b111 {
            let backup = state.pinned.map(|row| match row.intent {
                Some(intent) if state.pinned_records[usize::from(intent.txn)] => intent.list,
                _ => row.list,
            });
            let broken = (!self.is_whole(backup)).then_some(PARTIAL_BACKUP);
            *state = State { marked: 0b111, broken, ..State::default() };
        }
    }

    /// Returns the state after the leaders have done their work, while no other message has arrived.
    fn left_to_leaders(&self, mut state: State) -> State {
        for row in 0..ROWS {
            if let Some(intent) = state.rows[row].intent.filter(|intent| !intent.is_overlooked) {
                let is_committed = self.settle(&mut state, intent.txn.into());
                Self::resolve(&mut state, intent.txn.into(), row, is_committed);
            }
        }
        for txn in 0..2 {
            if state.txns[txn].has_record {
                members(self.others(txn)).for_each(|row| Self::resolve(&mut state, txn, row, true));
                state.txns[txn].has_record = false;
            }
        }
        state
    }
}

impl Model for Transactions {
    type State = State;
    type Step = Step;

    fn initial(&self) -> Vec<State> {
        let txns = [0, 1].map(|txn| Txn { preparing: self.others(txn), ..Txn::default() });
        vec![State { txns, ..self.initial_shards() }]
    }

    fn next(&self, state: &State, out: &mut Vec<(Step, State)>) {
        if state.marked == 0b111 {
            return;
        }
        let push: &mut Push<'_> = &mut |step, change| {
            let mut next = *state;
            change(&mut next);
            if next != *state {
                out.push((step, next));
            }
        };
        (0..2).for_each(|txn| self.steps_of(state, txn, push));
        match self.beside {
            Beside::Read => self.steps_of_a_read(state, push),
            Beside::Snapshot => self.steps_of_a_snapshot(state, push),
            Beside::Expiry => {
                self.steps_of_a_read(state, push);
                self.steps_of_expiry(state, push);
            }
            Beside::Split if state.is_joined => push(Step::Split, &|next| self.split(next)),
            Beside::Merge if !state.is_joined => push(Step::Merge, &|next| self.merge(next)),
            Beside::Split | Beside::Merge => {}
            Beside::Cut => members(!state.marked).for_each(|row| {
                push(Step::Mark { row }, &|next| self.mark(next, row));
            }),
        }
    }

    fn broken_property(&self, state: &State) -> Option<&'static str> {
        let (mut state, end) = (*state, self.left_to_leaders(*state));
        state.require(!state.txns.iter().any(|txn| txn.is_committed && txn.is_denied), TWO_OUTCOMES);
        state.require(end.rows.iter().all(|row| row.intent.is_none()), LOCKED);
        state.require(end.rows.map(|row| row.list) == state.truth, NOT_ATOMIC);
        state.broken
    }
}

const TWO_OUTCOMES: &str = "a transaction has two outcomes";
const NOT_ATOMIC: &str = "the rows do not end as the commit entries say";
const LOCKED: &str = "a row stays locked for ever";
const STALE: &str = "a read shows what was true at no instant of its own";
const FRACTURED: &str = "a snapshot shows a part of a transaction";
const REVIVED: &str = "a transaction commits after a cell that it requires was seen expired";
const PARTIAL_BACKUP: &str = "a backup has a part of a transaction";

/// The same rows, and so the same home.
const SAME: [Rows; 2] = [0b101, 0b101];
/// The home of the first is a row that the second prepares.
const CHAINED: [Rows; 2] = [0b011, 0b110];
/// The first prepares two rows; the second writes one of them in a single entry.
const WIDE: [Rows; 2] = [0b111, 0b010];
/// Different homes, which share a shard before a split and after a merge.
const NEIGHBORS: [Rows; 2] = [0b011, 0b101];

fn check(rule: Rule, beside: Beside, rows: [Rows; 2]) -> Outcome {
    explore(&Transactions { rule, beside, rows }, 200_000)
}

#[test]
fn transactions_and_reads_take_effect_at_one_instant() {
    for rows in [SAME, CHAINED, WIDE] {
        check(Rule::Sound, Beside::Read, rows).is_clean("a read", 1_200);
        check(Rule::Sound, Beside::Snapshot, rows).is_clean("a snapshot", 4_000);
    }
    check(Rule::Sound, Beside::Read, [0b111, 0b111]).is_clean("three rows each", 10_000);
}

#[test]
fn settle_must_refuse_the_commit_that_may_still_come() {
    check(Rule::NoRefusalMark, Beside::Read, SAME).breaks("no refusal mark", TWO_OUTCOMES);
    check(Rule::AbortsUnasked, Beside::Read, SAME).breaks("an abort without Settle", TWO_OUTCOMES);
}

/// The home's leader may have finished and forgotten the transaction before the gateway asks.
#[test]
fn an_answer_of_aborted_is_good_for_intents_but_not_for_the_client() {
    check(Rule::ReportsSettle, Beside::Read, SAME).breaks("Settle is reported", TWO_OUTCOMES);
}

#[test]
fn a_record_must_outlive_all_its_intents() {
    check(Rule::ForgetsEarly, Beside::Read, WIDE).breaks("an early Forget", NOT_ATOMIC);
}

#[test]
fn neither_prepare_nor_commit_may_be_sent_again() {
    check(Rule::ResendsPrepare, Beside::Read, SAME).breaks("Prepare twice", NOT_ATOMIC);
    check(Rule::ResendsCommit, Beside::Read, SAME).breaks("Commit twice", TWO_OUTCOMES);
}

#[test]
fn reads_must_wait_for_intents_and_snapshots_must_read_twice() {
    check(Rule::ReadsPassIntents, Beside::Read, SAME).breaks("a read passes an intent", STALE);
    check(Rule::ReadsPassIntents, Beside::Snapshot, SAME).breaks("a snapshot passes an intent", STALE);
    check(Rule::ReadsOnce, Beside::Snapshot, SAME).breaks("a snapshot of one round", FRACTURED);
}

/// The read that sees it expired has passed its barrier before the row was locked, and so does not wait.
#[test]
fn a_locked_row_must_not_expire() {
    check(Rule::Sound, Beside::Expiry, SAME).is_clean("expiry", 7_000);
    check(Rule::LockedRowsExpire, Beside::Expiry, SAME).breaks("a locked row expires", REVIVED);
    check(Rule::ReclaimsLockedRows, Beside::Expiry, SAME).breaks("a locked row is reclaimed", REVIVED);
}

#[test]
fn splits_and_merges_must_keep_the_refusal_mark_and_the_intents() {
    for beside in [Beside::Split, Beside::Merge] {
        for rows in [NEIGHBORS, CHAINED, [0b111, 0b101]] {
            check(Rule::Sound, beside, rows).is_clean("a split or merge", 180);
        }
        check(Rule::LosesRefusalMark, beside, NEIGHBORS).breaks("the mark is lost", TWO_OUTCOMES);
    }
    check(Rule::MergeOverlooksIntents, Beside::Merge, CHAINED).breaks("intents are not counted", LOCKED);
}

#[test]
fn a_backup_is_whole_only_if_the_cut_holds_every_answer() {
    for rows in [SAME, CHAINED, WIDE] {
        check(Rule::Sound, Beside::Cut, rows).is_clean("a cut", 2_500);
    }
    for answer in [Answer::Prepare, Answer::Commit, Answer::Resolve, Answer::Settle, Answer::Record] {
        check(Rule::BypassesHolds(answer), Beside::Cut, SAME).breaks(&format!("{answer:?}"), PARTIAL_BACKUP);
    }
}
