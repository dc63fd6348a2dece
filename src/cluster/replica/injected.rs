//! Bugs of transactions and watches that a simulation puts into its nodes, to show that it finds them.

use bytes::Bytes;
use quoring_core::shard::{
    keys,
    view::{Fatal, View, Visit},
};

/// An injected bug; `node::headless::Bug` describes each.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ShardBug {
    NoRefusalMark,
    ForgetsEarly,
    ReadsPassIntents,
    LockedRowsExpire,
    GapAtSplit,
    GapAtMerge,
    GapAtSnapshot,
}

/// A view in which no row seems to be locked.
pub(super) struct WithoutIntents<'v, V>(pub(super) &'v V);

impl<V: View> View for WithoutIntents<'_, V> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Fatal> {
        if keys::read_intent(key).is_ok() { Ok(None) } else { self.0.get(key) }
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: &mut Visit<'_>) -> Result<(), Fatal> {
        self.0.scan(from, to, visit)
    }
}
