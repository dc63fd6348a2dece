//! The settings as JSON, with the names and units of `cluster.toml`, and merge patches of them (RFC 7396).

use quoring_api::{format::ClusterVersion, text::typos::suggestion};
use serde_json::Value;

use super::{
    ClusterSettings, Settings, SettingsDocument, options,
    resolve::{self, excerpt},
    table::{Measure, SETTINGS, Scope, Setting},
};

/// Why a setting cannot take a value.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{key}: {why}")]
pub struct InvalidSetting {
    key: String,
    why: String,
    needed_version: Option<ClusterVersion>,
}

impl InvalidSetting {
    /// Returns the cluster version from which the value of an option would be accepted.
    pub fn needed_version(&self) -> Option<ClusterVersion> {
        self.needed_version
    }
}

pub(super) fn invalid(key: &str, why: impl ToString) -> InvalidSetting {
    InvalidSetting { key: excerpt(key), why: why.to_string(), needed_version: None }
}

fn is_fixed(name: &str) -> bool {
    Setting::named(name).is_some_and(|setting| setting.scope == Scope::Fixed)
}

impl ClusterSettings {
    /// Returns the settings as a user writes them, without the version, which has rules of its own.
    pub fn document(&self) -> SettingsDocument {
        let mut config = self.in_config();
        let fields = SETTINGS.iter().filter(|setting| setting.is_in_document());
        fields.map(|setting| (setting.name().to_owned(), setting.value(&mut config))).collect()
    }

    /// Returns the settings after a merge patch, in which `null` stands for the default. The result passes
    /// through the parser of `cluster.toml`, so both have the same rules.
    pub fn patched(&self, patch: &SettingsDocument) -> Result<Self, InvalidSetting> {
        let auto_shards = self.auto_shards && self.version >= ClusterVersion::SCALING;
        let mut document = Self { auto_shards, ..self.clone() }.document();
        if let Some(unknown) = patch.keys().find(|key| !document.contains_key(*key)) {
            let known: Vec<_> = document.keys().map(String::as_str).filter(|key| !is_fixed(key)).collect();
            let nearest = suggestion(unknown, known.iter().copied());
            return Err(invalid(
                unknown,
                format!("not a setting of a running cluster; those are {}{nearest}", known.join(", ")),
            ));
        }
        document.extend(patch.clone());
        let mut text = format!("[cluster]\nversion = {}\n", self.version);
        for (key, value) in document.iter().filter(|(_, value)| !value.is_null()) {
            let value = toml::Value::try_from(value).map_err(|error| invalid(key, error))?;
            text += &format!("{key} = {value}\n");
        }
        let mut patched = resolve::settings(&text)
            .map_err(|error| invalid(error.key.trim_start_matches("cluster."), error.message))?;
        if let Some((setting, why)) = patched.too_new() {
            let needed_version = options::place_of(setting).map(|place| place.rules().since);
            return Err(InvalidSetting { needed_version, ..invalid(setting.name(), why) });
        }
        self.check_successor(&patched)?;
        patched.keyspaces.unconfirmed.clone_from(&self.keyspaces.unconfirmed);
        Ok(Self {
            backup_schedule: self.backup_schedule.clone(),
            schedule_memory: self.schedule_memory.clone(),
            ..patched
        })
    }

    /// Checks that a running cluster can go from these settings to others.
    pub fn check_successor(&self, next: &Self) -> Result<(), InvalidSetting> {
        let (present, next) = (self.document(), next.document());
        present.keys().find(|key| is_fixed(key) && present[*key] != next[*key]).map_or(Ok(()), |key| {
            Err(invalid(key, format!("cannot change; it stays {} for the life of the cluster", present[key])))
        })
    }

    /// Returns whether both settings admit the same callers.
    pub fn has_same_access(&self, other: &Self) -> bool {
        let (mut own, mut other) = (self.in_config(), other.in_config());
        let mut guarded = SETTINGS.iter().filter(|setting| setting.rules().is_root_only);
        guarded.all(|setting| setting.value(&mut own) == setting.value(&mut other))
    }

    /// Returns a sentence for each of these settings that differs from the one in force. A file from before
    /// `auto_shards` has the defaults that came with it, so these do not count as differences.
    pub fn overridden_by(&self, in_force: &SettingsDocument) -> Vec<String> {
        let sentence = |(key, own): (String, Value)| {
            let holds = in_force.get(&key).filter(|holds| **holds != own)?;
            let until = match key.as_str() {
                "auth" => " until quoring auth enable or disable",
                key if is_fixed(key) => "",
                _ => " until quoring settings set",
            };
            Some(format!("cluster.{key} = {own} has no effect: the cluster has {holds}, which stays{until}"))
        };
        let plain = Value::from(Measure::Bytes.format(Settings::PLAIN_SPLIT_SIZE_BYTES));
        let is_new_default = |key: &str| match key {
            "auto_shards" => self.auto_shards,
            "split_size" => {
                self.split_size_bytes == Settings::PHASED_SPLIT_SIZE_BYTES
                    && in_force.get(key) == Some(&plain)
            }
            _ => false,
        };
        self.document().into_iter().filter(|(key, _)| !is_new_default(key)).filter_map(sentence).collect()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::{ClusterSettings as Settings, *};

    #[test]
    fn a_patch_changes_only_what_it_names() {
        let name = "a \"b\" \\ 'c'".to_owned();
        let before = Settings {
            name,
            replication: 1,
            auto_shards: false,
            split_size_bytes: 0,
            version: ClusterVersion::FIRST,
            ..Settings::default()
        };
        assert_eq!(before.patched(&before.document()).as_ref(), Ok(&before));
        let patch =
            json!({ "replication": null, "max_value": "1024B", "shards": 3, "verify_interval": "7d" });
        let after = before.patched(patch.as_object().unwrap()).unwrap();
        assert_eq!(after, Settings { replication: 3, max_value_bytes: 1024, ..before });
    }

    #[test]
    fn a_bad_patch_is_refused_by_its_key() {
        for (patch, start) in [
            (json!({ "replication": 8 }), "replication: must be 1 to 7, is 8"),
            (json!({ "replication": u64::MAX }), "replication: "),
            (json!({ "replication": { "a": 1 } }), "replication: must be an integer"),
            (json!({ "ping_interval": "1h" }), "inactive_after: must be longer than ping_interval"),
            (json!({ "max_value": "1B\"\nauth = true" }), "max_value: "),
            (json!({ "allowed_hosts": [null] }), "allowed_hosts: "),
            (json!({ "shards": 4 }), "shards: cannot change; it stays 3"),
            (json!({ "name": "x" }), "name: cannot change"),
            (json!({ "partitioner": "md5" }), "partitioner: cannot change"),
            (json!({ "version": 1 }), "version: not a setting"),
            (json!({ "cache": null }), "cache: not a setting"),
        ] {
            let error = Settings::default().patched(patch.as_object().unwrap()).unwrap_err();
            assert!(error.to_string().starts_with(start), "{error}");
        }
        let typo = Settings::default().patched(json!({ "max_valeu": 1 }).as_object().unwrap()).unwrap_err();
        assert!(typo.to_string().ends_with("; did you mean 'max_value'?"), "{typo}");
    }

    #[test]
    fn an_existing_cluster_has_no_auto_shards_until_a_patch_names_it() {
        let patched = |settings: &Settings, patch: Value| settings.patched(patch.as_object().unwrap());
        let scaling = |settings: Settings| (settings.auto_shards, settings.split_size_bytes);
        let old = resolve::settings("[cluster]\nversion = 6").unwrap();
        assert_eq!(scaling(old.clone()), (false, 512 << 20));
        assert_eq!(patched(&old, json!({ "auto_shards": null, "split_size": null })).as_ref(), Ok(&old));
        let refused = patched(&old, json!({ "auto_shards": true })).unwrap_err().to_string();
        assert_eq!(refused, "auto_shards: needs cluster version 7, and the version is 6");

        let raised = Settings { version: ClusterVersion::SCALING, ..old };
        assert_eq!(Settings::default().overridden_by(&raised.document()), [""; 0]);
        let after = |patch| scaling(patched(&raised, patch).unwrap());
        assert_eq!(after(json!({ "replication": 1 })), (false, 512 << 20));
        assert_eq!(after(json!({ "auto_shards": true })), (true, 512 << 20));
        assert_eq!(after(json!({ "auto_shards": true, "split_size": null })), (true, 96 << 30));
    }

    #[test]
    fn differences_say_which_setting_holds() {
        let file = Settings { shards: 8, replication: 1, ..Settings::default() };
        let expected = [
            "cluster.replication = 1 has no effect: the cluster has 3, which stays until quoring settings set",
            "cluster.shards = 8 has no effect: the cluster has 3, which stays",
        ];
        assert_eq!(file.overridden_by(&Settings::default().document()), expected);
    }
}
