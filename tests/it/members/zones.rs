//! What an operator sees of zones: their risks with the remedies, the home, and a zone that is silent.

use serde_json::{Value, json};

use crate::harness::{Cluster, HEAL, Node, Spec, eventually, free_port, quoring};

/// Waits until `/cluster` has a finding of this kind, whose text has these words.
async fn finding(cluster: &Cluster, kind: &str, words: &str) -> Value {
    eventually("the finding appears", HEAL, async || {
        let status = cluster.status().await?;
        let is_it = |it: &&Value| it["kind"] == kind && it.to_string().contains(words);
        status["findings"].as_array().unwrap().iter().find(is_it).cloned().ok_or_else(|| status.to_string())
    })
    .await
}

/// Runs the first command of a finding's remedy.
async fn follow(cluster: &Cluster, finding: &Value) {
    let command = finding["remedy"].as_str().unwrap().split('`').nth(1).unwrap().replace('\'', "");
    run(cluster, command.strip_prefix("quoring ").unwrap()).await;
}

async fn run(cluster: &Cluster, command: &str) -> String {
    let line = format!("{command} --server 127.0.0.1:{}", cluster.worker(3).port);
    quoring(cluster.dir.path(), &line.split(' ').collect::<Vec<_>>()).await.exits(0).stdout
}

#[tokio::test]
async fn the_remedies_make_a_cluster_survive_each_zone_and_a_silent_zone_is_named() {
    let settings = "ping_interval = \"200ms\"\ninactive_after = \"1500ms\"\nreplace_after = \"1m\"\n\
                    home_zones = [\"eats\"]";
    let mut cluster =
        Cluster::unstarted("zone-findings", Spec { workers: 4, settings, ..Spec::default() }).await;
    for (node, zone) in cluster.nodes.iter_mut().zip(["east", "east", "west", "far", "east", "east", "west"])
    {
        node.add_args(&["--zone", zone]);
    }
    cluster.restart_all().await;
    follow(&cluster, &finding(&cluster, "home-unknown", "did you mean 'east'").await).await;

    finding(&cluster, "zone-at-risk", "start a coordinator with --join --zone far").await;
    let newcomer = Node::joining(cluster.dir.path(), free_port()).in_zone("far");
    newcomer.start();
    eventually("the newcomer listens", HEAL, async || {
        newcomer.http().get("/healthz").attempt().await.map_err(|failure| format!("{failure:?}"))
    })
    .await;
    run(&cluster, &format!("coordinators add 127.0.0.1:{}", newcomer.port)).await;
    follow(&cluster, &finding(&cluster, "zone-at-risk", "`quoring coordinators remove").await).await;
    eventually("the cluster survives each loss", HEAL, async || {
        let shown = run(&cluster, "status").await;
        let is_safe = shown.matches("the cluster survives").count() == 3 && !shown.contains("warning:");
        if is_safe && shown.contains("\nhome: east\n") { Ok(()) } else { Err(shown) }
    })
    .await;

    // The next leader has never heard from the zone.
    newcomer.kill();
    cluster.worker(0).pause();
    cluster.coordinators().for_each(Node::kill);
    cluster.coordinators().for_each(Node::start);
    let silent = finding(&cluster, "zone-silent", "have 2 copies").await;
    assert_eq!(silent["nodes"].as_array().unwrap().len(), 2, "{silent}");
    let far = json!({
        "name": "far", "workers": 1, "workers_up": 0, "coordinators": 1, "replicas": cluster.spec.shards, "leaders": 0,
        "survives_loss": true, "loss_stops_coordinators": false, "loss_stops_shards": 0,
    });
    eventually("the other zones are needed", HEAL, async || {
        let zones = cluster.status().await?["zones"].take();
        if zones[1] == far && zones[0]["survives_loss"] == false { Ok(()) } else { Err(zones.to_string()) }
    })
    .await;
}
