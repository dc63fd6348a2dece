//! The statuses for requests that exceed a limit or are malformed, each provoked on a running node.

use crate::harness::{Cluster, HEAL, Http, Raw, Spec, eventually};

/// 8 MiB, the default `max_value`.
const MAX_VALUE: usize = 8 << 20;

#[tokio::test]
async fn a_body_too_large_is_refused_before_it_is_read() {
    let cluster = Cluster::shared().await;
    for node in cluster.each() {
        // A client that waits for 100 Continue does not send its body in vain.
        let mut raw = Raw::connect(node.port).await;
        raw.send(format!(
            "PUT /kv/bounds HTTP/1.1\r\nhost: localhost\r\nexpect: 100-continue\r\ncontent-length: {}\r\n\r\n",
            MAX_VALUE + 1
        ))
        .await;
        let (status, text) = raw.read_response().await.unwrap();
        assert_eq!(status, 413, "{text}");
        assert!(text.contains("application/problem+json") && text.contains("\"outcome\":\"none\""), "{text}");

        // An acceptable request gets 100 Continue, and is served.
        let mut raw = Raw::connect(node.port).await;
        raw.send(
            "PUT /kv/bounds HTTP/1.1\r\nhost: localhost\r\nexpect: 100-continue\r\ncontent-length: 5\r\n\r\n",
        )
        .await;
        let (status, text) = raw.read_response().await.unwrap();
        assert_eq!(status, 100, "{text}");
        let (status, text) = raw.send("hello").await.read_response().await.unwrap();
        assert_eq!(status, 200, "{text}");
    }
    cluster.any().get("/kv/bounds").await.says("hello");
}

#[tokio::test]
async fn chunked_bodies_are_taken_and_bounded() {
    let cluster = Cluster::shared().await;
    let node = cluster.any();
    let head = "PUT /kv/bounds-chunked HTTP/1.1\r\nhost: localhost\r\ntransfer-encoding: chunked\r\n\r\n";
    let mut raw = Raw::connect(node.port).await;
    let (status, text) =
        raw.send(format!("{head}3\r\nabc\r\n2\r\nde\r\n0\r\n\r\n")).await.read_response().await.unwrap();
    assert_eq!(status, 200, "{text}");
    node.get("/kv/bounds-chunked").await.says("abcde");

    let mut raw = Raw::connect(node.port).await;
    raw.send(head).await;
    let chunk = format!("{:x}\r\n{}\r\n", 1 << 20, "x".repeat(1 << 20));
    for _ in 0..=MAX_VALUE >> 20 {
        raw.send(&chunk).await;
    }
    let (status, text) = raw.read_response().await.unwrap();
    assert_eq!(status, 413, "{text}");
    node.get("/kv/bounds-chunked").await.says("abcde");
}

#[tokio::test]
async fn urls_and_headers_are_bounded() {
    let cluster = Cluster::shared().await;
    for node in cluster.each() {
        let long = "x".repeat(32 << 10);
        node.get(format!("/kv/a?{long}")).await.problem(414);
        node.get(format!("/kv/a?{}", &long[..30 << 10])).await.problem(404);
        // Far more than any node buffers.
        let mut raw = Raw::connect(node.port).await;
        raw.send(format!("GET /{} HTTP/1.1\r\nhost: localhost\r\n\r\n", long.repeat(8))).await;
        assert_eq!(raw.read_response().await.unwrap().0, 414);

        let header = "x".repeat(33 << 10);
        let call = node.get("/kv/bounds-none");
        call.clone().header("x-one", &header).await.problem(404);
        call.header("x-one", &header).header("x-two", &header).await.problem(431);
        let mut raw = Raw::connect(node.port).await;
        raw.send(format!("GET /kv/a HTTP/1.1\r\nhost: localhost\r\nx-one: {}\r\n\r\n", header.repeat(8)))
            .await;
        assert_eq!(raw.read_response().await.unwrap().0, 431);
    }
}

#[tokio::test]
async fn write_without_a_body_or_with_a_content_coding() {
    let cluster = Cluster::shared().await;
    for node in cluster.each() {
        let mut raw = Raw::connect(node.port).await;
        let (status, text) = raw
            .send("PUT /kv/bounds-411 HTTP/1.1\r\nhost: localhost\r\n\r\n")
            .await
            .read_response()
            .await
            .unwrap();
        assert_eq!(status, 411, "{text}");
        node.put("/kv/bounds-415", "x").header("content-encoding", "gzip").await.problem(415);
        let mut raw = Raw::connect(node.port).await;
        let coded = "PUT /kv/bounds-501 HTTP/1.1\r\nhost: localhost\r\ntransfer-encoding: gzip, chunked\r\n\r\n0\r\n\r\n";
        let (status, text) = raw.send(coded).await.read_response().await.unwrap();
        assert_eq!(status, 501, "{text}");
        for key in ["bounds-411", "bounds-415", "bounds-501"] {
            node.get(format!("/kv/{key}")).await.problem(404);
        }
    }
}

/// Returns the value of a metric without labels from `/metrics`.
async fn metric(node: Http, name: &str) -> Result<usize, String> {
    let metrics = node.get("/metrics").attempt().await.map_err(|failure| format!("{failure:?}"))?.text();
    let value = metrics.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    value.and_then(|value| value.parse().ok()).ok_or(format!("no {name}"))
}

#[tokio::test]
async fn bodies_in_memory_are_bounded_and_slow_ones_end() {
    const BODIES: &str = "quoring_http_body_memory_bytes";
    let spec = Spec {
        settings: "ping_interval = \"500ms\"\nrequest_timeout = \"9s\"",
        args: &["--memory=512MiB"],
        ..Spec::one()
    };
    let cluster = Cluster::start("bounds", spec).await;
    let node = cluster.worker(0).http();
    // Each declares 8 MiB and sends a little: that reserves nothing.
    let mut slow = Vec::new();
    let head = format!("PUT /kv/slow HTTP/1.1\r\nhost: localhost\r\ncontent-length: {MAX_VALUE}\r\n\r\n");
    for _ in 0..40 {
        let mut raw = Raw::connect(node.port).await;
        raw.send(format!("{head}x")).await;
        slow.push(raw);
    }
    node.put("/kv/next", vec![b'x'; MAX_VALUE]).await.is(200);
    // Each body lacks only its last byte. Two of them fill the memory for large bodies: the next one finds no
    // room to grow.
    let most = [head.as_bytes(), &vec![b'x'; MAX_VALUE - 1]].concat();
    eventually("the memory for large bodies is full", HEAL, async || match metric(node, BODIES).await? {
        held if held >= 2 * (MAX_VALUE - 1) => Ok(()),
        held => {
            let mut raw = Raw::connect(node.port).await;
            raw.send(&most).await;
            slow.push(raw);
            Err(format!("{held} bytes"))
        }
    })
    .await;
    node.put("/kv/next", vec![b'x'; MAX_VALUE]).await.problem(429);
    // Smaller bodies have a share of the memory reserved.
    node.put("/kv/next", vec![b'x'; 200_000]).await.is(200);
    node.put("/kv/small", "x").await.is(200);

    // A stalled body is abandoned, and its memory is freed.
    for raw in &mut slow {
        let (status, text) = raw.read_response().await.expect("an answer before the end");
        // The last one may have arrived when no place was left.
        assert!(matches!(status, 408 | 429), "{text}");
        assert!(text.contains("\"outcome\":\"none\""), "{text}");
    }
    node.get("/kv/slow").await.problem(404);
    node.put("/kv/next", vec![b'x'; MAX_VALUE]).await.is(200);
}

#[tokio::test]
async fn unread_responses_are_bounded() {
    leave_responses_unread(2).await;
}

#[tokio::test]
#[ignore = "has the full size: .ci/test release"]
async fn gigabytes_of_unread_responses_are_bounded() {
    leave_responses_unread(80).await;
}

async fn leave_responses_unread(requests: usize) {
    const ANSWERS: &str = "quoring_http_answer_memory_bytes";
    // The node first measures gigabytes of values, which takes a minute on a busy machine.
    let spec = Spec {
        settings: "ping_interval = \"500ms\"\nrequest_timeout = \"3m\"",
        args: &["--memory=512MiB"],
        ..Spec::one()
    };
    let cluster = Cluster::start("answers", spec).await;
    let node = cluster.worker(0).http();
    node.put("/kv/large", vec![b'x'; MAX_VALUE]).await.is(200);
    node.put("/kv/middling", vec![b'x'; 200_000]).await.is(200);
    let get = |name: &str| format!("GET /kv/{name} HTTP/1.1\r\nhost: localhost\r\n\r\n");
    let eight = [r#"{"op":"get","key":"large"}"#; 8].join(",");
    let batch = format!(
        "POST /batch HTTP/1.1\r\nhost: localhost\r\ncontent-length: {}\r\n\r\n[{eight}]",
        eight.len() + 2
    );
    let mut unread = Vec::new();
    for request in [&batch, &get("large")].into_iter().cycle().take(requests) {
        let mut raw = Raw::connect(node.port).await;
        raw.send(request).await;
        unread.push(raw);
    }
    for raw in &mut unread {
        let status = raw.read_status().await;
        assert!(matches!(status, 200 | 429), "{status}");
    }
    // A batch that was refused halfway has given its memory back. Further readers take what is left.
    loop {
        let mut raw = Raw::connect_slow(node.port).await;
        match raw.send(get("large")).await.read_status().await {
            200 if unread.len() < 128 => unread.push(raw),
            status => break assert_eq!(status, 429, "behind {} readers", unread.len()),
        }
    }
    // One batch may have found room for all that it read, and its JSON may take more than that.
    let held = metric(node, ANSWERS).await.unwrap();
    assert!((16 << 20..=96 << 20).contains(&held), "{held} bytes are held");
    // Without the limit it was nearly 3 GiB.
    assert!(cluster.worker(0).own_memory() < 512 << 20);
    // Small answers are served, and so are all readers once the connections that do not read are gone.
    node.get("/kv/middling").await.is(200);
    node.put("/kv/small", "x").await.is(200);
    drop(unread);
    eventually("the memory is free", HEAL, async || match metric(node, ANSWERS).await? {
        0 => Ok(()),
        held => Err(format!("{held} bytes are held")),
    })
    .await;
    node.get("/kv/large").await.is(200);
}
