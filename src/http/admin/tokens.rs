//! Requests about tokens: `/auth/…`. A secret is made here and leaves in one response; other nodes get only
//! its hash.

use std::collections::BTreeSet;

use bytes::Bytes;
use hyper::{
    StatusCode,
    header::{HeaderValue, LOCATION},
};
use quoring_api::{
    bodies::tokens::{
        self as body, ClusterGrant, DataGrant, IssuedToken, NewToken, TokenPatch, Tokens, UncheckedGrant,
        WithSecret,
    },
    secret::Secret,
    time::rfc3339,
    units,
};
use quoring_core::{
    auth::{Change, Grant, InvalidRights, Pattern, ROOT, Rejected, Rights, Token},
    coordinator::command::Command,
};
use serde::Serialize;
use serde_json::json;
use zeroize::Zeroizing;

use super::plans;
use crate::{
    cluster::rpc::auth::{AuthChanged, ChangeAuth, GetTokens, TokenStatus},
    http::{
        audit::record::Subject,
        error::{Kind, Problem},
        input::{
            json::{self, Object, StringEnum},
            params::{parse_new_ttl_ms, parse_ttl_ms},
        },
        routing::{
            request::Call,
            response::{self, Response},
        },
    },
};

/// `POST /auth/enable`.
pub(crate) async fn enable(call: Call) -> Result<Response, Problem> {
    let (secret, hash) = call.gateway.node.authenticator().make_secret(ROOT).await?;
    change(&call, "require tokens", Change::Enable { secret: hash }, |AuthChanged { token, unreached }| {
        let warnings = Some(warnings_after_enabling(&call, &unreached));
        Ok(with_secret(&IssuedToken { token: show_changed(token)?, warnings }, &secret))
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
        warnings.push(format!(
            "earlier tokens are valid too ({others}); to check them, run `quoring auth token list`"
        ));
    }
    if call.backend().map().is_some_and(|map| map.all_settings().keyspaces.assigned("", false).is_some()) {
        warnings.push("the rule for '*' in keyspace_certificates no longer applies; assign the certificates by their names".into());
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
        let mut response =
            with_secret(&IssuedToken { token: show_changed(changed.token)?, warnings: None }, &secret);
        *response.status_mut() = StatusCode::CREATED;
        response.headers_mut().insert(LOCATION, location);
        Ok(response)
    })
    .await
}

/// `GET /auth/tokens`.
pub(crate) async fn list(call: Call) -> Result<Response, Problem> {
    let tokens = call.backend().coordinate(GetTokens { name: None }, call.deadline).await?;
    response::sorted_json(&Tokens { tokens: tokens.iter().map(show).collect() })
}

/// `GET /auth/tokens/{name}`.
pub(crate) async fn get(mut call: Call) -> Result<Response, Problem> {
    response::sorted_json(&show(&find(&mut call).await?))
}

/// Asks the coordinators for the token that the path names.
pub(super) async fn find(call: &mut Call) -> Result<TokenStatus, Problem> {
    let [name] = call.take_names()?;
    let found = call.backend().coordinate(GetTokens { name: Some(name) }, call.deadline).await?.pop();
    found.ok_or_else(|| Problem::new(Kind::NotFound, Rejected::NotFound.to_string()))
}

/// `GET /auth/self`.
pub(crate) async fn own(call: Call) -> Result<Response, Problem> {
    let off = || {
        Problem::new(
            Kind::NotFound,
            "this cluster asks for no token; to change that, run `quoring auth enable`",
        )
    };
    let token = Token::clone(call.caller.token().ok_or_else(off)?);
    response::sorted_json(&show(&TokenStatus { token, last_used: Some(call.backend().clock().now()) }))
}

/// `PATCH /auth/tokens/{name}`.
pub(crate) async fn update(mut call: Call) -> Result<Response, Problem> {
    let [name] = call.take_names()?;
    let Object(TokenPatch { rights, ttl }) = json::parse(&call.body, "a change of 'rights' or 'ttl'")?;
    let rights = rights.map(parse_rights).transpose()?;
    let ttl_ms = ttl.map(|ttl| ttl.as_deref().map_or(Ok(None), parse_new_ttl_ms)).transpose()?;
    let update = Change::Update { name, rights, ttl_ms };
    change(&call, "change the token", update, |changed| response::sorted_json(&show_changed(changed.token)?))
        .await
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
        Ok(with_secret(&IssuedToken { token: show_changed(changed.token)?, warnings: None }, &secret))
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

pub(crate) fn parse_rights(grants: Vec<Object<UncheckedGrant>>) -> Result<Rights, Problem> {
    fn set<T: Ord>(words: Vec<StringEnum<T>>) -> BTreeSet<T> {
        words.into_iter().map(|word| word.0).collect()
    }
    let invalid = |error: InvalidRights| Problem::invalid(error.to_string());
    let grants = grants.into_iter().map(|Object(grant)| match grant {
        UncheckedGrant { table: Some(table), rows, can: Some(can), cluster: None } => Ok(Grant::Data {
            table: Pattern::new(table).map_err(invalid)?,
            rows: rows.map_or(Ok(Pattern::all()), Pattern::new).map_err(invalid)?,
            can: set(can),
        }),
        UncheckedGrant { table: None, rows: None, can: None, cluster: Some(can) } => {
            Ok(Grant::Cluster(set(can)))
        }
        _ => Err(Problem::invalid("a right has 'table', 'can' and perhaps 'rows', or only 'cluster'")),
    });
    Rights::new(grants.collect::<Result<_, _>>()?).map_err(invalid)
}

fn show(TokenStatus { token, last_used }: &TokenStatus) -> body::Token {
    let grants = token.rights.grants().iter().map(|grant| match grant {
        Grant::Data { table, rows, can } => body::Grant::Data(DataGrant {
            table: table.as_str().into(),
            rows: Some(rows.as_str().into()),
            can: can.clone(),
        }),
        Grant::Cluster(can) => body::Grant::Cluster(ClusterGrant { cluster: can.clone() }),
    });
    body::Token {
        name: token.name.clone(),
        rights: body::Rights(grants.collect()),
        limits: token.limits.clone(),
        created: rfc3339(token.created_at),
        expires: token.expires_at.map(rfc3339),
        last_used: last_used.map(rfc3339),
    }
}

fn show_changed(token: Option<TokenStatus>) -> Result<body::Token, Problem> {
    token.as_ref().map(show).ok_or_else(|| Problem::new(Kind::Refused, "the token was revoked meanwhile"))
}

/// Returns the members of `shown`, sorted by name, and then a secret, in a body that is zeroed once it is
/// sent.
pub(super) fn with_secret(shown: &impl Serialize, secret: &Secret) -> Response {
    let (shown, secret) = (json!(shown), secret.expose());
    // A body that grows would leave copies behind.
    let mut body = Zeroizing::new(Vec::with_capacity(shown.to_string().len() + 2 * secret.len()));
    serde_json::to_writer(&mut *body, &WithSecret { body: shown, secret }).expect("texts, written to memory");
    response::with_content_type("application/json", Bytes::from_owner(body))
}
