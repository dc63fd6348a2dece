//! `GET /watch/{table}` on a healthy cluster: events, positions, snapshots and polling.

use std::{cell::Cell, collections::BTreeMap, fs, path::PathBuf};

use serde_json::{Value, json};

use super::transactions::spread;
use crate::harness::{
    Call, Cluster, Event, HEAL, Spec, Stream, all_applied, begin_wait, by_row, eventually, names, put_rows,
    quoring,
};

/// The largest value that an event carries.
const LARGEST: usize = 256 << 10;

#[tokio::test]
async fn events_have_the_members_of_their_cells() {
    let node = Cluster::shared().await.any();
    let cell = "/data/watch-form/r/c";
    let mut stream = Stream::from_now(node, "/watch/watch-form").await;
    let mut next = async || {
        let event = stream.news().await;
        assert!(event.id.is_some(), "the last event before a pause has no id: {event:?}");
        (event.name, event.data)
    };
    let event = |name: &str, version: u64, mut members: Value| {
        members["row"] = "r".into();
        members["column"] = "c".into();
        members["version"] = version.into();
        (name.to_owned(), members)
    };

    let version = node.put(cell, "80").await.is(200).version();
    assert_eq!(next().await, event("put", version, json!({"value": "80"})));
    // None of these changes a value, so the next event is that of the update.
    node.call("PATCH", cell).query("ttl=1h").await.is(200);
    node.put(cell, "refused").header("if-none-match", "*").await.problem(412);
    node.delete("/data/watch-form/r/none").await.problem(404);
    let version = node.call("PATCH", cell).query("op=add").body("1").await.is(200).version();
    let added = next().await;
    assert!(added.1["expires_at"].is_string(), "{added:?}");
    assert_eq!(added, event("put", version, json!({"value": "81", "expires_at": added.1["expires_at"]})));

    let version = node.put(cell, vec![0xff_u8]).header("content-type", "image/png").await.is(200).version();
    assert_eq!(next().await, event("put", version, json!({"base64": "/w==", "content_type": "image/png"})));
    node.put(cell, "x".repeat(LARGEST)).await.is(200);
    assert_eq!(next().await.1["value"].as_str().map(str::len), Some(LARGEST));
    let version = node.put(cell, "x".repeat(LARGEST + 1)).await.is(200).version();
    assert_eq!(next().await, event("put", version, json!({"too_large": true})));

    node.delete(cell).await.is(200);
    let deleted = next().await;
    let own = deleted.1["version"].as_u64().unwrap();
    assert!(own > version, "{deleted:?}");
    assert_eq!(deleted, event("delete", own, json!({})));
}

/// The row that comes and goes is what Consul's blocking queries can miss (hashicorp/consul#4519).
#[tokio::test]
async fn parameters_select_the_cells_and_a_short_life_is_seen() {
    let node = Cluster::shared().await.any();
    let mut watches = Vec::new();
    for (query, expected) in [
        ("prefix=a/", vec!["put a/1 x 1", "delete a/1 x", "put a/10 y 2", "delete a/10 y"]),
        ("row=a/1", vec!["put a/1 x 1", "delete a/1 x"]),
        ("column=y", vec!["put a/10 y 2", "delete a/10 y", "put b y 3"]),
        ("prefix=b&values=false", vec!["put b y"]),
        ("row=b&column=x", vec![]),
    ] {
        let path = format!("/watch/watch-select?{query}");
        let stream = Stream::from_now(node, &path).await;
        watches.push((stream.position.clone(), stream, path, expected));
    }
    for (row, column, value) in [("a/1", "x", "1"), ("a/10", "y", "2"), ("b", "y", "3")] {
        node.put(names("/data", ["watch-select", row, column]), value).await.is(200);
    }
    node.put("/data/watch-selected/b/x", "of another table").await.is(200);
    node.delete("/data/watch-select/a%2F1").await.is(200);
    node.delete("/data/watch-select?prefix=a/").await.is(200);
    for (start, mut stream, path, expected) in watches {
        assert_eq!(by_row(&stream.changes(expected.len()).await), expected, "{path}");
        assert_eq!(by_row(&Stream::since(node, &path, &start).await), expected, "{path}");
    }
}

#[tokio::test]
async fn the_events_of_a_transaction_share_a_mark() {
    let cluster = Cluster::shared().await;
    let (node, keys) = (cluster.any(), spread(cluster, "watch-txn:key").await);
    let path = "/watch/kv?prefix=watch-txn:";
    let mut position = Stream::from_now(node, path).await.position;
    let mut marks = Vec::new();
    for keys in [&keys[..], &keys[..1], &keys[..]] {
        let puts: Vec<_> = keys.iter().map(|key| json!({"op": "put", "key": key, "value": "x"})).collect();
        let fails = json!({"key": "watch-txn/none", "exists": true});
        node.post("/txn", &json!({"if": [fails], "then": puts})).await.problem(412);
        let results = node.post("/txn", &json!({"then": puts})).await.is(200).json();
        // An acknowledged transaction precedes `synced` in every shard, however late its rows are unlocked.
        let (stream, events) = Stream::open(node, path, &[("last-event-id", position.as_str())]).await;
        assert_eq!(events.len(), keys.len(), "{events:?}");
        for event in &events {
            let index = keys.iter().position(|key| key == event.text("row")).unwrap();
            assert_eq!(event.data["version"], results["results"][index]["version"]);
            assert_eq!((event.text("column"), event.text("txn")), ("value", events[0].text("txn")));
        }
        let mark = events[0].text("txn").to_owned();
        assert!(!marks.contains(&mark), "{mark} is in {marks:?}");
        marks.push(mark);
        position = stream.position;
    }
}

/// A `synced` that came before the backlog would be the progress that overtakes its events in etcd
/// (etcd-io/etcd#15237).
#[tokio::test]
async fn every_node_resumes_exactly_after_an_id() {
    let cluster = Cluster::shared().await;
    let (node, path) = (cluster.any(), "/watch/watch-resume");
    let mut stream = Stream::from_now(node, path).await;
    let first = stream.position.clone();
    let mut events = Vec::new();
    for round in 0..3 {
        for row in 0..4 {
            let columns = json!({"a": round.to_string(), "b": round.to_string()});
            node.patch(format!("/data/watch-resume/{row}"), &columns).await.is(200);
        }
        node.delete(format!("/data/watch-resume/{round}")).await.is(200);
        events.extend(stream.changes(10).await);
    }
    let mut nodes = cluster.each().cycle();
    for (index, event) in events.iter().enumerate() {
        let Some(id) = &event.id else { continue };
        let (before, after) = events.split_at(index + 1);
        let same_write =
            |other: &&Event| other.text("row") == event.text("row") && other.version() == event.version();
        assert_eq!(before.iter().filter(same_write).count(), 2, "an id divides a write: {event:?}");
        assert_eq!(by_row(&Stream::since(nodes.next().unwrap(), path, id).await), by_row(after));
    }
    assert_eq!(events.last().unwrap().id.as_ref(), Some(&stream.position));

    let from_first = format!("{path}?after={first}");
    for node in cluster.each() {
        assert_eq!(by_row(&Stream::open(node, &from_first, &[]).await.1), by_row(&events));
    }
    // A browser reconnects to its first URL, and gets neither its backlog nor its snapshot again.
    for url in [from_first, format!("{path}?start=snapshot&values=false")] {
        let repeated = Stream::since(node, &url, &stream.position).await;
        assert!(repeated.is_empty(), "{url}: {repeated:?}");
    }
}

/// The cells that a watcher knows, by row and column.
type Cells = BTreeMap<(String, String), String>;

fn apply(copy: &mut Cells, event: &Event) {
    let cell = (event.text("row").to_owned(), event.text("column").to_owned());
    match event.name.as_str() {
        "put" => copy.insert(cell, event.text("value").to_owned()),
        "delete" => copy.remove(&cell),
        _ => panic!("{event:?}"),
    };
}

#[tokio::test]
async fn a_snapshot_is_whole_and_fresh_while_its_rows_change() {
    const TABLE: &str = "watch-snapshot";
    /// More rows than a page of a list has.
    const STILL: usize = 1_100;
    const HOT: usize = 8;
    let cluster = Cluster::shared().await;
    let node = cluster.any();
    all_applied(put_rows(node, TABLE, (0..STILL).map(|row| format!("still-{row}")))).await;
    // Each round rewrites the hot rows, and replaces the row that has the number of the round before.
    let write = async |round: u64| {
        let value = round.to_string();
        let put = |row: String, column: &str| {
            let mut put = json!({"op": "put", "table": TABLE, "row": row, "column": column});
            put["value"] = value.as_str().into();
            put
        };
        let hot = (0..HOT).flat_map(|row| ["a", "b"].map(|column| put(format!("hot-{row}"), column)));
        all_applied(node.post("/batch", &hot.chain([put(format!("turn-{round}"), "c")]).collect())).await;
        let deleted = node.delete(format!("/data/{TABLE}/turn-{}", round - 1)).await;
        deleted.is(if round == 1 { 404 } else { 200 });
    };
    write(1).await;
    let (round, is_over) = (Cell::new(1_u64), Cell::new(false));
    let writer = async {
        while !is_over.get() {
            write(round.get() + 1).await;
            round.set(round.get() + 1);
        }
    };
    let value = |copy: &Cells, row: usize, column: &str| -> u64 {
        copy[&(format!("hot-{row}"), column.to_owned())].parse().unwrap()
    };
    let turns = |copy: &Cells| -> Vec<u64> {
        copy.keys().filter_map(|(row, _)| row.strip_prefix("turn-")?.parse().ok()).collect()
    };
    let readers = async {
        let mut copies = Vec::new();
        for node in cluster.each().step_by(3) {
            let (floor, mut copy) = (round.get(), Cells::new());
            let (stream, events) = Stream::open(node, &format!("/watch/{TABLE}?start=snapshot"), &[]).await;
            for event in &events {
                assert_eq!(event.id, None, "{event:?}");
                apply(&mut copy, event);
            }
            assert_eq!(copy.keys().filter(|(row, _)| row.starts_with("still-")).count(), STILL);
            for row in 0..HOT {
                assert_eq!(value(&copy, row, "a"), value(&copy, row, "b"), "row {row} is not whole");
                assert!(value(&copy, row, "a") >= floor, "row {row} is older than round {floor}");
            }
            assert!(turns(&copy).iter().all(|turn| *turn >= floor), "{:?} at {floor}", turns(&copy));
            copies.push((stream, copy));
        }
        is_over.set(true);
        copies
    };
    let ((), copies) = tokio::join!(writer, readers);
    let last = round.get();
    for (mut stream, mut copy) in copies {
        let is_behind = |copy: &Cells| {
            turns(copy) != [last]
                || (0..HOT).any(|row| value(copy, row, "a").min(value(copy, row, "b")) < last)
        };
        while is_behind(&copy) {
            let event = stream.news().await;
            if let Some(row) = event.text("row").strip_prefix("hot-") {
                let before = value(&copy, row.parse().unwrap(), event.text("column"));
                assert_eq!(event.text("value"), (before + 1).to_string(), "{event:?}");
            }
            apply(&mut copy, &event);
        }
    }
}

async fn page(call: Call) -> (Vec<Value>, String) {
    let page = call.await.is(200).json();
    (page["events"].as_array().unwrap().clone(), page["position"].as_str().unwrap().to_owned())
}

#[tokio::test]
async fn polling_takes_a_position_and_follows_it() {
    let cluster = Cluster::shared().await;
    let (node, path) = (cluster.any(), "/watch/watch-poll");
    let after = |position: &str| node.get(path).query(&format!("after={position}"));
    node.put("/data/watch-poll/before/c", "x").await.is(200);
    let (events, start) = page(node.get(path)).await;
    assert!(events.is_empty(), "{events:?}");
    let (events, idle) = page(after(&start).query("wait=100ms")).await;
    assert!(events.is_empty(), "{events:?}");

    let waiting = begin_wait(after(&idle));
    let version = node.put("/data/watch-poll/a/c", "1").await.is(200).version();
    let first = waiting.await.unwrap().is(200).json();
    let put = json!({"event": "put", "row": "a", "column": "c", "version": version, "value": "1"});
    assert_eq!(first["events"], json!([put]));

    node.delete("/data/watch-poll/a/c").await.is(200);
    let mut position = first["position"].as_str().unwrap().to_owned();
    let other = cluster.nodes[0].http();
    let events = eventually("a poll without a wait has the delete", HEAL, async || {
        let (events, next) = page(other.get(path).query(&format!("after={position}"))).await;
        position = next;
        if events.is_empty() { Err("no event".to_owned()) } else { Ok(events) }
    })
    .await;
    assert!(events.len() == 1 && events[0]["event"] == "delete" && events[0]["row"] == "a", "{events:?}");
    assert!(page(after(&position)).await.0.is_empty());
    // Streams and pages have the same positions, and using one does not spend it.
    assert_eq!(by_row(&Stream::since(node, path, &start).await), ["put a c 1", "delete a c"]);
}

#[tokio::test]
async fn names_and_values_stay_within_their_line() {
    let node = Cluster::shared().await.any();
    let text = "a\n\nevent: reset\nid: \ndata: {}\r\n\r\n\r\"\\\u{2028}";
    let path = names("/watch", [text]);
    let mut stream = Stream::from_now(node, &path).await;
    node.put(names("/data", [text, text, text]), text).await.is(200);
    let mut events = stream.changes(1).await;
    events.extend(Stream::open(node, &format!("{path}?start=snapshot"), &[]).await.1);
    let expected = format!("put {text} {text} {text}");
    assert_eq!(by_row(&events), [expected.clone(), expected]);
    node.delete(names("/data", [text, text])).await.is(200);
    assert_eq!(by_row(&stream.changes(1).await), [format!("delete {text} {text}")]);
}

#[tokio::test]
async fn bad_parameters_and_positions_are_refused() {
    let node = Cluster::shared().await.any();
    let own = "/watch/watch-bad?prefix=a";
    let position = page(node.get(own)).await.1;
    let mut refused: Vec<_> = [
        "prefix=a&row=a",
        "row=",
        "column=",
        "values=some",
        "start=then",
        "after=-",
        "after=AAAA",
        "after=%ff%0a",
    ]
    .map(|query| node.get("/watch/watch-bad").query(query))
    .into();
    refused.push(node.get(format!("/watch/{}", "t".repeat(1_025))));
    for malformed in [position[..position.len() / 2].to_owned(), position.repeat(2), "A".repeat(20_000)] {
        refused.push(node.get(own).query(&format!("after={malformed}")));
    }
    for other in ["watch-worse?prefix=a", "watch-bad", "watch-bad?prefix=ab", "watch-bad?row=a"] {
        refused.push(node.get(format!("/watch/{other}")).query(&format!("after={position}")));
    }
    refused.push(node.get(own).query(&format!("column=c&after={position}")));
    for call in refused {
        call.clone().await.problem(400);
        call.header("accept", "text/event-stream").await.problem(400);
    }
    node.get(own).header("accept", "text/event-stream").header("last-event-id", "-").await.problem(400);
    node.get(own).query("start=snapshot").await.problem(400);
    node.get(own).query(&format!("after={position}&wait=601s")).await.problem(400);
    node.get(own).query(&format!("after={position}&values=false")).await.is(200);
}

/// Starts a node that answers with and without TLS, and returns it with the file of its authority.
async fn with_tls(name: &str) -> (Cluster, PathBuf) {
    let mut cluster = Cluster::unstarted(name, Spec { nodes: 1, shards: 2, ..Spec::both_roles() }).await;
    for args in [&["cert", "ca"][..], &["cert", "node", "127.0.0.1"]] {
        quoring(cluster.dir.path(), args).await.exits(0);
    }
    let dir = cluster.dir.path().join("tls");
    cluster.nodes[0].set_tls(&dir, Some("permissive"));
    cluster.restart_all().await;
    (cluster, dir.join("ca.pem"))
}

#[tokio::test]
async fn a_stream_over_http2_gets_its_events_and_resumes() {
    let (cluster, ca) = with_tls("watch-http2").await;
    let (node, path) = (cluster.any(), "/watch/t?start=snapshot");
    all_applied(put_rows(node, "t", ["a"])).await;
    let mut stream = Stream::over_http2(node, &ca, path, &[]).await;
    assert_eq!(by_row(&stream.until_synced().await.unwrap()), ["put a c a"]);
    all_applied(put_rows(node, "t", ["b", "c"])).await;
    assert_eq!(by_row(&stream.changes(2).await), ["put b c b", "put c c c"]);
    let position = stream.position.clone();
    drop(stream);

    node.delete("/data/t/a/c").await.is(200);
    let mut stream = Stream::over_http2(node, &ca, path, &[("last-event-id", &position)]).await;
    assert_eq!(by_row(&stream.until_synced().await.unwrap()), ["delete a c"]);
    all_applied(put_rows(node, "t", ["d"])).await;
    assert_eq!(by_row(&stream.changes(1).await), ["put d c d"]);
}

/// Returns the bytes that the kernel holds for sending, for each socket at a port (proc_net(5)).
fn send_queues(port: u16) -> Vec<u64> {
    let tables =
        ["tcp", "tcp6"].map(|name| fs::read_to_string(format!("/proc/net/{name}")).unwrap_or_default());
    let queue = |line: &str| {
        let fields: Vec<_> = line.split_whitespace().collect();
        let bytes = u64::from_str_radix(fields.get(4)?.split_once(':')?.0, 16).ok()?;
        fields[1].ends_with(&format!(":{port:04X}")).then_some(bytes)
    };
    tables.concat().lines().filter_map(queue).collect()
}

/// With megabytes in the kernel, a steady reader would seem to have stalled, and be cut off.
#[tokio::test]
async fn a_stream_that_is_not_read_has_few_unsent_bytes_and_misses_nothing() {
    let (cluster, ca) = with_tls("watch-unsent").await;
    let (node, path) = (cluster.any(), "/watch/t");
    let (mut reading, http1) = (Stream::from_now(node, path).await, Stream::from_now(node, path).await);
    let mut http2 = Stream::over_http2(node, &ca, path, &[]).await;
    http2.until_synced().await.unwrap();
    let mut versions = Vec::new();
    for _ in 0..16 {
        versions.push(node.put("/data/t/r/c", "x".repeat(LARGEST)).await.is(200).version());
        reading.changes(1).await;
    }
    let queues = eventually("both streams are held up", HEAL, async || {
        let queues = send_queues(node.port);
        let held_up = queues.iter().filter(|bytes| **bytes > 16 << 10).count();
        if held_up >= 2 { Ok(queues) } else { Err(format!("{queues:?}")) }
    })
    .await;
    assert!(queues.iter().all(|bytes| *bytes < 512 << 10), "{queues:?}");
    for mut stream in [http1, http2] {
        let events = stream.changes(versions.len()).await;
        assert_eq!(events.iter().map(Event::version).collect::<Vec<_>>(), versions);
    }
}
