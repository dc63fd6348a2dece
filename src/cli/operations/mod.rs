//! The commands that change workers and shards. Each shows its plan and asks (docs/operations/changes.md).

pub(super) mod obstacles;
pub(super) mod preparation;
pub(super) mod review;

use std::{collections::BTreeSet, time::Duration};

use clap::{Args, Subcommand};
use quoring_api::{
    bodies::status::Cluster,
    ids::{Position, WorkerId},
};
use quoring_client::Client;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use self::{obstacles::Obstacles, review::Review};
use super::{
    data::{Connection, block_on},
    exit::{Failure, print_line},
    hints,
};

/// Poll interval while a worker drains.
pub(super) const DRAIN_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Time without progress of a draining worker after which waiting ends.
pub(super) const DRAIN_STALL_TIMEOUT: Duration = Duration::from_secs(300);

#[derive(Debug, Subcommand)]
pub(super) enum Operations {
    /// Move all replicas off workers, so that they can be removed
    ///
    /// The command shows its plan, and asks for confirmation.
    #[command(
        after_help = "Examples:\n  quoring drain abcde --dry-run\n  quoring drain abcde fghij --yes --wait"
    )]
    Drain {
        /// Wait until the workers hold no replicas
        #[arg(long)]
        wait: bool,
        #[command(flatten)]
        workers: Workers,
    },
    /// Let drained workers hold replicas again
    ///
    /// The command shows its plan, and asks for confirmation.
    #[command(after_help = "Example:\n  quoring undrain abcde")]
    Undrain(Workers),
    /// Remove workers permanently
    ///
    /// Drain the workers first, if they still run. The command shows its plan, and asks for confirmation.
    #[command(after_help = "Example:\n  quoring drain abcde --wait && quoring remove abcde")]
    Remove(Workers),
    /// Split a shard in two
    ///
    /// The command shows its plan, and asks for confirmation. It then waits until the new shard's name index
    /// is prepared, so that lists stay fast.
    #[command(after_help = "Examples:\n  quoring split 3\n  quoring split 1 --at 2000000000000000 --yes")]
    Split {
        /// The shard, as quoring status shows it
        shard: u64,
        /// Where the new shard begins, as 16 hex digits [default: the middle]
        #[arg(long, value_name = "POSITION")]
        at: Option<Position>,
        #[command(flatten)]
        common: Common,
    },
    /// Merge a small shard with the next one on the ring
    ///
    /// The command shows its plan, and asks for confirmation.
    #[command(after_help = "Example:\n  quoring merge 3")]
    Merge {
        /// The first of the two shards, as quoring status shows it
        shard: u64,
        #[command(flatten)]
        common: Common,
    },
    /// Apply several admin actions together, or preview a new zone
    ///
    /// The command shows its plan, and asks for confirmation.
    #[command(after_help = r#"Examples:
  quoring plan '{"undrain": ["abcde"], "drain": ["fghij"], "split": [3]}'
  quoring plan '{"add_zone": {"zone": "d", "workers": 2}}'"#)]
    Plan {
        /// The admin actions, as the JSON body of POST /plan
        #[arg(value_name = "JSON", value_parser = |text: &str| text.parse::<Value>())]
        orders: Value,
        #[command(flatten)]
        common: Common,
    },
}

#[derive(Debug, Args)]
pub(super) struct Workers {
    /// The workers, as quoring status shows them
    #[arg(value_name = "WORKER", required = true)]
    ids: Vec<WorkerId>,
    #[command(flatten)]
    common: Common,
}

#[derive(Debug, Args)]
pub(super) struct Common {
    #[command(flatten)]
    review: Review,
    #[command(flatten)]
    connection: Connection,
}

impl Operations {
    pub(super) fn run(self) -> Result<(), Failure> {
        let (operations, Common { review, connection }) = match &self {
            Operations::Drain { workers, .. } => (json!({ "drain": workers.ids }), &workers.common),
            Operations::Undrain(workers) => (json!({ "undrain": workers.ids }), &workers.common),
            Operations::Remove(workers) => (json!({ "remove": workers.ids }), &workers.common),
            Operations::Split { shard, at, common } => {
                (json!({ "split": [{ "shard": shard, "at": at }] }), common)
            }
            Operations::Merge { shard, common } => (json!({ "merge": [shard] }), common),
            Operations::Plan { orders: operations, common } => (operations.clone(), common),
        };
        if !review.run(connection, &operations)? {
            return Ok(());
        }
        hints::print("applied; to see the progress, run `quoring status`")?;
        if let Operations::Drain { wait: true, workers } = &self {
            for id in &workers.ids {
                block_on(async { until_drained(&connection.client()?, id).await })?;
                print_line(&format!("{id} is drained"))?;
            }
        }
        Ok(())
    }
}

/// Returns the number of shards that have a replica on a worker, or are still moving one off it.
pub(super) fn held_shards(cluster: &Cluster, id: &WorkerId) -> usize {
    let planned = cluster.workers.iter().find(|worker| worker.id == *id).map_or(0, |worker| worker.holds);
    let moving = cluster.moves.iter().filter(|it| it.removing.contains(id)).map(|it| it.shard);
    // The moves omit a shard that has no leader, as while this very worker hands it over.
    let voting = cluster.shards.iter().filter(|shard| {
        !shard.replicas.contains(id) && shard.voters.as_ref().is_some_and(|voters| voters.contains(id))
    });
    planned as usize + BTreeSet::from_iter(moving.chain(voting.map(|shard| shard.id))).len()
}

/// Waits until no shard has a replica on a draining worker.
pub(super) async fn until_drained(client: &Client, id: &WorkerId) -> Result<(), Failure> {
    let (mut least, mut since) = (usize::MAX, Instant::now());
    let mut obstacles = Obstacles::default();
    loop {
        let cluster = client.cluster().await?;
        if !cluster.workers.iter().any(|worker| worker.id == *id) {
            return Err(Failure::NotFound(format!("there is no longer a worker {id}")));
        }
        let holds = held_shards(&cluster, id);
        if holds == 0 {
            return Ok(());
        }
        if holds < least {
            (least, since) = (holds, Instant::now());
            print_line(&format!("{id} still holds {least} shards"))?;
        }
        obstacles.explain(client, since).await;
        if since.elapsed() >= DRAIN_STALL_TIMEOUT {
            let waited = DRAIN_STALL_TIMEOUT.as_secs();
            return Err(Failure::Failed(format!(
                "{id} still holds {least} shards after {waited} s without progress; it keeps draining; to see \
                 what is in the way, run `quoring drain {id} --dry-run`"
            )));
        }
        sleep(DRAIN_POLL_INTERVAL).await;
    }
}
