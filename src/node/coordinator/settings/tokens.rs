//! The leader's answers to the calls about tokens.

use quoring_api::error::Error;
use quoring_core::{
    auth::{Change, Token},
    coordinator::command::Command,
};
use tokio::time::Instant;

use super::broadcast::{broadcast, publish_map};
use crate::{
    cluster::{
        replica::CoordinatorReplica,
        rpc::auth::{AuthChanged, ChangeAuth, PrepareAuth, ReportUses, TokenStatus},
    },
    node::coordinator::{group::propose, state::Coordinator},
    runtime::authenticator::is_recent,
};

/// Commits a change. On return it is in force at every node that answers.
pub(in crate::node) async fn change(
    coordinator: &Coordinator,
    group: &CoordinatorReplica,
    ChangeAuth { by, change }: ChangeAuth,
    deadline: Instant,
) -> Result<AuthChanged, Error> {
    group.read_barrier(deadline).await?;
    if matches!(change, Change::Enable { .. }) {
        prepare(coordinator, deadline).await?;
    }
    let name = change.name().map(str::to_owned);
    propose(group, &Command::Auth { by, change }, deadline).await?.into_result()?;
    let token = name.and_then(|name| list(coordinator, Some(&name)).pop());
    Ok(AuthChanged { token, unreached: publish_map(coordinator, deadline).await? })
}

/// Checks that every node can require tokens, unless they are required already.
pub(in crate::node) async fn prepare(coordinator: &Coordinator, deadline: Instant) -> Result<(), Error> {
    if coordinator.with_map(|map| map.auth.enabled)? {
        return Ok(());
    }
    broadcast(coordinator, &PrepareAuth, deadline).await?.into_iter().try_for_each(|(_, addr, reply)| {
        reply.map_err(|error| {
            Error::Refused(match error {
                Error::Refused(why) => format!("{addr}: {why}"),
                _ => format!("{addr} does not answer, and would stay open to all; start it, or remove it"),
            })
        })
    })
}

/// Returns all tokens, or the one with this name.
pub(in crate::node) fn list(coordinator: &Coordinator, name: Option<&str>) -> Vec<TokenStatus> {
    let state = coordinator.shared.state();
    let tokens = state.map().into_iter().flat_map(|map| map.auth.tokens.values());
    let wanted = tokens.filter(|token| name.is_none_or(|name| token.name == name));
    wanted
        .map(|token| TokenStatus { token: Token::clone(token), last_used: state.last_used(token.id) })
        .collect()
}

/// Commits the uses that no other node has reported recently.
pub(in crate::node) async fn record_uses(
    coordinator: &Coordinator,
    group: &CoordinatorReplica,
    ReportUses { mut uses }: ReportUses,
    deadline: Instant,
) -> Result<(), Error> {
    uses.retain(|id, at| coordinator.shared.state().last_used(*id).is_none_or(|last| !is_recent(last, *at)));
    if uses.is_empty() {
        return Ok(());
    }
    propose(group, &Command::RecordUses { uses }, deadline).await?.into_result()
}
