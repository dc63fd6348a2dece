//! One id joins a response, its problem, its audit record and its line in the slow log.

use std::fs;

use super::{PARENT, TRACE, counter};
use crate::harness::{Cluster, HEAL, Raw, Spec, decided, eventually};

const ID: &str = "quoring-request-id";

#[tokio::test]
async fn an_id_leads_to_all_records_of_a_request_and_the_slow_log_keeps_secrets() {
    let settings =
        "ping_interval = \"500ms\"\nsecret_file = \"secret\"\naudit = \"audit.log\"\nslow_request = \"1ms\"";
    let cluster =
        Cluster::unstarted("ids", Spec { nodes: 1, shards: 1, settings, ..Spec::both_roles() }).await;
    fs::write(cluster.dir.path().join("secret"), "0123456789abcdef0123456789abcdef\n").unwrap();
    cluster.restart_all().await;
    let (node, log) = (cluster.any(), || fs::read_to_string(&cluster.nodes[0].log).unwrap());

    let (_, text) =
        Raw::connect(node.port).await.send("no http\r\n\r\n").await.read_response().await.unwrap();
    let (_, id) = text.split_once(&format!("\r\n{ID}: ")).unwrap();
    assert!(text.contains(&format!("\"request_id\":\"{}\"", &id[..16])), "{text}");

    let once = node.put("/kv/k", "v").header("if-match", "*").header("idempotency-key", "once");
    let (first, repeat) = (decided(once.clone()).await.is(412), decided(once).await);
    assert_eq!(first.text(), repeat.text());
    assert_ne!(first.header(ID), repeat.header(ID));

    let root = decided(node.call("POST", "/auth/enable")).await.is(200).json();
    let secret = root["secret"].as_str().unwrap();
    let refused = node.get("/kv/k").bearer("HIDDEN").header("prefer", "timing").await;
    assert_eq!(refused.problem(401)["request_id"], refused.header(ID).unwrap());
    assert_eq!(refused.header("server-timing"), None);

    let put = node.put("/data/a%0Ab/HIDDEN/HIDDEN?x=HIDDEN", "HIDDEN".repeat(100_000)).bearer(secret);
    let (put, mut ids) = (put.header("traceparent", format!("00-{TRACE}-{PARENT}-00")), Vec::new());
    let line = eventually("a put is in the slow log and in the audit log", HEAL, async || {
        let response = decided(put.clone()).await.is(200);
        assert_eq!(response.header("server-timing"), None);
        ids.push(response.header(ID).unwrap().to_owned());
        let (log, audit) = (log(), fs::read_to_string(cluster.dir.path().join("audit.log")).unwrap());
        let ends = ids.iter().filter(|id| audit.contains(&format!("\"id\":\"{id}\"")));
        let mut ends = ends.map(|id| format!(" request_id={id} trace_id={TRACE}"));
        ends.find_map(|end| log.lines().find(|line| line.ends_with(&end)))
            .map(str::to_owned)
            .ok_or(log.clone())
    })
    .await;
    for part in ["slow request", "auth=", "audit=", "fsync=", "shard=", "token=\"root\"", r#"table="a\nb""#] {
        assert!(line.contains(part), "{part}: {line}");
    }
    assert!(!log().contains("HIDDEN") && !log().contains(secret));
    assert!(counter(node.get("/metrics").bearer(secret), "quoring_slow_requests_total").await > 0);
}
