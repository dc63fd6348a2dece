//! Requests that say one thing and could be taken for another, and whether their connections do what the
//! responses announce.

use super::*;

/// Returns the statuses of all responses to these bytes and to a valid request after them. Each response but
/// the last leaves the connection open, and the last says that it does not: connections do what is announced.
async fn statuses(server: &Server, bytes: &[u8]) -> Vec<u16> {
    let probe = b"GET /readyz HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n";
    let mut socket = TcpStream::connect(server.addr).await.unwrap();
    let _ = socket.write_all(&[bytes, probe].concat()).await;
    let mut received = Vec::new();
    socket.read_to_end(&mut received).await.unwrap_or_else(|error| panic!("{error}: {}", shown(bytes)));
    let mut statuses = Vec::new();
    let mut rest = received.as_slice();
    let mut closes = false;
    while !rest.is_empty() {
        assert!(!closes, "an answer behind 'Connection: close': {}", shown(bytes));
        let end = rest.windows(4).position(|four| four == b"\r\n\r\n").unwrap() + 4;
        let head = str::from_utf8(&rest[..end]).unwrap().to_lowercase();
        let length = head.split("content-length: ").nth(1);
        let length = length.map_or(0, |rest| rest.lines().next().unwrap().parse::<usize>().unwrap());
        closes = head.contains("\r\nconnection: close\r\n") || head.starts_with("http/1.0 ");
        assert!(!closes || !head.contains("\r\nkeep-alive: "), "{head}");
        statuses.push(head[9..12].parse().unwrap());
        rest = &rest[end + length..];
    }
    assert!(closes, "the end was not announced ({statuses:?}): {}", shown(bytes));
    statuses
}

fn shown(bytes: &[u8]) -> String {
    String::from_utf8_lossy(&bytes[..bytes.len().min(200)]).into_owned()
}

/// Returns a request of these lines, to which it adds `Host`.
fn request(lines: &str) -> Vec<u8> {
    format!("{lines}\r\nHost: localhost\r\n\r\n").into_bytes()
}

/// A target that was cut off at a raw `#` would turn the deletion of a cell into that of its whole row.
#[tokio::test]
async fn target_is_taken_literally_or_rejected() {
    let server = Server::start().await;
    for column in ["a", "b"] {
        server.put(&format!("/data/t/row/{column}"), b"v").await.ok();
    }
    let proposals = server.model.proposals();
    for target in [
        "/data/t/row#2/c",
        "/data/t/row#",
        "/data/t/row?#",
        "/data/t/\u{e9}",
        "/data/t/r\u{e9}w?x=\u{e9}",
        "/data/t/{row}",
        "/data/t/row\"",
        "/data/t/row[1]#",
        "/data/t/row\\",
        "http://other/data/t/row",
        "http://localhost:81/data/t/row",
        "http://x@localhost/data/t/row",
        "https://localhost/data/t/row",
        "localhost:80",
        "//x/data/t/row",
        "/data/t/%zz",
    ] {
        let responded = statuses(&server, &request(&format!("DELETE {target} HTTP/1.1"))).await;
        assert!(matches!(responded[0], 400 | 404), "{target}: {responded:?}");
        if !target.starts_with("//") {
            assert_eq!(responded[0], 400, "{target}");
        }
    }
    assert_eq!(server.model.proposals(), proposals, "nothing was done");
    // A later request of the same write, and the first of its connection.
    let good = request("GET /data/t/row HTTP/1.1");
    let bad = request("DELETE /data/t/row#2 HTTP/1.1");
    assert_eq!(statuses(&server, &[good.clone(), good.clone(), bad].concat()).await, [200, 200, 400]);
    for target in ["http://localhost/data/t/row", "http://LOCALHOST:80/data/t/row", "/data/t/row?x=/?:@"] {
        assert_eq!(
            statuses(&server, &request(&format!("GET {target} HTTP/1.1"))).await,
            [200, 200],
            "{target}"
        );
    }
}

#[tokio::test]
async fn a_request_is_framed_in_one_way_or_refused() {
    let server = Server::start().await;
    let put = "PUT /kv/k HTTP/1.1\r\nHost: localhost\r\n";
    let get = "GET /readyz HTTP/1.1\r\n";
    for (bytes, expected) in [
        (format!("{get}\r\n"), vec![400, 200]),
        (format!("{get}Host: a\r\nHost: a\r\n\r\n"), vec![400, 200]),
        (format!("{get}Host: localhost\r\nHost: localhost\r\n\r\n"), vec![400, 200]),
        (format!("{get}Host:\r\n\r\n"), vec![400, 200]),
        (format!("{get}Host: a b\r\n\r\n"), vec![400, 200]),
        (format!("{get}Host: a, localhost\r\n\r\n"), vec![400, 200]),
        (format!("{get}Host: [::1\r\n\r\n"), vec![400, 200]),
        (format!("{get}Host: localhost:x\r\n\r\n"), vec![400, 200]),
        (format!("{get}Host: http://localhost\r\n\r\n"), vec![400, 200]),
        (format!("{get}Host: [::1]:80\r\n\r\n"), vec![200, 200]),
        // HTTP/1.0 has no Host; its connections end with the response.
        ("GET /readyz HTTP/1.0\r\n\r\n".into(), vec![200]),
        // Only the first bytes of a connection can begin HTTP/2.
        ("\r\nPRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0".into(), vec![400]),
        (format!("{put}Content-Length: 18446744073709551615\r\n\r\n"), vec![413]),
        (format!("{put}Content-Length: 18446744073709551614\r\n\r\n"), vec![413]),
        (format!("{put}Content-Length: 18446744073709551613\r\n\r\n"), vec![413]),
        (format!("{put}Content-Length: 99999999999999999999999999\r\n\r\n"), vec![413]),
        (format!("{put}Content-Length: 9223372036854775808\r\n\r\n"), vec![413]),
        (format!("{put}Content-Length: +1\r\n\r\nx"), vec![400]),
        (format!("{put}Content-Length: 1, 1\r\n\r\nx"), vec![400]),
        (format!("{put}Content-Length: 0x1\r\n\r\nx"), vec![400]),
        (format!("{put}Content-Length: 1\r\nContent-Length: 2\r\n\r\nxx"), vec![400]),
        (format!("{put}Content-Length : 1\r\n\r\nx"), vec![400]),
        (format!("{put}Content-Length: 1\r\n\r\nx"), vec![200, 200]),
        (format!("{put}Transfer-Encoding: chunked\r\n\r\n1\r\nx\r\n0\r\n\r\n"), vec![200, 200]),
        (format!("{put}Transfer-Encoding: chunked, chunked\r\n\r\n0\r\n\r\n"), vec![400, 200]),
        (
            format!("{put}Transfer-Encoding: chunked\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n"),
            vec![400, 200],
        ),
        (format!("{put}Transfer-Encoding: gzip, chunked\r\n\r\n0\r\n\r\n"), vec![501, 200]),
        (format!("{put}Transfer-Encoding: chunked, gzip\r\n\r\n0\r\n\r\n"), vec![400]),
        (format!("{put}Transfer-Encoding: xchunked\r\n\r\n0\r\n\r\n"), vec![400]),
        // The chunks count, and the connection ends.
        (
            format!("{put}Transfer-Encoding: chunked\r\nContent-Length: 3\r\n\r\n1\r\nx\r\n0\r\n\r\n"),
            vec![200],
        ),
        (
            format!("{put}Content-Length: 3\r\nTransfer-Encoding: chunked\r\n\r\n1\r\nx\r\n0\r\n\r\n"),
            vec![200],
        ),
        (format!("{put}Transfer-Encoding: chunked\r\n\r\n-1\r\nx\r\n0\r\n\r\n"), vec![400]),
        (format!("{put}Transfer-Encoding: chunked\r\n\r\n1\r\nxy\r\n0\r\n\r\n"), vec![400]),
        (format!("{put}Transfer-Encoding: chunked\r\n\r\nfffffffffffffffff\r\nx"), vec![400]),
        (format!("{put} folded: x\r\n\r\n"), vec![400]),
        (format!("{put}a b: x\r\n\r\n"), vec![400]),
        (format!("{put}a: \0\r\n\r\n"), vec![400]),
        ("GET /readyz\r\n\r\n".into(), vec![400]),
        ("GET  /readyz HTTP/1.1\r\nHost: localhost\r\n\r\n".into(), vec![400]),
        ("\r\n\r\nGET /readyz HTTP/1.1\r\nHost: localhost\r\n\r\n".into(), vec![200, 200]),
    ] {
        assert_eq!(statuses(&server, bytes.as_bytes()).await, expected, "{bytes:?}");
    }
}

#[tokio::test]
async fn early_response_says_whether_the_connection_closes() {
    let server = Server::start().await;
    let with_body = |line: &str, bytes: usize| {
        let head = format!("{line} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {bytes}\r\n\r\n");
        [head.into_bytes(), vec![b'x'; bytes]].concat()
    };
    for (line, status) in [
        ("DELETE /kv/none", 404),
        ("POST /kv/x", 405),
        ("GET /healthz", 200),
        ("PUT /no/such/path", 404),
        ("PUT /kv/%zz", 400),
        ("PUT /kv/x?ttl=0s", 400),
        ("PUT /kv/{", 400),
    ] {
        for bytes in [1, 100, 8_000, 60_000] {
            assert_eq!(statuses(&server, &with_body(line, bytes)).await, [status, 200], "{line} {bytes}");
        }
        // More than is discarded; a body that is read as a value is read anyway.
        let bytes = if line.contains("ttl") { 70_000 } else { 3_000_000 };
        assert_eq!(statuses(&server, &with_body(line, bytes)).await.len(), 1, "{line} {bytes}");
    }
    assert_eq!(statuses(&server, &with_body("PUT /kv/large", 1 << 20)).await, [413]);
    // A client that waits for `100 Continue` may never send its body, or send another request at once.
    let waits =
        b"PUT /no/such HTTP/1.1\r\nHost: localhost\r\nContent-Length: 9\r\nExpect: 100-continue\r\n\r\n";
    assert_eq!(statuses(&server, waits).await, [404]);
    // The rest never arrives.
    server.model.set(|settings| settings.request_timeout_ms = 50);
    let mut socket = TcpStream::connect(server.addr).await.unwrap();
    socket.write_all(b"PUT /kv/k HTTP/1.1\r\nHost: localhost\r\nContent-Length: 9\r\n\r\nx").await.unwrap();
    let mut received = Vec::new();
    socket.read_to_end(&mut received).await.unwrap();
    let response = Response::parse(&received, false);
    response.problem(408);
    assert_eq!(response.header("connection"), Some("close"));
}

#[tokio::test]
async fn idle_connection_lasts_as_long_as_keep_alive_says() {
    let server = Server::start().await;
    assert_eq!(server.get("/readyz").await.ok().header("keep-alive"), None, "it ends with the answer");
    server.model.set(|settings| settings.idle_timeout_ms = 1_000);
    let mut socket = TcpStream::connect(server.addr).await.unwrap();
    socket.write_all(&request("GET /readyz HTTP/1.1")).await.unwrap();
    let began = Instant::now();
    let mut received = Vec::new();
    socket.read_to_end(&mut received).await.unwrap();
    assert!(began.elapsed() > std::time::Duration::from_secs(1), "{:?}", began.elapsed());
    assert_eq!(Response::parse(&received, false).ok().header("keep-alive"), Some("timeout=1"));
}
