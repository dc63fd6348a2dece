//! Streams, polls and waiting requests over the model, for what is hard to arrange on real processes.

use std::time::Duration;

use quoring_api::error::Error;
use quoring_core::config::Partitioner;
use serde_json::json;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    time::timeout,
};

use super::{
    QUARTERS, Server,
    auth::{ROOT, locked},
    model::Model,
};
use crate::{
    cluster::router::watch::{MAX_WATCHED_SHARDS, Rows, Selection},
    http::limits::MAX_BACKLOG_READS,
};

const PATIENCE: Duration = Duration::from_secs(30);

/// A connection whose response is read as far as a test needs it.
struct Open(TcpStream, String);

impl Open {
    async fn get(server: &Server, target: &str) -> Self {
        Self::with(server, target, "accept: text/event-stream\r\n").await
    }

    async fn with(server: &Server, target: &str, header_lines: &str) -> Self {
        let mut socket = TcpStream::connect(server.addr).await.unwrap();
        let head = format!("GET {target} HTTP/1.1\r\nhost: localhost\r\n{header_lines}\r\n");
        socket.write_all(head.as_bytes()).await.unwrap();
        Self(socket, String::new())
    }

    /// Returns all up to and with the next occurrence of a text.
    async fn until(&mut self, text: &str) -> String {
        while !self.1.contains(text) {
            let mut bytes = vec![0; 1 << 16];
            let read = timeout(PATIENCE, self.0.read(&mut bytes)).await.unwrap().unwrap();
            assert!(read > 0, "no {text:?} in {:?}", self.1);
            self.1 += &String::from_utf8_lossy(&bytes[..read]);
        }
        let rest = self.1.split_off(self.1.find(text).unwrap() + text.len());
        std::mem::replace(&mut self.1, rest)
    }
}

async fn until_waiting(server: &Server, count: usize) {
    let reached = async {
        while server.gateway.wait_limits.connections() != count {
            tokio::task::yield_now().await;
        }
    };
    timeout(PATIENCE, reached).await.unwrap();
}

#[tokio::test]
async fn a_stream_has_fixed_lines_and_outlasts_a_split() {
    let server = Server::start().await;
    server.put("/kv/a", b"line\nbreak").await.ok();
    let mut stream = Open::get(&server, "/watch/kv?start=snapshot").await;
    let begun = stream.until("event: synced\nid: ").await;
    let put =
        "event: put\ndata: {\"row\":\"a\",\"column\":\"value\",\"value\":\"line\\nbreak\",\"version\":1}\n\n";
    assert!(begun.contains(put) && begun.matches("\nid: ").count() == 1, "{begun}");
    server.model.part(1 << 61);
    for n in 0..20 {
        server.put(&format!("/kv/{n}?ttl=1s"), b"").await.ok();
        let seen = stream.until(&format!("\"row\":\"{n}\"")).await;
        assert_eq!(seen.matches("event: ").count(), 1, "{seen}");
    }
    server.model.advance_ms(3_000);
    server.model.maintain();
    for _ in 0..20 {
        assert_eq!(stream.until("event: expire").await.matches("event: ").count(), 1);
    }
}

#[tokio::test]
async fn a_watch_of_one_row_needs_only_its_shard() {
    let server = Server::start().await;
    let own = server.model.locate("a").unwrap().group.0;
    let (mut all, mut one) =
        (Open::get(&server, "/watch/kv").await, Open::get(&server, "/watch/kv?row=a").await);
    all.until("event: synced").await;
    one.until("event: synced").await;
    server.model.fail(own % 4 + 1, Error::Unavailable("the shard has no leader".into()));
    server.put("/kv/a", b"1").await.ok();
    assert!(all.until("no leader").await.contains("event: problem"));
    server.put("/kv/a", b"2").await.ok();
    assert!(!one.until("\"value\":\"2\"").await.contains("problem"));
    server.get("/watch/kv").await.problem(503);
}

#[tokio::test]
async fn a_watch_covers_a_bounded_number_of_shards() {
    let starts: Vec<_> = (0..=MAX_WATCHED_SHARDS as u64).map(|n| n << 53).collect();
    let server = Server::over(Model::new(Partitioner::Xxh3, &starts)).await;
    server.get("/watch/kv").await.problem(409);
    server.get("/watch/kv?row=a").await.ok();
}

#[tokio::test]
async fn those_who_wait_take_no_place_of_those_who_work() {
    let server = Server::with(Model::new(Partitioner::Xxh3, &QUARTERS), Ok(()), (2, 0)).await;
    let (free, mut open) = (server.gateway.requests.available_permits(), Vec::new());
    for (count, target) in (1..=6).zip(["/watch/kv", "/kv/a?wait=10m", "/locks/l?wait=10m"].iter().cycle()) {
        open.push(Open::get(&server, target).await);
        until_waiting(&server, count).await;
    }
    assert_eq!(server.gateway.requests.available_permits(), free);
    server.put("/kv/a", b"new").await.ok();
    // It would count among those that work from now on, and there is no room for all of them.
    assert!(open[1].until("new").await.contains("connection: close"));
    drop(open);
    until_waiting(&server, 0).await;
}

#[tokio::test]
async fn polls_for_a_silent_shard_take_no_place_of_those_who_work() {
    let server = Server::start().await;
    let position = server.get("/watch/kv").await.json()["position"].as_str().unwrap().to_owned();
    let (free, mut open) = (server.gateway.requests.available_permits(), Vec::new());
    server.model.fall_silent();
    for query in [String::new(), format!("after={position}"), format!("after={position}&wait=10m")] {
        let mut socket = TcpStream::connect(server.addr).await.unwrap();
        let head = format!("GET /watch/kv?{query} HTTP/1.1\r\nhost: localhost\r\n\r\n");
        socket.write_all(head.as_bytes()).await.unwrap();
        open.push(socket);
    }
    until_waiting(&server, open.len()).await;
    assert_eq!(server.gateway.requests.available_permits(), free);
}

#[tokio::test]
async fn the_next_request_may_arrive_while_the_first_one_waits() {
    let server = Server::start().await;
    let mut open = Open::get(&server, "/kv/a?wait=10m").await;
    until_waiting(&server, 1).await;
    open.0.write_all(b"GET /healthz HTTP/1.1\r\nhost: localhost\r\n\r\n").await.unwrap();
    server.put("/kv/a", b"new").await.ok();
    assert!(open.until("new").await.starts_with("HTTP/1.1 200"));
    assert_eq!(open.until("\r\n").await, "HTTP/1.1 200 OK\r\n");
}

#[tokio::test]
async fn a_repeated_grant_has_the_first_id_under_every_partitioner() {
    for partitioner in [Partitioner::Xxh3, Partitioner::Ordered] {
        let server = Server::over(Model::new(partitioner, &QUARTERS)).await;
        let grant = async |key: &str| {
            server.send("POST", "/leases?ttl=1h", &[("idempotency-key", key)], b"").await.json()
        };
        let mut ids = Vec::new();
        for key in (0..20).map(|key| key.to_string()) {
            ids.push(grant(&key).await);
            assert_eq!(ids.last(), Some(&grant(&key).await));
        }
        assert_eq!(server.get("/leases").await.json()["leases"].as_array().unwrap().len(), 20);
        // Once the key is forgotten, it must not bring its lease back.
        server.delete(&format!("/leases/{}", ids[0]["id"].as_str().unwrap())).await.ok();
        for _ in 0..25 {
            server.model.advance_ms(30_000);
            server.model.maintain();
        }
        assert_ne!(grant("0").await, ids[0]);
    }
}

#[tokio::test]
async fn a_stream_that_is_not_read_gives_its_memory_to_one_that_is() {
    let server = Server::start().await;
    let value = vec![b'v'; 60 << 10];
    let mut stalled = Open::get(&server, "/watch/kv").await;
    stalled.until("event: synced").await;
    let free = server.gateway.event_memory.free();
    // Far more than the buffers of a connection take.
    for n in 0..400 {
        server.put(&format!("/kv/{n}"), &value).await.ok();
    }
    assert!(server.gateway.event_memory.free() < free);
    let mut reading = Open::get(&server, "/watch/kv?row=mine").await;
    reading.until("event: synced").await;
    let others: Vec<_> = std::iter::from_fn(|| server.gateway.event_memory.reserve(4 << 10).ok()).collect();
    server.put("/kv/mine", &value[..8 << 10]).await.ok();
    until_waiting(&server, 1).await;
    drop(others);
    assert!(!reading.until("\"row\":\"mine\"").await.contains("problem"));
}

#[tokio::test]
async fn a_stream_in_debt_gets_progress_but_no_position_of_unsent_events() {
    let server = locked().await;
    let secret = server.token("slow", json!([{"table": "kv", "can": ["read", "list"]}])).await;
    server.ask(ROOT, "PUT /auth/tokens/slow/limits", r#"{"bytes_per_second": 1000}"#).await.ok();
    let headers = format!("accept: text/event-stream\r\nauthorization: Bearer {secret}\r\n");
    let mut stream = Open::with(&server, "/watch/kv", &headers).await;
    stream.until("event: synced").await;
    // Each event takes a minute to pay for, so the second and the third are in one piece.
    let put = async || server.ask(ROOT, "PUT /kv/a", &"v".repeat(60_000)).await.ok();
    put().await;
    stream.until("event: put").await;
    put().await;
    put().await;
    tokio::time::pause();
    assert!(stream.until("event: put").await.matches("event: progress\nid: ").count() >= 5);
    let within = stream.until("event: put").await;
    assert!(within.matches("event: progress\n").count() >= 5 && !within.contains("\nid: "));
    assert_eq!(stream.until("data: ").await.matches("\nid: ").count(), 1);
}

#[tokio::test]
async fn without_a_turn_a_snapshot_waits_and_those_who_can_resume_are_refused() {
    let server = Server::start().await;
    let position = server.get("/watch/kv").await.json()["position"].as_str().unwrap().to_owned();
    let behind = format!("/watch/kv?after={position}");
    server.put("/kv/a", b"1").await.ok();
    server.model.set(|settings| settings.request_timeout_ms = 500);
    let all_turns = async || {
        let (selection, mut turns) = (Selection::new("kv", Rows::Prefix(String::new()), None), Vec::new());
        while turns.len() < MAX_BACKLOG_READS {
            let turn = server.gateway.backlog_turns.take(&selection, None);
            turns.push(timeout(PATIENCE, turn).await.unwrap().unwrap());
        }
        turns
    };
    let turns = all_turns().await;
    let mut snapshot = Open::get(&server, "/watch/kv?start=snapshot").await;
    let leaving = Open::get(&server, "/watch/kv?start=snapshot").await;
    until_waiting(&server, 2).await;
    server.get(&behind).await.problem(429);
    assert!(Open::get(&server, &behind).await.until("\"status\":429").await.contains("event: problem"));
    // Neither of these needs a turn of a prefix.
    server.get("/watch/kv").await.ok();
    Open::get(&server, "/watch/kv?row=a&start=snapshot").await.until("event: synced").await;
    drop(leaving);
    until_waiting(&server, 1).await;

    drop(turns);
    assert_eq!(snapshot.until("event: synced").await.matches("event: put").count(), 1);
    assert_eq!(server.get(&behind).await.ok().json()["events"][0]["row"], "a");
    // The stream is still open, and has given its turn back.
    drop(all_turns().await);
}

#[tokio::test]
async fn a_poll_ends_its_connection_only_on_a_crowded_node() {
    let server = Server::with(Model::new(Partitioner::Xxh3, &QUARTERS), Ok(()), (3, 0)).await;
    let answered = async |target: &str| {
        let mut open = Open::with(&server, target, "").await;
        let head = open.until("\r\n\r\n").await;
        assert!(head.starts_with("HTTP/1.1 200"), "{head}");
        (head.contains("connection: close"), open)
    };
    assert!(!answered("/watch/kv").await.0);
    let mut streams = Vec::new();
    while streams.len() < 3 {
        streams.push(Open::get(&server, "/watch/kv").await);
        until_waiting(&server, streams.len()).await;
    }
    let (closes, mut poll) = answered("/watch/kv").await;
    assert!(closes);
    timeout(PATIENCE, poll.0.read_to_end(&mut Vec::new())).await.unwrap().unwrap();
    assert!(!answered("/kv").await.0, "a request that has not waited keeps its connection");
}
