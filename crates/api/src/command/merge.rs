//! What a merge commits in the logs of shards (docs/decisions/0030-merge-by-copying.md).

use serde::{Deserialize, Serialize};

use crate::ids::{Epoch, KeyRange};

/// A step of a merge. Each may arrive twice, or late.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum MergeStep {
    /// A source stops serving, for the merge that runs in this epoch.
    Freeze(Epoch),
    /// A source serves again.
    Thaw {
        /// The epoch of the merge that was called off.
        epoch: Epoch,
        /// Versions go on from this one at least.
        version: u64,
    },
    /// The target takes on the time of a source, before any of its cells.
    Inherit {
        /// The source's time, milliseconds since the Unix epoch.
        time_ms: u64,
        /// How much longer the source would have kept expired cells, milliseconds.
        reclaim_held_ms: u64,
    },
    /// The target has all data, and takes no further import.
    Open {
        /// Its arc.
        key_range: KeyRange,
        /// The last version of any source.
        version: u64,
    },
}
