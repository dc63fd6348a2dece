//! The bounds of a shard's history of changes, and readers that fall behind it.

use std::cell::{Cell, RefCell};

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use serde_json::json;

use crate::harness::{
    Cluster, Event, HEAL, Http, Response, Spec, Stream, by_row, eventually, series, until_waiting,
};

/// The size of a value that events still carry.
const VALUE_BYTES: usize = 250 << 10;

/// A number of such values that exceeds the 32 MiB that a shard keeps.
const VALUES: usize = 150;

const BULK: &str = "/watch/kv?prefix=bulk/";

/// Writes one key again and again, and returns its versions.
async fn rewrite(node: Http, key: &str, times: usize) -> Vec<u64> {
    let (value, mut versions) = (Bytes::from(vec![b'v'; VALUE_BYTES]), Vec::new());
    for _ in 0..times {
        versions.push(node.put(format!("/kv/{key}"), value.clone()).await.is(200).version());
    }
    versions
}

fn versions_of(events: &[Event]) -> Vec<u64> {
    events.iter().map(Event::version).collect()
}

/// Slow watchers of etcd have starved others, and lost events without a word (etcd-io/etcd#17529). The other
/// checks use the half minute for which a node bears with the stalled reader.
#[tokio::test]
async fn a_stalled_reader_delays_nobody_and_lost_history_is_told() {
    let cluster = Cluster::start("watch-bounds", Spec { nodes: 1, shards: 1, ..Spec::both_roles() }).await;
    let node = cluster.any();
    let mut stalled = Stream::from_now(node, BULK).await;
    let start = stalled.position.clone();
    let mut reading = Stream::from_now(node, &format!("{BULK}&values=false")).await;
    let mut versions = rewrite(node, "bulk/key", 24).await;
    let page = node.get(format!("{BULK}&after={start}&wait=10s")).await.is(200).json();
    let paged = page["events"].as_array().unwrap().len();
    assert!((1..versions.len()).contains(&paged), "a page has {paged} events");
    assert_eq!(versions_of(&reading.changes(versions.len()).await), versions);
    while versions.len() < VALUES {
        let more = rewrite(node, "bulk/key", 6).await;
        assert_eq!(versions_of(&reading.changes(more.len()).await), more);
        versions.extend(more);
    }
    drop(reading);

    check_lost(node, &start).await;
    check_other_prefix(node).await;
    check_huge_write(node).await;
    check_progress(node).await;
    check_watched_tables(node).await;

    until_waiting(node.get("/metrics"), "stream", 0).await;
    let mut received = Vec::new();
    while let Some(event) = stalled.next().await.filter(|event| event.name != "reset") {
        received.extend(event.is_change().then(|| event.version()));
    }
    assert!(received.len() < versions.len() && versions.starts_with(&received), "{received:?}");
}

/// A watch that resumed at a compacted revision of etcd silently lacked an event (etcd-io/etcd#19179).
async fn check_lost(node: Http, position: &str) {
    let path = format!("{BULK}&values=false");
    eventually("the position is lost", HEAL, async || {
        let page = node.get(format!("{path}&after={position}")).await;
        if page.status == 200 { Err("it is known".to_owned()) } else { Ok(page) }
    })
    .await
    .problem(410);
    assert_eq!(by_row(&Stream::since(node, &path, position).await), ["reset"]);
    let path = format!("{path}&start=snapshot&after={position}");
    let (mut stream, events) = Stream::open(node, &path, &[]).await;
    assert_eq!(events.iter().map(Event::brief).collect::<Vec<_>>(), ["reset", "put bulk/key value"]);
    node.delete("/kv/bulk/key").await.is(200);
    assert_eq!(by_row(&stream.changes(1).await), ["delete bulk/key value"]);
    assert!(series(node.get("/metrics"), "quoring_watch_resets_total").await >= 2);
}

/// All flat keys are one table, and a bulk write to some of them must not cost the watchers of others.
async fn check_other_prefix(node: Http) {
    let path = "/watch/kv?prefix=quiet/";
    let start = Stream::from_now(node, path).await.position;
    node.put("/kv/quiet/a", "1").await.is(200);
    rewrite(node, "unwatched/key", VALUES).await;
    node.put("/kv/quiet/a", "2").await.is(200);
    assert_eq!(
        by_row(&Stream::since(node, path, &start).await),
        ["put quiet/a value 1", "put quiet/a value 2"]
    );
}

/// A write with more than 8 MiB of events is never delivered in part.
async fn check_huge_write(node: Http) {
    const COLUMNS: usize = 36;
    let path = "/watch/huge?values=false";
    let start = Stream::from_now(node, path).await.position;
    let value = "v".repeat(VALUE_BYTES);
    let columns: Vec<_> = (0..COLUMNS).map(|column| format!("\"{column}\":\"{value}\"")).collect();
    node.call("PATCH", "/data/huge/r").body(format!("{{{}}}", columns.join(","))).await.is(200);
    let events = by_row(&Stream::since(node, path, &start).await);
    assert!(events == ["reset"] || events.len() == COLUMNS, "{events:?}");
}

/// The progress of etcd overtook its events, so a watch that resumed there missed them (etcd-io/etcd#15237).
async fn check_progress(node: Http) {
    let path = "/watch/steady";
    let mut stream = Stream::from_now(node, path).await;
    let (written, has_progress) = (RefCell::new(Vec::new()), Cell::new(false));
    let writer = eventually("a busy stream has progress", HEAL, async || {
        let version = node.put("/data/steady/r/c", "x").await.is(200).version();
        written.borrow_mut().push(version);
        if has_progress.get() { Ok(()) } else { Err("it has none".to_owned()) }
    });
    let reader = async {
        let mut versions = Vec::new();
        loop {
            let event = stream.next().await.unwrap();
            if event.name == "progress" {
                assert_eq!(event.data, json!({}));
                has_progress.set(true);
                return versions;
            }
            versions.push(event.version());
        }
    };
    let ((), mut versions) = tokio::join!(Box::pin(writer), reader);
    versions.extend(versions_of(&Stream::since(node, path, &stream.position).await));
    assert_eq!(versions, written.into_inner());
}

async fn check_watched_tables(node: Http) {
    // The checks before have watched `kv`, `huge` and `steady`.
    const FREE: usize = 1_024 - 3;
    let watch = |table: usize| node.get(format!("/watch/table-{table}")).into_future();
    let answers: Vec<_> = stream::iter(0..FREE).map(watch).buffer_unordered(16).collect().await;
    assert_eq!(answers.iter().find(|answer| answer.status != 200).map(Response::text), None);
    let in_use = Stream::from_now(node, "/watch/table-0").await;
    for (path, status) in [("/watch/another", 200), ("/data/a-third/r/c?wait=1ms", 404)] {
        eventually("an unused table gives way", HEAL, async || {
            let answer = node.get(path).await;
            if answer.status == status { Ok(()) } else { Err(answer.problem(429).to_string()) }
        })
        .await;
    }
    node.get(format!("/watch/table-0?after={}", in_use.position)).await.is(200);
}

#[tokio::test]
async fn a_token_that_watches_all_tables_gives_way_to_another() {
    let tenant = super::tenant::Tenant::start("watched-shares", 1).await;
    let node = tenant.cluster.any();
    let watch = |table: usize| tenant.shop(node.get(format!("/watch/shop-{table}"))).into_future();
    let answers: Vec<_> = stream::iter(0..1_024).map(watch).buffer_unordered(16).collect().await;
    assert_eq!(answers.iter().find(|answer| answer.status != 200).map(Response::text), None);
    let position = tenant.root(node.get("/watch/kv")).await.is(200).json()["position"].take();
    tenant.root(node.get("/data/jobs/r/c?wait=1ms")).await.problem(404);
    // The flood goes on, and costs only its own tables.
    stream::iter(1_024..1_100).map(watch).buffer_unordered(16).count().await;
    tenant.root(node.get(format!("/watch/kv?after={}", position.as_str().unwrap()))).await.is(200);
}
