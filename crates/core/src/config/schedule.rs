//! The schedule of backups. It is an option of the map, so every node has it, and it survives the loss of all
//! coordinators. It is no row of the table, because its destination must be tried before it changes.

use std::{collections::BTreeMap, num::NonZeroU64, ops::RangeInclusive};

use quoring_api::{
    bodies::backups::BackupSchedule,
    command::Timestamp,
    format::ClusterVersion,
    units::{format_duration_ms, parse_duration_ms},
};
use serde::{Deserialize, Serialize};

/// The name of the option, and of the schedule among the settings in a backup.
pub(super) const SCHEDULE_OPTION: &str = "backup_schedule";

/// The name of the option that has what the layout of [`Schedule`] lacks. It needs cluster version 13.
pub(super) const EXTRAS_OPTION: &str = "backup_extras";

const DAY_MS: u64 = 86_400_000;

/// The range of `every` and of `keep`.
const SCHEDULE_TIMES_MS: RangeInclusive<u64> = 1_000..=3_650 * DAY_MS;

/// The longest `every` that allows any `keep`, for trying a schedule out.
const TRIAL_INTERVAL_MS: u64 = 60_000;

/// A schedule with a shorter `every` is continuous.
const CONTINUOUS_BELOW_MS: u64 = 60_000;

/// The ordinary backups of a continuous schedule within `keep`: two chains. They are at most an hour apart.
const ORDINARY_BACKUPS_KEPT: u64 = 48;
const MAX_ORDINARY_INTERVAL_MS: u64 = 3_600_000;

/// What an operator asks of the scheduled backups. [`BackupSchedule`] describes the fields.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct BackupPolicy {
    pub to: String,
    pub every_ms: u64,
    pub keep_ms: u64,
    pub key_file: Option<String>,
    pub bytes_per_second: Option<NonZeroU64>,
    /// The released layout lacks this field, so whatever stores or sends a policy must carry it separately.
    #[serde(skip)]
    #[doc(hidden)]
    pub never_prunes: bool,
}

/// What a cluster keeps about its schedule even while that is off. It is not for programs.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ScheduleMemory {
    /// The policy that was turned off, unless the cluster has a schedule.
    pub ended: Option<BackupPolicy>,
    /// When the operator has last confirmed each kind of finding, by its name.
    pub confirmed: BTreeMap<String, Timestamp>,
}

/// The value of [`EXTRAS_OPTION`].
#[derive(Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Extras {
    /// The field of the present policy, or else of the ended one.
    pub(super) never_prunes: bool,
    pub(super) memory: ScheduleMemory,
}

/// A policy as the cluster keeps it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Schedule {
    pub policy: BackupPolicy,
    /// When it was last set. It is `None` in a restored cluster, where it is paused until it is set again.
    pub since: Option<Timestamp>,
}

/// Why a field of a schedule cannot take a value.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{key}: {why}")]
pub struct InvalidSchedule {
    pub(super) key: &'static str,
    pub(super) why: String,
}

impl Schedule {
    pub fn new(policy: BackupPolicy, since: Option<Timestamp>) -> Self {
        Self { policy, since }
    }
}

impl BackupPolicy {
    /// Checks all that can be checked without reaching the destination.
    pub fn parse(written: &BackupSchedule) -> Result<Self, InvalidSchedule> {
        let time = |key, text: &str| match parse_duration_ms(text) {
            Ok(ms) if SCHEDULE_TIMES_MS.contains(&ms) => Ok(ms),
            Ok(ms) => {
                let [min, max, is] = [*SCHEDULE_TIMES_MS.start(), *SCHEDULE_TIMES_MS.end(), ms].map(in_units);
                Err(InvalidSchedule { key, why: format!("must be {min} to {max}, is {is}") })
            }
            Err(error) => Err(InvalidSchedule { key, why: error.to_string() }),
        };
        let is_place = match written.to.split_once("://") {
            // `s3:bucket`, `nas:/export` and `~/backups` are not meant as local directories of these names.
            None => {
                !written.to.is_empty()
                    && !written.to.split('/').take(1).any(|first| first.contains([':', '~']))
            }
            Some(("file", path)) => path.trim_start_matches("localhost").starts_with('/'),
            // A URL with a password must not reach the map, which observers may read.
            Some(("s3", rest)) => {
                rest.split('/').next().is_some_and(|it| !it.is_empty() && !it.contains([':', '@']))
            }
            Some(_) => false,
        };
        if !is_place {
            return Err(InvalidSchedule {
                key: "to",
                why: "must be a directory or s3://bucket/prefix; write ./ before a name with ':' or '~'"
                    .into(),
            });
        }
        let (every_ms, keep_ms) = (time("every", &written.every)?, time("keep", &written.keep)?);
        // `keep = "3m"`, meant as months, would delete the history at once.
        if keep_ms < every_ms && every_ms > TRIAL_INTERVAL_MS {
            let [every, keep] = [every_ms, keep_ms].map(in_units);
            let why = format!("must be at least the interval ({every}), is {keep}; m means minutes");
            return Err(InvalidSchedule { key: "keep", why });
        }
        Ok(Self {
            to: written.to.clone(),
            every_ms,
            keep_ms,
            key_file: written.key_file.clone(),
            bytes_per_second: written.bytes_per_second,
            never_prunes: written.prune == Some(false),
        })
    }

    /// Returns the policy that a backup's settings record.
    #[doc(hidden)]
    pub fn in_backup(settings: &super::SettingsDocument) -> Option<Self> {
        Self::parse(&BackupSchedule::deserialize(settings.get(SCHEDULE_OPTION)?).ok()?).ok()
    }

    /// Returns the policy of the full and incremental backups alone.
    #[doc(hidden)]
    pub fn ordinary(&self, version: ClusterVersion) -> Self {
        let mut ordinary = self.clone();
        if self.every_ms < CONTINUOUS_BELOW_MS && version >= ClusterVersion::CONTINUOUS_BACKUPS {
            ordinary.every_ms =
                (self.keep_ms / ORDINARY_BACKUPS_KEPT).clamp(self.every_ms, MAX_ORDINARY_INTERVAL_MS);
        }
        ordinary
    }

    /// Returns whether the schedule writes deltas between its ordinary backups.
    #[doc(hidden)]
    pub fn is_continuous(&self, version: ClusterVersion) -> bool {
        self.ordinary(version).every_ms > self.every_ms
    }

    /// Returns the policy as a user writes it.
    pub fn document(&self) -> BackupSchedule {
        let mut written = BackupSchedule::new(&self.to);
        (written.every, written.keep) = (in_units(self.every_ms), in_units(self.keep_ms));
        (written.key_file, written.bytes_per_second) = (self.key_file.clone(), self.bytes_per_second);
        written.prune = self.never_prunes.then_some(false);
        written
    }
}

fn in_units(ms: u64) -> String {
    if ms > 0 && ms.is_multiple_of(DAY_MS) { format!("{}d", ms / DAY_MS) } else { format_duration_ms(ms) }
}

#[cfg(test)]
mod tests {
    use quoring_api::format::{ClusterVersion, encode_plain};

    use crate::{
        config::{ClusterSettings, ExtendedConfig},
        fixed_bytes::check,
    };

    fn parse(text: &str) -> Result<ClusterSettings, String> {
        let config = ExtendedConfig::parse_for_node("d/f".as_ref(), &format!("[backup]\n{text}"));
        config.map(|config| config.cluster).map_err(|error| error.to_string())
    }

    #[test]
    fn a_schedule_is_an_option_that_outlasts_patches_and_restores() {
        let own =
            parse("to = 'b'\nevery = '1s'\nkeep = '1m'\nkey_file = 'k'\nbytes_per_second = '5B'").unwrap();
        let text =
            "01 | 0f 'backup_schedule' | 12 | 01 | 03 'd/b' | e807 | e0d403 | 01 03 'd/k' | 01 05 | 00";
        check(&encode_plain(&own.options(), &[]), text);
        assert_eq!(own.options().since(), Some(ClusterVersion::OPTIONS));
        assert_eq!(ClusterSettings::from_stored(&own.fixed_part(), &own.options()), own);
        assert_eq!(own.patched(&own.document()).unwrap(), own);
        assert_eq!(ClusterSettings::default().restored(&own.for_backup(), &[]).unwrap(), own);
    }

    #[test]
    fn a_bad_section_is_refused_by_its_key() {
        for (text, start) in [
            ("every = '1h'", "d/f:1: backup.to: is missing"),
            ("to = 's3://a:secret@b'", "d/f:2: backup.to: must be a directory or s3"),
            ("to = 'b'\nevery = '5ms'", "d/f:3: backup.every: must be 1s to 3650d, is 5ms"),
            ("to = 's3:bucket/x'", "d/f:2: backup.to: must be a directory or s3"),
            ("to = 'b'\nevery = '30d'", "d/f:1: backup.keep: must be at least the interval (30d), is 14d"),
            ("to = 'b'\nkeep = '14'", "d/f:3: backup.keep: '14' is not a valid duration"),
            ("to = 'b'\n[cluster]\nversion = 11", "d/f:1: backup: needs cluster version 12"),
        ] {
            let error = parse(text).unwrap_err();
            assert!(error.starts_with(start), "{error}");
        }
    }
}
