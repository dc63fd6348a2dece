//! Which requests the audit log announces, and what it takes from their heads.

use axum::extract::Request;
use quoring_api::command::{KV_TABLE, MAX_NAME_BYTES};
use quoring_core::auth::Token;

use super::route::{Needs, Operation, Route};
use crate::http::{
    audit::record::{Audit, Subject},
    context::Gateway,
    input::{names::decode_name, params::Params},
    server::signals::ClientConnection,
};

/// Begins the record of a request. Unknown paths and invalid names are left out: they may hold anything.
pub(super) fn begin(
    gateway: &Gateway,
    client: &ClientConnection,
    route: Option<&Route>,
    request: &Request,
) -> Audit {
    let Some(log) = &gateway.audit else { return Audit::default() };
    let subject = route.map(|route| subject(route, request)).unwrap_or_default();
    Audit::new(log.clone(), client.addr, request.method().clone(), route.map(|route| route.template), subject)
}

/// Returns whether an operation is announced before its handler runs. If only the body says what changes, the
/// handler announces it.
pub(super) fn is_announced_by_head(route: &Route, operation: &Operation) -> bool {
    route.is_changed_by(operation)
        && operation.needs != Needs::PerItem
        && !matches!(
            route.template,
            "/auth/tokens" | "/backups" | "/cluster/settings" | "/cluster/recover" | "/plan/{id}/apply"
        )
}

fn subject(route: &Route, request: &Request) -> Subject {
    let mut names = route.names(request.uri().path());
    let mut name = || decode_name(names.next()?).ok();
    let param = |key| {
        let params = Params::parse(request.uri().query()).ok()?;
        params.get(key).ok()?.filter(|text| text.len() <= MAX_NAME_BYTES).map(str::to_owned)
    };
    let none = Subject::default();
    match route.template.split('/').nth(1) {
        Some("kv") => Subject { table: Some(KV_TABLE.into()), row: name(), ..none },
        Some("data") => Subject { table: name(), row: name(), column: name(), ..none },
        // A secret that was sent in place of its name is too long to be one.
        Some("auth") => Subject { target: name().filter(|name| Token::is_name(name)), ..none },
        Some("backups") => Subject { target: name(), ..none },
        Some("ping") => Subject { target: param("id"), ..none },
        Some("cluster") => Subject { target: name().or_else(|| param("addr")), ..none },
        _ => none,
    }
}
