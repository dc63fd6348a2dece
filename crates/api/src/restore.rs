//! The exchange of `POST /cluster/restore`, by which a backup is sent to a cluster that awaits it.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::schema::{open, optional};

/// The format of the request's body: a record of a backup's fingerprint and a part of that backup.
pub const UPLOAD_FORMAT: u8 = 1;

/// The reply to a part of a backup, in JSON.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Restoring", transform = open, transform = optional)]
pub struct Progress {
    /// The number of the backup's items that the cluster has loaded.
    pub loaded: u64,
    /// Whether the restore is complete.
    pub done: bool,
}
