//! The rows that a write may change, or that a read may see. This module is not for programs.

use xxhash_rust::xxh3::xxh3_64;

/// A set of rows, in any table. It may seem to have further rows, but it never lacks one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Footprint {
    /// The hashes of the rows' names, in ascending order.
    Rows(Vec<u64>),
    /// Every row of the shard.
    All,
}

impl Footprint {
    pub const NONE: Self = Self::Rows(Vec::new());

    pub fn of(rows: impl IntoIterator<Item = impl AsRef<str>>) -> Self {
        Self::of_hashes(rows.into_iter().map(|row| xxh3_64(row.as_ref().as_bytes())).collect())
    }

    fn of_hashes(mut hashes: Vec<u64>) -> Self {
        hashes.sort_unstable();
        hashes.dedup();
        Self::Rows(hashes)
    }

    pub fn union<'a>(parts: impl IntoIterator<Item = &'a Self>) -> Self {
        let mut all = Vec::new();
        for part in parts {
            let Self::Rows(hashes) = part else { return Self::All };
            all.extend(hashes);
        }
        Self::of_hashes(all)
    }

    /// [`Self::All`] overlaps even a footprint without rows, because it stands for a shard's counters too.
    pub fn overlaps(&self, other: &Self) -> bool {
        let (Self::Rows(own), Self::Rows(others)) = (self, other) else { return true };
        own.iter().any(|hash| others.binary_search(hash).is_ok())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_union_overlaps_what_any_part_overlaps() {
        let both = Footprint::union(&[Footprint::of(["c", "a"]), Footprint::NONE, Footprint::of(["b"])]);
        for row in ["a", "b", "c"] {
            assert!(Footprint::of(["z", row]).overlaps(&both), "{row}");
        }
        assert!(!Footprint::of(["d"]).overlaps(&both));
        assert!(Footprint::of(["d"]).overlaps(&Footprint::union(&[both, Footprint::All])));
        assert!(Footprint::All.overlaps(&Footprint::NONE));
    }
}
