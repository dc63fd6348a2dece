//! Options: the stored form of the cluster's settings that the fixed layout of [`super::Settings`] lacks.
//!
//! **A node has the options of its map's epoch.** The options change only together with the epoch. They
//! follow the map in the same message or record ([`WithOptions`]), so no crash or delay separates the two.
//!
//! **No binary serves with an option that it does not know.** An option enters the coordinators' log only
//! from the cluster version of its row ([`ClusterOptions::since`]). For example, a binary for version 12 can
//! meet an option of version 13 only in a map of version 13. It skips that option, reads the map's version,
//! and stops with the advice to run a newer binary.

use std::{collections::BTreeMap, fmt, marker::PhantomData};

use quoring_api::{
    format::{ClusterVersion, decode_plain, encode_plain},
    ids::NodeId,
};
use serde::{
    Deserialize, Deserializer, Serialize, Serializer,
    de::{Error as _, SeqAccess, Visitor},
};

use super::{
    ClusterSettings, ExtendedConfig,
    keyspaces::UNCONFIRMED_OPTION,
    schedule::{EXTRAS_OPTION, Extras, SCHEDULE_OPTION, Schedule, ScheduleMemory},
    table::{self, AnyPlace, SETTINGS, Setting},
};

/// The byte that announces options after a value.
const OPTIONS_FOLLOW: u8 = 1;

const HOME_OPTION: &str = "home_zones";

/// The option with the zones of the coordinators. It is no setting, so [`ClusterSettings`] lacks it.
const COORDINATOR_ZONES_OPTION: &str = "coordinator_zones";

/// The option of a cluster that is or was a standby. Its value is empty.
const STANDBY_OPTION: &str = "standby";

/// Encoded values by their names: rows of the table, the schedule of backups, unconfirmed keyspaces, and the
/// zones of the coordinators. In a map, a missing name means the default. In a change of the settings, it
/// means no change.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterOptions(BTreeMap<String, Vec<u8>>);

impl ClusterOptions {
    /// Returns the cluster version that has all of these options; `None` if this binary cannot read one.
    pub fn since(&self) -> Option<ClusterVersion> {
        self.0.iter().try_fold(ClusterVersion::FIRST, |needed, (name, bytes)| {
            if name == SCHEDULE_OPTION {
                return decode_plain::<Option<Schedule>>(bytes)
                    .ok()
                    .map(|_| needed.max(ClusterVersion::OPTIONS));
            }
            if name == EXTRAS_OPTION {
                return decode_plain::<Extras>(bytes).ok().map(|_| needed.max(ClusterVersion::BIRTHS));
            }
            if name == UNCONFIRMED_OPTION {
                return decode_plain::<Vec<String>>(bytes).ok().map(|_| needed.max(ClusterVersion::BIRTHS));
            }
            if name == STANDBY_OPTION {
                return Some(needed.max(ClusterVersion::CONTINUOUS_BACKUPS));
            }
            if name == COORDINATOR_ZONES_OPTION {
                let zones = decode_plain::<BTreeMap<NodeId, String>>(bytes);
                return zones.ok().map(|_| needed.max(ClusterVersion::ZONES));
            }
            let place = place_of(Setting::named(name)?)?;
            place.decode(&mut table::defaults(), bytes).then(|| needed.max(place.rules().since))
        })
    }

    pub(crate) fn home_zones(&self) -> Vec<String> {
        self.0.get(HOME_OPTION).and_then(|bytes| decode_plain(bytes).ok()).unwrap_or_default()
    }

    /// Returns whether the options of a change name another home, which may move replicas.
    #[doc(hidden)]
    pub fn changes_home(&self) -> bool {
        self.0.contains_key(HOME_OPTION)
    }

    pub(crate) fn backup_schedule(&self) -> Option<Schedule> {
        let mut schedule = decode_plain::<Option<Schedule>>(self.0.get(SCHEDULE_OPTION)?).ok()??;
        schedule.policy.never_prunes = self.schedule_extras().never_prunes;
        Some(schedule)
    }

    fn schedule_extras(&self) -> Extras {
        self.0.get(EXTRAS_OPTION).and_then(|bytes| decode_plain(bytes).ok()).unwrap_or_default()
    }

    pub(crate) fn schedule_memory(&self) -> ScheduleMemory {
        let Extras { never_prunes, mut memory } = self.schedule_extras();
        memory.ended.iter_mut().for_each(|policy| policy.never_prunes = never_prunes);
        memory
    }

    #[doc(hidden)]
    pub fn coordinator_zones(&self) -> BTreeMap<NodeId, String> {
        self.0.get(COORDINATOR_ZONES_OPTION).and_then(|bytes| decode_plain(bytes).ok()).unwrap_or_default()
    }

    #[doc(hidden)]
    pub fn set_coordinator_zones(&mut self, zones: &BTreeMap<NodeId, String>) {
        self.0.insert(COORDINATOR_ZONES_OPTION.to_owned(), encode_plain(zones, &[]));
    }

    /// Returns whether the cluster's restore is or was that of a standby.
    #[doc(hidden)]
    pub fn has_standby(&self) -> bool {
        self.0.contains_key(STANDBY_OPTION)
    }

    pub(crate) fn set_standby(&mut self) {
        self.0.insert(STANDBY_OPTION.to_owned(), Vec::new());
    }

    /// Takes over the options of a change, and returns whether any was different.
    pub(crate) fn update(&mut self, changes: &Self) -> bool {
        let differs = changes.0.iter().any(|(name, bytes)| self.0.get(name) != Some(bytes));
        self.0.extend(changes.0.clone());
        differs
    }

    /// Sets the fields of the options that this binary can read.
    pub(super) fn decode_into(&self, config: &mut ExtendedConfig) {
        config.cluster.backup_schedule = self.backup_schedule();
        config.cluster.schedule_memory = self.schedule_memory();
        let unconfirmed = self.0.get(UNCONFIRMED_OPTION).and_then(|bytes| decode_plain(bytes).ok());
        config.cluster.keyspaces.unconfirmed = unconfirmed.unwrap_or_default();
        for (name, bytes) in &self.0 {
            if let Some(place) = Setting::named(name).and_then(place_of) {
                place.decode(config, bytes);
            }
        }
    }
}

/// Returns the field of a setting that is stored as an option.
pub(super) fn place_of(setting: &Setting) -> Option<&dyn AnyPlace> {
    setting.unit.place().filter(|place| place.rules().since >= ClusterVersion::OPTIONS)
}

impl ClusterSettings {
    /// Returns the options of a new cluster with these settings.
    pub fn options(&self) -> ClusterOptions {
        self.options_changed_from(&Self::default())
    }

    /// Returns the options in which these settings differ from earlier ones.
    pub fn options_changed_from(&self, before: &Self) -> ClusterOptions {
        let (mut own, mut before, mut options) = (self.in_config(), before.in_config(), BTreeMap::new());
        options.extend(SETTINGS.iter().filter_map(|setting| {
            let place = place_of(setting)?;
            let bytes = place.encode(&mut own);
            (bytes != place.encode(&mut before)).then(|| (setting.name().to_owned(), bytes))
        }));
        if self.backup_schedule != before.cluster.backup_schedule {
            options.insert(SCHEDULE_OPTION.to_owned(), encode_plain(&self.backup_schedule, &[]));
        }
        if self.schedule_extras() != before.cluster.schedule_extras() {
            options.insert(EXTRAS_OPTION.to_owned(), encode_plain(&self.schedule_extras(), &[]));
        }
        if self.keyspaces.unconfirmed != before.cluster.keyspaces.unconfirmed {
            options.insert(UNCONFIRMED_OPTION.to_owned(), encode_plain(&self.keyspaces.unconfirmed, &[]));
        }
        ClusterOptions(options)
    }

    fn schedule_extras(&self) -> Extras {
        let policy =
            self.backup_schedule.as_ref().map(|it| &it.policy).or(self.schedule_memory.ended.as_ref());
        Extras {
            never_prunes: policy.is_some_and(|it| it.never_prunes),
            memory: self.schedule_memory.clone(),
        }
    }
}

/// A value that has a map or settings, followed by their options. Only postcard can carry it, and it must be
/// the last part of its message or record.
///
/// Without options, it has the bytes of the value alone. A cluster below [`ClusterVersion::OPTIONS`] has no
/// options, so it sends and stores only bytes that the earlier binaries read.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct WithOptions<T> {
    pub value: T,
    pub options: ClusterOptions,
}

impl<T> WithOptions<T> {
    pub fn new(value: T, options: ClusterOptions) -> Self {
        Self { value, options }
    }

    /// Returns a value without options, such as a request whose reply has some.
    pub fn bare(value: T) -> Self {
        Self::new(value, ClusterOptions::default())
    }

    /// Converts the value, and keeps the options.
    pub fn map<U>(self, convert: impl FnOnce(T) -> U) -> WithOptions<U> {
        WithOptions::new(convert(self.value), self.options)
    }
}

impl<T> WithOptions<Option<T>> {
    /// Returns the value with its options, if there is a value.
    pub fn transpose(self) -> Option<WithOptions<T>> {
        Some(WithOptions::new(self.value?, self.options))
    }
}

impl<T: Serialize> Serialize for WithOptions<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self.options.0.is_empty() {
            true => self.value.serialize(serializer),
            false => (&self.value, OPTIONS_FOLLOW, &self.options).serialize(serializer),
        }
    }
}

impl<'de, T: Deserialize<'de>> Deserialize<'de> for WithOptions<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_tuple(3, Parts(PhantomData))
    }
}

struct Parts<T>(PhantomData<T>);

impl<'de, T: Deserialize<'de>> Visitor<'de> for Parts<T> {
    type Value = WithOptions<T>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a value, and any options")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut parts: A) -> Result<Self::Value, A::Error> {
        let malformed = || A::Error::custom("not a value with options");
        let value = parts.next_element()?.ok_or_else(malformed)?;
        // Reading one byte fails only at the end of the input, so this ignores no damage.
        match parts.next_element::<u8>().ok().flatten() {
            None => Ok(WithOptions::bare(value)),
            Some(OPTIONS_FOLLOW) => Ok(WithOptions::new(value, parts.next_element()?.ok_or_else(malformed)?)),
            Some(_) => Err(malformed()),
        }
    }
}

#[cfg(test)]
impl ClusterOptions {
    pub(crate) fn sample(name: &str, bytes: &[u8]) -> Self {
        Self([(name.to_owned(), bytes.to_vec())].into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{config::Settings, fixed_bytes::check};

    #[test]
    fn options_follow_their_value_and_none_take_no_bytes() {
        let some = WithOptions::new(7_u8, ClusterOptions::sample("n", &[5]));
        for (value, text) in [(WithOptions::bare(7), "07"), (some, "07 | 01 | 01 | 01 'n' 01 05")] {
            let bytes = encode_plain(&value, &[]);
            check(&bytes, text);
            assert_eq!(decode_plain(&bytes), Ok(value));
            assert!((2..bytes.len()).all(|end| decode_plain::<WithOptions<u8>>(&bytes[..end]).is_err()));
        }
        assert!(decode_plain::<WithOptions<u8>>(&[7, 2]).is_err());
    }

    #[test]
    fn an_option_has_fixed_bytes_and_needs_its_version() {
        let parse = |text: &str| ExtendedConfig::parse_for_node("f".as_ref(), &format!("[cluster]\n{text}"));
        let settings = parse("token_cache_ttl = '1m'").unwrap().cluster;
        check(&encode_plain(&settings.options(), &[]), "01 | 0f 'token_cache_ttl' | 03 e0d403");
        assert_eq!(settings.options().since(), Some(ClusterVersion::OPTIONS));
        let error = parse("version = 11\ntoken_cache_ttl = '1m'").unwrap_err().to_string();
        assert_eq!(error, "f:3: cluster.token_cache_ttl: needs cluster version 12, and the version is 11");
        let older = parse("version = 11").unwrap().cluster;
        assert_eq!(older.restored(&settings.document(), &[]).unwrap().options(), ClusterOptions::default());
    }

    #[test]
    fn an_unreadable_option_has_no_version_and_changes_no_field() {
        let truncated = SETTINGS.iter().map(|setting| ClusterOptions::sample(setting.name(), &[]));
        for options in
            truncated.chain(["later", "replication"].map(|name| ClusterOptions::sample(name, &[5])))
        {
            assert_eq!(options.since(), None);
            assert_eq!(
                ClusterSettings::from_stored(&Settings::default(), &options),
                ClusterSettings::default()
            );
        }
    }
}
