//! The resolved content of a `cluster.toml`. A node's new setting is a field here, because the released
//! [`Config`] gains no field.

use std::{
    collections::BTreeMap,
    ops::{Deref, DerefMut},
};

use super::{ClusterSettings, Config};

/// All that a `cluster.toml` says, resolved.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ExtendedConfig {
    pub released: Config,
    /// The settings of a new cluster.
    pub cluster: ClusterSettings,
    /// The keys of `[cluster]` that the file names.
    pub chosen: Vec<&'static str>,
    /// The zone of each `[[coordinator]]` that has one, by its port.
    #[doc(hidden)]
    pub coordinator_zones: BTreeMap<u16, String>,
}

impl Deref for ExtendedConfig {
    type Target = Config;

    fn deref(&self) -> &Config {
        &self.released
    }
}

impl DerefMut for ExtendedConfig {
    fn deref_mut(&mut self) -> &mut Config {
        &mut self.released
    }
}
