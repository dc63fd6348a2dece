//! The JSON of leases and locks.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::schema::forms::{Name, Time};

/// A new lease.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NewLease {
    /// Its id.
    pub id: String,
}

/// A lease that has not ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Lease {
    /// Its id.
    pub id: String,
    /// The time until it ends unless it is renewed, in milliseconds.
    pub expires_in_ms: u64,
}

/// A page of the caller's leases.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Leases {
    /// The leases, in the order of their ids.
    pub leases: Vec<Lease>,
    /// The cursor of the next page.
    pub next: Option<String>,
}

/// A lease that has not ended. In a list, it has no `cells` and no `locks`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Lease")]
#[non_exhaustive]
pub struct ShownLease {
    /// Its id.
    pub id: String,
    /// The time until it ends unless it is renewed, in milliseconds.
    pub expires_in_ms: u64,
    /// For root: the name of the token that has made it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "String")]
    pub token: Option<String>,
    /// A page of its cells.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Vec<LeasedCell>")]
    pub cells: Option<Vec<LeasedCell>>,
    /// A page of the locks that it holds or waits for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Vec<Name>")]
    pub locks: Option<Vec<String>>,
    /// The cursor of the next page of both, if there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "String")]
    pub next: Option<String>,
}

impl ShownLease {
    /// Returns a lease without its members.
    pub fn new(id: String, expires_in_ms: u64, token: Option<String>) -> Self {
        Self { id, expires_in_ms, token, cells: None, locks: None, next: None }
    }
}

/// A cell that a lease owns.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct LeasedCell {
    /// Its table; `kv` for a flat key.
    #[schemars(with = "Name")]
    pub table: String,
    /// Its row, or the flat key.
    #[schemars(with = "Name")]
    pub row: String,
    /// Its column.
    #[schemars(with = "Name")]
    pub column: String,
}

impl LeasedCell {
    /// Names a cell.
    pub fn new(table: String, row: String, column: String) -> Self {
        Self { table, row, column }
    }
}

/// A page of the leases that the caller may use.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Leases")]
#[non_exhaustive]
pub struct LeasePage {
    /// The leases, in the order of their ids.
    pub leases: Vec<ShownLease>,
    /// The cursor of the next page.
    pub next: Option<String>,
}

impl LeasePage {
    /// Returns a page with the cursor of the next one.
    pub fn new(leases: Vec<ShownLease>, next: Option<String>) -> Self {
        Self { leases, next }
    }
}

/// The lease that owns a cell.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
#[non_exhaustive]
pub struct CellLease {
    /// Its id, if the caller may use it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "String")]
    pub id: Option<String>,
    /// When it ends unless it is renewed, if its shard has answered.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Time")]
    pub expires_at: Option<String>,
}

impl CellLease {
    /// Returns what a caller may know about a lease.
    pub fn new(id: Option<String>, expires_at: Option<String>) -> Self {
        Self { id, expires_at }
    }
}

/// The answer to a request for a lock.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum LockAnswer {
    /// The lease holds the lock.
    Granted {
        /// The fencing token, which is greater than that of every earlier holder.
        token: u64,
    },
    /// The lease keeps a place in the queue.
    Queued {
        /// The number of leases before it, with the holder.
        ahead: u32,
    },
}

/// A lock that is held.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Lock {
    /// The holder's fencing token.
    pub token: u64,
    /// The text that the holder has sent.
    pub value: String,
    /// The number of leases in the queue.
    pub waiting: u32,
}

/// A lock in a list.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ListedLock {
    /// Its name.
    #[schemars(with = "Name")]
    pub name: String,
    /// Its holder and its queue.
    #[serde(flatten)]
    pub lock: Lock,
}

/// A page of the locks that are held.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Locks {
    /// The locks, in the order of their names.
    pub locks: Vec<ListedLock>,
    /// The cursor of the next page.
    pub next: Option<String>,
}
