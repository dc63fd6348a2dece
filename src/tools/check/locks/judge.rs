//! Judges the holders of one lock: tokens rise, and the updates of the guarded value form one chain.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use serde::Serialize;

use crate::tools::check::appends::Ending;

/// All that has happened to one lock, and to the value that it guards. That value begins as 0, or absent.
/// Moments are numbers of one clock.
#[derive(Debug, Clone, Default)]
pub struct History {
    /// The grants, in any order. The repeats of a lease's request are one grant.
    pub grants: Vec<Grant>,
    /// The updates, in any order. A holder makes no further one after one with an unknown ending.
    pub updates: Vec<Update>,
    /// A linearizable read of the value, at the end.
    pub last_read: Option<LastRead>,
}

/// The answer that a lease holds the lock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Grant {
    /// The fencing token.
    pub token: u64,
    /// The moment before the lease first asked.
    pub called: u64,
    /// The moment after the answer.
    pub returned: u64,
}

/// A write that the `lock` condition fences.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Update {
    /// The token in the condition.
    pub token: u64,
    /// The value that the holder has read, linearizably, after its grant.
    pub read: u64,
    /// The value that it writes: not 0, and not that of another update.
    pub written: u64,
    /// Whether it was applied.
    pub ending: Ending,
    /// The moment before the write was first sent.
    pub called: u64,
    /// The moment after its last answer.
    pub returned: u64,
}

/// A read of the guarded value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LastRead {
    /// The value.
    pub value: u64,
    /// The moment before it was sent.
    pub called: u64,
}

/// The ways in which a lock can break its contract.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum Rule {
    /// A holder's token is not greater than that of one before it.
    TokenOrder,
    /// An applied update is no ancestor of a later value.
    LostUpdate,
    /// An update was applied, though it was sent after the lock had passed on.
    Unfenced,
    /// A read shows a value that no applied update has written.
    Unwritten,
}

/// The first breach of a rule.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Anomaly {
    /// Its kind.
    pub rule: Rule,
    /// The moment of the operation that shows it.
    pub at: u64,
    /// What is wrong, as a sentence.
    pub explanation: String,
}

impl fmt::Display for Anomaly {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "lock at {}: {}", self.at, self.explanation)
    }
}

/// The updates that are known to be applied, by the value that they wrote.
type Applied<'a> = BTreeMap<u64, &'a Update>;

/// Returns at most one anomaly for each rule.
pub fn find_anomalies(history: &History) -> Vec<Anomaly> {
    let reads = history.updates.iter().map(|update| (update.read, update.called));
    let reads: BTreeMap<_, _> =
        reads.chain(history.last_read.map(|last| (last.value, last.called))).collect();
    let is_applied = |update: &&Update| match update.ending {
        Ending::Ok => true,
        Ending::Unknown => reads.contains_key(&update.written),
        Ending::Failed => false,
    };
    let applied: Applied<'_> = history.updates.iter().filter(is_applied).map(|it| (it.written, it)).collect();
    let unwritten = reads.iter().find(|(value, _)| **value != 0 && !applied.contains_key(*value));
    let unwritten = unwritten.map(|(value, at)| Anomaly {
        rule: Rule::Unwritten,
        at: *at,
        explanation: format!("A read returned {value}, which no applied update had written."),
    });
    let mut grants = history.grants.clone();
    grants.sort_by_key(|grant| grant.token);
    let lost = fork(&applied).or_else(|| missing(&applied, history.last_read?));
    let disorder = token_order(&grants).or_else(|| falling_token(&applied));
    [disorder, lost, unfenced(&grants, &applied), unwritten].into_iter().flatten().collect()
}

/// Finds a grant whose token is too low. `grants` are in the order of their tokens.
fn token_order(grants: &[Grant]) -> Option<Anomaly> {
    let anomaly = |at, explanation| Some(Anomaly { rule: Rule::TokenOrder, at, explanation });
    let mut last_called = grants.first()?;
    for (lower, grant) in grants.iter().zip(&grants[1..]) {
        if lower.token == grant.token {
            let at = lower.returned.max(grant.returned);
            return anomaly(at, format!("Two holders got the token {}.", grant.token));
        }
        if grant.returned < last_called.called {
            let (low, high) = (last_called.token, grant.token);
            return anomaly(last_called.returned, format!("The token {low} was granted after {high}."));
        }
        if grant.called > last_called.called {
            last_called = grant;
        }
    }
    None
}

/// Finds an update that builds on that of a greater token.
fn falling_token(applied: &Applied<'_>) -> Option<Anomaly> {
    applied.values().find_map(|update| {
        let (low, high) = (update.token, applied.get(&update.read)?.token);
        (low < high).then(|| Anomaly {
            rule: Rule::TokenOrder,
            at: update.returned,
            explanation: format!("The holder of token {low} wrote after the holder of {high}."),
        })
    })
}

/// Finds two updates that build on the same value, so that one has overwritten the other.
fn fork(applied: &Applied<'_>) -> Option<Anomaly> {
    let mut successors = BTreeMap::new();
    applied.values().find_map(|update| {
        let other = successors.insert(update.read, *update)?;
        let explanation = format!(
            "The holders of the tokens {} and {} both replaced the value {}, so one update is lost.",
            other.token, update.token, update.read
        );
        Some(Anomaly { rule: Rule::LostUpdate, at: update.returned.max(other.returned), explanation })
    })
}

/// Finds an acknowledged update from which the last value does not descend.
fn missing(applied: &Applied<'_>, last: LastRead) -> Option<Anomaly> {
    let (mut chain, mut value) = (BTreeSet::new(), last.value);
    while let Some(update) = applied.get(&value).filter(|_| chain.insert(value)) {
        value = update.read;
    }
    let lost = applied.values().find(|update| {
        update.ending == Ending::Ok && update.returned < last.called && !chain.contains(&update.written)
    })?;
    let explanation = format!("The last value lacks the acknowledged update with token {}.", lost.token);
    Some(Anomaly { rule: Rule::LostUpdate, at: last.called, explanation })
}

/// Finds an update that passed its fence too late. `grants` are in the order of their tokens.
fn unfenced(grants: &[Grant], applied: &Applied<'_>) -> Option<Anomaly> {
    // For each grant, the earliest answer among it and those with greater tokens.
    let mut earliest: Vec<_> = grants.iter().map(|grant| grant.returned).collect();
    for index in (1..earliest.len()).rev() {
        earliest[index - 1] = earliest[index - 1].min(earliest[index]);
    }
    applied.values().find_map(|update| {
        let passed = *earliest.get(grants.partition_point(|grant| grant.token <= update.token))?;
        (passed < update.called).then(|| Anomaly {
            rule: Rule::Unfenced,
            at: update.returned,
            explanation: format!(
                "An update with token {} was applied, though the lock had passed on at {passed}.",
                update.token
            ),
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a grant at the moment that equals its token.
    fn grant(token: u64) -> Grant {
        Grant { token, called: token, returned: token + 1 }
    }

    /// Returns an update that follows its grant at once, and writes its token.
    fn update(token: u64, read: u64, ending: Ending) -> Update {
        Update { token, read, written: token, ending, called: token + 2, returned: token + 3 }
    }

    fn broken(grants: &[Grant], updates: &[Update], last: Option<u64>) -> Vec<Rule> {
        let last_read = last.map(|value| LastRead { value, called: 100 });
        let history = History { grants: grants.into(), updates: updates.into(), last_read };
        find_anomalies(&history).iter().map(|anomaly| anomaly.rule).collect()
    }

    #[test]
    fn tokens_rise_though_answers_may_overtake_each_other() {
        assert_eq!(broken(&[grant(20), Grant { returned: 50, ..grant(10) }], &[], None), []);
        assert_eq!(broken(&[grant(20), Grant { token: 10, ..grant(30) }], &[], None), [Rule::TokenOrder]);
        assert_eq!(broken(&[grant(20), Grant { token: 20, ..grant(30) }], &[], None), [Rule::TokenOrder]);
        let falling = [update(20, 0, Ending::Ok), update(10, 20, Ending::Ok)];
        assert_eq!(broken(&[], &falling, Some(10)), [Rule::TokenOrder]);
    }

    #[test]
    fn an_unknown_update_counts_only_if_it_was_read() {
        let (unknown, next) = (update(10, 0, Ending::Unknown), update(20, 0, Ending::Ok));
        assert_eq!(broken(&[], &[unknown, next], Some(20)), []);
        assert_eq!(broken(&[], &[unknown, Update { read: 10, ..next }], Some(20)), []);
        assert_eq!(broken(&[], &[unknown, next], Some(10)), [Rule::LostUpdate]);
    }

    #[test]
    fn no_acknowledged_update_is_lost() {
        let first = update(10, 0, Ending::Ok);
        assert_eq!(broken(&[], &[first, update(20, 0, Ending::Ok)], None), [Rule::LostUpdate]);
        assert_eq!(broken(&[], &[first, update(20, 10, Ending::Ok)], Some(10)), [Rule::LostUpdate]);
        assert_eq!(broken(&[], &[Update { returned: 200, ..first }], Some(0)), []);
    }

    #[test]
    fn a_paused_holder_is_fenced() {
        let paused = |ending| [Update { called: 50, returned: 51, ..update(10, 0, ending) }];
        let grants = [grant(10), grant(20)];
        assert_eq!(broken(&grants, &paused(Ending::Failed), Some(0)), []);
        assert_eq!(broken(&grants, &paused(Ending::Ok), Some(10)), [Rule::Unfenced]);
        assert_eq!(broken(&grants, &paused(Ending::Failed), Some(10)), [Rule::Unwritten]);
        assert_eq!(broken(&grants, &[Update { returned: 50, ..update(10, 0, Ending::Ok) }], Some(10)), []);
    }
}
