//! The calls about tokens.

use http::Method;
use quoring_api::{bodies::tokens::Issued, units};
use serde::Deserialize;
use serde_json::{Value, json};

use super::{Client, Error, Operation, types::Limits, url::Path};

#[derive(Deserialize)]
struct Tokens {
    tokens: Vec<Value>,
}

fn auth(what: &str) -> Path {
    Path::new().segment("auth").segment(what)
}

/// # Tokens
impl Client {
    /// Makes the cluster require tokens, and returns the secret of `root`.
    pub fn enable_auth(&self) -> Operation<'_, Issued> {
        self.operation(Method::POST, auth("enable"))
    }

    /// Lets requests pass without a token.
    pub fn disable_auth(&self) -> Operation<'_, ()> {
        self.plain_operation(Method::POST, auth("disable"))
    }

    /// Makes a token from its JSON (docs/reference/cluster-api.md).
    pub fn create_token(&self, token: &Value) -> Operation<'_, Issued> {
        self.operation(Method::POST, auth("tokens")).with_body(token)
    }

    /// Returns all tokens.
    pub async fn tokens(&self) -> Result<Vec<Value>, Error> {
        self.json::<Tokens>(Method::GET, auth("tokens")).await.map(|all| all.tokens)
    }

    /// Returns the token with this name, or the client's own.
    pub async fn token(&self, name: Option<&str>) -> Result<Value, Error> {
        self.json(Method::GET, name.map_or_else(|| auth("self"), |name| auth("tokens").segment(name))).await
    }

    /// Changes the given members of a token, and returns it.
    pub fn update_token(&self, name: &str, members: &Value) -> Operation<'_, Value> {
        self.operation(Method::PATCH, auth("tokens").segment(name)).with_body(members)
    }

    /// Gives a token a new secret. The old one stays valid for `grace_ms`.
    pub fn rotate_token(&self, name: &str, grace_ms: u64) -> Operation<'_, Issued> {
        let grace = [("grace", Some(units::format_duration_ms(grace_ms)))];
        self.operation(Method::POST, auth("tokens").segment(name).segment("rotate").query(&grace))
    }

    /// Replaces all limits of a token, and returns them.
    pub fn set_limits(&self, name: &str, limits: &Limits) -> Operation<'_, Value> {
        self.operation(Method::PUT, auth("tokens").segment(name).segment("limits")).with_body(&json!(limits))
    }

    /// Returns the stored bytes that count against a token's quotas.
    pub async fn token_usage(&self, name: &str) -> Result<Value, Error> {
        self.json(Method::GET, auth("tokens").segment(name).segment("usage")).await
    }

    /// Removes a token.
    pub fn revoke_token(&self, name: &str) -> Operation<'_, ()> {
        self.plain_operation(Method::DELETE, auth("tokens").segment(name))
    }
}
