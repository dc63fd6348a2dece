//! The size of the nodes' files under steady updates and compactions, without any defragmentation.

use std::time::Duration;

use futures_util::future::try_join;
use quoring_etcd::CompactionRequest;
use tokio::time::sleep;

use super::{objects::OBJECT_BYTES, rates::saturate, storage::Storage};
use crate::{
    Error,
    growth::nodes::files,
    watches::{
        cluster::Cluster,
        table::{Figures, Table},
        turn::Plan,
    },
};

const OBJECTS: usize = 1_000;

const COMPACTION_INTERVAL: Duration = Duration::from_secs(1);

/// The size rises and falls, so only the peaks of longer periods show a trend.
const PERIODS: [&str; 6] = ["1st sixth", "2nd sixth", "3rd sixth", "4th sixth", "5th sixth", "6th sixth"];

const MIB: f64 = 1024.0 * 1024.0;

pub(super) fn measure(plan: &Plan, clusters: &[Cluster; 2]) -> Result<Table, Error> {
    let plan = Plan { rounds: 1, warmup: Duration::ZERO, duration: plan.disk_time, ..*plan };
    let sides = plan.on_each(clusters, async |cluster, _| turn(&plan, cluster).await)?;
    Ok(Table { title: format!("peak size of a node's files in {:?} of updates, MiB", plan.duration), sides })
}

async fn turn(plan: &Plan, cluster: &Cluster) -> Result<Figures, Error> {
    let storage = Storage::connect(cluster).await?;
    let objects = storage.fill(OBJECTS).await?;
    // A period that is too short for a sample has no figure.
    let (window, mut peaks) = (plan.window(), PERIODS.map(|name| (name, f64::NAN)));
    let period = || (window.from.elapsed().div_duration_f64(plan.duration) * PERIODS.len() as f64) as usize;
    let compactor = async {
        let mut compacted = 0;
        while let Some((_, peak)) = peaks.get_mut(period()) {
            *peak = peak.max(files(cluster.dir.path()) / cluster.nodes.len() as f64 / MIB);
            let revision = objects.iter().map(|object| object.revision.get()).max().unwrap_or_default();
            sleep(COMPACTION_INTERVAL).await;
            if revision > compacted {
                let request = CompactionRequest { revision, physical: false };
                storage.pick().call::<()>("/etcdserverpb.KV/Compact", request).await?;
                compacted = revision;
            }
        }
        Ok(())
    };
    let updates = saturate(window, cluster, &objects, async |object| storage.update(object).await);
    let (measured, ()) = try_join(updates, compactor).await?;
    storage.list(&objects, OBJECTS).await?;
    let written = measured.per_second * plan.duration.as_secs_f64() * OBJECT_BYTES as f64 / MIB;
    Ok([("values written", written)].into_iter().chain(peaks).collect())
}
