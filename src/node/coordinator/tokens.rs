//! The leader's answers to the calls about tokens.

use std::{collections::BTreeMap, time::Duration};

use futures_util::{StreamExt as _, stream};
use tokio::time::Instant;

use super::{
    group::{into_result, propose},
    state::Coordinator,
};
use crate::{
    auth::{Change, Token},
    authenticator::is_recent,
    consensus::group::Group,
    coordinator::command::Command,
    error::Error,
    ids::NodeId,
    ring::map::ClusterMap,
    rpc::{
        Rpc,
        auth::{AuthChanged, ChangeAuth, PrepareAuth, ReportUses, TokenStatus},
        node::InstallMap,
    },
};

/// How long a change waits for the answers of all nodes.
const BROADCAST_TIMEOUT: Duration = Duration::from_secs(2);

/// Number of nodes that are called at the same time.
const MAX_BROADCAST_CALLS: usize = 64;

/// Commits a change. On return it is in force at every node that answers.
pub(super) async fn change(
    coordinator: &Coordinator,
    group: &Group,
    ChangeAuth { by, change }: ChangeAuth,
    deadline: Instant,
) -> Result<AuthChanged, Error> {
    group.read_barrier(deadline).await?;
    if matches!(change, Change::Enable { .. }) {
        prepare(coordinator, deadline).await?;
    }
    let name = change.name().map(str::to_owned);
    into_result(propose(group, &Command::Auth { by, change }, deadline).await?)?;
    let token = name.and_then(|name| list(coordinator, Some(&name)).pop());
    let map = coordinator.with_map(ClusterMap::clone)?;
    let unreached = broadcast(coordinator, &InstallMap { map }, deadline).await?.into_keys().collect();
    Ok(AuthChanged { token, unreached })
}

/// Checks that every node can require tokens, unless they are required already.
pub(super) async fn prepare(coordinator: &Coordinator, deadline: Instant) -> Result<(), Error> {
    if !coordinator.with_map(|map| map.auth.enabled)?
        && let Some((addr, error)) = broadcast(coordinator, &PrepareAuth, deadline).await?.pop_first()
    {
        return Err(Error::Refused(match error {
            Error::Refused(why) => format!("{addr}: {why}"),
            _ => format!("{addr} does not answer, and would stay open to all; start it, or remove it"),
        }));
    }
    Ok(())
}

/// Returns all tokens, or the one with this name.
pub(super) fn list(coordinator: &Coordinator, name: Option<&str>) -> Vec<TokenStatus> {
    let state = coordinator.shared.state();
    let tokens = state.map().into_iter().flat_map(|map| map.auth.tokens.values());
    let wanted = tokens.filter(|token| name.is_none_or(|name| token.name == name));
    wanted
        .map(|token| TokenStatus { token: Token::clone(token), last_used: state.last_used(token.id) })
        .collect()
}

/// Commits the uses that no other node has reported recently.
pub(super) async fn record_uses(
    coordinator: &Coordinator,
    group: &Group,
    ReportUses { mut uses }: ReportUses,
    deadline: Instant,
) -> Result<(), Error> {
    uses.retain(|id, at| coordinator.shared.state().last_used(*id).is_none_or(|last| !is_recent(last, *at)));
    if uses.is_empty() {
        return Ok(());
    }
    into_result(propose(group, &Command::RecordUses { uses }, deadline).await?)
}

/// Calls every node, and returns the errors by address. It takes at most half of the time that is left: a
/// late reply to a change would lose its secret.
pub(super) async fn broadcast<R: Rpc<Reply = ()> + Sync>(
    coordinator: &Coordinator,
    call: &R,
    deadline: Instant,
) -> Result<BTreeMap<String, Error>, Error> {
    let nodes: BTreeMap<NodeId, String> = coordinator.with_map(|map| {
        let workers = map.workers.iter().map(|(id, worker)| (*id, worker.addr.clone()));
        workers.chain(map.coordinators.iter().map(|(id, other)| (*id, other.addr.clone()))).collect()
    })?;
    let now = Instant::now();
    let soon = now + BROADCAST_TIMEOUT.min(deadline.saturating_duration_since(now) / 2);
    let send = |(id, addr)| async move {
        let reply = tokio::time::timeout_at(soon, coordinator.node.router.call_worker(id, call, soon)).await;
        Some((addr, reply.unwrap_or_else(|late| Err(Error::Unknown(late.to_string()))).err()?))
    };
    let errors = stream::iter(nodes).map(send).buffer_unordered(MAX_BROADCAST_CALLS);
    Ok(errors.filter_map(std::future::ready).collect().await)
}
