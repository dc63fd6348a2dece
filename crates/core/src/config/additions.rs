//! The place for new keys of `cluster.toml`, because the released structs gain no field. A row of
//! [`super::table`] can name a field of these two structs as it names a released one.

use std::ops::{Deref, DerefMut};

use quoring_api::partitioner::AnyPartitioner;

use super::{
    Config,
    file::{Field, File},
};

/// All that a `cluster.toml` says, as it is written.
#[derive(Debug, Default)]
pub(super) struct ExtendedFile {
    pub(super) released: File,
    pub(super) consul_datacenters: Option<Field<Vec<String>>>,
}

/// All that a `cluster.toml` says, resolved.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ExtendedConfig {
    pub released: Config,
    /// The settings in `released` carry it too.
    pub(super) consul_datacenters: Vec<String>,
    /// The settings in `released` carry this too.
    pub(super) partitioner: AnyPartitioner,
    /// The settings that the file names, of those that a restore would otherwise take from its backup.
    pub chosen: Vec<&'static str>,
}

impl Deref for ExtendedFile {
    type Target = File;

    fn deref(&self) -> &File {
        &self.released
    }
}

impl DerefMut for ExtendedFile {
    fn deref_mut(&mut self) -> &mut File {
        &mut self.released
    }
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
