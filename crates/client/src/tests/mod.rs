//! Failing servers: which server the client tries next, and what it reports about the outcome of a write.

mod applications;
mod births;
mod discovery;
mod functions;
mod homes;
mod leaders;
mod leases;
mod pages;
mod pool;
mod reads;
mod rows;
mod script;
mod transactions;
mod watches;

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use axum::{Router, response::IntoResponse as _};
use http::HeaderValue;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpListener,
};

use super::{message::text, *};

type Seen = Arc<Mutex<Vec<String>>>;

/// Starts a server that gives the same response to all requests, and records all but the probes.
async fn server(
    status: u16,
    headers: &'static [(&'static str, &'static str)],
    body: &'static str,
) -> (Server, Seen) {
    let seen = Seen::default();
    let notes = Arc::clone(&seen);
    let handler = move |request: axum::extract::Request| {
        let mut line = format!("{} {}", request.method(), request.uri());
        for name in ["if-match", "if-none-match", "content-type", IDEMPOTENCY_KEY, "content-length"] {
            if let Some(value) = text(request.headers().get(name)) {
                let is_made_up = name == IDEMPOTENCY_KEY && value.parse::<u128>().is_ok();
                line.push_str(&format!(" {name}={}", if is_made_up { "own" } else { &value }));
            }
        }
        notes.lock().unwrap().extend((line != "GET /healthz").then_some(line));
        async move {
            let mut response = body.into_response();
            *response.status_mut() = StatusCode::from_u16(status).unwrap();
            for (name, value) in headers {
                response.headers_mut().insert(*name, HeaderValue::from_static(value));
            }
            response
        }
    };
    (script::listen(Router::new().fallback(handler)).await, seen)
}

/// Starts a server that closes the connection as soon as a request arrives.
async fn disconnecting_server() -> Server {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            stream.readable().await.unwrap();
        }
    });
    address.to_string().parse().unwrap()
}

/// Returns an address without a listener.
async fn unreachable_server() -> Server {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    listener.local_addr().unwrap().to_string().parse().unwrap()
}

fn client(servers: &[&Server]) -> Client {
    Client::new(servers.iter().map(|server| (*server).clone()).collect(), &Options::default())
}

fn seen(notes: &Seen) -> Vec<String> {
    notes.lock().unwrap().clone()
}

const OK: &[(&str, &str)] =
    &[("etag", "\"17\""), ("content-type", "text/plain"), ("quoring-expires", "29500ms")];
const KEY: Key<'static> = Key::Flat("k");

/// One of Quoring's problems, with these members.
macro_rules! problem {
    ($members:literal) => {
        concat!("{\"type\": \"urn:quoring:problem:some\", ", $members, "}")
    };
}

#[tokio::test]
async fn calls_map_to_requests_and_responses() {
    let (server, notes) = server(200, OK, "OK").await;
    let client = client(&[&server]);
    let got = client.get(KEY).await.unwrap();
    assert_eq!(
        (&got.bytes[..], got.version, got.content_type.as_deref()),
        (&b"OK"[..], 17, Some("text/plain"))
    );
    assert_eq!(got.ttl_left_ms, Some(29_500));
    client.get_stale(KEY).await.unwrap();
    assert_eq!(client.put(KEY, Bytes::from_static(b"v")).await.unwrap(), 17);
    client.update(KEY, Bytes::new()).await.unwrap();
    let options = PutOptions {
        content_type: Some("a/b".into()),
        ttl_ms: Some(1_500),
        condition: Some(Condition::VersionIn(vec![3, 7])),
        idempotency_key: Some("once".into()),
    };
    client.put_with(KEY, Bytes::new(), &options).await.unwrap();
    assert_eq!(client.touch(KEY, Some(60_000)).await.unwrap(), 17);
    client.touch(KEY, None).await.unwrap();
    client.delete(Key::Cell { table: "t", row: "r", column: "c" }).await.unwrap();
    client.join("h:1").await.unwrap();
    let json = "{\"id\": 3, \"into\": 17, \"at\": \"00000000000000ff\", \"draining\": false}";
    let (splitter, split_notes) = self::server(202, &[], json).await;
    let splitter = self::client(&[&splitter]);
    let split =
        splitter.split(quoring_api::ids::GroupId(3), Some(quoring_api::ids::Position(255))).await.unwrap();
    assert_eq!((split.into, split.at), (quoring_api::ids::GroupId(17), quoring_api::ids::Position(255)));
    splitter.split(quoring_api::ids::GroupId(3), None).await.unwrap();
    splitter.drain(&"w1".parse().unwrap(), false).await.unwrap();
    let expected = [
        "POST /cluster/shards/3/split?at=00000000000000ff content-length=0",
        "POST /cluster/shards/3/split content-length=0",
        "DELETE /cluster/workers/w1/drain content-length=0",
    ];
    assert_eq!(seen(&split_notes), expected);
    let expected = [
        "GET /kv/k",
        "GET /kv/k?consistency=stale",
        "PUT /kv/k idempotency-key=own content-length=1",
        "PUT /kv/k if-match=* idempotency-key=own content-length=0",
        "PUT /kv/k?ttl=1500ms if-match=\"3\", \"7\" content-type=a/b idempotency-key=once content-length=0",
        "PATCH /kv/k?ttl=1m idempotency-key=own content-length=0",
        "PATCH /kv/k?ttl=none idempotency-key=own content-length=0",
        "DELETE /data/t/r/c idempotency-key=own content-length=0",
        "POST /cluster/join?addr=h%3A1 content-length=0",
    ];
    assert_eq!(seen(&notes), expected);
}

#[tokio::test]
async fn unapplied_write_is_retried_at_the_next_server() {
    let (unavailable, notes) =
        server(503, &[("retry-after", "1")], problem!("\"detail\": \"no majority\"")).await;
    let (good, _) = server(200, OK, "").await;
    let client = client(&[&unreachable_server().await, &unavailable, &good]);
    assert_eq!(client.put(KEY, Bytes::new()).await.unwrap(), 17);
    assert_eq!(seen(&notes).len(), 1);
    // The client stays with the server that responded.
    assert_eq!(client.server(), &good);
    client.put(KEY, Bytes::new()).await.unwrap();
    assert_eq!(seen(&notes).len(), 1);
}

#[tokio::test]
async fn write_with_unknown_outcome_is_not_retried() {
    let (timeout, _) =
        server(504, &[], problem!("\"detail\": \"no answer\", \"outcome\": \"unknown\"")).await;
    let (good, notes) = server(200, OK, "").await;
    let (envoy, _) = server(503, &[], "upstream connect error or disconnect/reset before headers").await;
    for first in [&disconnecting_server().await, &timeout, &envoy] {
        let error = client(&[first, &good]).join("h:1").await.unwrap_err();
        assert_eq!(error.outcome(), Outcome::Unknown, "{error}");
        assert!(seen(&notes).is_empty(), "{error}");
    }
    // Writes with an idempotency key are retried, and reads always are.
    for first in [&disconnecting_server().await, &timeout, &envoy] {
        client(&[first, &good]).put(KEY, Bytes::new()).await.unwrap();
        client(&[first, &good]).get(KEY).await.unwrap();
    }
    assert_eq!(seen(&notes).len(), 6);
    assert_eq!(client(&[&envoy]).get(KEY).await.unwrap_err().outcome(), Outcome::None);
}

#[tokio::test]
async fn unknown_outcome_of_one_attempt_stays_unknown() {
    let (unavailable, _) = server(503, &[], problem!("\"title\": \"\"")).await;
    let options = PutOptions { idempotency_key: Some("x".into()), ..PutOptions::default() };
    let client = client(&[&disconnecting_server().await, &unavailable]);
    let error = client.put_with(KEY, Bytes::new(), &options).await.unwrap_err();
    assert_eq!(error.status(), Some(StatusCode::SERVICE_UNAVAILABLE));
    assert_eq!(error.outcome(), Outcome::Unknown);
}

#[tokio::test]
async fn a_refusal_outweighs_a_dead_server_and_is_final_after_the_failover_window() {
    let (unavailable, _) = server(503, &[], problem!("\"detail\": \"no majority\"")).await;
    let (dead, (good, _)) = (unreachable_server().await, server(200, OK, "").await);
    let impatient = client(&[&dead, &unavailable, &good]).with_failover_window(Duration::ZERO);
    for client in [client(&[&unavailable, &dead]), impatient] {
        assert_eq!(client.get(KEY).await.unwrap_err().status(), Some(StatusCode::SERVICE_UNAVAILABLE));
    }
}

#[tokio::test]
async fn rejections_are_returned_without_a_retry() {
    let (good, notes) = server(200, OK, "").await;
    let (missing, _) = server(
        404,
        &[],
        problem!("\"detail\": \"no such row\", \"missing\": \"row\", \"outcome\": \"none\""),
    )
    .await;
    let error = client(&[&missing, &good]).get(KEY).await.unwrap_err();
    assert!(error.is_not_found());
    assert_eq!(error.missing(), Some(quoring_api::command::Missing::Row));
    assert_eq!(error.to_string(), "no such row");
    let (failed, _) = server(412, &[("etag", "\"9\"")], problem!("\"title\": \"\"")).await;
    let error = client(&[&failed, &good]).update(KEY, Bytes::new()).await.unwrap_err();
    assert!(error.is_precondition_failed());
    assert_eq!((error.current(), error.outcome()), (Some(9), Outcome::None));
    let (busy, _) = server(429, &[("retry-after", "2")], problem!("\"title\": \"\"")).await;
    let error = client(&[&busy, &good]).put(KEY, Bytes::new()).await.unwrap_err();
    assert_eq!((error.retry_after(), error.outcome()), (Some(Duration::from_secs(2)), Outcome::None));
    assert!(seen(&notes).is_empty());
}

/// Makes every call, and returns the error of each.
async fn failures(client: &Client) -> Vec<(&'static str, Error)> {
    let scan = ScanOptions::default();
    let worker = "w1".parse().unwrap();
    vec![
        ("get", client.get(KEY).await.unwrap_err()),
        ("put", client.put(KEY, Bytes::new()).await.unwrap_err()),
        ("update", client.update(KEY, Bytes::new()).await.unwrap_err()),
        ("delete", client.delete(KEY).await.unwrap_err()),
        ("keys", client.keys(&scan).await.unwrap_err()),
        ("rows", client.rows("t", &scan).await.unwrap_err()),
        ("tables", client.tables().await.unwrap_err()),
        ("cluster", client.cluster().await.unwrap_err()),
        ("coordinators", client.coordinators().await.unwrap_err()),
        ("join", client.join("h:1").await.unwrap_err()),
        ("drain", client.drain(&worker, true).await.unwrap_err()),
        ("remove", client.remove(&worker).await.unwrap_err()),
        ("healthy", client.healthy().await.unwrap_err()),
    ]
}

#[tokio::test]
async fn responses_of_foreign_servers_are_errors() {
    const PAGE: &[(&str, &str)] = &[("content-type", "text/html"), ("etag", "\"2d-432a5e4a73a80\"")];
    for (status, body) in [
        (404, "<html>\nnot here"),
        (404, "{\"detail\": \"no such page\"}"),
        (412, ""),
        (301, "moved"),
        (200, "<html>\nwelcome"),
        (200, "{}"),
    ] {
        let (other, _) = server(status, PAGE, body).await;
        for (call, error) in failures(&client(&[&other])).await {
            let message = error.to_string();
            assert!(message.contains(&format!("{other} does not respond like Quoring")), "{call}: {message}");
            assert!(!message.contains('\n'), "{call}: {message}");
            assert_eq!(error.status(), None, "{call}: {message}");
        }
    }
    // A response that is not HTTP is rejected, too.
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let other: Server = listener.local_addr().unwrap().to_string().parse().unwrap();
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            // hyper treats bytes that arrive before the request as a broken connection.
            assert_ne!(stream.read(&mut [0; 1024]).await.unwrap(), 0);
            stream.write_all(b"-ERR unknown command 'GET'\r\n").await.unwrap();
            // Wait for the client to hang up: closing first would cut its request off.
            let _ = stream.read_to_end(&mut Vec::new()).await;
        }
    });
    let error = client(&[&other]).get(KEY).await.unwrap_err();
    assert!(error.to_string().contains("does not respond like Quoring"), "{error}");
}

#[tokio::test]
async fn next_server_is_tried_after_a_foreign_one() {
    let (good, notes) = server(200, OK, "OK").await;
    let (other, _) = server(404, &[], "<html>").await;
    client(&[&other, &good]).put(KEY, Bytes::new()).await.unwrap();
    assert_eq!(seen(&notes).len(), 1);
    // No retry if the proxy may have forwarded the write.
    let (proxy, _) = server(502, &[], "<html>\nboom").await;
    let error = client(&[&proxy, &good]).join("h:1").await.unwrap_err();
    assert!(error.to_string().contains("<html>\\nboom) (not known whether it was applied)"), "{error}");
    assert_eq!(seen(&notes).len(), 1);
}

#[tokio::test]
async fn unreachable_server_is_one_line_and_nothing_was_applied() {
    let server = unreachable_server().await;
    let error = client(&[&server]).put(KEY, Bytes::new()).await.unwrap_err();
    assert_eq!(error.outcome(), Outcome::None);
    assert!(error.to_string().starts_with(&format!("cannot reach {server}: ")), "{error}");
    assert!(!error.to_string().contains('\n'));
    let options = PutOptions { content_type: Some("a\nb".into()), ..PutOptions::default() };
    let error = client(&[&server]).put_with(KEY, Bytes::new(), &options).await.unwrap_err();
    assert_eq!(error.to_string(), "content-type must be printable ASCII");
}

#[tokio::test]
async fn silent_server_times_out() {
    // The connection is never accepted: the kernel takes it and the request, and no response comes.
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let server = listener.local_addr().unwrap().to_string().parse().unwrap();
    let options = Options { timeout: Duration::from_millis(50), ..Options::default() };
    let error = Client::new(vec![server], &options).put(KEY, Bytes::new()).await.unwrap_err();
    assert_eq!(error.outcome(), Outcome::Unknown);
    assert!(error.to_string().contains("did not respond within 50 ms"), "{error}");
}

#[tokio::test]
async fn a_refusal_for_size_is_not_hidden_by_a_later_server_that_fails() {
    let (proxy, _) = server(413, &[], "<html>").await;
    let (down, broken) = (unreachable_server().await, disconnecting_server().await);
    for (servers, outcome) in [
        ([&proxy, &down], Outcome::None),
        ([&down, &proxy], Outcome::None),
        ([&proxy, &broken], Outcome::Unknown),
    ] {
        let error = client(&servers).put(KEY, Bytes::new()).await.unwrap_err();
        assert_eq!((error.is_too_large(), error.outcome()), (true, outcome), "{error}");
    }
    let (good, _) = server(200, OK, "").await;
    assert_eq!(client(&[&proxy, &good]).put(KEY, Bytes::new()).await.unwrap(), 17);
}
