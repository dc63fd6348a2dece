//! Requests that wait at a node, and the metrics that show them.

use tokio::task::JoinHandle;

use super::{Call, Response, START, eventually};

/// Sends a request with a `wait` that outlasts the test, so that only an event can end it.
pub(crate) fn begin_wait(call: Call) -> JoinHandle<Response> {
    tokio::spawn(call.query("wait=10m").timeout(START).into_future())
}

/// Returns the value of a series in the answer to a request for `/metrics`, or 0 if it is not there.
pub(crate) async fn series(metrics: Call, name: &str) -> u64 {
    let text = metrics.await.is(200).text();
    let value = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    value.map_or(0, |value| value.parse::<f64>().unwrap() as u64)
}

/// Waits until a node holds exactly `count` of a kind: `stream` or `request`.
pub(crate) async fn until_waiting(metrics: Call, kind: &str, count: u64) {
    let name = format!("quoring_waiting_requests{{kind=\"{kind}\"}}");
    eventually(&format!("{name} is {count}"), START, async || {
        let held = series(metrics.clone(), &name).await;
        if held == count { Ok(()) } else { Err(format!("it is {held}")) }
    })
    .await;
}
