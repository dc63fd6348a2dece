//! Commits the empty entries by which an idle shard proves that its leases and sessions could be renewed.
//! [`prelude`](crate::cluster::replica::prelude) has the rule.

use std::time::Duration;

use quoring_api::format::ClusterVersion;
use quoring_core::shard::{leases, revision, view::Fatal};
use tokio::time::Instant;

use super::state::Worker;
use crate::{
    cluster::replica::{ShardReplica, prelude::Chore},
    runtime::tasks::spawn_blocking,
};

/// Time limit for an empty entry. It bounds the number of those that wait for a stalled shard.
const TICK_TIMEOUT: Duration = Duration::from_secs(2);

/// Begins what is due in the shards that are led here. Call it several times a second.
pub(super) fn keep(worker: &Worker, groups: &[ShardReplica]) {
    let Ok(map) = worker.node.router.require_data() else { return };
    if map.settings.version < ClusterVersion::REVISED_RULES {
        return;
    }
    // No renewal reaches the source of a merge while it is frozen, nor its target before the map has it.
    let is_open = |group: &&ShardReplica| {
        group.leads_with_whole_state() && group.holds().frozen().is_none() && map.shard(group.id()).is_some()
    };
    for group in groups.iter().filter(is_open) {
        if let Some(chore) = group.leader_term().and_then(|term| group.holds().prelude.next_chore(term)) {
            worker.tasks.spawn("keep the time of leases", carry_out(group.clone(), chore));
        }
    }
}

async fn carry_out(group: ShardReplica, chore: Chore) {
    match chore {
        Chore::Tick => {
            if let Err(error) = group.commit_time(Instant::now() + TICK_TIMEOUT).await {
                tracing::debug!(group = %group.id(), %error, "commit the time for leases");
            }
        }
        Chore::Search(began) => {
            let own = group.clone();
            let found = spawn_blocking(move || needs_entries(&own)).await;
            group.holds().prelude.end_search(began, !matches!(found, Ok(Ok(false))));
        }
    }
}

fn needs_entries(group: &ShardReplica) -> Result<bool, Fatal> {
    let (view, shard) = (group.view().map_err(|error| Fatal(error.to_string()))?, group.any_shard());
    // A read names the lease of a cell only once an entry has switched the shard to the revised rules.
    Ok(leases::has_timers(&view, shard)?
        || (!revision::is_on(&view, shard)? && leases::has_any(&view, shard)?))
}
