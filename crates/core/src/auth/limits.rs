//! How much a token may send and store.

use std::{collections::BTreeMap, num::NonZeroU64};

use serde::{Deserialize, Serialize};

/// The most tables with a quota of one token: every map carries their names.
pub const MAX_TABLE_QUOTAS: usize = 16;

/// The limits of a token. The default has none.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Limits {
    /// Requests per second, at each node.
    pub requests_per_second: Option<NonZeroU64>,
    /// Bytes of request and response bodies per second, at each node.
    pub bytes_per_second: Option<NonZeroU64>,
    /// The quota of stored bytes in all rows that the token may write.
    pub stored_bytes: Option<u64>,
    /// Quotas of stored bytes in whole tables, by their names.
    pub tables: BTreeMap<String, u64>,
}

impl Limits {
    /// Returns whether stored bytes are limited.
    pub fn has_quota(&self) -> bool {
        self.stored_bytes.is_some() || !self.tables.is_empty()
    }

    /// Returns whether nothing is limited.
    pub fn is_empty(&self) -> bool {
        self.requests_per_second.is_none() && self.bytes_per_second.is_none() && !self.has_quota()
    }
}
