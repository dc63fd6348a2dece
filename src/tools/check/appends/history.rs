//! Transactions as their clients saw them, and the text in which a cell stores a list.

use std::fmt;

use serde::Serialize;

/// A member of a list. No two appends to a key have the same one.
pub type Element = u64;

/// Stands for bytes that are no element. Nobody appends it.
const DAMAGED: Element = Element::MAX;

/// The number of elements that a report shows of the end of a list.
const SHOWN_ELEMENTS: usize = 6;

/// What a client has learnt about the effect of its transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Ending {
    /// It took effect between its call and its return.
    Ok,
    /// It never takes effect.
    Failed,
    /// It may take effect at any moment after its call, or never.
    Unknown,
}

/// A transaction, or a plain read or append, with all its repeats under one `Idempotency-Key`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Transaction {
    /// Who sent it, where and how. Only reports use this.
    pub origin: String,
    /// What keys held before it, if it took effect: the results of its reads, and the lists that its
    /// conditions demanded. A missing cell is an empty list.
    pub reads: Vec<(String, Vec<Element>)>,
    /// Its appends, in their order.
    pub appends: Vec<(String, Element)>,
    /// Its outcome.
    pub ending: Ending,
    /// The moment before it was sent.
    pub called: u64,
    /// The moment after its answer. It precedes the transactions that are called later than that.
    pub returned: u64,
}

impl Transaction {
    /// Returns the elements that it appends to a key, in their order.
    pub(super) fn appended<'a>(&'a self, key: &'a str) -> impl Iterator<Item = Element> + 'a {
        self.appends.iter().filter(move |(other, _)| other == key).map(|(_, element)| *element)
    }
}

impl fmt::Display for Transaction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let reads = self.reads.iter().map(|(key, list)| format!("read {key} {}", abridged(list)));
        let appends = self.appends.iter().map(|(key, element)| format!("append {element} to {key}"));
        let ending = match self.ending {
            Ending::Ok => "ok",
            Ending::Failed => "failed",
            Ending::Unknown => "unknown",
        };
        let items = reads.chain(appends).collect::<Vec<_>>().join(", ");
        write!(f, "{}..{} {}: {items} → {ending}", self.called, self.returned, self.origin)
    }
}

/// Shows the end of a list.
fn abridged(list: &[Element]) -> String {
    let hidden = list.len().saturating_sub(SHOWN_ELEMENTS);
    format!("[{}{}]", if hidden > 0 { "… " } else { "" }, text(&list[hidden..]).trim_end())
}

/// Returns the value of a cell that holds a list. The text of one element is the operand of its append.
pub fn text(list: &[Element]) -> String {
    list.iter().map(|element| format!("{element} ")).collect()
}

/// Returns the list in a cell. Damaged bytes become an element that nobody has appended.
pub fn parse(value: &[u8]) -> Vec<Element> {
    let element = |word: &[u8]| str::from_utf8(word).ok()?.strip_suffix(' ')?.parse().ok();
    value.split_inclusive(|byte| *byte == b' ').map(|word| element(word).unwrap_or(DAMAGED)).collect()
}
