//! `prepare=true`, with which a split waits until its new shard has a name index.

use std::time::Duration;

use quoring_api::{
    error::Error,
    format::ClusterVersion,
    ids::{GroupId, Position},
};
use tokio::time::{Instant, sleep};

use crate::{
    cluster::rpc::names::PrepareSplit,
    http::{
        error::{Kind, Problem},
        routing::request::Call,
    },
};

/// The longest that one request waits for a preparation.
const MAX_PREPARATION_WAIT: Duration = Duration::from_secs(1);

/// Interval between its checks.
const PREPARATION_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Returns where to split, once the request need not wait any longer.
pub(super) async fn wait(
    call: &Call,
    group: GroupId,
    at: Option<Position>,
) -> Result<Option<Position>, Problem> {
    if !call.params()?.flag("prepare")?
        || call.is_dry_run
        || call.require_version(ClusterVersion::LARGE_SHARDS).is_err()
    {
        return Ok(at);
    }
    let until = Instant::now() + MAX_PREPARATION_WAIT.min(call.timeout / 4);
    loop {
        match call.backend().coordinate(PrepareSplit { group, at }, call.deadline).await {
            Ok((at, None)) => return Ok(Some(at)),
            Ok(_) if Instant::now() < until => sleep(PREPARATION_CHECK_INTERVAL).await,
            Ok((_, Some(entries))) => {
                let detail = format!("shard {group} is preparing its split, and has passed {entries} names");
                return Err(Problem::new(Kind::Preparing, detail));
            }
            // The split itself tells why, and a plan may turn out to be outdated.
            Err(Error::Refused(_) | Error::NotFound(_)) => return Ok(at),
            Err(error) => return Err(error.into()),
        }
    }
}
