//! The resolved content of a `cluster.toml`. A node's new setting is a field here, because the released
//! [`Config`] gains no field.

use std::ops::{Deref, DerefMut};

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
