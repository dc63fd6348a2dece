//! An operator lists and deletes more keys than one answer or one revision can have.

use base64::{Engine as _, prelude::BASE64_STANDARD};
use quoring_etcd::*;
use serde_json::json;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, copy_bidirectional},
    net::{TcpListener, TcpStream},
};

use super::{client::*, site::*};
use crate::harness::{Cluster, HEAL, Spec, quoring};

/// Long keys reach the limits with few of them.
const EVENTS: usize = 17_024;

fn event(number: usize) -> String {
    format!("/events/{number:05}{}", "e".repeat(4_000))
}

#[tokio::test]
async fn a_flood_of_keys_is_listed_and_then_deleted_by_the_command_that_the_error_names() {
    let spec = Spec { nodes: 1, shards: 1, settings: "request_timeout = \"60s\"", ..Spec::both_roles() };
    let cluster = Cluster::start("etcd-incident", spec).await;
    let etcd = Etcd::plain(cluster.any().port).await;
    for first in (0..EVENTS).step_by(128) {
        let puts = all((first..first + 128).map(|number| put(&event(number), number.to_string())));
        until_ok(async || etcd.txn(&puts).await).await;
    }
    let last = etcd.put("/pods/kept", "").await.unwrap();

    for (limit, keys_only) in [(0, true), (EVENTS - 1, false)] {
        let listed =
            etcd.range(RangeRequest { limit: limit as i64, keys_only, ..under("/events/") }).await.unwrap();
        assert_eq!((revision(&listed.header), listed.count, listed.more), (last, EVENTS as i64, limit > 0));
        assert_eq!(listed.kvs.len(), EVENTS - usize::from(limit > 0));
        for (number, kv) in listed.kvs.iter().enumerate() {
            assert!(
                kv.key == event(number)
                    && kv.value == if keys_only { String::new() } else { number.to_string() }
            );
        }
    }
    let range =
        json!({ "key": BASE64_STANDARD.encode("/events/"), "range_end": BASE64_STANDARD.encode("/events0") });
    let listed = cluster.any().post("/v3/kv/range", &range).timeout(HEAL).await.is(200).json();
    assert_eq!(listed["count"], EVENTS.to_string());
    let values = listed["kvs"].as_array().unwrap().iter().map(|kv| kv["value"].as_str().unwrap());
    assert!(values.eq((0..EVENTS).map(|number| BASE64_STANDARD.encode(number.to_string()))));

    let refusal = etcd.delete("/events/").await.unwrap_err().message;
    let command: Vec<_> = refusal.split('`').nth(1).unwrap().split(' ').collect();
    assert_eq!(command, ["quoring", "keyspace", "delete-keys", "default", "--prefix=/events/", "--yes"]);

    // An operator who interrupts the deletion keeps the rest.
    let mut leaving = TcpStream::connect(("127.0.0.1", cluster.any().port)).await.unwrap();
    let request =
        "DELETE /cluster/keyspaces/default/keys?prefix=/events/ HTTP/1.1\r\nHost: localhost\r\n\r\n";
    leaving.write_all(request.as_bytes()).await.unwrap();
    leaving.shutdown().await.unwrap();
    let mut answer = String::new();
    leaving.read_to_string(&mut answer).await.unwrap();
    assert!(answer.contains(r#"{"deleted":1000,"next":""#), "{answer}");

    let server = format!("--server=127.0.0.1:{}", cluster.any().port);
    let arguments = [&command[1..], &[&*server, "--timeout=60s"]].concat();
    let output = quoring(&std::env::temp_dir(), &arguments).await.exits(0).stdout;
    assert!(output.ends_with(&format!("deleted: {}\n", EVENTS - 1_000)), "{output}");
    assert_eq!(etcd.range(under("/")).await.unwrap().count, 1);
}

#[tokio::test]
async fn the_deletion_of_a_range_leaves_a_node_that_does_not_answer_it() {
    let cluster = Cluster::start("etcd-deletion", Spec { nodes: 1, shards: 1, ..Spec::both_roles() }).await;
    let port = cluster.any().port;
    let etcd = Etcd::plain(port).await;
    until_ok(async || etcd.put("/events/1", "").await).await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let servers = format!("--server={},127.0.0.1:{port}", listener.local_addr().unwrap());
    // This node serves the plan, and hangs up on the deletion.
    let failing = tokio::spawn(async move {
        while let Ok((mut client, _)) = listener.accept().await {
            tokio::spawn(async move {
                let mut head = [0; 4_096];
                let length = client.peek(&mut head).await.unwrap_or(0);
                let head = String::from_utf8_lossy(&head[..length]);
                if !head.starts_with("DELETE") || head.contains("dry_run") {
                    let mut node = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
                    drop(copy_bidirectional(&mut client, &mut node).await);
                }
            });
        }
    });
    let arguments = ["keyspace", "delete-keys", "default", "--prefix=/events/", "--yes", &servers];
    quoring(&std::env::temp_dir(), &arguments).await.exits(0);
    failing.abort();
    assert_eq!(etcd.range(under("/")).await.unwrap().count, 0);
}
