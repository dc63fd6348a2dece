//! Requests about tokens: `/auth/…`. A secret is made here and leaves in one response; other nodes get only
//! its hash.

use std::collections::BTreeSet;

use bytes::Bytes;
use hyper::{
    StatusCode,
    header::{HeaderValue, LOCATION},
};
use quoring_api::units;
use quoring_core::{
    auth::{
        Change, ClusterRight, DataRight, Grant, InvalidRights, Pattern, ROOT, Rejected, Rights, Secret, Token,
    },
    coordinator::command::Command,
};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use zeroize::Zeroizing;

use super::plans;
use crate::{
    cluster::rpc::auth::{AuthChanged, ChangeAuth, GetTokens, TokenStatus},
    http::{
        audit::record::Subject,
        error::{Kind, Problem},
        input::{
            json::{self, Object, StringEnum, non_null},
            params::{parse_new_ttl_ms, parse_ttl_ms},
        },
        routing::{
            request::Call,
            response::{self, Response, rfc3339},
        },
    },
};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct NewToken {
    name: String,
    pub(crate) rights: Vec<Object<GrantJson>>,
    ttl: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct TokenPatch {
    #[serde(default, deserialize_with = "non_null")]
    rights: Option<Vec<Object<GrantJson>>>,
    /// `null` and `"none"` remove the expiry.
    #[serde(default, deserialize_with = "non_null")]
    ttl: Option<Option<String>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct GrantJson {
    #[serde(default, deserialize_with = "non_null")]
    table: Option<String>,
    #[serde(default, deserialize_with = "non_null")]
    rows: Option<String>,
    #[serde(default, deserialize_with = "non_null")]
    can: Option<Vec<StringEnum<DataRight>>>,
    #[serde(default, deserialize_with = "non_null")]
    cluster: Option<Vec<StringEnum<ClusterRight>>>,
}

/// `POST /auth/enable`.
pub(crate) async fn enable(call: Call) -> Result<Response, Problem> {
    let (secret, hash) = call.gateway.node.authenticator().make_secret(ROOT).await?;
    change(&call, "require tokens", Change::Enable { secret: hash }, |AuthChanged { token, unreached }| {
        let mut shown = show_changed(token)?;
        shown["warnings"] = warnings_after_enabling(&call, &unreached).into();
        Ok(with_secret(&shown, &secret))
    })
    .await
}

/// Returns what the operator should check once tokens are required.
pub(super) fn warnings_after_enabling(call: &Call, unreached: &[String]) -> Vec<String> {
    let mut warnings: Vec<_> = unreached
        .iter()
        .map(|addr| format!("{addr} did not answer, and may not ask for tokens yet"))
        .collect();
    // Anybody could make them while the cluster was open.
    let others =
        call.backend().map().map_or(0, |map| map.auth.tokens.keys().filter(|name| *name != ROOT).count());
    if others > 0 {
        warnings.push(format!("earlier tokens are valid too ({others}); check quoring auth token list"));
    }
    warnings
}

/// `POST /auth/disable`.
pub(crate) async fn disable(call: Call) -> Result<Response, Problem> {
    change(&call, "stop requiring tokens", Change::Disable, |_| Ok(response::text("OK"))).await
}

/// `POST /auth/tokens`.
pub(crate) async fn create(call: Call) -> Result<Response, Problem> {
    let Object(NewToken { name, rights, ttl }) = json::parse(&call.body, "a token")?;
    if !Token::is_name(&name) {
        return Err(Problem::invalid(
            "a token's name must be 1 to 64 of A-Z a-z 0-9 . _ - and begin with a letter or a digit",
        ));
    }
    let (rights, ttl_ms) = (parse_rights(rights)?, ttl.as_deref().map(parse_ttl_ms).transpose()?);
    call.audit.set_subjects([Subject { target: Some(name.clone()), ..Subject::default() }]);
    call.audit.announce(call.deadline).await?;
    let location = HeaderValue::try_from(format!("/auth/tokens/{name}")).expect("a name is printable ASCII");
    let (secret, hash) = call.gateway.node.authenticator().make_secret(&name).await?;
    change(&call, "create the token", Change::Create { name, rights, ttl_ms, secret: hash }, |changed| {
        let mut response = with_secret(&show_changed(changed.token)?, &secret);
        *response.status_mut() = StatusCode::CREATED;
        response.headers_mut().insert(LOCATION, location);
        Ok(response)
    })
    .await
}

/// `GET /auth/tokens`.
pub(crate) async fn list(call: Call) -> Result<Response, Problem> {
    let tokens = call.backend().coordinate(GetTokens { name: None }, call.deadline).await?;
    response::json(&json!({ "tokens": tokens.iter().map(show).collect::<Vec<_>>() }))
}

/// `GET /auth/tokens/{name}`.
pub(crate) async fn get(mut call: Call) -> Result<Response, Problem> {
    response::json(&show(&find(&mut call).await?))
}

/// Asks the coordinators for the token that the path names.
pub(super) async fn find(call: &mut Call) -> Result<TokenStatus, Problem> {
    let [name] = call.take_names()?;
    let found = call.backend().coordinate(GetTokens { name: Some(name) }, call.deadline).await?.pop();
    found.ok_or_else(|| Problem::new(Kind::NotFound, Rejected::NotFound.to_string()))
}

/// `GET /auth/self`.
pub(crate) async fn own(call: Call) -> Result<Response, Problem> {
    let off = || Problem::new(Kind::NotFound, "this cluster asks for no token; see quoring auth enable");
    let token = Token::clone(call.caller.token().ok_or_else(off)?);
    response::json(&show(&TokenStatus { token, last_used: Some(call.backend().clock().now()) }))
}

/// `PATCH /auth/tokens/{name}`.
pub(crate) async fn update(mut call: Call) -> Result<Response, Problem> {
    let [name] = call.take_names()?;
    let Object(TokenPatch { rights, ttl }) = json::parse(&call.body, "a change of 'rights' or 'ttl'")?;
    let rights = rights.map(parse_rights).transpose()?;
    let ttl_ms = ttl.map(|ttl| ttl.as_deref().map_or(Ok(None), parse_new_ttl_ms)).transpose()?;
    let update = Change::Update { name, rights, ttl_ms };
    change(&call, "change the token", update, |changed| response::json(&show_changed(changed.token)?)).await
}

/// `POST /auth/tokens/{name}/rotate`.
pub(crate) async fn rotate(mut call: Call) -> Result<Response, Problem> {
    let [name] = call.take_names()?;
    let grace_ms = match call.params()?.get("grace")? {
        None | Some("0") => 0,
        Some(text) => {
            units::parse_duration_ms(text).map_err(|error| Problem::invalid(format!("'grace': {error}")))?
        }
    };
    let (secret, hash) = call.gateway.node.authenticator().make_secret(&name).await?;
    change(&call, "rotate the token", Change::Rotate { name, secret: hash, grace_ms }, |changed| {
        Ok(with_secret(&show_changed(changed.token)?, &secret))
    })
    .await
}

/// `DELETE /auth/tokens/{name}`.
pub(crate) async fn revoke(mut call: Call) -> Result<Response, Problem> {
    let [name] = call.take_names()?;
    change(&call, "revoke the token", Change::Revoke { name }, |_| Ok(response::text("OK"))).await
}

/// Has the coordinators commit a change in the caller's name. `what` describes it for a dry run.
pub(super) async fn change(
    call: &Call,
    what: &str,
    change: Change,
    respond: impl FnOnce(AuthChanged) -> Result<Response, Problem>,
) -> Result<Response, Problem> {
    let by = call.caller.credential();
    if call.is_dry_run {
        return plans::dry_run(call, what, Command::Auth { by, change }).await;
    }
    respond(call.backend().coordinate(ChangeAuth { by, change }, call.deadline).await?)
}

pub(crate) fn parse_rights(grants: Vec<Object<GrantJson>>) -> Result<Rights, Problem> {
    fn set<T: Ord>(words: Vec<StringEnum<T>>) -> BTreeSet<T> {
        words.into_iter().map(|word| word.0).collect()
    }
    let invalid = |error: InvalidRights| Problem::invalid(error.to_string());
    let grants = grants.into_iter().map(|Object(grant)| match grant {
        GrantJson { table: Some(table), rows, can: Some(can), cluster: None } => Ok(Grant::Data {
            table: Pattern::new(table).map_err(invalid)?,
            rows: rows.map_or(Ok(Pattern::all()), Pattern::new).map_err(invalid)?,
            can: set(can),
        }),
        GrantJson { table: None, rows: None, can: None, cluster: Some(can) } => Ok(Grant::Cluster(set(can))),
        _ => Err(Problem::invalid("a right has 'table', 'can' and perhaps 'rows', or only 'cluster'")),
    });
    Rights::new(grants.collect::<Result<_, _>>()?).map_err(invalid)
}

fn show(TokenStatus { token, last_used }: &TokenStatus) -> Value {
    let rights = token.rights.grants().iter().map(|grant| match grant {
        Grant::Data { table, rows, can } => json!({ "table": table, "rows": rows, "can": can }),
        Grant::Cluster(can) => json!({ "cluster": can }),
    });
    json!({
        "name": token.name,
        "rights": rights.collect::<Vec<_>>(),
        "limits": token.limits,
        "created": rfc3339(token.created_at),
        "expires": token.expires_at.map(rfc3339),
        "last_used": last_used.map(rfc3339),
    })
}

fn show_changed(token: Option<TokenStatus>) -> Result<Value, Problem> {
    token.as_ref().map(show).ok_or_else(|| Problem::new(Kind::Refused, "the token was revoked meanwhile"))
}

/// Returns a token with its secret, in a body that is zeroed once it is sent.
pub(super) fn with_secret(token: &Value, secret: &Secret) -> Response {
    #[derive(Serialize)]
    struct Issued<'a> {
        #[serde(flatten)]
        token: &'a Value,
        secret: &'a str,
    }
    let secret = secret.expose();
    // A body that grows would leave copies behind.
    let mut body = Zeroizing::new(Vec::with_capacity(token.to_string().len() + 2 * secret.len()));
    serde_json::to_writer(&mut *body, &Issued { token, secret }).expect("texts, written to memory");
    response::with_content_type("application/json", Bytes::from_owner(body))
}
