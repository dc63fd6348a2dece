//! The setting `consul_datacenters`, and its place in [`Settings`].
//!
//! Maps, commands and backups carry [`Settings`], which is released and so gains no field. Any list but the
//! default is therefore one further item of `allowed_origins`, such as `consul_datacenters=dc1,eu`. No origin
//! has that form, so the item admits no page, and no user can write it.

use super::{Settings, partitioner::FOLDERS_ITEM};

/// The most datacenters. Every map carries their names.
pub(super) const MAX_DATACENTERS: usize = 1_000;
/// The longest name of a datacenter, in bytes.
const MAX_DATACENTER_BYTES: usize = 64;
/// The only datacenter unless the setting names others.
pub(super) const DEFAULT_DATACENTER: &str = "dc1";

const ITEM_START: &str = "consul_datacenters=";

/// Returns whether a text may be the name of a datacenter.
pub(super) fn is_datacenter(name: &str) -> bool {
    (1..=MAX_DATACENTER_BYTES).contains(&name.len())
        && name.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'_'))
}

impl Settings {
    /// Returns the Consul datacenters, the default one first.
    pub fn consul_datacenters(&self) -> impl Iterator<Item = &str> {
        let names = self.allowed_origins.iter().find_map(|item| item.strip_prefix(ITEM_START));
        names.unwrap_or(DEFAULT_DATACENTER).split_terminator(',')
    }

    /// Returns the setting `allowed_origins`.
    pub(super) fn origins(&self) -> impl Iterator<Item = &String> {
        self.allowed_origins.iter().filter(|item| !item.starts_with(ITEM_START) && *item != FOLDERS_ITEM)
    }

    /// Adds the datacenters to settings that have the default ones.
    pub(super) fn add_consul_datacenters(&mut self, names: &[String]) {
        if names != [DEFAULT_DATACENTER] {
            self.allowed_origins.push([ITEM_START, &names.join(",")].concat());
        }
    }
}
