//! Changes of the settings. A change only replaces them in the map: nodes read them from there, and the plan
//! brings the shards to a new `replication` by ordinary moves.

pub mod version;

#[doc(hidden)]
pub use quoring_api::bodies::status::Pending;
use quoring_api::command::Timestamp;

use super::{
    command::{Reply, SettingsChange},
    observed::Observed,
    state::{Changed, Refusal, State, bootstrapped, bump_epoch, refuse},
    verification::runs::Outcome,
};
use crate::{
    config::{ClusterOptions, ClusterSettings, Settings},
    ring::map::{ClusterMap, Shard},
};

/// Compares the shards with `replication`.
pub fn pending(map: &ClusterMap, observed: &Observed) -> Pending {
    let wanted = map.settings.replication as usize;
    let copies = map.workers.values().filter(|worker| !worker.draining).count().min(wanted);
    let is_pending = |shard: &&Shard| {
        let report = observed.shards.get(&shard.group);
        shard.replicas.len() != copies
            || report.is_none_or(|report| report.changing || report.voters.len() != copies)
    };
    Pending { shards: map.shards.values().filter(is_pending).count(), workers: wanted - copies }
}

impl State {
    pub(super) fn change_settings(
        &mut self,
        SettingsChange { revision, settings, auth }: &SettingsChange,
        options: &ClusterOptions,
        at: Timestamp,
        changed: &mut Changed,
    ) -> Result<Reply, Refusal> {
        let map = bootstrapped(&mut self.map)?;
        if map.settings_revision != *revision {
            return refuse("the settings have changed meanwhile; read them again");
        }
        if !(1..=Settings::MAX_REPLICATION).contains(&settings.replication) {
            return refuse(format!("replication must be 1 to {}", Settings::MAX_REPLICATION));
        }
        let mut next_options = self.options.clone();
        let changes_options = next_options.update(options);
        ClusterSettings::from_stored(&map.settings, &self.options)
            .check_successor(&ClusterSettings::from_stored(settings, &next_options))
            .or_else(|error| refuse(error.to_string()))?;
        // Fewer replicas might leave only a wrong copy. More would let the leader's clones decide a tie.
        let is_at_stake = |(_, outcome): &(_, Outcome)| match outcome {
            Outcome::Conflict => settings.replication != map.settings.replication,
            Outcome::Damaged => settings.replication < map.settings.replication,
            _ => false,
        };
        if let Some((start, _)) = self.verification.unsettled().find(is_at_stake) {
            return refuse(format!(
                "the replicas of the shard at {start} differ; change replication once quoring verify passes"
            ));
        }
        // The last step that may be refused.
        if let Some((by, change)) = auth {
            self.change_auth(*by, change, at, changed)?;
        }
        let map = bootstrapped(&mut self.map)?;
        let settings =
            Settings { auth: map.settings.auth, version: map.settings.version, ..settings.clone() };
        if map.settings != settings || changes_options {
            self.options = next_options;
            (map.settings, map.settings_revision) = (settings, revision + 1);
            bump_epoch(map, changed);
        }
        let epoch = map.epoch;
        if !map.settings.auto_shards {
            self.forget_manual_changes(changed);
        }
        Ok(Reply::Done { epoch })
    }
}
