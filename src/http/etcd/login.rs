//! etcd's passwords, on Quoring's tokens. The user is a token's name, and the password is its secret. A login
//! returns that secret, so it holds at every node, and ends with the token.

use bytes::Bytes;
use hyper::{
    HeaderMap,
    header::{AUTHORIZATION, HeaderValue},
};
use prost::Message as _;
use quoring_core::auth::Caller;
use quoring_etcd::internal::AuthenticateRequest;

use super::status::Status;
use crate::http::{
    context::Gateway,
    error::Kind,
    routing::{access, route::Needs},
    server::signals::ClientConnection,
};

/// Returns a header. A secret that no header can have is a wrong one.
fn bearer(secret: &[u8]) -> HeaderValue {
    HeaderValue::from_bytes(&[b"Bearer ", secret].concat()).unwrap_or(HeaderValue::from_static("Bearer -"))
}

/// Puts the token of a login where every other request has its secret. Returns the status of a caller who
/// turns out to be unknown.
pub(super) fn adopt_token(headers: &mut HeaderMap, client: &ClientConnection) -> Status {
    if access::bearer(headers).is_some() {
        return Status::DENIED;
    }
    let sent = [headers.remove("token"), headers.remove(AUTHORIZATION)];
    match sent.into_iter().flatten().find(|secret| !secret.is_empty()) {
        Some(secret) => {
            headers.insert(AUTHORIZATION, bearer(secret.as_bytes()));
            Status::WRONG_TOKEN
        }
        None if client.subject.is_some() => Status::DENIED,
        None => Status::NO_TOKEN,
    }
}

pub(super) async fn recognize(
    gateway: &Gateway,
    client: &ClientConnection,
    headers: &HeaderMap,
    if_unknown: &Status,
) -> Result<Caller, Status> {
    access::authenticate(gateway, client, headers, Needs::Token).await.map_err(|problem| match problem.kind {
        Kind::Unauthorized => {
            let mut status = if_unknown.clone().because(problem.detail);
            status.kind = Some(Kind::Unauthorized);
            status
        }
        _ => problem.into(),
    })
}

/// Checks a name and a password, and returns the caller with the token for its calls.
pub(super) async fn log_in(
    gateway: &Gateway,
    client: &ClientConnection,
    request: Bytes,
) -> Result<(Caller, String), Status> {
    let AuthenticateRequest { name, password } = AuthenticateRequest::decode(request)?;
    gateway.backend.require_map()?;
    let headers = HeaderMap::from_iter([(AUTHORIZATION, bearer(password.as_bytes()))]);
    let caller = recognize(gateway, client, &headers, &Status::WRONG_PASSWORD).await?;
    match caller.token() {
        None => Err(Status::NO_AUTH),
        Some(token) if token.name == name => Ok((caller, password)),
        Some(_) => Err(Status::WRONG_PASSWORD.because("the user must be the token's name")),
    }
}
