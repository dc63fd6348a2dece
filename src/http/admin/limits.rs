//! The limits of a token, and the stored bytes that count against them.

use std::{collections::BTreeMap, num::NonZeroU64};

use quoring_api::{
    bodies::tokens::{Limits, Usage},
    command::{Names, RowSet},
    limits::MAX_TABLE_QUOTAS,
    units,
};
use quoring_core::auth::Change;
use serde::Deserialize;
use serde_json::Value;
use tokio::time::timeout_at;

use super::tokens::{change, find};
use crate::{
    cluster::router::across::usage::count,
    http::{
        error::{Kind, Problem},
        input::{
            json::{self, Object, integer},
            names::check_name,
        },
        routing::{
            request::Call,
            response::{self, Response},
        },
    },
};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct LimitsJson {
    #[serde(default, deserialize_with = "integer")]
    requests_per_second: Option<u64>,
    bytes_per_second: Option<Value>,
    stored_bytes: Option<Value>,
    #[serde(default)]
    tables: BTreeMap<String, Value>,
}

/// `GET /auth/tokens/{name}/limits`.
pub(crate) async fn get(mut call: Call) -> Result<Response, Problem> {
    response::json(&find(&mut call).await?.token.limits)
}

/// `PUT /auth/tokens/{name}/limits`.
pub(crate) async fn put(mut call: Call) -> Result<Response, Problem> {
    let [name] = call.take_names()?;
    let limits = parse(&call.body)?;
    let set = Change::SetLimits { name, limits: limits.clone() };
    change(&call, "limit the token", set, |_| response::json(&limits)).await
}

/// `GET /auth/tokens/{name}/usage`.
pub(crate) async fn usage(mut call: Call) -> Result<Response, Problem> {
    let token = find(&mut call).await?.token;
    let mut tables = BTreeMap::new();
    for table in token.limits.tables.keys() {
        tables.insert(table.clone(), stored_bytes(&call, &[RowSet::all(Names::One(table.clone()))]).await?);
    }
    let total = stored_bytes(&call, &token.rights.writable_rows()).await?;
    response::json(&Usage { stored_bytes: total, tables })
}

async fn stored_bytes(call: &Call, rows: &[RowSet]) -> Result<u64, Problem> {
    let late = |_| Problem::new(Kind::Unavailable, "the rows were not counted within request_timeout");
    let count = timeout_at(call.deadline, count(call.backend(), rows)).await.map_err(late)?;
    count.error.map_or(Ok(count.bytes), |error| Err(error.into()))
}

pub(crate) fn parse(body: &[u8]) -> Result<Limits, Problem> {
    let Object::<LimitsJson>(limits) = json::parse(body, "a token's limits")?;
    if limits.tables.len() > MAX_TABLE_QUOTAS {
        return Err(Problem::invalid(format!("a token has quotas for at most {MAX_TABLE_QUOTAS} tables")));
    }
    let table = |(name, bytes): (String, Value)| {
        check_name(&name)?;
        if name.contains('*') {
            return Err(Problem::invalid(
                "'tables' takes no patterns; 'stored_bytes' covers all of a token's rows",
            ));
        }
        Ok((name, size(bytes)?))
    };
    let rate =
        |rate| NonZeroU64::new(rate).ok_or_else(|| Problem::invalid("a rate must be at least 1, or null"));
    Ok(Limits {
        requests_per_second: limits.requests_per_second.map(rate).transpose()?,
        bytes_per_second: limits.bytes_per_second.map(|bytes| rate(size(bytes)?)).transpose()?,
        stored_bytes: limits.stored_bytes.map(size).transpose()?,
        tables: limits.tables.into_iter().map(table).collect::<Result<_, _>>()?,
    })
}

pub(super) fn size(value: Value) -> Result<u64, Problem> {
    if let Value::String(text) = &value {
        return units::parse_size_bytes(text).map_err(|error| Problem::invalid(error.to_string()));
    }
    let invalid = || Problem::invalid("a size must be a number of bytes, or a string such as \"8MiB\"");
    integer(value).ok().flatten().ok_or_else(invalid)
}
