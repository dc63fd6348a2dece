//! The token of a keyspace. It has the keyspace's name, and only its permissions tell it from a namesake.

use quoring_client::{Client, Error, Issued, Operation};
use quoring_core::auth::Limits;
use serde_json::{Value, json};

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
/// where the keyspace's quota does not count. Returns when the token expires, if it does.
pub(super) async fn confine(client: &Client, keyspace: &str) -> Result<Option<String>, Error> {
    let mut token = client.token(Some(keyspace)).await?;
    let limits: Limits = serde_json::from_value(token["limits"].take()).unwrap_or_default();
    if !limits.has_quota() {
        client.set_limits(keyspace, &Limits { stored_bytes: Some(0), ..limits }).run().await?;
    }
    Ok(token["expires"].as_str().map(str::to_owned))
}
