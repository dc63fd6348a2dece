//! The settings that a restore takes from its backup.

use quoring_api::{bodies::backups::BackupSchedule, format::ClusterVersion, partitioner::AnyPartitioner};
use serde::Deserialize as _;

use super::{
    ClusterSettings, InvalidSetting, SettingsDocument,
    keyspaces::UNCONFIRMED_OPTION,
    schedule::{BackupPolicy, SCHEDULE_OPTION, Schedule},
    table::{SETTINGS, Setting},
};

impl ClusterSettings {
    /// Returns the settings that a backup records.
    pub fn for_backup(&self) -> SettingsDocument {
        let mut document = self.document();
        if let Some(schedule) = &self.backup_schedule {
            document.insert(SCHEDULE_OPTION.into(), serde_json::json!(schedule.policy.document()));
        }
        if !self.keyspaces.unconfirmed.is_empty() {
            document.insert(UNCONFIRMED_OPTION.into(), serde_json::json!(self.keyspaces.unconfirmed));
        }
        document
    }

    /// Returns the settings of a new cluster once it has adopted those of a backup. A setting stays as it is
    /// if the operator has `chosen` it in the file, or has changed it from its default. It also stays if the
    /// cluster version lacks it.
    pub fn restored(&self, backup: &SettingsDocument, chosen: &[&str]) -> Result<Self, InvalidSetting> {
        self.following(&SettingsDocument::new(), backup, chosen)
    }

    /// Works as [`Self::restored`], for a standby that has adopted the `earlier` settings of its source.
    /// Those count as the defaults.
    #[doc(hidden)]
    pub fn following(
        &self,
        earlier: &SettingsDocument,
        backup: &SettingsDocument,
        chosen: &[&str],
    ) -> Result<Self, InvalidSetting> {
        let (own, defaults) = (self.document(), Self::default().document());
        let open = SETTINGS
            .iter()
            .filter(|setting| setting.rules().is_restored && setting.rules().since <= self.version)
            .map(Setting::name)
            .filter(|it| !chosen.contains(it) && own[*it] == *earlier.get(*it).unwrap_or(&defaults[*it]));
        let patch: SettingsDocument =
            open.filter_map(|name| Some((name.to_owned(), backup.get(name)?.clone()))).collect();
        let mut settings = self.clone();
        if let Some(Ok(partitioner)) = patch.get("partitioner").map(AnyPartitioner::deserialize) {
            settings.partitioner = partitioner;
        }
        let is_of_source = |own: &Schedule| {
            own.since.is_none() && Some(&own.policy) == BackupPolicy::in_backup(earlier).as_ref()
        };
        if self.backup_schedule.as_ref().is_none_or(is_of_source)
            && self.version >= ClusterVersion::SCHEDULES
            && let Some(Ok(written)) = backup.get(SCHEDULE_OPTION).map(BackupSchedule::deserialize)
            && (written.prune != Some(false) || self.version >= ClusterVersion::BIRTHS)
        {
            // It is paused, because this cluster may be only a copy for a test.
            settings.backup_schedule =
                BackupPolicy::parse(&written).ok().map(|policy| Schedule::new(policy, None));
        }
        if self.version >= ClusterVersion::BIRTHS
            && let Some(Ok(names)) = backup.get(UNCONFIRMED_OPTION).map(Vec::<String>::deserialize)
        {
            settings.keyspaces.unconfirmed.extend(names);
        }
        settings.patched(&patch)
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use serde_json::json;

    use crate::config::ExtendedConfig;

    #[test]
    fn a_restore_confirms_no_keyspace() {
        let new = ExtendedConfig::parse_for_node(Path::new(""), "[cluster]").unwrap().cluster;
        let mut old = new.clone();
        old.keyspaces.unconfirmed.extend(["host-2".to_owned()]);
        let restored = new.restored(&old.for_backup(), &[]).unwrap();
        assert_eq!(restored.keyspaces.unconfirmed, old.keyspaces.unconfirmed);
    }

    #[test]
    fn the_backup_decides_what_the_operator_has_left_open() {
        let backup = json!({"partitioner": "folders", "consul_datacenters": ["prod"], "max_value": "32MiB", "replication": 5});
        let restored = |text: &str| {
            let config =
                ExtendedConfig::parse_for_node(Path::new(""), &format!("[cluster]\n{text}")).unwrap();
            let after =
                config.cluster.restored(backup.as_object().unwrap(), &config.chosen).unwrap().document();
            json!(["partitioner", "consul_datacenters", "max_value", "replication"].map(|name| &after[name]))
        };
        assert_eq!(restored(""), json!(["folders", ["prod"], "32MiB", 3]));
        assert_eq!(
            restored("partitioner = 'xxh3'\nmax_value = '1MiB'"),
            json!(["xxh3", ["prod"], "1MiB", 3])
        );
    }
}
