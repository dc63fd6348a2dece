//! `home_zones` on real processes: its dry run, its changes, and the loss of the home.

use serde_json::json;

use crate::harness::{Cluster, HEAL, Load, Spec, decided, eventually};

/// Waits until the leaders of all shards and of the coordinators are in a zone.
async fn until_led_from(cluster: &Cluster, zone: &str) {
    eventually("the zone has every leader", HEAL, async || {
        let status = cluster.status().await?;
        let own = status["zones"].as_array().into_iter().flatten().find(|it| it["name"] == zone);
        let shards = own.map(|it| &it["leaders"]);
        let leads = status["coordinator_zones"][status["coordinators"]["leader"].to_string()] == zone;
        if leads && shards == Some(&json!(cluster.spec.shards)) { Ok(()) } else { Err(status.to_string()) }
    })
    .await;
}

#[tokio::test]
async fn leaders_and_the_majorities_of_two_sites_follow_the_home() {
    let settings =
        "ping_interval = \"200ms\"\ninactive_after = \"1500ms\"\nhome_zones = [\"east\", \"west\"]";
    let spec = Spec { workers: 4, shards: 4, settings, ..Spec::default() };
    let mut cluster = Cluster::unstarted("home", spec).await;
    for (node, zone) in cluster.nodes.iter_mut().zip(["east", "west", "west", "east", "east", "west", "west"])
    {
        node.add_args(&["--zone", zone]);
    }
    cluster.restart_all().await;
    until_led_from(&cluster, "east").await;
    let load = Load::start("home", 3, &[cluster.worker(2).port, cluster.worker(3).port]);
    load.until_more(30).await;

    let west = json!({ "home_zones": ["west"] });
    eventually("the dry run moves one copy of each shard", HEAL, async || {
        let request = cluster.any().patch("/cluster/settings?dry_run=true", &west).header("if-match", "*");
        let plan = decided(request).await.is(200).json();
        if plan["moves_total"] == 4 { Ok(()) } else { Err(plan.to_string()) }
    })
    .await;
    cluster.change_settings(&west).await;
    until_led_from(&cluster, "west").await;
    eventually("the home has every majority", HEAL, async || {
        let status = cluster.status().await?;
        cluster.check_healthy(&status)?;
        if status["zones"][0]["survives_loss"] == true { Ok(()) } else { Err(status.to_string()) }
    })
    .await;

    [0, 3, 4].into_iter().for_each(|east| cluster.nodes[east].kill());
    load.until_more(30).await;
    cluster.restart_all().await;
    load.verify(&cluster).await;
}
