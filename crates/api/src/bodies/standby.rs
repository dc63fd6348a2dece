//! The body of `/cluster/standby`.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The response of `GET /cluster/standby`. Times are RFC 3339.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct StandbyStatus {
    /// What the standby is doing.
    pub state: StandbyState,
    /// The id of the cluster whose backups it follows.
    pub source: String,
    /// The destination in which its follower reads them.
    pub from: String,
    /// The moment of the last backup that it has had wholly. It is null while the standby is loading.
    pub moment: Option<String>,
    /// The moment of the backup that it is taking. A promotion needs the destination until that has ended.
    pub applying: Option<String>,
    /// The time since `moment`, or else since `applying`. It is null after the promotion.
    pub lag_seconds: Option<u64>,
    /// Whether the lag exceeds three of the source's intervals and 15 seconds.
    pub lagging: bool,
    /// Why the following has stopped.
    pub problem: Option<String>,
}

/// The state of a standby.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(inline)]
#[non_exhaustive]
pub enum StandbyState {
    /// It has no whole backup yet.
    #[default]
    Loading,
    /// It takes each new backup.
    Following,
    /// A promotion has begun, and has not opened the cluster yet.
    Promoting,
    /// It serves.
    Promoted,
}
