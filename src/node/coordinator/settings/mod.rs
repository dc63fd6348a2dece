//! Changes that every node must know before the leader answers: settings, tokens and the cluster version.

pub(super) mod broadcast;
pub(super) mod tokens;
pub(super) mod version;

use quoring_api::error::Error;
use quoring_core::{
    auth::Change,
    config::{ClusterOptions, WithOptions},
    coordinator::{
        command::{Command, SettingsChange},
        settings::pending,
    },
};
use tokio::time::Instant;

use super::{
    group::{observed, propose},
    state::{Coordinator, not_bootstrapped},
};
use crate::cluster::{replica::CoordinatorReplica, rpc::settings::SettingsChanged};

/// Commits settings. Returns `None` if another change came first.
pub(super) async fn change(
    coordinator: &Coordinator,
    group: &CoordinatorReplica,
    change: SettingsChange,
    options: ClusterOptions,
    deadline: Instant,
) -> Result<Option<SettingsChanged>, Error> {
    group.read_barrier(deadline).await?;
    if let Some((_, Change::Enable { .. })) = change.auth {
        tokens::prepare(coordinator, deadline).await?;
    }
    if coordinator.with_map(|map| change.settings.ping_interval_ms < map.settings.ping_interval_ms)? {
        // A pause between heartbeats that was normal so far may be longer than the new `replace_after`.
        coordinator.observations.lock().failures.restart_timeouts();
    }
    let revision = change.revision;
    let command = WithOptions::new(Command::ChangeSettings(change.into()), options);
    if let Err(refused) = propose(group, &command, deadline).await?.into_result() {
        let is_outdated = coordinator.with_map(|map| map.settings_revision != revision)?;
        return if is_outdated { Ok(None) } else { Err(refused) };
    }
    let unreached = broadcast::publish_map(coordinator, deadline).await?;
    let state = coordinator.shared.state();
    let map = state.map().ok_or_else(not_bootstrapped)?;
    let pending = pending(map, &observed(coordinator, &state, map, group, Instant::now()));
    Ok(Some(SettingsChanged { pending, unreached }))
}
