//! Clients at work while the network between the nodes is cut in places, in one direction or in both. Their
//! observations must match one register per key.

use rand::{RngExt, SeedableRng, rngs::StdRng, seq::IndexedRandom};

use super::under_faults::Running;
use crate::harness::{Cluster, Node, Spec, in_network};

/// The timeout during the cuts: clients that pick an isolated node soon get an answer.
const SHORT_TIMEOUT: &str = "1s";

/// Operations with a known outcome while the network is cut.
const WHILE_CUT: u64 = 150;

/// Cuts per history. Each leaves operations without an answer, which the checker has to place everywhere: on
/// a busy machine, twice as many were too hard for it.
const ROUNDS: usize = 3;

#[tokio::test]
async fn single_paths_cut() {
    in_network("history::under_cuts::single_paths_cut", async |network| {
        let cluster = Cluster::start_in(&network, "history-paths", Spec::default()).await;
        let running = Running::start(&cluster);
        running.until_more().await;
        cluster.shorten_timeout(SHORT_TIMEOUT).await;
        let mut rng = StdRng::seed_from_u64(1);
        let nodes: Vec<&Node> = cluster.nodes.iter().collect();
        for _ in 0..ROUNDS {
            // Cuts some of the thirty directed links, all at once.
            for _ in 0..rng.random_range(2..6) {
                let two: Vec<_> = nodes.sample(&mut rng, 2).collect();
                network.cut(two[0], two[1]);
            }
            running.until(WHILE_CUT).await;
            network.heal();
            cluster.until_healthy().await;
            running.until_more().await;
        }
        cluster.restore_timeout().await;
        running.verify().await;
    })
    .await;
}

#[tokio::test]
async fn workers_cut_off_one_after_the_other() {
    in_network("history::under_cuts::workers_cut_off_one_after_the_other", async |network| {
        let cluster = Cluster::start_in(&network, "history-off", Spec::default()).await;
        let running = Running::start(&cluster);
        running.until_more().await;
        cluster.shorten_timeout(SHORT_TIMEOUT).await;
        for round in 0..ROUNDS {
            let victim = cluster.worker(round % 3);
            for other in cluster.nodes.iter().filter(|node| node.port != victim.port) {
                // Each round cuts in another way.
                match round % 3 {
                    0 => network.partition(victim, other),
                    1 => network.cut(victim, other),
                    _ => network.cut(other, victim),
                }
            }
            running.until(WHILE_CUT).await;
            // The next worker may be cut off before this one has caught up.
            network.heal();
            running.until(WHILE_CUT).await;
        }
        cluster.until_healthy().await;
        running.until_more().await;
        cluster.restore_timeout().await;
        running.verify().await;
    })
    .await;
}
