//! Slow clients ask every route for its largest answer.

use std::collections::BTreeSet;

use futures_util::future::join_all;
use serde_json::{Value, json};

use crate::harness::{Cgroup, Cluster, HEAL, Http, Raw, START, Spec, decided, eventually, series};

const MEMORY_CAP_BYTES: u64 = 512 << 20;

/// The operations on data whose answers have a few KiB at most.
const SMALL_ANSWERS: &[&str] = &[
    "PUT /kv/{key}",
    "PATCH /kv/{key}",
    "DELETE /kv/{key}",
    "PUT /data/{table}/{row}/{column}",
    "PATCH /data/{table}/{row}/{column}",
    "DELETE /data/{table}/{row}/{column}",
    "PATCH /data/{table}/{row}",
    "DELETE /data/{table}/{row}",
    "DELETE /data/{table}",
    "DELETE /kv",
    "POST /leases",
    "GET /leases/{id}",
    "PATCH /leases/{id}",
    "DELETE /leases/{id}",
    "GET /locks/{name}",
    "PUT /locks/{name}",
    "DELETE /locks/{name}",
];

/// Returns each other operation on data, with a target, a media type and a body.
fn large_answers(position: &str) -> Vec<(&'static str, String, &'static str, Value)> {
    let (json, get) = ("application/json", |key| json!({ "op": "get", "key": key }));
    let (put, none) = (json!({ "op": "put", "key": "other", "value": "" }), || Value::Null);
    let watch = format!("/watch/events?after={position}");
    vec![
        ("GET /kv/{key}", "/kv/large".into(), json, none()),
        ("GET /kv/{key}", "/kv/large?wait=1m".into(), json, none()),
        ("GET /data/{table}/{row}/{column}", "/data/t/r/c?consistency=stale".into(), json, none()),
        ("GET /data/{table}/{row}", "/data/t/r".into(), json, none()),
        ("GET /data/{table}", "/data/t".into(), json, none()),
        ("GET /data/{table}", "/data/t".into(), "application/x-ndjson", none()),
        ("GET /kv", "/kv?values=true&order=name".into(), json, none()),
        ("POST /batch", "/batch".into(), json, json!([get("large")])),
        ("POST /batch", "/batch".into(), json, json!(vec![get("small"); 150])),
        ("POST /txn", "/txn".into(), json, json!({ "then": [get("large"), put] })),
        ("POST /message", "/message".into(), json, json!({ "type": "GET", "key": "large" })),
        ("GET /watch/{table}", watch.clone(), json, none()),
        ("GET /watch/{table}", watch, "text/event-stream", none()),
        // These have only names, or short texts. They take the way of the lists above.
        ("GET /data", "/data".into(), json, none()),
        ("GET /leases", "/leases".into(), json, none()),
        ("GET /locks", "/locks".into(), json, none()),
    ]
}

async fn operations_on_data(node: Http) -> BTreeSet<String> {
    let (document, mut operations) = (node.get("/openapi.json").await.is(200).json(), BTreeSet::new());
    for (path, methods) in document["paths"].as_object().unwrap() {
        for (method, operation) in methods.as_object().unwrap() {
            let is_data = |tag| !matches!(tag, "cluster" | "backups" | "tokens" | "node");
            if operation["tags"][0].as_str().is_some_and(is_data) && method != "head" {
                operations.insert(format!("{} {path}", method.to_uppercase()));
            }
        }
    }
    operations
}

/// Starts a gateway and a worker. Each learns its memory from its cgroup if it has one, or else from a flag.
async fn start_small(name: &str, cgroups: &[Cgroup]) -> Cluster {
    let settings = "ping_interval = \"500ms\"\nrequest_timeout = \"3m\"";
    let args: &[&str] = if cgroups.is_empty() { &["--memory=512MiB"] } else { &[] };
    let mut cluster = Cluster::unstarted(name, Spec { settings, args, shards: 2, ..Spec::one() }).await;
    for (node, cgroup) in cluster.nodes.iter_mut().zip(cgroups) {
        node.set_command_prefix(cgroup.command_prefix());
    }
    cluster.restart_all().await;
    for node in cluster.each() {
        assert_eq!(series(node.get("/metrics"), "quoring_memory_limit_bytes").await, MEMORY_CAP_BYTES);
    }
    cluster
}

fn check_peaks(cluster: &Cluster, after: &str) {
    for node in &cluster.nodes {
        node.check_alive();
        println!("{after}: the {:?} has had {} MiB", node.role, node.peak_memory() >> 20);
        assert!(node.peak_memory() < MEMORY_CAP_BYTES);
    }
}

async fn until_released(node: Http) {
    eventually("the memory is released", HEAL, async || {
        let metrics = node.get("/metrics").await.text();
        let held = metrics.lines().find(|line| line.starts_with("quoring_http_answer_memory_bytes "));
        if held.is_some_and(|line| line.ends_with(" 0")) { Ok(()) } else { Err(format!("{held:?}")) }
    })
    .await;
}

#[tokio::test]
#[ignore = "has the full size: .ci/test release"]
async fn nodes_survive_every_route_in_cgroups_of_512_mib() {
    let cgroups: Option<Vec<_>> = (0..2).map(|_| Cgroup::with_memory(MEMORY_CAP_BYTES)).collect();
    let Some(cgroups) = cgroups else { return };
    let cluster = start_small("capped", &cgroups).await;
    ask_every_route_slowly(&cluster, 500).await;
    read_a_wide_row_slowly(&cluster, 5, 64).await;
    send_the_largest_requests(&cluster).await;
    list_a_row_of_many_columns(&cluster).await;
}

/// The row has only a few MB on the disk, but each list of it takes over 100 MB.
async fn list_a_row_of_many_columns(cluster: &Cluster) {
    let node = cluster.workers().next().unwrap().http();
    for part in 0..60 {
        let columns = (0..10_000).map(|column| (format!("{part}-{column}"), json!("v")));
        decided(node.patch("/data/many/r", &Value::Object(columns.collect()))).await.is(200);
    }
    for path in ["/data/many", "/data/many?order=name"] {
        until_released(node).await;
        let lists = (0..8).map(async |_| node.get(path).timeout(START).await.status);
        assert_eq!(BTreeSet::from_iter(join_all(lists).await), [200, 429].into(), "{path}");
    }
}

/// Each of these bodies and responses is larger than its whole budget.
async fn send_the_largest_requests(cluster: &Cluster) {
    let value = "v".repeat((8 << 20) - 200);
    let get = json!({ "op": "get", "table": "largest", "row": "r", "column": "0-0" });
    for (part, node) in cluster.each().enumerate() {
        let columns =
            Value::Object((0..4).map(|column| (format!("{part}-{column}"), json!(value))).collect());
        node.patch("/data/largest/r", &columns).timeout(START).await.is(200);
    }
    for node in cluster.each() {
        for call in [node.get("/data/largest/r"), node.post("/batch", &json!(vec![&get; 8]))] {
            until_released(node).await;
            assert!(call.timeout(START).await.is(200).text().len() > 8 * value.len());
        }
        cluster.nodes.iter().for_each(|node| node.check_alive());
    }
}

#[tokio::test]
async fn readers_of_a_wide_row_are_refused_beyond_the_budget() {
    read_a_wide_row_slowly(&start_small("wide-row", &[]).await, 1, 8).await;
}

/// This many readers ask for six times the cap.
#[tokio::test]
#[ignore = "has the full size: .ci/test release"]
async fn slow_readers_of_a_wide_row_exhaust_no_node() {
    read_a_wide_row_slowly(&start_small("widest-row", &[]).await, 5, 64).await;
}

async fn read_a_wide_row_slowly(cluster: &Cluster, parts: usize, readers: usize) {
    let leader = cluster.workers().next().unwrap();
    // Each part of the row has 10 MB, and all of them in its names.
    for part in 0..parts {
        let columns = (0..10_000).map(|column| (format!("{part}-{column}{}", "n".repeat(1_000)), json!("")));
        let columns = Value::Object(columns.collect());
        decided(leader.http().patch("/data/t/r", &columns)).await.is(200);
    }
    let clients = (0..readers).map(async |_| {
        let mut client = Raw::connect_slow(leader.port).await;
        (client.send("GET /data/t/r HTTP/1.1\r\nhost: localhost\r\n\r\n").await.read_status().await, client)
    });
    let statuses: BTreeSet<_> = join_all(clients).await.iter().map(|(status, _)| *status).collect();
    assert_eq!(statuses, [200, 429].into());
    check_peaks(cluster, "a wide row");
}

#[tokio::test]
async fn every_route_releases_the_memory_of_its_slow_clients() {
    ask_every_route_slowly(&start_small("slow-clients", &[]).await, 4).await;
}

#[tokio::test]
#[ignore = "has the full size: .ci/test release"]
async fn slow_clients_exhaust_no_node_on_any_route() {
    ask_every_route_slowly(&start_small("many-slow-clients", &[]).await, 500).await;
}

async fn ask_every_route_slowly(cluster: &Cluster, readers: usize) {
    // The gateway has no data, so every read also takes memory at a leader.
    let gateway = cluster.coordinators().next().unwrap();
    let node = gateway.http();
    let position = decided(node.get("/watch/events")).await.is(200).json()["position"].take();
    // JSON takes six bytes for each of these, so 500 answers would have 1.3 GiB or more.
    for (path, bytes) in [("/kv/large", 480 << 10), ("/data/t/r/c", 480 << 10), ("/kv/small", 4_000)] {
        decided(node.put(path, vec![1; bytes])).await.is(200);
    }
    for row in 0..2 {
        decided(node.put(format!("/data/events/{row}/c"), vec![1; 1 << 18])).await.is(200);
    }

    let large = large_answers(position.as_str().unwrap());
    let known = large.iter().map(|(operation, ..)| operation).chain(SMALL_ANSWERS);
    assert_eq!(operations_on_data(node).await, known.map(|operation| operation.to_string()).collect());
    for (operation, target, accept, body) in large {
        let (method, body) = (operation.split(' ').next().unwrap(), body.to_string().replace("null", ""));
        let request = format!(
            "{method} {target} HTTP/1.1\r\nhost: localhost\r\naccept: {accept}\r\ncontent-length: {}\r\n\r\n{body}",
            body.len()
        );
        let clients = (0..readers).map(async |_| {
            let mut client = Raw::connect_slow(gateway.port).await;
            (client.send(&request).await.read_status().await, client)
        });
        let clients = join_all(clients).await;
        let statuses: BTreeSet<_> = clients.iter().map(|(status, _)| *status).collect();
        assert!(statuses.contains(&200) && statuses.is_subset(&[200, 429].into()), "{target}: {statuses:?}");
        node.get("/kv/small").await.is(200);
        check_peaks(cluster, &target);
        drop(clients);
        until_released(node).await;
    }
}
