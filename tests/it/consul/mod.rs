//! Consul's API on real processes. The programs that use it are tested by `.ci/test programs`.

mod around;
mod faults;
mod large;
mod protocol;
mod rights;

use base64::{Engine as _, prelude::BASE64_STANDARD};
use serde_json::{Value, json};

use crate::harness::{Call, Http, Response};

/// Returns the `X-Consul-Index` of a read.
fn index(response: &Response) -> u64 {
    response.header("x-consul-index").expect("a read has an index").parse().unwrap()
}

fn op(verb: &str, key: &str, value: &str) -> Value {
    json!({ "KV": { "Verb": verb, "Key": key, "Value": BASE64_STANDARD.encode(value) } })
}

fn txn(node: Http, ops: &Value) -> Call {
    node.call("PUT", "/v1/txn").json(ops)
}

fn new_session(node: Http, spec: &Value) -> Call {
    node.call("PUT", "/v1/session/create").json(spec)
}

fn id_of(created: Response) -> String {
    created.is(200).json()["ID"].as_str().unwrap().to_owned()
}

/// Asserts that a response is an error of Consul's form, which has some words.
#[track_caller]
fn check_error(response: Response, status: u16, words: &str) {
    let response = response.is(status);
    assert_eq!(response.header("content-type"), Some("text/plain; charset=utf-8"));
    assert!(response.text().contains(words), "{response:?}");
}
