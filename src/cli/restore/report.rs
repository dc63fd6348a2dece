//! Words for what `restore --into` does to each cell or key, and to all of them.

use std::collections::BTreeMap;

use quoring_api::{command::KV_COLUMN, text::printable};

use crate::tools::restore::undo::{Item, Outcome};

/// The number of items with each outcome.
#[derive(Default)]
pub(super) struct Tally(BTreeMap<Outcome, u64>);

/// Returns why an item is left, if it is.
fn reason(outcome: Outcome) -> Option<&'static str> {
    match outcome {
        Outcome::Created | Outcome::Overwritten | Outcome::Written => None,
        Outcome::Same => Some("the same as in the backup"),
        Outcome::Kept => Some("already there"),
        Outcome::Held => Some("now held by a lease or session"),
        Outcome::Ephemeral => Some("tied to a lease or session in the backup"),
        Outcome::Expired => Some("expired"),
    }
}

/// Returns the line of a preview for one item.
pub(super) fn line(item: &Item, outcome: Outcome) -> String {
    let mut name = printable::name(&item.row).into_owned();
    if item.column != KV_COLUMN {
        name = format!("{name}, column {}", printable::name(&item.column));
    }
    match reason(outcome) {
        Some(reason) => format!("leave      {name} ({reason})"),
        None if outcome == Outcome::Created => format!("create     {name}"),
        None => format!("overwrite  {name}"),
    }
}

impl Tally {
    /// Counts an item, and returns the number with its outcome.
    pub(super) fn add(&mut self, outcome: Outcome) -> u64 {
        *self.0.entry(outcome).and_modify(|count| *count += 1).or_insert(1)
    }

    pub(super) fn of(&self, outcome: Outcome) -> u64 {
        self.0.get(&outcome).copied().unwrap_or(0)
    }

    pub(super) fn total(&self) -> u64 {
        self.0.values().sum()
    }

    pub(super) fn restored(&self) -> u64 {
        self.of(Outcome::Created) + self.of(Outcome::Overwritten) + self.of(Outcome::Written)
    }

    /// Returns a text such as `2 created, 0 overwritten, 1 left (1 expired)`.
    pub(super) fn summary(&self) -> String {
        let mut text =
            format!("{} created, {} overwritten", self.of(Outcome::Created), self.of(Outcome::Overwritten));
        if let unread @ 1.. = self.of(Outcome::Written) {
            text += &format!(", {unread} written without the permission to compare");
        }
        text += &format!(", {} left", self.total() - self.restored());
        let reasons =
            self.0.iter().filter_map(|(outcome, count)| Some(format!("{count} {}", reason(*outcome)?)));
        let reasons: Vec<_> = reasons.collect();
        if reasons.is_empty() { text } else { format!("{text} ({})", reasons.join(", ")) }
    }
}
