//! The released functions that know only a part of the settings. They are deprecated, so a call from other
//! code fails the lints.

use std::path::Path;

use quoring_api::partitioner::AnyPartitioner;

use super::{
    ClusterOptions, ClusterSettings, Config, Error, ExtendedConfig, InvalidSetting, Settings,
    SettingsDocument, patch::invalid,
};

fn all(fixed: &Settings) -> ClusterSettings {
    ClusterSettings::from_stored(fixed, &ClusterOptions::default())
}

#[deprecated(since = "0.3.0", note = "use ExtendedConfig")]
impl Config {
    pub fn parse(path: &Path, text: &str) -> Result<Config, Error> {
        ExtendedConfig::parse(path, text).map(|config| config.released)
    }

    pub fn parse_for_node(path: &Path, text: &str) -> Result<Config, Error> {
        ExtendedConfig::parse_for_node(path, text).map(|config| config.released)
    }
}

#[deprecated(since = "0.3.0", note = "use ClusterSettings")]
impl Settings {
    pub fn any_partitioner(&self) -> AnyPartitioner {
        self.decode_partitioner()
    }

    pub fn set_partitioner(&mut self, partitioner: AnyPartitioner) {
        *self = ClusterSettings { partitioner, ..all(self) }.fixed_part();
    }

    pub fn consul_datacenters(&self) -> impl Iterator<Item = &str> {
        self.decode_datacenters()
    }

    pub fn document(&self) -> SettingsDocument {
        all(self).document()
    }

    /// Refuses a patch whose result this type cannot hold.
    pub fn patched(&self, patch: &SettingsDocument) -> Result<Settings, InvalidSetting> {
        let patched = all(self).patched(patch)?;
        let kept = all(&patched.fixed_part()).document();
        match patched.document().iter().find(|(name, value)| kept[*name] != **value) {
            Some((lost, _)) => Err(invalid(lost, "needs ClusterSettings::patched")),
            None => Ok(patched.fixed_part()),
        }
    }

    pub fn restored(&self, backup: &SettingsDocument, chosen: &[&str]) -> Result<Self, InvalidSetting> {
        Ok(all(self).restored(backup, chosen)?.fixed_part())
    }

    pub fn check_successor(&self, next: &Settings) -> Result<(), InvalidSetting> {
        all(self).check_successor(&all(next))
    }

    pub fn has_same_access(&self, other: &Settings) -> bool {
        all(self).has_same_access(&all(other))
    }

    pub fn overridden_by(&self, in_force: &SettingsDocument) -> Vec<String> {
        all(self).overridden_by(in_force)
    }
}
