//! A client stays with its cluster: which addresses get the id, and which may change it.

use serde_json::json;
use tokio::time::Instant;

use super::{
    leases::{MINUTE, until_requests},
    script::*,
    *,
};

fn listing(id: Option<&str>, nodes: &[&Server]) -> Answer {
    let nodes: Vec<_> = nodes.iter().map(|node| json!({ "addr": node.host_port() })).collect();
    ok(json!({ "cluster": id, "nodes": nodes }))
}

fn other_cluster() -> Answer {
    (421, None, json!({ "type": "urn:quoring:problem:other-cluster", "outcome": "none" }).to_string())
}

fn ids(log: &Log) -> Vec<String> {
    log.lock()
        .unwrap()
        .iter()
        .map(|seen| text(seen.headers.get("quoring-cluster")).unwrap_or_default())
        .collect()
}

#[tokio::test]
async fn only_discovered_addresses_get_the_id_and_a_refusal_leads_to_the_next_server() {
    for id in [Some("a"), None] {
        let (other, at_other) = scripted(&[other_cluster()]).await;
        let (given, at_given) = scripted(&[listing(id, &[&other]), ok("OK")]).await;
        let client = builder(&[&given]).straight_to_leaders().build().unwrap().discover().await.unwrap();
        client.set_current(1);
        client.join("h:1").await.unwrap();
        client.put(KEY, Bytes::new()).await.unwrap();
        until_requests(&at_other, 2).await;
        assert_eq!(lines(&at_other)[1], "GET /ring/led");
        let alone = client.at(other, Duration::from_millis(1));
        let error = alone.watch("t", &WatchOptions::all()).next().await.unwrap_err();
        assert!(error.to_string().ends_with("belongs to another cluster"), "{error}");
        assert_eq!(ids(&at_other), [id.unwrap_or_default(); 3]);
        assert_eq!(ids(&at_given).concat(), "");
    }
}

#[tokio::test]
async fn only_a_given_address_changes_the_id() {
    let (old, at_old) = scripted(&[listing(Some("x"), &[])]).await;
    let (given, _) =
        scripted(&[listing(Some("a"), &[&old]), refusal(503, None), listing(Some("b"), &[])]).await;
    let client = patient(&[&given]).discover().await.unwrap().discover().await.unwrap();
    client.get(KEY).await.unwrap();
    assert_eq!(ids(&at_old), ["a", "a"]);
    assert_eq!(client.discover().await.unwrap().servers(), [given]);
}

#[tokio::test]
async fn a_client_learns_the_id_of_a_restored_cluster_after_a_refusal() {
    let (node, log) = scripted(&[other_cluster()]).await;
    let (given, _) = scripted(&[listing(Some("a"), &[&node]), listing(Some("b"), &[&node])]).await;
    let client = patient(&[&given]).discover().await.unwrap();
    skip(Duration::from_secs(1)).await;
    let deadline = Instant::now() + MINUTE / 2;
    while ids(&log).last().is_none_or(|id| id != "b") {
        assert!(Instant::now() < deadline, "the client keeps the old id");
        client.set_current(1);
        client.get(KEY).await.unwrap();
    }
}
