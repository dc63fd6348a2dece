//! The table of settings: each key of `[cluster]` with its scope, unit, range and default.
//!
//! The reader of the file, the checks, their errors, the defaults and the JSON of the settings all follow
//! from it. So do the stored form, the version check and the restore of a cluster's setting. A new setting
//! needs a row here, and a field in [`ClusterSettings`] or, if it is a node's, in [`ExtendedConfig`].

use std::{marker::PhantomData, ops::RangeInclusive, path::PathBuf};

use quoring_api::{
    format::{ClusterVersion, SUPPORTED, decode_plain, encode_plain},
    units::{self, InvalidUnit},
};
use serde::{Serialize, de::DeserializeOwned};
use serde_json::{Value, json};

use super::{
    Address, ClusterSettings, Config, ExtendedConfig, Memory, Origin, Partitioner, Settings, TlsMode,
    datacenters::{DEFAULT_DATACENTER, MAX_DATACENTERS, is_datacenter},
    file::Field,
    keyspaces::{MAX_CERTIFICATE_RULES, is_rule},
};

const SECOND: u64 = 1_000;
const HOUR: u64 = 3_600 * SECOND;
const MIB: u64 = 1 << 20;
/// The most items of `home_zones`. That is more zones than a shard has replicas.
const MAX_HOME_ZONES: usize = 16;
const DURATIONS: RangeInclusive<u64> = Settings::MIN_DURATION_MS..=Settings::MAX_DURATION_MS;

/// All keys of `[cluster]`, in the order in which errors list them.
#[rustfmt::skip]
pub static SETTINGS: &[Setting] = &[
    fixed("cluster.name", Unit::Name { max_chars: Settings::MAX_NAME_CHARS, default: "quoring",
        place: at(|to| &mut to.cluster.name) }),
    live("cluster.replication", Unit::Count { max: Settings::MAX_REPLICATION, default: 3,
        place: at(|to| &mut to.cluster.replication) }),
    fixed("cluster.shards", Unit::Count { max: Settings::MAX_SHARDS, default: 3,
        place: at(|to| &mut to.cluster.shards) }),
    // `resolve` turns it off in a cluster that begins at an earlier version.
    live("cluster.auto_shards", Unit::Flag { default: true,
        place: at(|to| &mut to.cluster.auto_shards) }),
    fixed("cluster.partitioner", Unit::Partitioner(
        at(|to| &mut to.settings.partitioner).restored())),
    node("cluster.data_dir", Unit::Directory { default: Config::DEFAULT_DATA_DIR,
        place: at(|to| &mut to.data_dir) }),
    node("cluster.audit", Unit::File(
        at(|to| &mut to.audit))),
    live("cluster.ping_interval", duration(DURATIONS, 5 * SECOND,
        at(|to| &mut to.cluster.ping_interval_ms))),
    live("cluster.inactive_after", duration(DURATIONS, 15 * SECOND,
        at(|to| &mut to.cluster.inactive_after_ms))),
    live("cluster.replace_after", duration(DURATIONS, 60 * SECOND,
        at(|to| &mut to.cluster.replace_after_ms))),
    live("cluster.request_timeout",
        duration(Settings::MIN_DURATION_MS..=Settings::MAX_REQUEST_TIMEOUT_MS, 5 * SECOND,
        at(|to| &mut to.cluster.request_timeout_ms))),
    live("cluster.max_value", size(1..=Settings::MAX_VALUE_BYTES, 8 * MIB,
        at(|to| &mut to.cluster.max_value_bytes).restored())),
    // `resolve` puts in the other default where `auto_shards` is off.
    live("cluster.split_size",
        or_never(size(Settings::MIN_SPLIT_SIZE_BYTES..=Settings::MAX_SPLIT_SIZE_BYTES,
        Settings::PHASED_SPLIT_SIZE_BYTES,
        at(|to| &mut to.cluster.split_size_bytes)))),
    // The default is longer than the 60 s of common load balancers: the side that reuses connections must be
    // the first to close them.
    live("cluster.idle_timeout",
        duration(Settings::MIN_IDLE_TIMEOUT_MS..=Settings::MAX_DURATION_MS, 75 * SECOND,
        at(|to| &mut to.cluster.idle_timeout_ms))),
    live("cluster.allowed_hosts", Unit::List { max: Settings::MAX_ALLOWED,
        is_item: Address::is_host, item: "a host without a port, such as kv.example.com",
        place: at(|to| &mut to.cluster.allowed_hosts).restored().root_only() }),
    live("cluster.allowed_origins", Unit::List { max: Settings::MAX_ALLOWED,
        is_item: |origin| Origin::parse(origin).is_some(),
        item: "an origin as browsers send it, such as https://admin.example.com",
        place: at(|to| &mut to.cluster.allowed_origins).restored().root_only() }),
    node("cluster.cache", size(Memory::CACHE_BYTES, 256 * MIB,
        at(|to| &mut to.memory.cache_bytes))),
    node("cluster.memtables", size(Memory::MEMTABLES_BYTES, 96 * MIB,
        at(|to| &mut to.memory.memtables_bytes))),
    node("cluster.queues", size(Memory::QUEUES_BYTES, 128 * MIB,
        at(|to| &mut to.memory.queues_bytes))),
    node("cluster.disk_reserve", size(Memory::DISK_RESERVE_BYTES, 1024 * MIB,
        at(|to| &mut to.memory.disk_reserve_bytes))),
    node("cluster.secret_file", Unit::SecretFile),
    node("cluster.secret_mode", Unit::SecretMode),
    node("cluster.stop_delay", duration(0..=Config::MAX_STOP_DELAY_MS, 0,
        at(|to| &mut to.stop_delay_ms))),
    node("cluster.slow_request", duration(0..=u64::MAX, 0,
        at(|to| &mut to.slow_request_ms))),
    live("cluster.verify_interval",
        or_never(duration(Settings::MIN_VERIFY_INTERVAL_MS..=Settings::MAX_VERIFY_INTERVAL_MS, 7 * 24 * HOUR,
        at(|to| &mut to.cluster.verify_interval_ms)))),
    Setting { key: "cluster.version", scope: Scope::Bootstrap, unit: Unit::Version },
    live("cluster.auth", Unit::Flag { default: false,
        place: at(|to| &mut to.cluster.auth).root_only() }),
    live("cluster.metrics_auth", Unit::Flag { default: true,
        place: at(|to| &mut to.cluster.metrics_auth).root_only() }),
    live("cluster.consul_datacenters", Unit::List { max: MAX_DATACENTERS, is_item: is_datacenter,
        item: "a name of 1 to 64 lower-case letters, digits, '-' and '_', such as dc1",
        place: at(|to| &mut to.cluster.consul_datacenters).since(ClusterVersion::CONSUL).restored() }),
    // The minimum outlasts a confirmation that times out during an election, and the next one.
    live("cluster.token_cache_ttl", duration(10 * SECOND..=Settings::MAX_DURATION_MS, 25 * SECOND,
        at(|to| &mut to.cluster.token_cache_ttl_ms).since(ClusterVersion::OPTIONS).restored().root_only())),
    live("cluster.keyspace_certificates", Unit::List { max: MAX_CERTIFICATE_RULES, is_item: is_rule,
        item: "a certificate's common name and a keyspace, such as apiserver-1=blue or etcd-node-*=blue",
        place: at(|to| &mut to.cluster.keyspaces.rules)
            .since(ClusterVersion::BIRTHS).restored().root_only() }),
    live("cluster.keyspace_auto_create", Unit::Flag { default: true,
        place: at(|to| &mut to.cluster.keyspaces.creates_on_use)
            .since(ClusterVersion::BIRTHS).restored().root_only() }),
    live("cluster.transfer_bytes_per_second", size(MIB..=16 * 1024 * MIB, 32 * MIB,
        at(|to| &mut to.cluster.transfer_bytes_per_second).since(ClusterVersion::LARGE_SHARDS))),
    // A restore leaves it out, because the new cluster may stand in other zones.
    live("cluster.home_zones", Unit::List { max: MAX_HOME_ZONES, is_item: Config::is_zone,
        item: "a zone of 1 to 64 printable characters, such as east",
        place: at(|to| &mut to.cluster.home_zones).since(ClusterVersion::ZONES) }),
    live("cluster.early_answers", Unit::Flag { default: true,
        place: at(|to| &mut to.cluster.early_answers).since(ClusterVersion::EARLY_ANSWERS).restored() }),
];

/// A row of [`SETTINGS`].
#[derive(Debug)]
pub struct Setting {
    /// The name with its section, as errors show it.
    pub key: &'static str,
    pub scope: Scope,
    pub unit: Unit,
}

/// Who keeps a setting, and when it changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    /// The cluster keeps it for life.
    Fixed,
    /// The cluster keeps it, and a patch of the settings changes it.
    Live,
    /// A new cluster begins with it. It is no field of the settings' JSON, as it has rules of its own.
    Bootstrap,
    /// Each node reads it at every start.
    Node,
}

/// The kind of a setting's value, with its range and its default.
#[derive(Debug)]
pub enum Unit {
    /// A text of 1 to `max_chars` printable characters.
    Name { max_chars: usize, default: &'static str, place: Place<Field<String>, String> },
    /// An integer from 1 to `max`.
    Count { max: u32, default: u32, place: Place<Field<i64>, u32> },
    /// An integer with a unit. If `or_never` is set, zero is valid too and turns the feature off.
    Quantity {
        measure: Measure,
        range: RangeInclusive<u64>,
        or_never: bool,
        default: u64,
        place: Place<Field<String>, u64>,
    },
    /// Up to `max` texts. `item` describes a valid one.
    List {
        max: usize,
        is_item: fn(&str) -> bool,
        item: &'static str,
        place: Place<Field<Vec<String>>, Vec<String>>,
    },
    /// `true` or `false`.
    Flag { default: bool, place: Place<bool, bool> },
    /// One of [`quoring_api::partitioner::AnyPartitioner::NAMES`].
    Partitioner(Place<Field<String>, Partitioner>),
    /// A path, relative to the file.
    Directory { default: &'static str, place: Place<Field<String>, PathBuf> },
    /// A path, relative to the file, and none by default.
    File(Place<Field<String>, Option<PathBuf>>),
    /// A supported cluster version, and the newest by default.
    Version,
    /// The path of [`Config::secret`].
    SecretFile,
    /// The mode of [`Config::secret`], one of [`TlsMode::NAMES`].
    SecretMode,
}

/// What a [`Unit::Quantity`] counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Measure {
    Milliseconds,
    Bytes,
}

/// The field of a setting, and its rules. `W` is the type in the file, and `R` that of the field.
#[derive(Debug)]
pub struct Place<W, R> {
    pub(super) resolved: fn(&mut ExtendedConfig) -> &mut R,
    rules: Rules,
    written: PhantomData<fn() -> W>,
}

/// What a row says by the methods of [`Place`].
#[derive(Debug, Clone, Copy)]
pub(super) struct Rules {
    pub(super) since: ClusterVersion,
    pub(super) is_restored: bool,
    pub(super) is_root_only: bool,
}

const NO_RULES: Rules = Rules { since: ClusterVersion::FIRST, is_restored: false, is_root_only: false };

const fn at<W, R>(resolved: fn(&mut ExtendedConfig) -> &mut R) -> Place<W, R> {
    Place { resolved, rules: NO_RULES, written: PhantomData }
}

impl<W, R> Place<W, R> {
    /// Refuses every value but the default below this cluster version. From [`ClusterVersion::OPTIONS`] on,
    /// it also makes the setting an option, whose name, type and default never change after a release.
    const fn since(mut self, version: ClusterVersion) -> Self {
        self.rules.since = version;
        self
    }

    /// Has a restore take the setting from its backup, because it belongs to the data or its clients. The
    /// other settings describe the machines, which a restore may change.
    const fn restored(mut self) -> Self {
        self.rules.is_restored = true;
        self
    }

    /// Lets only a root token change the setting, because it decides who has access.
    const fn root_only(mut self) -> Self {
        self.rules.is_root_only = true;
        self
    }
}

/// A [`Place`] of any type.
pub(super) trait AnyPlace {
    fn rules(&self) -> Rules;

    fn encode(&self, config: &mut ExtendedConfig) -> Vec<u8>;

    /// Sets the field if the bytes are a value of its type, and returns whether they are.
    fn decode(&self, config: &mut ExtendedConfig, bytes: &[u8]) -> bool;
}

impl<W, R: Serialize + DeserializeOwned> AnyPlace for Place<W, R> {
    fn rules(&self) -> Rules {
        self.rules
    }

    fn encode(&self, config: &mut ExtendedConfig) -> Vec<u8> {
        encode_plain((self.resolved)(config), &[])
    }

    fn decode(&self, config: &mut ExtendedConfig, bytes: &[u8]) -> bool {
        decode_plain(bytes).map(|value| *(self.resolved)(config) = value).is_ok()
    }
}

impl Unit {
    /// Returns the place, if a cluster's setting can have this unit.
    pub(super) fn place(&self) -> Option<&dyn AnyPlace> {
        match self {
            Unit::Name { place, .. } => Some(place),
            Unit::Count { place, .. } => Some(place),
            Unit::Quantity { place, .. } => Some(place),
            Unit::List { place, .. } => Some(place),
            Unit::Flag { place, .. } => Some(place),
            Unit::Partitioner(place) => Some(place),
            Unit::Directory { .. } | Unit::File(_) | Unit::Version | Unit::SecretFile | Unit::SecretMode => {
                None
            }
        }
    }
}

const fn fixed(key: &'static str, unit: Unit) -> Setting {
    Setting { key, scope: Scope::Fixed, unit }
}

const fn live(key: &'static str, unit: Unit) -> Setting {
    Setting { key, scope: Scope::Live, unit }
}

const fn node(key: &'static str, unit: Unit) -> Setting {
    Setting { key, scope: Scope::Node, unit }
}

const fn duration(range: RangeInclusive<u64>, default: u64, place: Place<Field<String>, u64>) -> Unit {
    Unit::Quantity { measure: Measure::Milliseconds, range, or_never: false, default, place }
}

const fn size(range: RangeInclusive<u64>, default: u64, place: Place<Field<String>, u64>) -> Unit {
    Unit::Quantity { measure: Measure::Bytes, range, or_never: false, default, place }
}

const fn or_never(mut unit: Unit) -> Unit {
    if let Unit::Quantity { or_never, .. } = &mut unit {
        *or_never = true;
    }
    unit
}

impl Measure {
    pub fn parse(self, text: &str) -> Result<u64, InvalidUnit> {
        match self {
            Measure::Milliseconds => units::parse_duration_ms(text),
            Measure::Bytes => units::parse_size_bytes(text),
        }
    }

    pub fn format(self, amount: u64) -> String {
        match self {
            Measure::Milliseconds => units::format_duration_ms(amount),
            Measure::Bytes => units::format_size_bytes(amount),
        }
    }
}

impl Setting {
    pub fn named(name: &str) -> Option<&'static Setting> {
        SETTINGS.iter().find(|setting| setting.name() == name)
    }

    /// Returns the name in `[cluster]` and in JSON.
    pub fn name(&self) -> &'static str {
        self.key.trim_start_matches("cluster.")
    }

    /// Returns whether [`ClusterSettings::document`] has this setting.
    pub fn is_in_document(&self) -> bool {
        matches!(self.scope, Scope::Fixed | Scope::Live)
    }

    pub(super) fn rules(&self) -> Rules {
        self.unit.place().map_or(NO_RULES, AnyPlace::rules)
    }

    /// Returns the default as a user writes it; `null` if there is none.
    pub fn default_value(&self) -> Value {
        self.value(&mut defaults())
    }

    /// Returns the value as a user writes it. It changes nothing, but a [`Place`] has no shared access.
    pub(super) fn value(&self, config: &mut ExtendedConfig) -> Value {
        match &self.unit {
            Unit::Name { place, .. } => json!((place.resolved)(config)),
            Unit::Count { place, .. } => json!((place.resolved)(config)),
            Unit::Quantity { measure, place, .. } => measure.format(*(place.resolved)(config)).into(),
            Unit::List { place, .. } => json!((place.resolved)(config)),
            Unit::Flag { place, .. } => json!((place.resolved)(config)),
            Unit::Partitioner(_) => json!(config.cluster.partitioner),
            Unit::Directory { place, .. } => (place.resolved)(config).to_str().into(),
            Unit::File(place) => (place.resolved)(config).as_ref().and_then(|path| path.to_str()).into(),
            Unit::Version => json!(config.cluster.version),
            Unit::SecretFile => config.secret.as_ref().and_then(|secret| secret.file.to_str()).into(),
            Unit::SecretMode => {
                config.secret.as_ref().map_or(TlsMode::default(), |secret| secret.mode).as_str().into()
            }
        }
    }
}

/// Returns the configuration of an empty file in the current directory.
pub(super) fn defaults() -> ExtendedConfig {
    let mut config = blank();
    for setting in SETTINGS {
        match &setting.unit {
            Unit::Name { default, place, .. } => *(place.resolved)(&mut config) = (*default).to_owned(),
            Unit::Count { default, place, .. } => *(place.resolved)(&mut config) = *default,
            Unit::Quantity { default, place, .. } => *(place.resolved)(&mut config) = *default,
            Unit::Flag { default, place } => *(place.resolved)(&mut config) = *default,
            Unit::Directory { default, place } => *(place.resolved)(&mut config) = default.into(),
            Unit::Version => config.cluster.version = SUPPORTED.max,
            Unit::List { .. }
            | Unit::Partitioner(_)
            | Unit::File(_)
            | Unit::SecretFile
            | Unit::SecretMode => {}
        }
    }
    config.settings = config.cluster.fixed_part();
    config
}

/// A new field does not compile until it is named here, beside the table that needs a row for it.
fn blank() -> ExtendedConfig {
    let cluster =
        ClusterSettings { consul_datacenters: vec![DEFAULT_DATACENTER.into()], ..ClusterSettings::blank() };
    let released = Config {
        settings: cluster.fixed_part(),
        data_dir: PathBuf::new(),
        audit: None,
        memory: Memory { cache_bytes: 0, memtables_bytes: 0, queues_bytes: 0, disk_reserve_bytes: 0 },
        tls: None,
        secret: None,
        stop_delay_ms: 0,
        slow_request_ms: 0,
        coordinators: Vec::new(),
        workers: Vec::new(),
        nodes: Vec::new(),
    };
    ExtendedConfig { released, cluster, chosen: Vec::new(), coordinator_zones: Default::default() }
}

impl ClusterSettings {
    /// Returns a configuration in which the rows find these settings.
    pub(super) fn in_config(&self) -> ExtendedConfig {
        ExtendedConfig { cluster: self.clone(), ..blank() }
    }

    /// Returns a setting whose value needs a later cluster version, and a sentence that says so.
    pub(super) fn too_new(&self) -> Option<(&'static Setting, String)> {
        let mut later = SETTINGS.iter().filter(|setting| setting.rules().since > self.version);
        let setting =
            later.find(|setting| setting.value(&mut self.in_config()) != setting.default_value())?;
        Some((setting, self.needs_version(setting.rules().since)))
    }

    pub(super) fn needs_version(&self, needed: ClusterVersion) -> String {
        format!("needs cluster version {needed}, and the version is {}", self.version)
    }
}

impl Default for ClusterSettings {
    fn default() -> Self {
        defaults().cluster
    }
}

impl Default for Settings {
    fn default() -> Self {
        defaults().released.settings
    }
}

impl Default for Memory {
    fn default() -> Self {
        defaults().released.memory
    }
}
