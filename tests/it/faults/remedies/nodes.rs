//! Nodes that are dead, silent, cut off, or too few.

use std::fs;

use super::site::Site;
use crate::harness::{
    Cluster, HEAL, Role, Spec, decided, eventually,
    findings::{commands_in, find_in},
    in_network,
};

#[tokio::test]
async fn lost_machines_are_replaced() {
    let mut site = Site::start("remedy-machines", Spec::both_roles()).await;
    site.node(2).kill();
    let commands = site.see_among(1, "a dead machine", 2).await;
    site.join(Role::Both).await;
    site.follow(&commands).await;

    // A node that starts without the coordinators refuses tokens at once.
    site.cluster.kill_all();
    site.node(0).start();
    let commands = site.see_among(1, "a lost majority with tokens", 1).await;
    site.paste_all(&commands[..1]).await;
    site.until_gone("NoCoordinatorLeader").await;
    site.see_among(2, "an unfinished recovery", 1).await;
    site.follow(&commands[1..]).await;

    site.node(1).start();
    site.asked = 1;
    let commands = site.see("an abandoned node", 1).await;
    site.asked = 0;
    site.see("CoordinatorsAtRisk", 0).await;
    let next_step = site.see_among(1, "too few nodes", 0).await;
    site.wipe(1);
    site.join(Role::Both).await;
    site.paste_all(&[commands, next_step].concat()).await;
    site.follow(&site.see_among(1, "too few coordinators", 0).await).await;
    assert_eq!(site.until_passes("get key").await, "kept");
}

#[tokio::test]
#[ignore = "goes through many failures: .ci/test release"]
async fn workers_and_coordinators_are_given_up() {
    let spec = Spec { coordinators: 4, workers: 1, replication: 1, ..Spec::default() };
    let mut site = Site::start("remedy-roles", spec).await;
    site.node(3).kill();
    site.see_among(2, "NodeDown", 3).await;
    // With the cluster's file, the operator needs no token.
    let file = site.cluster.dir.path().join("cluster.toml");
    let tls = "[tls]\ncert = 'tls/node.pem'\nkey = 'tls/node.key'\nca = 'tls/ca.pem'\n";
    fs::write(&file, fs::read_to_string(&file).unwrap() + tls).unwrap();
    let status = site.paste("quoring status --config ../cluster.toml").await.stdout;
    site.follow(&commands_in(find_in(&status, &["is down".into()]).expect(&status))).await;

    site.node(4).kill();
    site.join(Role::Worker).await;
    site.follow(&site.see_among(1, "a lost only copy", 4).await).await;
    for _ in 0..2 {
        site.join(Role::Worker).await;
    }
    site.follow(&site.see_among(1, "too few replicas", 0).await).await;

    site.node(5).kill();
    site.join(Role::Worker).await;
    site.follow(&site.see_among(1, "NodeDown", 5).await).await;
}

#[tokio::test]
#[ignore = "goes through many failures: .ci/test release"]
async fn absent_nodes_are_started_and_brought_back() {
    let mut site =
        Site::unstarted("remedy-absent", Spec { coordinators: 2, shards: 1, ..Spec::default() }).await;
    site.node(0).start();
    site.see_outsider("no bootstrap", 0).await;
    site.restart(1).await;
    site.until_all_gone().await;
    // Only a cluster that has begun can have tokens.
    site.enable_tokens().await;
    site.see("no worker", 0).await;
    for worker in 2..5 {
        site.restart(worker).await;
    }
    site.until_all_gone().await;
    site.until_gone("ShardsAtRisk").await;

    site.node(2).pause();
    site.see("a silent machine", 2).await;
    site.node(3).pause();
    site.see("a silent majority", 3).await;
    site.node(2).resume();
    site.node(3).resume();
    site.until_all_gone().await;

    site.node(2).kill();
    site.see("ShardsUnderReplicated", 2).await;
    site.see("ShardsAtRisk", 2).await;
    let (gateway, token) = (site.node(0).http(), site.token());
    decided(gateway.call("POST", "/cluster/verify").bearer(&token)).await;
    let commands = site.see("a shard that could not be compared", 2).await;
    site.node(3).kill();
    site.see("ShardsUnavailable", 3).await;
    let put = async || gateway.put("/kv/key", "").bearer(&token).await;
    tokio::join!(put(), put(), put());
    site.see("RequestsFailing", 0).await;
    site.node(2).start();
    site.restart(3).await;
    site.paste_all(&commands).await;
    site.skip_an_hour();
    site.until_all_gone().await;

    let commands = eventually("the leader flaps", 2 * HEAL, async || {
        site.restart(2).await;
        site.restart(3).await;
        site.restart(1).await;
        Ok([site.check("NodeRestarting", 2, None).await?, site.check("LeadersFlapping", 0, None).await?]
            .concat())
    })
    .await;
    site.paste_all(&commands).await;
    site.skip_an_hour();
    site.until_gone("LeadersFlapping").await;
    site.agree_on_the_time().await;
    site.until_all_gone().await;
}

#[tokio::test]
#[ignore = "goes through many failures: .ci/test release"]
async fn a_cut_is_repaired() {
    in_network("faults::remedies::nodes::a_cut_is_repaired", async |network| {
        let cluster = Cluster::start_in(&network, "remedy-cut", Spec::three_workers()).await;
        cluster.kill_all();
        let site = Site::of(cluster).await;
        site.open().await;
        network.partition(site.node(0), site.node(1));
        site.paste_all(&site.see("a cut", 1).await).await;
        network.heal();
        site.until_all_gone().await;
    })
    .await;
}
