//! Replays what each watcher saw against the facts. It reports only what no outcome of an unknown write, and
//! no order of concurrent ones, explains.

use std::{
    collections::BTreeMap,
    ops::Bound::{Excluded, Unbounded},
};

use super::{
    facts::{Acknowledged, CellFacts, Facts},
    history::{Anomaly, Change, ChangeKind, Data, History, Item, Rule, Start, Watcher},
};

/// Returns the first anomaly of each watcher that has one.
///
/// A change that is missing shows at the next event of its cell, or at the `synced` of a later request. So
/// each watcher should resume once more after the last write.
pub fn find_anomalies(history: &History) -> Vec<Anomaly> {
    let facts = Facts::new(history);
    history.watchers.iter().filter_map(|watcher| replay(history, &facts, watcher).err()).collect()
}

fn replay<'a>(history: &'a History, facts: &'a Facts<'a>, watcher: &'a Watcher) -> Result<(), Anomaly> {
    let (prefix, view) = (watcher.prefix.as_str(), View::default());
    let mut replay =
        Replay { history, facts, prefix, start: Start::Now, requested: 0, is_synced: false, view };
    watcher.items.iter().try_for_each(|(at, item)| {
        replay.step(*at, item).map_err(|(rule, explanation)| Anomaly {
            rule,
            watcher: watcher.name.clone(),
            at: *at,
            explanation,
        })
    })
}

type Judged = Result<(), (Rule, String)>;

struct Replay<'a> {
    history: &'a History,
    facts: &'a Facts<'a>,
    prefix: &'a str,
    /// The start and the moment of the present request, and whether its stream has had `synced`.
    start: Start,
    requested: u64,
    is_synced: bool,
    view: View<'a>,
}

/// What a watcher has got since it last began anew.
#[derive(Default)]
struct View<'a> {
    /// Whether it began with a snapshot.
    is_copy: bool,
    /// The moment of the request with which it began.
    began: u64,
    /// The moment of the first position. Every write that is called later must arrive.
    since: Option<u64>,
    /// The moment of the last position.
    positioned: Option<u64>,
    rows: BTreeMap<&'a str, Row<'a>>,
    /// The rows that have changed since the last position, as they were then.
    undo: BTreeMap<&'a str, Row<'a>>,
    /// The number of acknowledged writes that a `synced` has been checked against.
    covered: usize,
}

#[derive(Clone, Default)]
struct Row<'a> {
    cells: BTreeMap<&'a str, Held>,
}

impl Row<'_> {
    fn version(&self) -> u64 {
        self.cells.values().map(|held| held.version).max().unwrap_or(0)
    }
}

/// The state of a cell after its last event.
#[derive(Clone, Copy, Default)]
struct Held {
    version: u64,
    is_present: bool,
    /// The version of the last delete.
    deleted: u64,
}

impl View<'_> {
    fn held(&self, row: &str, column: &str) -> Option<Held> {
        self.rows.get(row)?.cells.get(column).copied()
    }

    fn is_in_snapshot(&self) -> bool {
        self.is_copy && self.since.is_none()
    }

    /// Returns whether a write that was called at this moment must arrive as an event.
    fn is_owed(&self, called: u64) -> bool {
        self.since.is_some_and(|since| called > since)
    }

    fn reach_position(&mut self, at: u64) {
        self.since.get_or_insert(at);
        self.positioned = Some(at);
        self.undo.clear();
    }

    /// Returns whether a copy has a change, or a later state of its cell.
    fn has(&self, (row, column): (&str, &str), facts: &CellFacts<'_>, least: u64, called: u64) -> bool {
        match self.held(row, column) {
            Some(held) => held.version >= least,
            None => facts.may_have_gone(least, called, self.since.unwrap_or(u64::MAX)),
        }
    }
}

impl<'a> Replay<'a> {
    fn step(&mut self, at: u64, item: &'a Item) -> Judged {
        let early = |what: &str| Err((Rule::EarlyProgress, format!("It got {what} before synced.")));
        match item {
            Item::Connect { start, resumes } => {
                (self.start, self.requested, self.is_synced) = (*start, at, false);
                if *resumes && self.view.since.is_some() {
                    let undo = std::mem::take(&mut self.view.undo);
                    self.view.rows.extend(undo);
                } else {
                    self.begin_anew();
                }
            }
            Item::Change(change) => return self.change(at, change),
            Item::Position | Item::Progress if self.view.is_in_snapshot() => {
                return early("a position in a snapshot");
            }
            Item::Position | Item::Progress => self.view.reach_position(at),
            Item::Synced => return self.synced(at),
            Item::Reset => return self.reset(at),
        }
        Ok(())
    }

    fn begin_anew(&mut self) {
        self.is_synced = false;
        self.view = View { is_copy: self.start == Start::Snapshot, began: self.requested, ..View::default() };
    }

    fn reset(&mut self, at: u64) -> Judged {
        let History { reset_causes, position_lifetime, .. } = self.history;
        let age = at.saturating_sub(self.view.positioned.unwrap_or(self.view.began));
        let has_cause = position_lifetime.is_some_and(|lifetime| age >= lifetime)
            || reset_causes.iter().any(|cause| *cause.start() <= at && *cause.end() >= self.view.began);
        if !has_cause {
            return Err((Rule::NeedlessReset, "It was reset, though its position had to last.".into()));
        }
        self.begin_anew();
        Ok(())
    }

    fn change(&mut self, at: u64, change: &'a Change) -> Judged {
        let (row, column) = (change.row.as_str(), change.column.as_str());
        if !row.starts_with(self.prefix) {
            return Err((Rule::Unwritten, format!("It got {change}, which it has not selected.")));
        }
        let facts = self.facts;
        let Some(cell) = facts.cells.get(&(row, column)).filter(|cell| cell.explains(change, at)) else {
            return Err((Rule::Unwritten, format!("It got {change}, which nobody wrote like that.")));
        };
        let held = self.view.held(row, column);
        if change.kind == ChangeKind::Expire && !self.view.is_in_snapshot() {
            match held {
                Some(held) if held.version < change.version => {
                    return Err((Rule::Gap, format!("It got {change}, but not the put.")));
                }
                Some(held) if held.is_present && held.version > change.version => {
                    return Err((Rule::Disorder, format!("It got {change} after version {}.", held.version)));
                }
                Some(held) if held.is_present => {}
                // An expiry may name a cell that the watcher lacks.
                _ => return Ok(()),
            }
        } else if !self.view.is_in_snapshot() {
            self.check_order(change, held)?;
            self.check_gap(change, held, cell)?;
        }
        let View { rows, undo, .. } = &mut self.view;
        let state = rows.entry(row).or_default();
        undo.entry(row).or_insert_with(|| state.clone());
        let held = state.cells.entry(column).or_default();
        (held.version, held.is_present) = (change.version, change.kind == ChangeKind::Put);
        if change.kind == ChangeKind::Delete {
            held.deleted = change.version;
        }
        Ok(())
    }

    fn check_order(&self, change: &Change, held: Option<Held>) -> Judged {
        let Some(row) = self.view.rows.get(change.row.as_str()) else { return Ok(()) };
        let settled = self.view.undo.get(change.row.as_str()).unwrap_or(row);
        if held.is_some_and(|held| held.version == change.version) {
            Err((Rule::Repeat, format!("It got {change} twice.")))
        } else if row.version() > change.version {
            Err((Rule::Disorder, format!("It got {change} after version {} of that row.", row.version())))
        } else if settled.version() == change.version {
            Err((
                Rule::DividedWrite,
                format!("It got a position between {change} and the same write's rest."),
            ))
        } else {
            Ok(())
        }
    }

    /// Checks that nothing lies between a put or a delete and the last event of its cell.
    fn check_gap(&self, change: &Change, held: Option<Held>, cell: &CellFacts<'_>) -> Judged {
        let from = held.map_or(Unbounded, |held| Excluded(held.version));
        let mut between = cell.committed.range((from, Excluded(change.version))).rev();
        if let Some((missed, _)) = between.find(|(_, it)| held.is_some() || self.view.is_owed(it.called)) {
            return Err((Rule::Gap, format!("It got {change}, but not version {missed} before it.")));
        }
        // The version of a delete is unknown if all watchers have missed it.
        let called = cell.committed.get(&change.version).map_or(0, |committed| committed.called);
        let earlier = &cell.deletes[..cell.deletes.partition_point(|delete| delete.write.returned < called)];
        match earlier.last() {
            Some(delete) if self.lacks_delete(delete) => {
                let returned = delete.write.returned;
                Err((Rule::Gap, format!("It got {change}, but not the delete acknowledged at {returned}.")))
            }
            _ => Ok(()),
        }
    }

    fn lacks_delete(&self, Acknowledged { write, least }: &Acknowledged<'_>) -> bool {
        let deleted = self.view.held(&write.row, &write.column).map_or(0, |held| held.deleted);
        write.value.is_none() && self.view.is_owed(write.called) && deleted < *least
    }

    fn synced(&mut self, at: u64) -> Judged {
        let ends_snapshot = self.view.is_in_snapshot();
        self.is_synced = true;
        self.view.reach_position(at);
        let all = &self.facts.acknowledged;
        let due = all.partition_point(|acknowledged| acknowledged.write.returned < self.requested);
        let unchecked = all.get(self.view.covered..due).unwrap_or_default();
        if let Some(Acknowledged { write, .. }) = unchecked.iter().find(|write| self.lacks(write)) {
            let (row, column, returned) = (&write.row, &write.column, write.returned);
            let explanation = format!(
                "It got synced without the write to {row}/{column} acknowledged at {returned}, before its \
                 request at {}.",
                self.requested
            );
            return Err((Rule::EarlySynced, explanation));
        }
        self.view.covered = self.view.covered.max(due);
        if ends_snapshot {
            self.check_whole_rows()?;
        }
        match &self.history.data {
            Some(data) if self.view.is_copy && data.returned < self.requested => self.compare(data),
            _ => Ok(()),
        }
    }

    /// Returns whether an acknowledged write is selected and due, and has not arrived.
    fn lacks(&self, acknowledged: &Acknowledged<'a>) -> bool {
        let Acknowledged { write, least } = *acknowledged;
        let key = (write.row.as_str(), write.column.as_str());
        if !write.row.starts_with(self.prefix) {
            return false;
        }
        match self.view.held(key.0, key.1) {
            Some(held) => held.version < least || self.lacks_delete(acknowledged),
            None if self.view.is_owed(write.called) => true,
            None => self.view.is_copy && !self.view.has(key, &self.facts.cells[&key], least, write.called),
        }
    }

    fn check_whole_rows(&self) -> Judged {
        for (&(row, column), cell) in &self.facts.cells {
            let reached = self.view.rows.get(row).map_or(0, Row::version);
            if let Some((&version, committed)) = cell.committed.range(..=reached).next_back()
                && !self.view.has((row, column), cell, version, committed.called)
            {
                let explanation =
                    format!("Its copy has version {reached} of row {row}, but not {version} of {column}.");
                return Err((Rule::WrongCopy, explanation));
            }
        }
        Ok(())
    }

    fn compare(&self, data: &Data) -> Judged {
        let stored: BTreeMap<_, _> =
            data.cells.iter().map(|cell| ((cell.row.as_str(), cell.column.as_str()), cell.version)).collect();
        let keys = stored.keys().copied().chain(self.facts.cells.keys().copied());
        for (row, column) in keys.filter(|(row, _)| row.starts_with(self.prefix)) {
            let (held, stored) = (self.view.held(row, column), stored.get(&(row, column)).copied());
            let copied = held.filter(|held| held.is_present).map(|held| held.version);
            let is_behind = held.zip(stored).is_some_and(|(held, stored)| held.version < stored);
            let cell = self.facts.cells.get(&(row, column));
            if copied != stored && (is_behind || !cell.is_some_and(|it| it.may_change_after(data.called))) {
                let show =
                    |version: Option<u64>| version.map_or("nothing".into(), |v| format!("version {v}"));
                let (copied, stored) = (show(copied), show(stored));
                let explanation = format!("Its copy has {copied} of {row}/{column}, and the data {stored}.");
                return Err((Rule::WrongCopy, explanation));
            }
        }
        Ok(())
    }
}
