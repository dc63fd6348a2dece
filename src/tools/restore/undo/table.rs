//! Compares and writes the cells of a table, by the data API.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use bytes::Bytes;
use quoring_api::{
    command::{Condition, MAX_BATCH_BYTES, Timestamp},
    units::parse_time_ms,
};
use quoring_client::{Client, Column, Error, Key, PutOptions, Target, TargetError};
use quoring_core::coordinator::status::rfc3339;
use serde::Deserialize as _;
use serde_json::{Value, json};

use super::item::{Content, Found, Item, Put, Verdict};
use crate::runtime::clock::Clock;

/// The size at which a batch ends within a row, and above which a value travels alone, bytes. A batch of this
/// size has room for such a value in Base64.
pub(super) const LARGE_BYTES: usize = MAX_BATCH_BYTES / 4;

fn operation(op: &str, table: &str, item: &Item) -> Value {
    json!({ "op": op, "table": table, "row": item.row, "column": item.column })
}

pub(super) async fn compare(client: &Client, table: &str, items: &[Item]) -> Result<Vec<Found>, Error> {
    let gets: Value = items.iter().map(|item| operation("get", table, item)).collect();
    let results = client.decide_batch(None, gets.to_string().into(), items.len()).await?;
    let found = |(item, result): (&Item, Value)| {
        // The problem of a missing cell has no version.
        let Ok(cell) = Column::deserialize(&result) else { return Found::Nothing };
        let current = Content {
            value: cell.bytes().unwrap_or_default(),
            expires_at: cell.expires_at.as_deref().and_then(parse_time_ms).map(Timestamp),
            content_type: cell.content_type,
            // A table has no place for the flags of a Consul key, so they make no difference.
            flags: item.content.flags,
        };
        Found::of(item, &current, !result["lease"].is_null())
    };
    Ok(items.iter().zip(results).map(found).collect())
}

pub(super) async fn write(target: &Target, table: &str, puts: &[Put]) -> Result<Vec<Verdict>, TargetError> {
    if let [put] = puts
        && put.item.content.value.len() > LARGE_BYTES
    {
        return Ok(vec![Box::pin(write_large(target, table, put)).await?]);
    }
    let mut operations = Vec::new();
    for Put { item, only_if_absent, .. } in puts {
        let mut put = operation("put", table, item);
        put["base64"] = STANDARD.encode(&item.content.value).into();
        if let Some(content_type) = &item.content.content_type {
            put["content_type"] = content_type.as_str().into();
        }
        // A TTL would begin anew with each repeat of the batch.
        if let Some(expires_at) = item.content.expires_at {
            put["expires_at"] = rfc3339(expires_at).into();
        }
        if *only_if_absent {
            put["if_version"] = 0.into();
        }
        operations.push(put);
    }
    let (key, body) = (Some(rand::random()), &Bytes::from(Value::Array(operations).to_string()));
    let send = |client: Client| async move { client.decide_batch(key, body.clone(), puts.len()).await };
    let results = target.clone().call(send).await?;
    let verdict = |result: &Value| match result["status"].as_u64() {
        Some(200) => Verdict::Applied,
        Some(424) => Verdict::Aborted,
        _ => Verdict::Exists,
    };
    Ok(results.iter().map(verdict).collect())
}

async fn write_large(target: &Target, table: &str, put: &Put) -> Result<Verdict, TargetError> {
    let Item { row, column, content, .. } = &put.item;
    let (key, now) = (Key::cell(table, row, column), Clock::system().wall());
    let options = &PutOptions {
        content_type: content.content_type.clone(),
        ttl_ms: content.expires_at.map(|at| at.0.saturating_sub(now.0).max(1)),
        condition: put.only_if_absent.then_some(Condition::Absent),
        idempotency_key: Some(rand::random::<u128>().to_string()),
    };
    let written = target.clone().call(|client| async move {
        client.put_until(key, content.value.clone(), options, content.expires_at).await
    });
    match written.await {
        Err(TargetError::Refused(why)) if why.is_precondition_failed() => Ok(Verdict::Exists),
        written => written.map(|_| Verdict::Applied),
    }
}
