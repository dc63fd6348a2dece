//! Requests that pages may send through a browser, and other clients, which notice nothing of these rules.

use super::*;

const PAGE: &str = "https://admin.example.com";

/// Requests that would change or reveal something.
const REQUESTS: [(&str, &str, &str); 8] = [
    ("POST", "/batch", r#"[{"op":"put","key":"k","value":"v"}]"#),
    ("POST", "/message", r#"{"type":"SET","key":"k","value":"v"}"#),
    ("PUT", "/kv/k", "v"),
    ("DELETE", "/kv/k", ""),
    ("GET", "/ping?id=evil&port=1", ""),
    ("POST", "/cluster/join?addr=127.0.0.1:22", ""),
    ("POST", "/cluster/workers/aaaaa/drain", ""),
    ("GET", "/data", ""),
];

async fn all(server: &Server, headers: &[(&str, &str)]) -> Vec<Response> {
    let mut responses = Vec::new();
    for (method, target, body) in REQUESTS {
        responses.push(server.send(method, target, headers, body.as_bytes()).await);
    }
    responses
}

/// Otherwise any web page could write to a cluster on `localhost`.
#[tokio::test]
async fn pages_of_other_origins_are_rejected() {
    let server = Server::start().await;
    let own = format!("http://{}", server.addr);
    for headers in [
        vec![("sec-fetch-site", "cross-site")],
        vec![("sec-fetch-site", "same-site")],
        vec![("sec-fetch-site", "")],
        vec![("sec-fetch-site", "none"), ("sec-fetch-site", "cross-site")],
        vec![("origin", PAGE)],
        vec![("origin", "null")],
        vec![("origin", "http://localhost:1")],
        vec![("origin", "https://localhost")],
        vec![("origin", "http://localhost"), ("origin", "http://localhost")],
        vec![("origin", own.as_str()), ("sec-fetch-site", "same-origin")],
        vec![("origin", "http://localhost"), ("sec-fetch-site", "cross-site")],
    ] {
        for response in all(&server, &headers).await {
            response.problem(403);
            assert_eq!(response.header("access-control-allow-origin"), None);
        }
    }
    assert_eq!(server.model.proposals(), 0);
    assert!(!server.get("/workers").await.ok().text().contains("evil"));
}

#[tokio::test]
async fn a_node_answers_to_its_own_names() {
    let server = Server::start().await;
    server.model.set(|settings| settings.allowed_hosts = vec!["kv.example.com".into()]);
    let get = async |host: &str| {
        let request = format!("GET /readyz HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n");
        server.raw(request.as_bytes()).await
    };
    for host in
        ["127.0.0.1", "10.1.2.3:7001", "[::1]", "LOCALHOST:1", "KV.example.com:80", "Node-5", "node-5."]
    {
        get(host).await.ok();
    }
    for host in ["evil.example", "kv.example.com.evil.example", "127.0.0.1.evil.example", "localhost.evil"] {
        get(host).await.problem(421);
    }
    // Nodes find each other by names that the map may not have yet.
    let upgrade =
        "GET /peer HTTP/1.1\r\nHost: db-4\r\nConnection: upgrade\r\nUpgrade: quoring-peer/1\r\n\r\n";
    let mut socket = TcpStream::connect(server.addr).await.unwrap();
    socket.write_all(upgrade.as_bytes()).await.unwrap();
    let mut line = [0; 12];
    socket.read_exact(&mut line).await.unwrap();
    assert_eq!(&line, b"HTTP/1.1 101");
}

#[tokio::test]
async fn own_and_allowed_origins_are_served() {
    let server = Server::start().await;
    server.model.set(|settings| settings.allowed_origins = vec![PAGE.into()]);
    for headers in [
        vec![("sec-fetch-site", "same-origin"), ("origin", "http://localhost")],
        vec![("sec-fetch-site", "none")],
        vec![("referer", "https://evil.example/")],
    ] {
        for response in all(&server, &headers).await {
            assert!(!matches!(response.status, 403 | 421), "{response:?}");
            assert_eq!(response.header("access-control-allow-origin"), None);
        }
    }
    for response in all(&server, &[("sec-fetch-site", "cross-site"), ("origin", PAGE)]).await {
        assert!(!matches!(response.status, 403 | 421), "{response:?}");
        assert_eq!(response.header("access-control-allow-origin"), Some(PAGE));
        assert_eq!(response.header("vary"), Some("Origin"));
        let exposed = response.header("access-control-expose-headers").unwrap();
        assert!(["ETag", "Quoring-Request-Id", "Server-Timing"].iter().all(|name| exposed.contains(name)));
        assert_eq!(response.header("timing-allow-origin"), response.header("access-control-allow-origin"));
    }
    let asks = [
        ("origin", PAGE),
        ("access-control-request-method", "PUT"),
        ("access-control-request-headers", "if-match, content-type"),
    ];
    let response = server.send("OPTIONS", "/kv/k", &asks, b"").await;
    assert_eq!((response.status, response.header("access-control-allow-origin")), (204, Some(PAGE)));
    assert!(response.header("access-control-allow-methods").unwrap().contains("PUT"));
    assert_eq!(response.header("access-control-allow-headers"), Some("if-match, content-type"));
    server.send("OPTIONS", "/kv/k", &[("origin", "https://b.example"), asks[1]], b"").await.problem(403);
}

#[tokio::test]
async fn a_link_leads_to_the_page_by_a_second_request() {
    let server = Server::start().await;
    let link =
        [("sec-fetch-site", "cross-site"), ("sec-fetch-mode", "navigate"), ("sec-fetch-dest", "document")];
    let response = server.send("GET", "/", &link, b"").await;
    assert_eq!((response.status, response.header("content-type")), (403, Some("text/html; charset=utf-8")));
    assert!(
        response.text().contains("content=\"0;url=/\"") && !response.text().contains("abcde"),
        "{response:?}"
    );
    server.send("GET", "/ping?id=a&port=1", &link, b"").await.problem(403);
    server.send("GET", "/?x", &link, b"").await.problem(403);
    let frame = [("sec-fetch-site", "cross-site"), ("sec-fetch-dest", "iframe")];
    server.send("GET", "/", &frame, b"").await.problem(403);
}
