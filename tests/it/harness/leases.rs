//! The steps that tests of leases and locks share.

use super::{Call, HEAL, Http, Response, decided, eventually};

/// Returns the request for a lease that outlasts every test.
pub(crate) fn new_lease(node: Http) -> Call {
    node.call("POST", "/leases?ttl=1h")
}

/// Sends the request for a lease, and returns its id.
pub(crate) async fn granted(call: Call) -> String {
    decided(call).await.is(201).json()["id"].as_str().unwrap().to_owned()
}

/// Shortens a lease as far as possible, and waits until it has ended by itself.
pub(crate) async fn run_out(node: Http, lease: &str) {
    node.call("PATCH", format!("/leases/{lease}?ttl=1s")).await.says("OK");
    until_gone(node.get(format!("/leases/{lease}"))).await;
}

/// Repeats a read until it is 404.
pub(crate) async fn until_gone(read: Call) {
    eventually(&format!("{read:?} is 404"), HEAL, async || {
        let response = decided(read.clone()).await;
        if response.status == 404 { Ok(()) } else { Err(response.is(200).text()) }
    })
    .await;
}

/// Asserts that a lock was granted, and returns the token.
#[track_caller]
pub(crate) fn token_of(response: Response) -> u64 {
    let body = response.is(200).json();
    body["token"].as_u64().unwrap_or_else(|| panic!("no token: {body}"))
}
