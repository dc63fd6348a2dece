//! Checks whether a history of one row is linearizable: whether each operation can be given one moment
//! between its call and its return, so that in the order of these moments a plain register would have given
//! the same answers.
//!
//! The search is that of Wing and Gong (1993), with the memory of visited configurations that Lowe added
//! ("Testing for linearizability", 2017). Rows are independent, so each is checked by itself (Herlihy and
//! Wing 1990: linearizability is local).
//!
//! An operation with an unknown outcome never returns: it may take effect at any later time, or never. Many
//! of them make the search long, but most are alike. A value that no other operation names cannot be told
//! from another such one, and of identical unknown operations the one called first can always go first.

use std::collections::{HashMap, HashSet};

use super::history::{Entry, Op, Outcome, Value};

/// Maximum memory for the configurations of one search, bytes, by an estimate.
const MAX_SEARCH_BYTES: usize = 512 << 20;

/// Memory for a configuration without the content of its lists, bytes: in a half-empty table, and on the
/// stack.
const CONFIGURATION_BYTES: usize = 320;

/// Returns whether the time for a search is up.
pub(super) type IsLate<'a> = &'a dyn Fn() -> bool;

/// The result of a search.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Found {
    Linearizable,
    /// No order explains all answers up to the one that returned at this moment.
    Stuck(u64),
    /// The search ran out of time or memory.
    TooHard,
}

/// Returns the history with one value in place of all those that are written and named nowhere else.
fn with_few_values(history: &[Entry]) -> Vec<Entry> {
    let named: HashSet<_> = history.iter().filter_map(Entry::names).collect();
    let unnamed = (0..).find(|value| !named.contains(value)).unwrap_or_default();
    let known_as = |value| if named.contains(&value) { value } else { unnamed };
    let renamed = history.iter().map(|entry| {
        let op = match entry.op {
            Op::Put(value) => Op::Put(known_as(value)),
            Op::Swap { expected, new } => Op::Swap { expected, new: known_as(new) },
            op => op,
        };
        Entry { op, ..*entry }
    });
    renamed.collect()
}

/// The answered operations that are in order so far, and the state after them. Its size depends on the
/// number of clients, and not on the length of the history.
#[derive(Clone, Default, PartialEq, Eq, Hash)]
struct Progress {
    /// The operations before this index are in order, except for `skipped`.
    next: usize,
    skipped: Vec<usize>,
    state: Option<Value>,
}

impl Progress {
    fn with(&self, index: usize, state: Option<Value>) -> Self {
        let skipped = self.skipped.iter().copied().filter(|other| *other != index).chain(self.next..index);
        Self { next: self.next.max(index + 1), skipped: skipped.collect(), state }
    }

    /// Returns the operations that may be next, and the first moment at which one of them returns.
    fn candidates(&self, answered: &[Entry]) -> (Vec<usize>, u64) {
        let (mut candidates, mut first_return) = (Vec::new(), u64::MAX);
        for index in self.skipped.iter().copied().chain(self.next..answered.len()) {
            if answered[index].called > first_return {
                break;
            }
            first_return = first_return.min(answered[index].returned);
            candidates.push(index);
        }
        (candidates, first_return)
    }
}

/// The configurations of a search. Each is a progress, and the unknown operations that were spent on it.
#[derive(Default)]
struct Configurations {
    visited: HashMap<Progress, Vec<Vec<usize>>>,
    stack: Vec<(Progress, Vec<usize>)>,
    bytes: usize,
}

impl Configurations {
    /// Adds a configuration, unless a part of its unknown operations was enough for the same progress: those
    /// that are left need never happen.
    fn push(&mut self, progress: Progress, spent: Vec<usize>) {
        let ways = self.visited.entry(progress.clone()).or_insert_with(|| Vec::with_capacity(1));
        if ways.iter().any(|way| way.iter().all(|index| spent.contains(index))) {
            return;
        }
        self.bytes += CONFIGURATION_BYTES + 2 * size_of::<usize>() * (progress.skipped.len() + spent.len());
        ways.push(spent.clone());
        self.stack.push((progress, spent));
    }
}

/// Checks the history of one row, which begins without a value.
pub(super) fn search(history: &[Entry], is_late: IsLate<'_>) -> Found {
    let mut entries = with_few_values(history);
    entries.retain(|entry| entry.outcome != Outcome::Failed);
    entries.sort_by_key(|entry| entry.called);
    let (answered, unknown): (Vec<_>, Vec<_>) = entries.into_iter().partition(Entry::is_answered);
    let mut configurations = Configurations::default();
    configurations.push(Progress::default(), Vec::new());
    let mut stuck = 0;
    while let Some((progress, spent)) = configurations.stack.pop() {
        let (candidates, first_return) = progress.candidates(&answered);
        if candidates.is_empty() {
            return Found::Linearizable;
        }
        if configurations.bytes > MAX_SEARCH_BYTES || is_late() {
            return Found::TooHard;
        }
        stuck = stuck.max(first_return);
        let steps =
            candidates.iter().filter_map(|&index| Some((index, answered[index].step(progress.state)?)));
        // An operation that changes nothing is in no other's way, so it goes first.
        if let Some((index, state)) = steps.clone().find(|(index, _)| !answered[*index].may_write()) {
            configurations.push(progress.with(index, state), spent);
            continue;
        }
        // The search goes on from the last one pushed. An unknown operation rarely explains anything, and can
        // wait until another operation needs its effect.
        let called = &unknown[..unknown.partition_point(|entry| entry.called <= first_return)];
        let is_needed = |state| {
            let mut waiting = candidates.iter().map(|index| &answered[*index]).chain(called);
            waiting.any(|entry| entry.step(state).is_some() && entry.step(progress.state).is_none())
        };
        let mut tried = HashSet::new();
        for (index, entry) in called.iter().enumerate() {
            if let Some(state) = entry.step(progress.state)
                && !spent.contains(&index)
                && tried.insert(entry.op)
                && is_needed(state)
            {
                configurations.push(Progress { state, ..progress.clone() }, [&spent[..], &[index]].concat());
            }
        }
        for (index, state) in steps.rev() {
            configurations.push(progress.with(index, state), spent.clone());
        }
    }
    Found::Stuck(stuck)
}
