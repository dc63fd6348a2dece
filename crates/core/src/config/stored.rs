//! The stored form of [`ClusterSettings`]: the fixed layout of [`Settings`], and [`ClusterOptions`].
//!
//! Releases have put three settings into other fields of that layout. Only this file knows where:
//!
//! - `auto_shards` is the highest bit of `split_size_bytes`, which no valid size has.
//! - Under the partitioner `folders`, the field says `xxh3`, and the first item of `allowed_origins` is
//!   `partitioner=folders`.
//! - Any `consul_datacenters` but the default are its last item, such as `consul_datacenters=dc1,eu`.
//!
//! No origin has the form of these items, so no user can write one. Each of the three is written only from
//! the cluster version that introduced it, so a binary that would misread it never acts on it.

use quoring_api::{format::ClusterVersion, partitioner::AnyPartitioner};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{ClusterOptions, ClusterSettings, Partitioner, Settings, datacenters::DEFAULT_DATACENTER};

const FOLDERS_ITEM: &str = "partitioner=folders";
const DATACENTERS_ITEM_START: &str = "consul_datacenters=";
const AUTO_SHARDS_BIT: u64 = 1 << 63;

const _: () = assert!(Settings::MAX_SPLIT_SIZE_BYTES < AUTO_SHARDS_BIT);

/// Builds one of the two structs from the fields that mean the same in both, and from further fields.
macro_rules! convert {
    ($from:ident => $type:ident { $($further:tt)* }) => {
        $type {
            name: $from.name.clone(),
            replication: $from.replication,
            shards: $from.shards,
            auto_shards: $from.auto_shards,
            ping_interval_ms: $from.ping_interval_ms,
            inactive_after_ms: $from.inactive_after_ms,
            replace_after_ms: $from.replace_after_ms,
            request_timeout_ms: $from.request_timeout_ms,
            max_value_bytes: $from.max_value_bytes,
            split_size_bytes: $from.split_size_bytes,
            idle_timeout_ms: $from.idle_timeout_ms,
            allowed_hosts: $from.allowed_hosts.clone(),
            auth: $from.auth,
            metrics_auth: $from.metrics_auth,
            verify_interval_ms: $from.verify_interval_ms,
            version: $from.version,
            $($further)*
        }
    };
}

impl ClusterSettings {
    /// Reads the settings from both parts of their stored form.
    pub fn from_stored(fixed: &Settings, options: &ClusterOptions) -> Self {
        let is_origin = |item: &&String| *item != FOLDERS_ITEM && !item.starts_with(DATACENTERS_ITEM_START);
        let settings = convert!(fixed => Self {
            partitioner: fixed.decode_partitioner(),
            allowed_origins: fixed.allowed_origins.iter().filter(is_origin).cloned().collect(),
            consul_datacenters: fixed.decode_datacenters().map(str::to_owned).collect(),
            ..Self::default()
        });
        let mut config = settings.in_config();
        options.decode_into(&mut config);
        config.cluster
    }

    /// Returns the part of the stored form that is not in [`Self::options`].
    pub fn fixed_part(&self) -> Settings {
        let folders = (self.partitioner == AnyPartitioner::Folders).then(|| FOLDERS_ITEM.to_owned());
        let datacenters = (self.consul_datacenters != [DEFAULT_DATACENTER])
            .then(|| [DATACENTERS_ITEM_START, &self.consul_datacenters.join(",")].concat());
        convert!(self => Settings {
            partitioner: self.partitioner.stand_in(),
            allowed_origins: folders.into_iter().chain(self.allowed_origins.clone()).chain(datacenters).collect(),
        })
    }
}

impl Settings {
    pub(crate) fn decode_partitioner(&self) -> AnyPartitioner {
        match self.allowed_origins.first() {
            Some(item) if item == FOLDERS_ITEM => AnyPartitioner::Folders,
            _ => self.partitioner.into(),
        }
    }

    pub(super) fn decode_datacenters(&self) -> impl Iterator<Item = &str> {
        let names = self.allowed_origins.iter().find_map(|item| item.strip_prefix(DATACENTERS_ITEM_START));
        names.unwrap_or(DEFAULT_DATACENTER).split_terminator(',')
    }
}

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
    use quoring_api::format::{decode_plain, encode_plain};
    use serde_json::json;

    use super::*;
    use crate::{
        config::{
            Error, ExtendedConfig,
            table::{self, SETTINGS as ROWS},
        },
        fixed_bytes::{check, check_message},
        ring::map::sample::{self, SETTINGS},
    };

    fn parse_settings(text: &str) -> Result<ClusterSettings, Error> {
        ExtendedConfig::parse_for_node("".as_ref(), text).map(|config| config.cluster)
    }

    #[test]
    fn every_setting_of_the_cluster_is_stored() {
        for setting in ROWS.iter().filter(|setting| setting.is_in_document()) {
            let (place, mut config) = (setting.unit.place().unwrap(), table::defaults());
            // Each type of field has a value among these that is not its default.
            for bytes in [&[0][..], &[1], &[1, 1, b'a']] {
                place.decode(&mut config, bytes);
                let stored =
                    ClusterSettings::from_stored(&config.cluster.fixed_part(), &config.cluster.options());
                assert_eq!(stored, config.cluster, "the row {} needs `since`", setting.key);
            }
        }
    }

    #[test]
    fn folders_outlasts_patches_and_the_encoding_and_needs_its_version() {
        let settings = parse_settings("[cluster]\npartitioner = \"folders\"").unwrap();
        let patched = |patch: serde_json::Value| settings.patched(patch.as_object().unwrap());
        let after =
            patched(json!({ "allowed_origins": ["https://a.example"], "consul_datacenters": ["eu"] }));
        let stored: Settings = decode_plain(&encode_plain(&after.unwrap().fixed_part(), &[])).unwrap();
        assert_eq!(
            stored.allowed_origins,
            ["partitioner=folders", "https://a.example", "consul_datacenters=eu"]
        );
        let after = ClusterSettings::from_stored(&stored, &ClusterOptions::default());
        assert_eq!(after.partitioner, AnyPartitioner::Folders);
        let document = after.document();
        assert_eq!(document["partitioner"], "folders");
        assert_eq!(document["allowed_origins"], json!(["https://a.example"]));
        for other in [json!("xxh3"), json!(null)] {
            let error = patched(json!({ "partitioner": other })).unwrap_err().to_string();
            assert!(error.starts_with("partitioner: cannot change; it stays \"folders\""), "{error}");
        }
        assert!(patched(json!({ "allowed_origins": [FOLDERS_ITEM] })).is_err());
        let error = parse_settings("[cluster]\nversion = 9\npartitioner = \"folders\"").unwrap_err();
        assert_eq!((error.line, &*error.message), (3, "needs cluster version 10, and the version is 9"));
    }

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
