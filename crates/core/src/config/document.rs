//! The settings of a cluster as JSON.

use serde_json::{Map, Value};

/// Settings by their names in `cluster.toml`.
pub type SettingsDocument = Map<String, Value>;
