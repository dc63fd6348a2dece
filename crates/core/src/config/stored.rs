//! The encoding of [`Settings`], in the map and in commands (docs/internals/formats.md).
//!
//! The settings are in the middle of every map, and they hold the cluster version. A further field would keep
//! an earlier binary from reading that version, so it would report damage instead of asking for a newer
//! binary. `auto_shards` is therefore the highest bit of `split_size_bytes`, which no valid size has. Below
//! [`ClusterVersion::SCALING`] that bit is never set, so an earlier binary never acts on it.

use quoring_api::format::ClusterVersion;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{Partitioner, Settings};

const AUTO_SHARDS_BIT: u64 = 1 << 63;

const _: () = assert!(Settings::MAX_SPLIT_SIZE_BYTES < AUTO_SHARDS_BIT);

/// The fields in their order.
#[derive(Serialize, Deserialize)]
#[serde(remote = "Settings")]
struct Stored {
    name: String,
    replication: u32,
    shards: u32,
    #[serde(skip)]
    auto_shards: bool,
    partitioner: Partitioner,
    ping_interval_ms: u64,
    inactive_after_ms: u64,
    replace_after_ms: u64,
    request_timeout_ms: u64,
    max_value_bytes: u64,
    split_size_bytes: u64,
    idle_timeout_ms: u64,
    allowed_hosts: Vec<String>,
    allowed_origins: Vec<String>,
    auth: bool,
    metrics_auth: bool,
    verify_interval_ms: u64,
    version: ClusterVersion,
}

impl Serialize for Settings {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut stored = self.clone();
        if self.auto_shards && self.version >= ClusterVersion::SCALING {
            stored.split_size_bytes |= AUTO_SHARDS_BIT;
        }
        Stored::serialize(&stored, serializer)
    }
}

impl<'de> Deserialize<'de> for Settings {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut settings = Stored::deserialize(deserializer)?;
        if settings.version >= ClusterVersion::SCALING {
            settings.auto_shards = settings.split_size_bytes & AUTO_SHARDS_BIT != 0;
            settings.split_size_bytes &= !AUTO_SHARDS_BIT;
        }
        Ok(settings)
    }
}

#[cfg(test)]
mod tests {
    use quoring_api::format::encode_plain;

    use super::*;
    use crate::{
        fixed_bytes::{check, check_message},
        ring::map::sample::{self, SETTINGS},
    };

    #[test]
    fn auto_shards_has_fixed_bytes_and_none_below_its_version() {
        let text = |size| {
            format!("01 'q' | 03 04 01 | 05 06 07 08 09 {size} 0b | 01 01 'h' | 01 01 'o' | 00 01 | 0c 07")
        };
        let off = Settings { version: ClusterVersion::SCALING, ..sample::settings() };
        check_message(&off, &text("0a"));
        check_message(&Settings { auto_shards: true, ..off }, &text("8a 80*8 01"));
        check(&encode_plain(&Settings { auto_shards: true, ..sample::settings() }, &[]), SETTINGS);
    }
}
