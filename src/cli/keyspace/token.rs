//! The token of a keyspace. It has the keyspace's name, and only its permissions tell it from a namesake.

use quoring_client::{Client, Error, Issued, Operation};
use quoring_core::auth::Limits;
use serde_json::{Value, json};

use crate::cli::exit::Failure;

/// The token that has the name of a keyspace.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Namesake {
    Absent,
    Own,
    Unrelated,
}

fn rights(keyspace: &str) -> Value {
    json!([{ "table": format!("etcd/{keyspace}"), "rows": "*", "can": ["read", "write", "list"] }])
}

pub(super) async fn find(client: &Client, keyspace: &str) -> Result<Namesake, Error> {
    match client.token(Some(keyspace)).await {
        Ok(token) if token["rights"] == rights(keyspace) => Ok(Namesake::Own),
        Ok(_) => Ok(Namesake::Unrelated),
        Err(error) if error.is_not_found() => Ok(Namesake::Absent),
        Err(error) => Err(error),
    }
}

pub(super) fn create<'c>(client: &'c Client, keyspace: &str) -> Operation<'c, Issued> {
    client.create_token(&json!({ "name": keyspace, "rights": rights(keyspace) }))
}

/// Gives the token a storage quota of zero, unless it has one. Its permissions also hold in the data API,
/// where the keyspace's quota does not count.
pub(super) async fn confine(client: &Client, keyspace: &str) -> Result<(), Error> {
    let mut token = client.token(Some(keyspace)).await?;
    let limits: Limits = serde_json::from_value(token["limits"].take()).unwrap_or_default();
    if limits.stored_bytes.is_none() && !limits.tables.contains_key(&format!("etcd/{keyspace}")) {
        client.set_limits(keyspace, &Limits { stored_bytes: Some(0), ..limits }).run().await?;
    }
    Ok(())
}

/// Fails if the token has expired, and warns if it will.
pub(super) async fn check_expiry(client: &Client, keyspace: &str) -> Result<(), Failure> {
    let token = client.token(Some(keyspace)).await?;
    let Some(end) = token["expires"].as_str() else { return Ok(()) };
    if humantime::parse_rfc3339(end).is_ok_and(|end| end.elapsed().is_ok()) {
        return Err(Failure::Failed(format!(
            "the token {keyspace} expired at {end}; revoke it, and repeat the command to get a new one"
        )));
    }
    tracing::warn!("the token {keyspace} is valid only until {end}, and so are the flags");
    Ok(())
}
