//! The progress of the shards' name indexes, for `GET /cluster`.

use std::time::Duration;

use quoring_api::{bodies::status::ShardIndex, format::ClusterVersion};
use quoring_core::shard::names::Progress;
use tokio::time::Instant;

use crate::{cluster::rpc::names::GetIndexes, http::routing::request::Call};

/// Time for the coordinators to answer. The status is also of use without the indexes.
const INDEXES_TIMEOUT: Duration = Duration::from_millis(500);

/// Returns the progress of the shards for which it is known.
pub(super) async fn progress(call: &Call) -> Vec<ShardIndex> {
    if call.require_version(ClusterVersion::TRANSACTIONS).is_err() {
        return Vec::new();
    }
    let deadline =
        call.deadline.min(Instant::now() + INDEXES_TIMEOUT + 3 * call.backend().clock().distance());
    let shards = call.backend().coordinate(GetIndexes, deadline).await.unwrap_or_else(|error| {
        tracing::debug!(%error, "get the progress of the name indexes");
        Vec::new()
    });
    let shown = |(shard, Progress { state, cells_done })| ShardIndex { shard, state, cells_done };
    shards.into_iter().map(shown).collect()
}
