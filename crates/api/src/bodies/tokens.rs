//! The bodies of `/auth`: tokens, their rights and their limits.

use std::{collections::BTreeMap, fmt, num::NonZeroU64};

use serde::{Deserialize, Deserializer, Serialize, de::Error as _};

use crate::secret::Secret;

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

/// A right to rows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum DataRight {
    /// Read their cells.
    Read,
    /// Change and remove their cells.
    Write,
    /// Find them in lists, as far as they may be read.
    List,
}

/// A right to the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ClusterRight {
    /// See its state.
    Read,
    /// Drain, remove and split, and change the coordinators.
    Operate,
    /// Register and add workers.
    Join,
}

impl DataRight {
    /// Every right of this kind.
    pub const ALL: [Self; 3] = [Self::Read, Self::Write, Self::List];
}

impl ClusterRight {
    /// Every right of this kind.
    pub const ALL: [Self; 3] = [Self::Read, Self::Operate, Self::Join];
}

impl fmt::Display for DataRight {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(["read", "write", "list"][*self as usize])
    }
}

impl fmt::Display for ClusterRight {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(["read", "operate", "join"][*self as usize])
    }
}

/// A new secret.
#[derive(Debug, Deserialize)]
pub struct Issued {
    /// The secret; the cluster cannot show it again.
    #[serde(deserialize_with = "secret")]
    pub secret: Secret,
    /// What the operator should check.
    #[serde(default)]
    pub warnings: Vec<String>,
}

fn secret<'de, D: Deserializer<'de>>(text: D) -> Result<Secret, D::Error> {
    <&str>::deserialize(text)?.parse().map_err(D::Error::custom)
}
