//! Bytes that are not a request, and requests that do not end.

use crate::harness::{Cluster, HEAL, Raw, eventually};

#[tokio::test]
async fn garbage_gets_a_400() {
    let cluster = Cluster::shared().await;
    for node in cluster.each() {
        for garbage in [
            &b"hello\r\n\r\n"[..],
            b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03",
            b"\0\0\0\0\0\0\0\0\r\n\r\n",
            b"GET / HTTP/9.9\r\n\r\n",
            b"GET  /kv/a HTTP/1.1\r\nbad header\r\n\r\n",
            b"PUT /kv/a HTTP/1.1\r\nhost: localhost\r\ncontent-length: x\r\n\r\n",
            b"PUT /kv/a HTTP/1.1\r\nhost: localhost\r\ncontent-length: -1\r\n\r\n",
            b"PUT /kv/a HTTP/1.1\r\nhost: localhost\r\ncontent-length: 1\r\ncontent-length: 2\r\n\r\nxy",
        ] {
            let mut raw = Raw::connect(node.port).await;
            let response = raw.send(garbage).await.finish().await.read_response().await;
            let (status, text) = response.unwrap_or_else(|| panic!("no answer to {garbage:?}"));
            assert_eq!(status, 400, "{garbage:?}: {text}");
            assert!(text.contains("application/problem+json"), "{text}");
        }
        node.get("/healthz").await.is(200);
    }
}

#[tokio::test]
async fn a_half_sent_body_is_not_applied() {
    let cluster = Cluster::shared().await;
    for node in cluster.each() {
        let mut raw = Raw::connect(node.port).await;
        raw.send("PUT /kv/half HTTP/1.1\r\nhost: localhost\r\ncontent-length: 10\r\n\r\nhalf").await;
        drop(raw);
        let mut raw = Raw::connect(node.port).await;
        raw.send("PUT /kv/half HTTP/1.1\r\nhost: localhost\r\ncontent-length: 10\r\n\r\nhalf")
            .await
            .finish()
            .await;
        if let Some((status, text)) = raw.read_response().await {
            assert_eq!(status, 400, "{text}");
        }
        let mut raw = Raw::connect(node.port).await;
        raw.send(
            "PUT /kv/half HTTP/1.1\r\nhost: localhost\r\ntransfer-encoding: chunked\r\n\r\n4\r\nhalf\r\n",
        )
        .await
        .finish()
        .await;
        if let Some((status, text)) = raw.read_response().await {
            assert_eq!(status, 400, "{text}");
        }
        let mut raw = Raw::connect(node.port).await;
        raw.send(
            "PUT /kv/half HTTP/1.1\r\nhost: localhost\r\ntransfer-encoding: chunked\r\n\r\nzz\r\nhalf\r\n",
        )
        .await;
        if let Some((status, text)) = raw.read_response().await {
            assert_eq!(status, 400, "{text}");
        }
        // A write after them shows that none of them is still in progress.
        node.put("/kv/half-next", "x").await.is(200);
        node.get("/kv/half").await.problem(404);
    }
}

#[tokio::test]
async fn stalled_body_gets_a_408() {
    let cluster = Cluster::shared().await;
    let mut raw = Raw::connect(cluster.any().port).await;
    raw.send("PUT /kv/stalled HTTP/1.1\r\nhost: localhost\r\ncontent-length: 10\r\n\r\nhalf").await;
    let (status, text) = raw.read_response().await.expect("an answer");
    assert_eq!(status, 408, "{text}");
    cluster.any().get("/kv/stalled").await.problem(404);
}

#[tokio::test]
async fn invalid_peer_is_rejected() {
    let cluster = Cluster::shared().await;
    for node in cluster.each() {
        let mut raw = Raw::connect(node.port).await;
        raw.send(
            "GET / HTTP/1.1\r\nhost: localhost\r\nconnection: upgrade\r\nupgrade: quoring-peer/1\r\n\r\n",
        )
        .await;
        let (status, text) = raw.read_response().await.expect("an answer");
        assert_eq!(status, 101, "{text}");
        raw.send([0xff; 4096]).await.finish().await;
        raw.end().await;
        // No other protocol is spoken; the request is served as it is, or refused.
        let mut raw = Raw::connect(node.port).await;
        raw.send(
            "GET /healthz HTTP/1.1\r\nhost: localhost\r\nconnection: upgrade\r\nupgrade: websocket\r\n\r\n",
        )
        .await;
        let (status, text) = raw.read_response().await.unwrap();
        assert!(matches!(status, 200 | 400 | 426), "{text}");
        node.get("/healthz").await.is(200);
    }
    for node in &cluster.nodes {
        node.check_alive();
    }
    let response = eventually("the cluster serves", HEAL, async || {
        let response = cluster.any().put("/kv/after-peers", "x").await;
        if response.status == 200 { Ok(response) } else { Err(response.text()) }
    });
    response.await;
}

#[tokio::test]
async fn an_event_stream_needs_http_1_1_and_ends_with_its_client() {
    let port = Cluster::shared().await.any().port;
    let request = |version: &str| {
        format!("GET /watch/raw HTTP/{version}\r\nhost: localhost\r\naccept: text/event-stream\r\n\r\n")
    };
    let mut raw = Raw::connect(port).await;
    let text = raw.send(request("1.0")).await.end().await;
    assert!(text.split(' ').nth(1) == Some("400") && text.contains("application/problem+json"), "{text}");

    let mut raw = Raw::connect(port).await;
    let (status, text) = raw.send(request("1.1")).await.read_response().await.unwrap();
    assert!(status == 200 && text.contains("text/event-stream"), "{text}");
    raw.finish().await.end().await;
}

#[tokio::test]
async fn requests_follow_each_other_on_a_connection() {
    let cluster = Cluster::shared().await;
    let mut raw = Raw::connect(cluster.any().port).await;
    // Pipelined requests, with a refused one in between.
    raw.send(
        "PUT /kv/pipelined HTTP/1.1\r\nhost: localhost\r\ncontent-length: 1\r\n\r\n1\
         PUT /kv/%ff HTTP/1.1\r\nhost: localhost\r\ncontent-length: 0\r\n\r\n\
         GET /kv/pipelined HTTP/1.1\r\nhost: localhost\r\n\r\n",
    )
    .await;
    assert_eq!(raw.read_response().await.unwrap().0, 200);
    assert_eq!(raw.read_response().await.unwrap().0, 400);
    let (status, text) = raw.read_response().await.unwrap();
    assert!(status == 200 && text.ends_with("\r\n\r\n1"), "{text}");
}
