//! The load of shards: the present one for `/cluster`, and its history.

use std::time::Duration;

use quoring_api::{
    bodies::{
        cluster::{Load, Series},
        status::Cluster,
    },
    error::Error,
    time::rfc3339,
};
use quoring_core::coordinator::load::{LOAD_INTERVAL_MS, MAX_LOAD_SAMPLES, Sample, ShardLoad, rounded};
use tokio::time::Instant;

use crate::{
    cluster::rpc::load::GetLoad,
    http::{
        error::Problem,
        routing::{
            request::Call,
            response::{self, Response},
        },
    },
};

/// Maximum number of shards in `GET /cluster/load`, of about 2 KiB each.
const MAX_LOADS_SHOWN: u32 = 1_000;

/// Longest time for which `GET /cluster` waits for the load.
const LOAD_TIMEOUT: Duration = Duration::from_secs(1);

/// `GET /cluster/load`.
pub(crate) async fn get(call: Call) -> Result<Response, Problem> {
    let shards = call.params()?.limit()?.unwrap_or(MAX_LOADS_SHOWN).min(MAX_LOADS_SHOWN) as usize;
    let request = GetLoad { shards, samples: MAX_LOAD_SAMPLES };
    let load = call.backend().coordinate(request, call.deadline).await.map_err(|error| match error {
        Error::Invalid(_) => Error::Unavailable("the coordinators' leader keeps no load; upgrade it".into()),
        error => error,
    })?;
    let shards = load.shards.iter().map(series).collect();
    response::json(&Load { at: load.at.map(rfc3339), interval_ms: LOAD_INTERVAL_MS, shards })
}

fn series(ShardLoad { id, samples, .. }: &ShardLoad) -> Series {
    let rates =
        |rate: fn(Sample) -> f32| samples.iter().map(|sample| sample.map(rate).map(rounded)).collect();
    Series {
        id: *id,
        reads_per_second: rates(|sample| sample.reads),
        writes_per_second: rates(|sample| sample.writes),
        written_bytes_per_second: rates(|sample| sample.written_bytes),
        lag: samples.iter().map(|sample| sample.map(|sample| sample.lag)).collect(),
    }
}

/// Adds the present load to the status, which is also of use without it.
pub(super) async fn add_to(cluster: &mut Cluster, call: &Call) {
    let deadline = call.deadline.min(Instant::now() + LOAD_TIMEOUT + call.backend().clock().distance());
    match call.backend().coordinate(GetLoad { shards: cluster.shards.len(), samples: 1 }, deadline).await {
        Ok(load) => load.add_to(cluster),
        Err(error) => tracing::debug!(%error, "get the load of the shards"),
    }
}
