//! Remembers *gaps*: ranges of a space that have no live cell, and that a scan therefore skips.
//!
//! RocksDB passes deleted cells one by one while they share a memtable with their cover (`cover.rs`). A flush
//! would end that, but each dozen flushes rewrites a whole level. So a cover is a gap until the next flush.
//!
//! **A scan skips no cell that it could see.** A gap is empty when it opens, and a put shortens it before the
//! put's batch is written. A view skips only gaps that were open before its snapshot. For example, view A has
//! `job/1`, which is then deleted, and the gap from `job/1` to `user/1` opens. A is older, and still finds
//! its cell. `job/2` is put, and view B begins. The gap now ends at `job/2`, so B finds that cell.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};

use bytes::Bytes;
use parking_lot::RwLock;

use crate::codec::keys::DataKey;

/// The gaps at which the memtable is flushed. Every batch looks at those of its space.
const MAX_GAPS: usize = 256;

/// The number of gaps that had opened at some moment.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Opened(u64);

struct Gap {
    /// The key of the database behind the gap.
    to: Vec<u8>,
    /// `None` while the gap only watches for puts.
    since: Option<Opened>,
}

/// The gaps of a store, by their spaces and first keys.
#[derive(Default)]
pub(super) struct Gaps {
    all: RwLock<BTreeMap<(u64, Vec<u8>), Gap>>,
    opened: AtomicU64,
}

/// A gap that is not open yet. It ends when it is dropped.
pub(super) struct Watch<'a> {
    gaps: &'a Gaps,
    start: (u64, Vec<u8>),
}

impl Gaps {
    pub(super) fn opened(&self) -> Opened {
        Opened(self.opened.load(SeqCst))
    }

    pub(super) fn is_full(&self) -> bool {
        self.all.read().len() >= MAX_GAPS
    }

    /// Forgets the open gaps.
    pub(super) fn clear(&self) {
        self.all.write().retain(|_, gap| gap.since.is_none());
    }

    /// Returns the key of the database behind the gap that has this key, for a view that began at `opened`.
    pub(super) fn end_of(&self, space: u64, key: &[u8], opened: Opened) -> Option<Vec<u8>> {
        let all = self.all.read();
        if all.is_empty() {
            return None;
        }
        let mut before = all.range((space, Vec::new())..=(space, key.to_vec())).map(|(_, gap)| gap);
        let gap = before.rfind(|gap| gap.since.is_some_and(|since| since <= opened))?;
        (DataKey::Cell(space, key).encode() < gap.to).then(|| gap.to.clone())
    }

    /// Begins to watch for puts from `from` on; `None` while another watch lasts.
    pub(super) fn watch(&self, space: u64, from: &[u8]) -> Option<Watch<'_>> {
        let mut all = self.all.write();
        all.values().all(|gap| gap.since.is_some()).then(|| {
            let start = (space, from.to_vec());
            all.insert(start.clone(), Gap { to: DataKey::space_end(space), since: None });
            Watch { gaps: self, start }
        })
    }

    /// Notes the writes of a batch. The caller holds its group's `commit` until the batch is written.
    pub(super) fn note(&self, space: u64, writes: &BTreeMap<Vec<u8>, Option<Bytes>>) {
        let first = (space, Vec::new());
        if self.all.read().range(&first..).next().is_none_or(|((other, _), _)| *other != space) {
            return;
        }
        for ((_, from), gap) in self.all.write().range_mut(first..).take_while(|((it, _), _)| *it == space) {
            let mut behind = writes.range::<[u8], _>((Bound::Included(&from[..]), Bound::Unbounded));
            if let Some((put, _)) = behind.find(|(_, value)| value.is_some()) {
                gap.to = DataKey::Cell(space, put).encode().min(std::mem::take(&mut gap.to));
            }
        }
    }
}

impl Watch<'_> {
    /// Returns the key of the database that was put first behind the start, or else the end of the space.
    pub(super) fn lowest_put(&self) -> Vec<u8> {
        self.gaps.all.read()[&self.start].to.clone()
    }

    /// Opens the gap up to a key of the database. The range has no live cell, and nobody can write to it.
    pub(super) fn open(self, mut to: Vec<u8>) {
        let (space, mut from) = self.start.clone();
        let encode = |key: &[u8]| DataKey::Cell(space, key).encode();
        let mut all = self.gaps.all.write();
        all.remove(&self.start);
        // A queue's gaps follow each other, and become one.
        let start = encode(&from);
        let end = to.clone();
        let touches =
            |(it, key): &(u64, Vec<u8>), gap: &mut Gap| *it == space && encode(key) <= end && start <= gap.to;
        for ((_, key), gap) in all.extract_if(.., touches) {
            from = from.min(key);
            to = to.max(gap.to);
        }
        let since = Some(Opened(self.gaps.opened.fetch_add(1, SeqCst) + 1));
        all.insert((space, from), Gap { to, since });
    }
}

impl Drop for Watch<'_> {
    fn drop(&mut self) {
        self.gaps.all.write().retain(|start, gap| gap.since.is_some() || *start != self.start);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cell(key: &str) -> Vec<u8> {
        DataKey::Cell(1, key.as_bytes()).encode()
    }

    #[test]
    fn only_puts_in_the_space_and_behind_the_start_count() {
        let gaps = Gaps::default();
        let write = |space, key: &str, value| gaps.note(space, &[(key.into(), value)].into());
        let watch = gaps.watch(1, b"job/1").unwrap();
        assert!(gaps.watch(1, b"other").is_none());
        write(1, "a", Some(Bytes::new()));
        write(2, "job/1", Some(Bytes::new()));
        write(1, "job/1", None);
        assert_eq!(watch.lowest_put(), DataKey::space_end(1));
        assert_eq!(gaps.end_of(1, b"job/1", gaps.opened()), None);
        for key in ["job/9", "job/10", "user/1"] {
            write(1, key, Some(Bytes::new()));
        }
        assert_eq!(watch.lowest_put(), cell("job/10"));
        drop(watch);
        assert_eq!(gaps.watch(1, b"job/1").unwrap().lowest_put(), DataKey::space_end(1));
    }

    #[test]
    fn gaps_join_and_end_at_puts() {
        let gaps = Gaps::default();
        let ends = |keys: [&str; 4]| keys.map(|key| gaps.end_of(1, key.as_bytes(), gaps.opened()));
        let before = gaps.opened();
        for (from, to) in [("b", "d"), ("d", "f"), ("h", "k")] {
            gaps.watch(1, from.as_bytes()).unwrap().open(cell(to));
        }
        assert_eq!(ends(["a", "b", "f", "i"]), [None, Some(cell("f")), None, Some(cell("k"))]);
        assert_eq!((gaps.end_of(1, b"b", before), gaps.end_of(2, b"b", gaps.opened())), (None, None));
        gaps.note(1, &["c", "h"].map(|key| (key.into(), Some(Bytes::new()))).into());
        assert_eq!(ends(["b", "c", "e", "h"]), [Some(cell("c")), None, None, None]);
        gaps.clear();
        assert_eq!(gaps.end_of(1, b"b", gaps.opened()), None);
    }
}
