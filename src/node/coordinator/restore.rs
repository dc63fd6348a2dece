//! The part of the coordinators' leader in a restore.

use quoring_api::error::Error;
use quoring_core::{
    config::{ClusterSettings, WithOptions},
    coordinator::command::Command,
    coordinator::logged::{AddedCommand, AnyCommand},
    ring::restore::{Restore, Step},
};
use tokio::time::Instant;

use super::{
    group::propose,
    settings::{self, tokens},
    state::Coordinator,
};
use crate::cluster::{
    replica::CoordinatorReplica,
    rpc::restore::{AdoptSettings, AdvanceRestore},
};

/// Takes those settings from a backup that the operator has left open.
pub(super) async fn adopt_settings(
    coordinator: &Coordinator,
    group: &CoordinatorReplica,
    AdoptSettings(json): AdoptSettings,
    deadline: Instant,
) -> Result<(), Error> {
    let invalid = |why: String| Error::Invalid(format!("the settings of the backup: {why}"));
    let offered = serde_json::from_str(&json).map_err(|why| invalid(why.to_string()))?;
    group.read_barrier(deadline).await?;
    let WithOptions { value: (revision, fixed), options, .. } =
        coordinator.with_options(|map| (map.settings_revision, map.settings.clone()))?;
    let own = ClusterSettings::from_stored(&fixed, &options);
    let adopted =
        own.restored(&offered, &coordinator.chosen_settings).map_err(|why| invalid(why.to_string()))?;
    let command = AnyCommand::Added(AddedCommand::AdoptSettings(revision, Box::new(adopted.fixed_part())));
    let command = WithOptions::new(command, adopted.options_changed_from(&own));
    propose(group, &command, deadline).await?.into_result()?;
    settings::broadcast::publish_map(coordinator, deadline).await.map(drop)
}

/// Commits a step of the restore. Its beginning and its end are then in force at every node that answers.
pub(super) async fn advance(
    coordinator: &Coordinator,
    group: &CoordinatorReplica,
    AdvanceRestore { backup, step }: AdvanceRestore,
    deadline: Instant,
) -> Result<Restore, Error> {
    if matches!(&step, Step::Begin { auth, .. } if auth.enabled) {
        group.read_barrier(deadline).await?;
        tokens::prepare(coordinator, deadline).await?;
    }
    let concerns_all = !matches!(step, Step::Loaded(_));
    propose(group, &Command::Restore { backup, step }, deadline).await?.into_result()?;
    if concerns_all {
        settings::broadcast::publish_map(coordinator, deadline).await?;
    }
    coordinator.with_map(|map| map.restore.unwrap_or_default())
}
