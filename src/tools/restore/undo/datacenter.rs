//! Compares and writes the keys of a datacenter, by Consul's API. A transaction takes each name literally,
//! whereas the path `a//b` may mean `a/b`.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use hyper::{Method, http::uri::PathAndQuery};
use percent_encoding::{NON_ALPHANUMERIC, PercentEncode, utf8_percent_encode};
use quoring_client::{Client, Error, Request, Target, TargetError};
use serde_json::{Value, json};

use super::item::{Content, Found, Item, Put, Verdict};

/// The size above which a value travels alone, bytes. A transaction has room for such a value in Base64
/// beside a full batch.
pub(super) const LARGE_CONSUL_BYTES: usize = 2_560 << 10;

fn escaped(name: &str) -> PercentEncode<'_> {
    utf8_percent_encode(name, NON_ALPHANUMERIC)
}

fn put_at(path: String) -> Request {
    Request::new(
        Method::PUT,
        path.try_into().expect("the names are escaped, and a cluster has accepted them"),
    )
}

async fn send(target: &Target, request: &Request, is_write: bool) -> Result<Value, TargetError> {
    target.clone().call(|client| async move { client.ask_consul(request.clone(), is_write).await }).await
}

fn transaction(datacenter: &str, operations: impl Iterator<Item = Value>) -> Request {
    let operations: Value = operations.map(|operation| json!({ "KV": operation })).collect();
    Request { body: operations.to_string().into(), ..put_at(format!("/v1/txn?dc={}", escaped(datacenter))) }
}

/// Returns whether the cluster serves a datacenter. Any other request for an unknown one gets the status of
/// an outage, and would be repeated for a minute.
pub(crate) async fn serves_datacenter(target: &Target, datacenter: &str) -> Result<bool, TargetError> {
    let request = Request::new(Method::GET, PathAndQuery::from_static("/v1/catalog/datacenters"));
    let names = send(target, &request, false).await?;
    Ok(names.as_array().is_some_and(|names| names.contains(&datacenter.into())))
}

pub(super) async fn compare(client: &Client, datacenter: &str, items: &[Item]) -> Result<Vec<Found>, Error> {
    let request =
        transaction(datacenter, items.iter().map(|item| json!({ "Verb": "get-or-empty", "Key": item.row })));
    let answer: Value = client.ask_consul(request, false).await?;
    let found = |(at, item): (usize, &Item)| {
        let entry = &answer["Results"][at]["KV"];
        if entry["ModifyIndex"] == 0 {
            return Found::Nothing;
        }
        let value = entry["Value"].as_str().and_then(|value| STANDARD.decode(value).ok()).unwrap_or_default();
        let flags = entry["Flags"].as_u64().unwrap_or_default();
        let current = Content { value: value.into(), flags, ..Content::default() };
        Found::of(item, &current, entry["Session"].is_string())
    };
    Ok(items.iter().enumerate().map(found).collect())
}

pub(super) async fn write(
    target: &Target,
    datacenter: &str,
    puts: &[Put],
) -> Result<Vec<Verdict>, TargetError> {
    if let [Put { item: Item { row, content, .. }, only_if_absent, .. }] = puts
        && content.value.len() > LARGE_CONSUL_BYTES
    {
        let condition = if *only_if_absent { "&cas=0" } else { "" };
        let path =
            format!("/v1/kv/{}?dc={}&flags={}{condition}", escaped(row), escaped(datacenter), content.flags);
        let answer = send(target, &Request { body: content.value.clone(), ..put_at(path) }, true).await?;
        return Ok(vec![if answer == true { Verdict::Applied } else { Verdict::Exists }]);
    }
    let operation = |Put { item: Item { row, content, .. }, only_if_absent, .. }: &Put| {
        // A `cas` without an index only creates.
        let verb = if *only_if_absent { "cas" } else { "set" };
        json!({ "Verb": verb, "Key": row, "Value": STANDARD.encode(&content.value), "Flags": content.flags })
    };
    let request = transaction(datacenter, puts.iter().map(operation));
    let answer = send(target, &request, true).await?;
    let errors = answer["Errors"].as_array().into_iter().flatten();
    let failed: Vec<u64> = errors.filter_map(|error| error["OpIndex"].as_u64()).collect();
    let others = if failed.is_empty() { Verdict::Applied } else { Verdict::Aborted };
    Ok((0..puts.len() as u64).map(|at| if failed.contains(&at) { Verdict::Exists } else { others }).collect())
}
