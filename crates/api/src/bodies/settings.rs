//! The bodies of `/cluster/settings`.

use schemars::JsonSchema;
use serde::Serialize;
use serde_json::{Map, Value};

use super::status::Pending;

/// The response to a change of the settings. If the change requires tokens, it also has the `secret` of
/// `root`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema)]
pub struct SettingsChanged {
    /// All settings. Their schemas come from their table, which this crate does not know.
    #[serde(flatten)]
    #[schemars(skip)]
    pub settings: Map<String, Value>,
    /// What has not followed the change yet.
    pub pending: PendingChange,
    /// What the operator should check, if the change requires tokens.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Vec<String>")]
    pub warnings: Option<Vec<String>>,
}

/// What has not followed a change of the settings yet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema)]
#[schemars(inline)]
pub struct PendingChange {
    /// How far the shards are from `replication`.
    #[serde(flatten)]
    pub replication: Pending,
    /// The addresses of the nodes that did not answer.
    pub nodes: Vec<String>,
}

/// Settings by their names in `cluster.toml`.
pub type SettingsDocument = serde_json::Map<String, serde_json::Value>;
