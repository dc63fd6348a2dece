//! Draws a profile, by halving ranges of keys until each has too few bytes, one table or one position.
//!
//! The halving asks the store only for sizes, which its indexes know. It lists no tables, and it reads a cell
//! only where a size names none.

use std::ops::{ControlFlow, Range};

use quoring_api::ids::Position;

use super::{Part, Profile, Share, SizeOf};
use crate::shard::{
    keys,
    query::first_table,
    view::{Fatal, View, try_scan},
};

/// A profile has about this many parts at most, and every table that has this share of the bytes.
pub(super) const PROFILE_PARTS: u64 = 1_024;

/// A smaller table has so few blocks that a compaction changes the sizes of its ranges altogether. A profile
/// keeps positions of such a table instead.
const MIN_MEASURED_TABLE_BYTES: u64 = 64 << 10;

/// After this many bytes of a name have divided nothing, reading a cell is cheaper than further halving.
const MAX_UNDIVIDED_NAME_BYTES: usize = 16;

/// The values of a byte.
const ANY_BYTE: Range<u16> = 0..256;

impl Profile {
    /// Draws the profile of the space that `view` shows.
    pub fn draw(view: &impl View, size: &SizeOf<'_>) -> Result<Self, Fatal> {
        let cells = keys::cells();
        let bytes = size(&cells.0, &cells.1)?;
        let stride = bytes.div_ceil(PROFILE_PARTS).max(1);
        let mut drawing = Drawing { view, size, ruler: Ruler::new(stride), parts: Vec::new() };
        let mut open = vec![Branch { prefix: cells.0, next: ANY_BYTE, bytes, undivided: 0 }];
        while let Some(branch) = open.pop() {
            if drawing.ruler.skips(branch.bytes) {
                continue;
            }
            match branch.next.len() {
                1 => open.extend(drawing.enter(branch)?),
                _ => open.extend(branch.halve(size)?.into_iter().rev()),
            }
        }
        Ok(Self { bytes, stride, parts: drawing.parts })
    }
}

/// The keys that begin with `prefix`, and go on with one of the bytes in `next`.
struct Branch {
    prefix: Vec<u8>,
    next: Range<u16>,
    bytes: u64,
    /// For how many bytes of the prefix the branch has not been divided.
    undivided: usize,
}

impl Branch {
    fn halve(self, size: &SizeOf<'_>) -> Result<[Self; 2], Fatal> {
        let middle = self.next.start.midpoint(self.next.end);
        let key = |byte: u16| [&self.prefix[..], &[byte as u8]].concat();
        let lower = size(&key(self.next.start), &key(middle))?;
        let upper = self.bytes.saturating_sub(lower);
        // Sizes are rounded, so a few bytes divide nothing.
        let undivided = if is_nearly_all(lower.max(upper), self.bytes) { self.undivided } else { 0 };
        let half = |next, bytes| Self { prefix: self.prefix.clone(), next, bytes, undivided };
        Ok([half(self.next.start..middle, lower), half(middle..self.next.end, upper)])
    }
}

fn is_nearly_all(part: u64, all: u64) -> bool {
    part >= all - all / 64
}

/// Returns the first key after all keys with this prefix, which begins with the kind of cells.
fn after(prefix: &[u8]) -> Vec<u8> {
    let last = prefix.iter().rposition(|byte| *byte < u8::MAX).unwrap_or(0);
    [&prefix[..last], &[prefix[last] + 1]].concat()
}

struct Drawing<'a, V> {
    view: &'a V,
    size: &'a SizeOf<'a>,
    ruler: Ruler,
    parts: Vec<Part>,
}

impl<V: View> Drawing<'_, V> {
    /// Takes a branch with one next byte as a part, or returns the branch with which the halving goes on.
    fn enter(&mut self, Branch { mut prefix, next, undivided, .. }: Branch) -> Result<Option<Branch>, Fatal> {
        prefix.push(next.start as u8);
        // The files may have changed since the last halving, whose difference would then be wrong.
        let bytes = (self.size)(&prefix, &after(&prefix))?;
        let mut undivided = undivided + 1;
        match keys::read_table(&prefix) {
            Some((table, [])) if bytes >= MIN_MEASURED_TABLE_BYTES => {
                let weight = self.ruler.weigh(bytes);
                let share =
                    if bytes >= self.ruler.stride { Share::Table } else { Share::Tables { bytes, weight } };
                self.parts.extend((weight > 0).then(|| Part { table: table.into_owned(), share }));
                return Ok(None);
            }
            Some((table, rest)) => {
                if let Ok(position) = rest.try_into() {
                    let weight = self.ruler.weigh(bytes);
                    let share = Share::Position { at: Position(u64::from_be_bytes(position)), weight };
                    self.parts.extend((weight > 0).then(|| Part { table: table.into_owned(), share }));
                    return Ok(None);
                }
            }
            None if undivided >= MAX_UNDIVIDED_NAME_BYTES => {
                if let Some(table) = self.only_table(&prefix, bytes)? {
                    return Ok(Some(table));
                }
                undivided = 0;
            }
            None => {}
        }
        let here = (self.size)(&prefix, &[&prefix[..], &[0]].concat())?;
        let weight = self.ruler.weigh(here);
        if weight > 0 {
            self.take_cell_before(&prefix, weight)?;
        }
        Ok(Some(Branch { prefix, next: ANY_BYTE, bytes: bytes.saturating_sub(here), undivided }))
    }

    /// Returns the branch of the first table with this prefix, if that table has the prefix's bytes.
    fn only_table(&self, prefix: &[u8], bytes: u64) -> Result<Option<Branch>, Fatal> {
        let Some(table) = first_table(self.view, prefix, &after(prefix))? else { return Ok(None) };
        let mut range = keys::table(&table);
        let own = (self.size)(&range.0, &range.1)?;
        let last = range.0.pop().filter(|_| is_nearly_all(own, bytes)).map(u16::from);
        Ok(last.map(|last| Branch { prefix: range.0, next: last..last + 1, bytes: own, undivided: 0 }))
    }

    /// Gives a weight to the last cell of the block that the store counts at `key`.
    fn take_cell_before(&mut self, key: &[u8], weight: u64) -> Result<(), Fatal> {
        try_scan(self.view, (&keys::cells().0, key), true, |key, _| {
            let name = keys::read_cell(key)?;
            let share = Share::Position { at: name.position, weight };
            self.parts.push(Part { table: name.table.into_owned(), share });
            Ok(ControlFlow::Break(()))
        })
    }
}

/// Samples the items that are smaller than a stride, by one mark in each stride of their bytes.
struct Ruler {
    stride: u64,
    /// The bytes of the small items so far.
    passed: u64,
    /// The number of the next mark.
    number: u64,
}

impl Ruler {
    fn new(stride: u64) -> Self {
        Self { stride, passed: 0, number: 0 }
    }

    /// Each mark has another place in its stride, or equal tables would all be met at the same position.
    fn mark(&self) -> u64 {
        let fraction = (self.number + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        self.number * self.stride + ((u128::from(fraction) * u128::from(self.stride)) >> 64) as u64
    }

    /// Passes the next items if they have neither a large one nor a mark, and returns whether it did.
    fn skips(&mut self, bytes: u64) -> bool {
        let skips = bytes < self.stride && self.passed + bytes <= self.mark();
        self.passed += if skips { bytes } else { 0 };
        skips
    }

    /// Passes one item, and returns the bytes that it stands for.
    fn weigh(&mut self, bytes: u64) -> u64 {
        if bytes >= self.stride {
            return bytes;
        }
        let first = self.number;
        self.passed += bytes;
        while self.mark() < self.passed {
            self.number += 1;
        }
        (self.number - first) * self.stride
    }
}
