//! Watchers of one large transaction share its text, and each gets only what it has selected and may see.

use serde_json::json;

use super::tenant::{Tenant, until_status};
use crate::harness::{HEAL, Raw, Spec, Stream, decided, eventually, series};

const ROWS: usize = 16;
const VALUE_BYTES: usize = 250 << 10;
/// The stalled streams, and again the stalled polls. A copy for each would exceed their budgets.
const STALLED: usize = 8;

#[tokio::test]
async fn stalled_watchers_hold_one_text_of_a_large_transaction() {
    // Under `folders`, a transaction arrives in one piece, so all streams stall in the same text.
    let spec =
        Spec { nodes: 1, shards: 1, partitioner: "folders", args: &["--memory=1GiB"], ..Spec::both_roles() };
    let tenant = Tenant::start_as("shared-events", spec).await;
    let node = tenant.cluster.any();
    let token = json!({"name": "viewer", "rights": [{"table": "t", "rows": "r1*", "can": ["read", "list"]}]});
    let token = tenant.root(node.post("/auth/tokens", &token)).await.is(201).json();
    let (root, viewer) = (tenant.secrets[0].as_str(), token["secret"].as_str().unwrap());
    until_status(node.get("/auth/self").bearer(viewer), 200).await;
    let open = async |query: &str, secret: &str| {
        Stream::open(node, &format!("/watch/t{query}"), &[("authorization", &format!("Bearer {secret}"))])
            .await
            .0
    };
    let stall = async |query: &str, accept: &str| {
        let headers = format!("host: localhost\r\nauthorization: Bearer {root}\r\naccept: {accept}");
        let mut client = Raw::connect_slow(node.port).await;
        client.send(format!("GET /watch/t{query} HTTP/1.1\r\n{headers}\r\n\r\n")).await;
        assert_eq!(client.read_status().await, 200);
        client
    };
    let metric = async |name| series(tenant.root(node.get("/metrics")), name).await as usize;

    let mut stalled = Vec::new();
    // These two filters have different feeds and positions, but select the same events.
    for query in ["", "?prefix=r"].iter().cycle().take(STALLED) {
        stalled.push(stall(query, "text/event-stream").await);
    }
    // Quotes double in JSON, so the text does not fit into the buffers of a socket.
    let value = "\"".repeat(VALUE_BYTES);
    let readers = [
        (open("", root).await, Vec::from_iter(0..ROWS), Some(&*value)),
        (open("", viewer).await, Vec::from_iter(10..ROWS), Some(&*value)),
        (open("?column=c3", root).await, vec![3], Some(&*value)),
        (open("?values=false", root).await, Vec::from_iter(0..ROWS), None),
    ];
    let before = format!("?after={}", readers[0].0.position);
    let put = |n| json!({"op": "put", "table": "t", "row": format!("r{n:02}"), "column": format!("c{n}"), "value": value});
    decided(tenant.root(node.post("/txn", &json!({"then": Vec::from_iter((0..ROWS).map(put))}))))
        .await
        .is(200);

    let mut all_events = STALLED * ROWS;
    for (mut stream, rows, value) in readers {
        let events = stream.changes(rows.len()).await;
        let mut seen: Vec<usize> =
            events.iter().map(|event| event.text("row")[1..].parse().unwrap()).collect();
        seen.sort_unstable();
        assert_eq!(seen, rows);
        assert!(events.iter().all(|event| event.data["value"].as_str() == value));
        assert_eq!(events.iter().position(|event| event.id.is_some()), Some(rows.len() - 1));
        all_events += rows.len();
    }
    let text_bytes = 2 * ROWS * VALUE_BYTES;
    eventually("all streams have their events, in one text", HEAL, async || {
        let events = metric("quoring_watch_events_total").await;
        let texts = metric("quoring_watch_memory_bytes").await / text_bytes;
        let streams = metric("quoring_waiting_requests{kind=\"stream\"}").await;
        let counts = (events, texts, streams);
        // A reader that had to wait for memory would have cut the stalled streams off.
        (counts == (all_events, 1, STALLED)).then_some(()).ok_or(format!("{counts:?}"))
    })
    .await;
    for _ in 0..STALLED {
        stalled.push(stall(&before, "application/json").await);
    }
    assert_eq!(metric("quoring_http_answer_memory_bytes").await / text_bytes, 1);
    drop(stalled);
    eventually("the text is released", HEAL, async || match metric("quoring_watch_memory_bytes").await {
        0 => Ok(()),
        held => Err(format!("{held} bytes are held")),
    })
    .await;
}
