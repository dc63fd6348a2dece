//! A server that answers from a script, and the record of its requests.

use std::collections::BTreeSet;

use serde_json::{Value, json};
use tokio::time::Instant;

use super::*;

/// A request that a server has received.
pub(super) struct Received {
    pub(super) at: Instant,
    pub(super) line: String,
    pub(super) headers: http::HeaderMap,
    pub(super) body: Bytes,
}

pub(super) type Log = Arc<Mutex<Vec<Received>>>;

/// A status, a `Retry-After` and a body.
pub(super) type Answer = (u16, Option<&'static str>, String);

pub(super) fn ok(body: impl ToString) -> Answer {
    (200, None, body.to_string())
}

pub(super) fn problem(status: u16) -> Value {
    let outcome = if status == 504 { "unknown" } else { "none" };
    json!({ "type": "urn:quoring:problem:some", "status": status, "outcome": outcome })
}

pub(super) fn refusal(status: u16, retry_after: Option<&'static str>) -> Answer {
    (status, retry_after, problem(status).to_string())
}

/// Starts a server that gives these answers in turn, and then stays with the last. Its session token is the
/// number of requests so far.
pub(super) async fn scripted(answers: &[Answer]) -> (Server, Log) {
    let (router, log) = script(answers);
    (serve(router).await, log)
}

pub(super) fn script(answers: &[Answer]) -> (Router, Log) {
    let (log, answers) = (Log::default(), answers.to_vec());
    let notes = Arc::clone(&log);
    let handler = move |head: http::request::Parts, body: Bytes| {
        let mut notes = notes.lock().unwrap();
        let (status, retry_after, answer) = answers[notes.len().min(answers.len() - 1)].clone();
        let line = format!("{} {}", head.method, head.uri);
        notes.push(Received { at: Instant::now(), line, headers: head.headers, body });
        let mut response =
            (StatusCode::from_u16(status).unwrap(), [("etag", "\"17\"")], answer).into_response();
        response.headers_mut().insert("quoring-session", notes.len().into());
        if let Some(seconds) = retry_after {
            response.headers_mut().insert("retry-after", HeaderValue::from_static(seconds));
        }
        std::future::ready(response)
    };
    (Router::new().fallback(handler), log)
}

/// The time that every server tells, which is far from that of this machine.
pub(super) const CLUSTER_TIME_MS: u64 = 1_000_000_000_000;

pub(super) async fn serve(router: Router) -> Server {
    listen(router.route("/healthz", axum::routing::get(async || ([("quoring-time", CLUSTER_TIME_MS)], "OK"))))
        .await
}

/// Starts a server whose router also gets the requests for `/healthz`.
pub(super) async fn listen(router: Router) -> Server {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        axum::serve(listener, router.into_make_service_with_connect_info::<std::net::SocketAddr>()).await
    });
    address.to_string().parse().unwrap()
}

pub(super) fn builder(servers: &[&Server]) -> Builder {
    Client::builder(servers.iter().map(ToString::to_string))
}

pub(super) fn patient(servers: &[&Server]) -> Client {
    builder(servers).build().unwrap()
}

pub(super) fn hasty(servers: &[&Server]) -> Client {
    builder(servers).timeout(Duration::from_secs(2)).build().unwrap()
}

pub(super) fn count(log: &Log) -> usize {
    log.lock().unwrap().len()
}

pub(super) fn lines(log: &Log) -> Vec<String> {
    log.lock().unwrap().iter().map(|request| request.line.clone()).collect()
}

/// Returns the number of distinct idempotency keys.
pub(super) fn keys(log: &Log) -> usize {
    let log = log.lock().unwrap();
    log.iter().filter_map(|request| text(request.headers.get(IDEMPOTENCY_KEY))).collect::<BTreeSet<_>>().len()
}

pub(super) fn first_body(log: &Log) -> Value {
    serde_json::from_slice(&log.lock().unwrap()[0].body).unwrap()
}

/// Moves the clock of this runtime forward.
pub(super) async fn skip(time: Duration) {
    tokio::time::pause();
    tokio::time::advance(time).await;
    tokio::time::resume();
}
