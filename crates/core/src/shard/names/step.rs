//! One bounded step of work on a name index, and the stored cursor at which the next step goes on.

use std::ops::ControlFlow;

use bytes::Bytes;
use quoring_api::format;
use serde::{Deserialize, Serialize};

use crate::shard::view::{Fatal, State, View, try_scan};

/// The most cells that one step indexes, and the most entries that it sweeps.
pub const MAX_INDEX_STEP_CELLS: usize = 2_048;

/// The bytes of keys and values after which a step ends.
pub const MAX_INDEX_STEP_BYTES: usize = 4 << 20;

const FORMAT: u8 = 1;

/// A key with its new value, or with `None` if it is removed.
type Change = (Vec<u8>, Option<Bytes>);

/// The place of work that is under way.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Cursor {
    /// The key of the next cell, or of the next entry.
    pub(super) from: Vec<u8>,
    pub(super) cells_done: u64,
}

impl Cursor {
    pub(super) fn read(view: &(impl View + ?Sized), key: &[u8]) -> Result<Self, Fatal> {
        let Some(bytes) = view.get(key)? else { return Ok(Self::default()) };
        format::decode::<FORMAT, _>(&bytes)
            .map_err(|e| Fatal(format!("read the progress of the name index: {e}")))
    }
}

/// One step: what it has read, and what it changes.
pub(super) struct Step {
    cursor_key: Vec<u8>,
    pub(super) cursor: Cursor,
    max_cells: usize,
    cells: usize,
    bytes: usize,
    changes: Vec<Change>,
    /// The first key that the step has left to the next one.
    pub(super) next: Option<Vec<u8>>,
}

impl Step {
    pub(super) fn resume(view: &impl View, cursor_key: Vec<u8>, max_cells: usize) -> Result<Self, Fatal> {
        let cursor = Cursor::read(view, &cursor_key)?;
        Ok(Self { cursor_key, cursor, max_cells, cells: 0, bytes: 0, changes: Vec::new(), next: None })
    }

    /// Visits the keys of a range from the cursor on, as far as the budget goes. All must be the shard's own.
    pub(super) fn walk(
        &mut self,
        view: &impl View,
        (first, end): (Vec<u8>, Vec<u8>),
        change: impl Fn(&[u8], &[u8]) -> Result<Option<Change>, Fatal>,
    ) -> Result<(), Fatal> {
        try_scan(view, (&first.max(self.cursor.from.clone()), &end), false, |key, value| {
            if self.cells >= self.max_cells || self.bytes >= MAX_INDEX_STEP_BYTES {
                self.next = Some(key.to_vec());
                return Ok(ControlFlow::Break(()));
            }
            self.cells += 1;
            self.bytes += key.len() + value.len();
            self.changes.extend(change(key, value)?);
            Ok(ControlFlow::Continue(()))
        })
    }

    /// Writes the changes and the cursor. The last step removes the cursor.
    pub(super) fn finish(self, state: &mut impl State) {
        let cells_done = self.cursor.cells_done.saturating_add(self.cells as u64);
        let cursor = self.next.map(|from| format::encode::<FORMAT>(&Cursor { from, cells_done }).into());
        for (key, value) in self.changes.into_iter().chain([(self.cursor_key, cursor)]) {
            match value {
                Some(value) => state.put(key, value),
                None => state.delete(key),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixed_bytes::check;

    #[test]
    fn the_cursor_has_fixed_bytes() {
        let cursor = Cursor { from: vec![2, 7], cells_done: 300 };
        check(&format::encode::<FORMAT>(&cursor), "01 | 02 0207 | ac02");
    }
}
