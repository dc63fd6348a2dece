//! A client from the builder: its options, its retries, batches, rows and scans.

use std::path::Path;

use rustls::{ServerConfig, pki_types::PrivateKeyDer, server::WebPkiClientVerifier};
use serde_json::json;

use super::{script::*, *};

/// Returns a server that never answers while the listener lives.
async fn silent() -> (Server, TcpListener) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    (listener.local_addr().unwrap().to_string().parse().unwrap(), listener)
}

#[test]
fn invalid_options_are_errors() {
    let (plain, secure) = (Client::builder(["127.0.0.1:1"]), Client::builder(["https://127.0.0.1:1"]));
    for (builder, part) in [
        (Client::builder([""; 0]), "at least one server"),
        (Client::builder(["127.0.0.1:1", "127.0.0.1"]), "'127.0.0.1' is not a server URL"),
        (plain.clone().token("hush\nhush"), "a token is one word"),
        (plain.clone().timeout(Duration::ZERO), "longer than zero"),
        (plain.system_authorities(), "http://127.0.0.1:1 would be reached without TLS"),
        (secure.clone(), "need ca_file()"),
        (secure.ca_file("nowhere.pem"), "nowhere.pem: cannot be read"),
    ] {
        assert!(!format!("{builder:?}").contains("hush"));
        let error = builder.build().unwrap_err().to_string();
        assert!(error.contains(part), "{error}");
    }
}

#[tokio::test]
async fn extreme_arguments_do_not_panic() {
    let (server, log) = scripted(&[ok("OK"), refusal(429, Some("18446744073709551615"))]).await;
    let builder = builder(&[&server]).token("app-1").timeout(Duration::MAX).attempt_timeout(Duration::MAX);
    let client = builder.connect_timeout(Duration::MAX).build().unwrap();
    let error = client.put(Key::Flat(&"k".repeat(70_000)), Bytes::new()).await.unwrap_err();
    assert_eq!(error.to_string(), "the URL is too long; a name has at most 1024 bytes");
    // Calls can be spawned.
    let calls = async move { (client.get(KEY).await, client.batch(&[BatchOp::get(KEY)]).await) };
    let (got, batch) = tokio::spawn(calls).await.unwrap();
    assert_eq!(
        (got.unwrap().version, batch.unwrap_err().status()),
        (17, Some(StatusCode::TOO_MANY_REQUESTS))
    );
    assert_eq!(log.lock().unwrap()[0].headers["authorization"], "Bearer app-1");
}

#[tokio::test]
async fn a_write_outlasts_an_election_under_one_key() {
    let proxy = (502, None, "<html>".to_owned());
    let (server, log) = scripted(&[refusal(504, None), refusal(503, None), proxy, ok("OK")]).await;
    let client = patient(&[&unreachable_server().await, &server]);
    assert_eq!(client.put(KEY, Bytes::new()).await.unwrap(), 17);
    assert_eq!((count(&log), keys(&log), client.server()), (4, 1, &server));
    client.put(KEY, Bytes::new()).await.unwrap();
    assert_eq!(keys(&log), 2);
}

#[tokio::test]
async fn a_429_holds_all_servers_back_and_a_503_only_its_own() {
    let (busy, log) = scripted(&[refusal(429, Some("1")), ok("OK")]).await;
    let (other, other_log) = scripted(&[ok("OK")]).await;
    patient(&[&busy, &other]).put(KEY, Bytes::new()).await.unwrap();
    let times: Vec<_> = log.lock().unwrap().iter().map(|request| request.at).collect();
    assert!(times[1] - times[0] >= Duration::from_secs(1));
    assert_eq!(count(&other_log), 0);

    let (cut_off, log) = scripted(&[refusal(503, Some("30"))]).await;
    let (electing, _) = scripted(&[refusal(503, None), ok("OK")]).await;
    patient(&[&cut_off, &electing]).put(KEY, Bytes::new()).await.unwrap();
    assert_eq!(count(&log), 1);
    // The wait would outlast the call.
    let error = patient(&[&cut_off]).put(KEY, Bytes::new()).await.unwrap_err();
    assert_eq!((error.retry_after(), count(&log)), (Some(Duration::from_secs(30)), 2));
}

#[tokio::test]
async fn a_server_that_hangs_is_left() {
    let ((hung, _listener), (good, log)) = (silent().await, scripted(&[ok("OK")]).await);
    let client = hasty(&[&hung, &good]);
    client.put(KEY, Bytes::new()).await.unwrap();
    assert_eq!(client.server(), &good);
    // A write without a key is not repeated, but the next call goes elsewhere.
    let client = builder(&[&hung, &good]).timeout(Duration::from_millis(100)).build().unwrap();
    assert!(client.join("h:1").await.unwrap_err().may_have_been_applied());
    assert_eq!((client.server(), count(&log)), (&good, 1));
}

#[tokio::test]
async fn the_last_error_tells_whether_the_write_may_have_been_applied() {
    let (unavailable, log) = scripted(&[refusal(503, None)]).await;
    let client = hasty(&[&unavailable, &unreachable_server().await]);
    let error = client.put(KEY, Bytes::new()).await.unwrap_err();
    assert_eq!(
        (error.status(), error.may_have_been_applied()),
        (Some(StatusCode::SERVICE_UNAVAILABLE), false)
    );
    assert!((2..20).contains(&count(&log)));

    let answers = [refusal(504, None), refusal(412, None)];
    let error = patient(&[&scripted(&answers).await.0]).update(KEY, Bytes::new()).await.unwrap_err();
    assert!(error.is_precondition_failed() && error.may_have_been_applied());
    assert!(!patient(&[&scripted(&answers).await.0]).get(KEY).await.unwrap_err().may_have_been_applied());
}

#[tokio::test]
async fn what_cannot_or_must_not_be_repeated_is_sent_once() {
    for answer in [refusal(401, None), refusal(404, None), refusal(507, None), (404, None, "<html>".into())] {
        let (server, log) = scripted(&[answer]).await;
        assert!(!patient(&[&server]).put(KEY, Bytes::new()).await.unwrap_err().may_have_been_applied());
        assert_eq!(count(&log), 1);
    }
    let (server, log) = scripted(&[refusal(503, None), refusal(504, None), ok("OK")]).await;
    assert!(patient(&[&server]).join("h:1").await.unwrap_err().may_have_been_applied());
    assert_eq!(count(&log), 2);
}

#[tokio::test]
async fn a_batch_is_repeated_until_each_row_has_a_result() {
    let mut conflict = problem(412);
    conflict["version"] = 9.into();
    let (put, got) =
        (json!({"status": 200, "version": 5}), json!({"status": 200, "version": 2, "base64": "/w=="}));
    let (server, log) = scripted(&[
        ok(json!([put, problem(504), conflict, problem(503), problem(504)])),
        ok(json!([problem(503), put, problem(504), got, problem(404)])),
    ])
    .await;
    let ops = [
        BatchOp::put(KEY, "v".into()).ttl_ms(1_000).content_type("a/b"),
        BatchOp::put(Key::cell("t", "r", "c"), vec![0xff].into()).if_absent(),
        BatchOp::delete(Key::Flat("d")).if_version(3),
        BatchOp::get(Key::Flat("g")),
        BatchOp::touch(Key::Flat("t"), None),
    ];
    let results = patient(&[&server]).batch(&ops).await.unwrap();
    let summary = |result: Result<BatchReply, Error>| {
        let result = result.map(|reply| (reply.version, reply.bytes));
        result.map_err(|error| (error.status().unwrap().as_u16(), error.current(), error.outcome()))
    };
    let expected = [
        Ok((5, None)),
        Ok((5, None)),
        Err((412, Some(9), Outcome::None)),
        Ok((2, Some(vec![0xff].into()))),
        Err((404, None, Outcome::Unknown)),
    ];
    assert_eq!(results.into_iter().map(summary).collect::<Vec<_>>(), expected);
    assert_eq!((count(&log), keys(&log)), (2, 1));
    let sent = json!([
        {"op": "put", "key": "k", "value": "v", "ttl": "1s", "content_type": "a/b"},
        {"op": "put", "table": "t", "row": "r", "column": "c", "base64": "/w==", "if_version": 0},
        {"op": "delete", "key": "d", "if_version": 3},
        {"op": "get", "key": "g"},
        {"op": "touch", "key": "t", "ttl": "none"},
    ]);
    assert_eq!(first_body(&log), sent);
}

#[tokio::test]
async fn a_batch_keeps_its_results_when_a_retry_fails() {
    let ops = [BatchOp::delete(KEY), BatchOp::delete(Key::Flat("a")), BatchOp::delete(Key::Flat("b"))];
    let first = ok(json!([{"status": 200, "version": 5}, problem(404), problem(503)]));
    let (server, log) = scripted(&[first, refusal(504, None), refusal(401, None)]).await;
    let results = patient(&[&server]).batch_with_key(&ops, "mine").await.unwrap();
    let outcomes: Vec<_> = results.iter().map(|result| result.as_ref().err().map(Error::outcome)).collect();
    assert_eq!(outcomes, [None, Some(Outcome::None), Some(Outcome::Unknown)]);
    assert_eq!(log.lock().unwrap()[2].headers[IDEMPOTENCY_KEY], "mine");

    // Reads need no key, and a list of another length is no answer.
    let (server, log) = scripted(&[refusal(504, None), ok("[]")]).await;
    let error = patient(&[&server]).batch(&[BatchOp::get(KEY)]).await.unwrap_err();
    assert_eq!((error.outcome(), count(&log), keys(&log)), (Outcome::None, 2, 0));
    assert!(client(&[&server]).batch(&ops).await.unwrap_err().may_have_been_applied());
}

#[tokio::test]
async fn no_attempt_at_a_batch_hides_what_another_has_applied() {
    let ops = [BatchOp::delete(KEY), BatchOp::delete(Key::Flat("a"))];
    let done = json!({"status": 200, "version": 5});
    let (server, _) = scripted(&[ok(json!([problem(507), problem(503)])), ok(json!([done, done]))]).await;
    assert!(patient(&[&server]).batch(&ops).await.unwrap().iter().all(Result::is_ok));

    let (first, _) = scripted(&[refusal(504, None)]).await;
    let (second, _) = scripted(&[ok(json!([done, problem(503)]))]).await;
    let results = client(&[&first, &second]).batch(&ops).await.unwrap();
    assert!(results[0].is_ok() && results[1].as_ref().unwrap_err().may_have_been_applied());
}

#[test]
fn a_password_in_a_url_is_not_shown() {
    let builder = Client::builder(["https://user:secret@host:1"]);
    let shown = format!("{builder:?} {}", builder.clone().build().unwrap_err());
    assert!(shown.contains("host:1") && !shown.contains("secret"), "{shown}");
}

#[tokio::test]
async fn rows_are_written_and_removed() {
    let (server, log) = scripted(&[ok(json!({"version": 4})), ok("OK")]).await;
    let client = patient(&[&server]);
    let columns = [("a", Some("1".into())), ("b", Some(vec![0xff].into())), ("c", None)];
    assert_eq!(client.write_row("t", "r/", &columns, Some(60_000)).await.unwrap(), 4);
    client.delete_row("t", "r").await.unwrap();
    assert_eq!(lines(&log), ["PATCH /data/t/r%2F?ttl=1m", "DELETE /data/t/r"]);
    assert_eq!(first_body(&log), json!({"a": {"value": "1"}, "b": {"base64": "/w=="}, "c": null}));
    assert_eq!(keys(&log), 2);
}

#[tokio::test]
async fn a_scan_goes_on_after_an_empty_page_and_after_an_error() {
    let (server, log) = scripted(&[
        ok(json!({"keys": [], "next": "x"})),
        refusal(403, None),
        ok(json!({"keys": [{"key": "a", "version": 1}], "next": null})),
    ])
    .await;
    let mut scan = patient(&[&server]).scan_keys(&ScanOptions { limit: Some(2), ..ScanOptions::default() });
    scan.next().await.unwrap_err();
    assert_eq!(scan.next().await.unwrap().unwrap().key, "a");
    assert_eq!((scan.next().await, scan.next().await), (Ok(None), Ok(None)));
    assert_eq!(lines(&log), ["GET /kv?limit=2", "GET /kv?limit=2&cursor=x", "GET /kv?limit=2&cursor=x"]);
}

/// Writes a self-signed certificate for loopback and its key, as `NAME.pem` and `NAME.key`.
fn certificate(dir: &Path, name: &str) -> rcgen::CertifiedKey<rcgen::KeyPair> {
    let made = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    std::fs::write(dir.join(format!("{name}.pem")), made.cert.pem()).unwrap();
    std::fs::write(dir.join(format!("{name}.key")), made.signing_key.serialize_pem()).unwrap();
    made
}

#[tokio::test]
async fn both_sides_of_tls_show_a_certificate_and_distrust_is_not_retried() {
    let dir = tempfile::tempdir().unwrap();
    let file = |name: &str| dir.path().join(name);
    let (node, _) = (certificate(dir.path(), "node"), certificate(dir.path(), "app"));
    let clients = tls::pem::read_bundle(&file("app.pem")).unwrap();
    let verifier = WebPkiClientVerifier::builder_with_provider(clients.into(), tls::provider()).build();
    let config = ServerConfig::builder_with_provider(tls::provider())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_client_cert_verifier(verifier.unwrap())
        .with_single_cert(
            vec![node.cert.der().clone()],
            PrivateKeyDer::Pkcs8(node.signing_key.serialize_der().into()),
        );
    let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(config.unwrap()));
    let (server, listener) = silent().await;
    let connections = Seen::default();
    let notes = Arc::clone(&connections);
    tokio::spawn(async move {
        while let Ok((stream, peer)) = listener.accept().await {
            notes.lock().unwrap().push(peer.to_string());
            let Ok(mut stream) = acceptor.accept(stream).await else { continue };
            assert_ne!(stream.read(&mut [0; 1024]).await.unwrap(), 0);
            stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nOK").await.unwrap();
            stream.shutdown().await.unwrap();
        }
    });
    let builder = builder(&[&server.with_tls(true)]).client_certificate(file("app.pem"), file("app.key"));
    let distrustful = builder.clone().ca_file(file("app.pem")).system_authorities().build().unwrap();
    let error = distrustful.healthy().await.unwrap_err();
    assert!(error.to_string().contains("no trusted authority"), "{error}");
    assert_eq!(seen(&connections).len(), 1);
    builder.ca_file(file("node.pem")).build().unwrap().healthy().await.unwrap();
}

#[test]
fn the_code_of_the_guide_stands_in_the_tour() {
    let squeezed = |code: &str| code.split_whitespace().collect::<String>();
    let tour = squeezed(include_str!("../../examples/tour.rs"));
    let guide = include_str!("../../../../docs/guide/rust-client.md");
    let blocks: Vec<_> = guide.split("```").skip(1).step_by(2).collect();
    assert!(!blocks.is_empty());
    for block in blocks {
        assert!(tour.contains(&squeezed(block.strip_prefix("rust").unwrap())), "{block}");
    }
}
