//! Changes what the cluster knows about the names in client certificates.

use quoring_core::{
    config::{ClusterSettings, SettingsDocument, WithOptions, keyspaces::KeyspaceChoice},
    coordinator::command::SettingsChange,
};
use tokio::time::Instant;

use super::{backend::Backend, error::Problem};
use crate::cluster::rpc::settings::{ChangeSettings, GetSettings};

/// Returns the settings after a change, if they are valid.
pub(super) fn changed(
    present: &ClusterSettings,
    change: impl Fn(&mut KeyspaceChoice),
) -> Result<ClusterSettings, Problem> {
    let mut next = present.clone();
    change(&mut next.keyspaces);
    let patch: SettingsDocument =
        [("keyspace_certificates".to_owned(), next.keyspaces.rules.clone().into())].into_iter().collect();
    present.patched(&patch).map_err(|error| Problem::invalid(error.to_string()))?;
    Ok(next)
}

/// Commits a change. If another change of the settings comes first, this one is made again.
pub(super) async fn commit(
    backend: &Backend,
    deadline: Instant,
    change: impl Fn(&mut KeyspaceChoice),
) -> Result<(), Problem> {
    loop {
        let reply = backend.coordinate(WithOptions::bare(GetSettings), deadline).await?;
        let (revision, fixed) = reply.value;
        let present = ClusterSettings::from_stored(&fixed, &reply.options);
        let next = changed(&present, &change)?;
        let call = ChangeSettings(SettingsChange { revision, settings: next.fixed_part(), auth: None });
        let call = WithOptions::new(call, next.options_changed_from(&present));
        if next == present || backend.coordinate(call, deadline).await?.value.is_some() {
            return Ok(());
        }
    }
}
