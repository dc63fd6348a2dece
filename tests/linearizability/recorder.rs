//! Records the operations of all clients and their answers, in one order of calls and returns.

use std::{
    collections::BTreeMap,
    sync::{
        Mutex,
        atomic::{AtomicU64, Ordering},
    },
};

use super::checker::{Entry, Op, Outcome, Verdict, check};

/// A history being recorded.
#[derive(Debug, Default)]
pub(crate) struct Recorder {
    moment: AtomicU64,
    known_outcomes: AtomicU64,
    entries: Mutex<BTreeMap<String, Vec<Entry>>>,
}

impl Recorder {
    /// Returns the next moment: later than all before it, on any thread.
    pub(crate) fn moment(&self) -> u64 {
        self.moment.fetch_add(1, Ordering::SeqCst)
    }

    /// Records an operation that returned just now.
    pub(crate) fn note(&self, key: &str, op: Op, outcome: Outcome, called: u64) {
        self.note_between(key, op, outcome, called, self.moment());
    }

    /// Records an operation whose outcome was learnt after it had returned.
    pub(crate) fn note_between(&self, key: &str, op: Op, outcome: Outcome, called: u64, returned: u64) {
        let entry = Entry { op, outcome, called, returned };
        self.entries.lock().unwrap().entry(key.to_owned()).or_default().push(entry);
        if outcome != Outcome::Unknown {
            self.known_outcomes.fetch_add(1, Ordering::SeqCst);
        }
    }

    /// Returns the number of operations with a known outcome so far.
    pub(crate) fn known_outcomes(&self) -> u64 {
        self.known_outcomes.load(Ordering::SeqCst)
    }

    /// Checks every key. Returns a summary, or the history of the first key that no register explains.
    pub(crate) fn verify(&self) -> Result<String, String> {
        let entries = self.entries.lock().unwrap();
        let mut summary = String::new();
        for (key, history) in &*entries {
            let unknown = history.iter().filter(|entry| entry.outcome == Outcome::Unknown).count();
            let verdict = check(history);
            summary += &format!("{key}: {} operations, {unknown} unknown: {verdict:?}\n", history.len());
            if verdict != Verdict::Linearizable {
                let mut lines = history.clone();
                lines.sort_by_key(|entry| entry.called);
                let lines: Vec<_> = lines.iter().map(|entry| format!("{entry:?}")).collect();
                return Err(format!("{summary}{}", lines.join("\n")));
            }
        }
        Ok(summary)
    }
}
