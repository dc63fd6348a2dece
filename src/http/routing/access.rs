//! Decides who has sent a request (401), and whether the caller may do what it asks for (403). Both depend on
//! the request and the map alone, so a refusal tells nothing about the data.

use std::{fmt::Display, time::Duration};

use hyper::{HeaderMap, header::AUTHORIZATION};
use quoring_api::{command::KV_TABLE, lease::LOCKS_TABLE};
use quoring_core::auth::{Caller, ClusterRight, DataRight, Rights};

use super::route::Needs;
use crate::{
    cluster::router,
    http::{
        context::Gateway,
        error::{Kind, Problem},
        input::idempotency::IDEMPOTENCY_KEY,
        server::signals::ClientConnection,
    },
    runtime::{
        authenticator::Denied,
        trace::{self, Phase},
    },
};

/// How long the response to a wrong secret is held back once its address is over the limit.
const THROTTLED_DELAY: Duration = Duration::from_millis(100);

/// Returns the caller of a request. A secret takes precedence over the connection's certificate.
pub(crate) async fn authenticate(
    gateway: &Gateway,
    client: &ClientConnection,
    headers: &HeaderMap,
    needs: Needs,
) -> Result<Caller, Problem> {
    if needs == Needs::Open || gateway.backend.requires_tokens() == Some(false) {
        return Ok(unasked(gateway, client, headers));
    }
    let authenticator = gateway.node.authenticator();
    let map = match gateway.backend.map() {
        Some(map) if needs != Needs::Metrics || map.settings.metrics_auth => map,
        // The cluster may require tokens, and would trust what this node passes on.
        None if needs != Needs::Metrics && authenticator.authenticates_peers() => {
            return Err(router::no_shards(false).into());
        }
        _ => return Ok(Caller::default()),
    };
    trace::enter(Phase::Auth);
    let is_current = match needs {
        Needs::Renewal | Needs::Inspection(_) => Ok(()),
        _ => authenticator.check_token_ttl(),
    };
    let caller = match (bearer(headers), &client.subject) {
        _ if !map.auth.enabled => Ok(unasked(gateway, client, headers)),
        (Some(secret), _) => {
            authenticator.by_secret_if(is_current, &map.auth, secret, client.addr.ip()).await
        }
        (None, Some(name)) if !headers.contains_key(AUTHORIZATION) => {
            is_current.and_then(|()| authenticator.by_known_subject(&map.auth, name))
        }
        (None, _) => Err(Denied::Missing),
    };
    if matches!(caller, Err(Denied::Throttled(_))) {
        tokio::time::sleep(THROTTLED_DELAY).await;
    }
    trace::enter(Phase::Parse);
    Ok(caller?)
}

/// Returns the caller of a request that needs no token.
fn unasked(gateway: &Gateway, client: &ClientConnection, headers: &HeaderMap) -> Caller {
    if !headers.contains_key(IDEMPOTENCY_KEY) {
        return Caller::default();
    }
    Caller::unasked(gateway.backend.map().and_then(|map| match (bearer(headers), &client.subject) {
        (Some(secret), _) => gateway.node.authenticator().guess_token(&map.auth, secret),
        (None, Some(name)) => Some(map.auth.tokens.get(&**name)?.id),
        (None, None) => None,
    }))
}

/// Brings a caller up to date. A slow upload or a stream must not outlast a revocation.
pub(crate) fn renew(gateway: &Gateway, caller: &mut Caller) -> Result<(), Problem> {
    if gateway.backend.requires_tokens() == Some(true)
        && let Some(map) = gateway.backend.map()
    {
        *caller = gateway.node.authenticator().renew(&map.auth, caller)?;
    }
    Ok(())
}

/// Checks a caller against an operation with these names in its path.
pub(crate) fn authorize(caller: &Caller, needs: Needs, names: &[String]) -> Result<(), Problem> {
    let name = |index: usize| names.get(index).map(String::as_str);
    let cluster =
        |right| check(caller, |rights| rights.allows_cluster(right), || format!("'cluster: {right}'"));
    match needs {
        Needs::Open | Needs::Token | Needs::PerItem => Ok(()),
        Needs::Keys(right) => check_data(caller, right, Some(KV_TABLE), name(0)),
        Needs::Rows(right) => check_data(caller, right, name(0), name(1)),
        Needs::Locks(right) => check_data(caller, right, Some(LOCKS_TABLE), name(0)),
        Needs::SomeWrite | Needs::Renewal => check_data(caller, DataRight::Write, None, None),
        Needs::Observe | Needs::Metrics => cluster(ClusterRight::Read),
        Needs::Inspection(right) => cluster(right),
        Needs::Operate => cluster(ClusterRight::Operate),
        Needs::Join => cluster(ClusterRight::Join),
        Needs::Root => {
            check(caller, Rights::is_root, || "of root: every right to all tables and the cluster")
        }
    }
}

/// Checks a right to a row. `None` stands for some table, or some row.
pub(crate) fn check_data(
    caller: &Caller,
    right: DataRight,
    table: Option<&str>,
    row: Option<&str>,
) -> Result<(), Problem> {
    let describe = || match (table, row) {
        (Some(table), Some(row)) => format!("'{right}' on row {row:?} of table {table:?}"),
        (Some(table), None) => format!("'{right}' on table {table:?}"),
        (None, _) => format!("'{right}'"),
    };
    check(caller, |rights| rights.allows(right, table, row), describe)
}

pub(crate) fn check<D: Display>(
    caller: &Caller,
    test: impl FnOnce(&Rights) -> bool,
    describe: impl FnOnce() -> D,
) -> Result<(), Problem> {
    if caller.may(test) {
        return Ok(());
    }
    Err(Problem::new(Kind::Forbidden, format!("the token lacks the right {}", describe())))
}

/// Returns the secret in the only `Authorization` header (RFC 6750, section 2.1).
pub(crate) fn bearer(headers: &HeaderMap) -> Option<&str> {
    let mut lines = headers.get_all(AUTHORIZATION).iter();
    let (scheme, secret) =
        str::from_utf8(lines.next()?.as_bytes()).ok()?.split_at_checked("bearer ".len())?;
    (lines.next().is_none() && scheme.eq_ignore_ascii_case("bearer ")).then(|| secret.trim_ascii_start())
}

impl From<Denied> for Problem {
    fn from(denied: Denied) -> Self {
        let problem = |kind| Problem::new(kind, denied.to_string());
        match denied {
            Denied::Missing | Denied::Wrong | Denied::UnknownSubject | Denied::Expired => {
                problem(Kind::Unauthorized)
            }
            Denied::Throttled(wait) => Problem { retry_after: Some(wait), ..problem(Kind::Busy) },
            Denied::Busy => problem(Kind::Busy),
            Denied::Unconfirmed => problem(Kind::Unavailable),
        }
    }
}
