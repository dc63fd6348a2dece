//! Cuts a history that is not linearizable down to a few operations that prove it.
//!
//! Dropping operations at will invents violations: a read without the write that it saw is always wrong. An
//! excerpt is therefore made of *facts*. The effect of a write is one, without its condition. An answer is
//! one, together with the effects of all writes that it may have seen.
//!
//! Take a valid order of the whole history, and remove what the excerpt lacks. The last write before each
//! answer is still there, so the order is valid for the excerpt. Hence an excerpt without a valid order
//! proves that the history has none.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    history::{Entry, Op, Outcome},
    search::{Found, IsLate, search},
};

/// Number of operations before the wrong answer that are tried first. It doubles until they prove it wrong.
const FIRST_WINDOW: usize = 32;

/// A part of an excerpt, by indexes into the history.
struct Fact {
    answer: Option<usize>,
    effects: Vec<usize>,
}

/// Returns a write without its condition, and without what its answer says of the state before.
fn effect(write: &Entry) -> Entry {
    let outcome = match write.outcome {
        Outcome::Unknown => Outcome::Unknown,
        _ if write.may_write() => Outcome::Written,
        _ => Outcome::Failed,
    };
    Entry { op: write.op.value().map_or(Op::Delete, Op::Put), outcome, ..*write }
}

/// Returns the writes that may be the last one before `reader`, and the write of the value that it names.
fn sources(history: &[Entry], reader: &Entry) -> Vec<usize> {
    let before = history.iter().filter(|write| write.may_write() && write.latest() < reader.called);
    let overwritten_before = before.map(|write| write.called).max().unwrap_or_default();
    let is_source = |write: &Entry| {
        let value = write.op.value();
        let is_in_time = write.latest() >= overwritten_before && write.called <= reader.latest();
        (value.is_some() && value == reader.names())
            || (is_in_time && write.may_write() && reader.step(value).is_some())
    };
    (0..history.len()).filter(|index| is_source(&history[*index])).collect()
}

fn facts_of(history: &[Entry], index: usize) -> impl Iterator<Item = Fact> {
    let entry = &history[index];
    let depends_on_state = entry.outcome != Outcome::Failed && *entry != effect(entry);
    let answer = depends_on_state.then(|| Fact { answer: Some(index), effects: sources(history, entry) });
    answer.into_iter().chain(entry.may_write().then(|| Fact { answer: None, effects: vec![index] }))
}

fn excerpt<'a>(history: &[Entry], facts: impl IntoIterator<Item = &'a Fact>) -> Vec<Entry> {
    let mut entries = BTreeMap::new();
    for fact in facts {
        entries.extend(fact.answer.map(|index| (index, history[index])));
        for &index in &fact.effects {
            entries.entry(index).or_insert_with(|| effect(&history[index]));
        }
    }
    entries.into_values().collect()
}

/// Returns an excerpt that proves the violation and has no fact to spare, and where its search is stuck.
/// Returns `None` if there is no time to find one.
///
/// `history` is sorted by its calls, and its search is `stuck` at that moment.
pub(super) fn shrink(history: &[Entry], stuck: u64, is_late: IsLate<'_>) -> Option<(Vec<Entry>, u64)> {
    let mut earlier = (0..history.partition_point(|entry| entry.called <= stuck)).rev();
    let (mut facts, mut window) = (Vec::new(), FIRST_WINDOW);
    let mut stuck = loop {
        let more = earlier.by_ref().take(window).take_while(|_| !is_late());
        facts.extend(more.flat_map(|index| facts_of(history, index)));
        match search(&excerpt(history, &facts), is_late) {
            Found::Stuck(moment) => break moment,
            Found::Linearizable if earlier.len() > 0 && !is_late() => window *= 2,
            Found::Linearizable | Found::TooHard => return None,
        }
    };
    let writes: BTreeSet<usize> = facts.iter().flat_map(|fact| &fact.effects).copied().collect();
    let mut effects: Vec<_> =
        writes.into_iter().map(|index| Fact { answer: None, effects: vec![index] }).collect();
    let mut answers: Vec<_> = facts.into_iter().filter(|fact| fact.answer.is_some()).collect();
    // The first facts are dropped first, and plain reads are the easiest to follow.
    answers.sort_by_key(|fact| fact.answer.map(|index| history[index].op == Op::Get));
    // Answers go before effects, or one could stay only for the write that it brings along.
    stuck = drop_spare(history, &mut answers, &effects, stuck, is_late)?;
    stuck = drop_spare(history, &mut effects, &answers, stuck, is_late)?;
    Some((excerpt(history, answers.iter().chain(&effects)), stuck))
}

/// Drops ever smaller runs of `facts` while a violation remains: delta debugging (Zeller and Hildebrandt
/// 2002). Returns where the search is stuck then.
fn drop_spare(
    history: &[Entry],
    facts: &mut Vec<Fact>,
    kept: &[Fact],
    mut stuck: u64,
    is_late: IsLate<'_>,
) -> Option<u64> {
    let mut run = facts.len();
    while run > 0 {
        let mut start = 0;
        while start < facts.len() {
            let end = facts.len().min(start + run);
            match search(&excerpt(history, facts[..start].iter().chain(&facts[end..]).chain(kept)), is_late) {
                Found::Stuck(moment) => {
                    facts.drain(start..end);
                    stuck = moment;
                }
                Found::Linearizable => start = end,
                Found::TooHard => return None,
            }
        }
        run /= 2;
    }
    Some(stuck)
}

/// Returns the excerpt with the facts that `keep` selects.
#[cfg(test)]
pub(super) fn any_excerpt(history: &[Entry], mut keep: impl FnMut() -> bool) -> Vec<Entry> {
    let facts: Vec<_> = (0..history.len()).flat_map(|index| facts_of(history, index)).collect();
    excerpt(history, facts.iter().filter(|_| keep()))
}
