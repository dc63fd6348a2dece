//! The part of the coordinators' leader in a [standby](quoring_core::coordinator::standby).

use quoring_api::{bodies::standby::StandbyStatus, error::Error};
use quoring_core::{
    config::{ClusterSettings, WithOptions},
    coordinator::{
        command::{Command, SettingsChange},
        logged::{AddedCommand, AnyCommand},
        standby::{Facts, Order, Standby, Step},
    },
};
use tokio::time::Instant;

use super::{
    group::propose,
    restore::adopt_settings,
    settings::{broadcast::publish_map, tokens},
    state::Coordinator,
};
use crate::cluster::{replica::CoordinatorReplica, rpc::restore::AdoptSettings};

pub(super) fn state(coordinator: &Coordinator) -> Option<Standby> {
    coordinator.shared.state().standby().cloned()
}

/// Returns the status of a standby that is not open yet, by the state that this coordinator has applied.
pub(in crate::node) fn status(coordinator: &Coordinator) -> Option<StandbyStatus> {
    let state = coordinator.shared.state();
    state.map().filter(|map| map.is_restoring())?;
    Some(state.standby()?.status(false, coordinator.node.host.clock().now()))
}

/// Commits an order. What it has changed of the map is then in force at every node that answers.
pub(super) async fn order(
    coordinator: &Coordinator,
    group: &CoordinatorReplica,
    order: Order,
    deadline: Instant,
) -> Result<Option<Standby>, Error> {
    let epoch = coordinator.with_map(|map| map.epoch)?;
    match &order {
        Order::Begin { settings, .. } => {
            adopt_settings(coordinator, group, AdoptSettings(settings.clone()), deadline).await?
        }
        Order::In(round, Step::Aim { facts: Some(facts), .. }) => {
            group.read_barrier(deadline).await?;
            if let Some(standby) = state(coordinator).filter(|it| it.round == *round && !it.is_promoted) {
                Box::pin(prepare_for(coordinator, group, &standby, facts, deadline)).await?;
            }
        }
        _ => {}
    }
    propose(group, &AnyCommand::Added(AddedCommand::Standby(order)), deadline).await?.into_result()?;
    if coordinator.with_map(|map| map.epoch)? != epoch {
        publish_map(coordinator, deadline).await?;
    }
    Ok(state(coordinator))
}

/// Takes the source's new settings, and checks that every node could require its tokens.
async fn prepare_for(
    coordinator: &Coordinator,
    group: &CoordinatorReplica,
    standby: &Standby,
    facts: &Facts,
    deadline: Instant,
) -> Result<(), Error> {
    if facts.auth.enabled {
        tokens::prepare(coordinator, deadline).await?;
    }
    let WithOptions { value: stored, options, .. } =
        coordinator.with_options(|map| (map.settings_revision, map.settings.clone()))?;
    let own = ClusterSettings::from_stored(&stored.1, &options);
    let offered = serde_json::from_str(&facts.settings).unwrap_or_default();
    match own.following(&standby.source_settings(), &offered, &coordinator.chosen_settings) {
        Ok(next) if next != own => {
            let change = SettingsChange { revision: stored.0, settings: next.fixed_part(), auth: None };
            let command =
                WithOptions::new(Command::ChangeSettings(change.into()), next.options_changed_from(&own));
            propose(group, &command, deadline).await?.into_result()?;
        }
        Ok(_) => {}
        // The data matters more than a setting, which may be from a newer release.
        Err(error) => tracing::warn!(%error, "take the settings of the standby's source"),
    }
    Ok(())
}
