//! Early answers between distant processes. `tests/sim/early_answers.rs` has the exact cases.

use std::{fs, time::Duration};

use serde_json::Value;

use super::distance::relay;
use crate::harness::{Cluster, HEAL, Node, Spec, decided, eventually, quoring, series};

const ROUND_TRIP: Duration = Duration::from_millis(60);

const KEY: &str = "ann";

/// Starts three workers that reach each other through relays.
async fn distant_cluster(name: &str, shards: u32) -> Cluster {
    let mut cluster = Cluster::unstarted(name, Spec { shards, ..Spec::three_workers() }).await;
    for node in &mut cluster.nodes[1..] {
        let advertised = relay(node.port, ROUND_TRIP).await;
        node.add_args(&["--advertise", &advertised]);
    }
    cluster.restart_all().await;
    cluster
}

async fn early_answers(node: &Node) -> u64 {
    series(node.http().get("/metrics"), "quoring_early_answers_total").await
}

#[tokio::test]
async fn an_early_answer_has_the_version_that_every_node_reads() {
    let cluster = distant_cluster("early-answers", 1).await;
    // A timed call has an answer of another form.
    for preference in ["handling=strict", "timing"] {
        eventually("a put is answered early", HEAL, async || {
            let (_, followers) = cluster.leader_and_followers(KEY).await;
            let before = early_answers(followers[0]).await;
            let put = followers[0].http().put(format!("/kv/{KEY}"), preference).header("prefer", preference);
            let version = decided(put).await.version();
            for node in cluster.each() {
                let read = decided(node.get(format!("/kv/{KEY}"))).await.says(preference);
                assert_eq!(read.version(), version);
            }
            if early_answers(followers[0]).await > before {
                Ok(())
            } else {
                Err("the leader was first".into())
            }
        })
        .await;
    }
}

#[tokio::test]
#[ignore = "goes through many failures: .ci/test release"]
async fn the_check_passes_under_kills_pauses_and_backups() {
    let cluster = distant_cluster("early-check", 3).await;
    let dir = cluster.dir.path();
    let servers: Vec<_> = cluster.workers().map(|worker| format!("127.0.0.1:{}", worker.port)).collect();
    let servers = format!("--server={}", servers.join(","));
    let backups = dir.join("backups").display().to_string();
    quoring(dir, &["backup", "schedule", &backups, "--every=2s", "--now", &servers]).await.exits(0);
    let words = ["check", "--json", "--duration=40s", &servers];
    let faults = async {
        for worker in cluster.workers() {
            until_answered_early(worker).await;
            worker.pause();
            until_written_without(&cluster, worker).await;
            worker.resume();
            until_answered_early(worker).await;
            worker.kill();
            until_written_without(&cluster, worker).await;
            worker.start();
            cluster.until_healthy().await;
        }
    };
    let (output, ()) = tokio::join!(quoring(dir, &words), faults);
    let report: Value = serde_json::from_str(&output.exits(0).stdout).unwrap();
    assert_eq!(report["verdict"], "linearizable", "{report}");
    assert!(fs::read_dir(backups).unwrap().count() > 0);
}

async fn put_probes(node: &Node) {
    for row in 0..10 {
        decided(node.http().put(format!("/kv/probe-{row}"), "1")).await;
    }
}

async fn until_answered_early(worker: &Node) {
    let before = early_answers(worker).await;
    eventually("a write is answered early", HEAL, async || {
        put_probes(worker).await;
        if early_answers(worker).await > before { Ok(()) } else { Err(format!("still {before}")) }
    })
    .await;
}

/// Waits until the other workers lead the shards.
async fn until_written_without(cluster: &Cluster, absent: &Node) {
    put_probes(cluster.workers().find(|worker| worker.port != absent.port).unwrap()).await;
}
