//! Requests about the coordinator group: its members, and changes of its membership.
//!
//! A change is accepted as soon as the map contains it; the group's members follow. The response waits
//! for them as long as the request may take, so that changes can be requested one after the other.

use std::time::Duration;

use hyper::StatusCode;
use quoring_api::bodies::cluster::CoordinatorChange;
use quoring_core::coordinator::command::Operation;
use tokio::time::{Instant, sleep};

use super::plans;
use crate::{
    cluster::rpc::coordinator::{AddCoordinator, GetCoordinators, MembershipChange, RemoveCoordinator},
    http::{
        error::Problem,
        input::params::host_and_port,
        routing::{
            request::Call,
            response::{self, Response},
        },
    },
};

/// Poll interval while waiting for the members to follow.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The part of the request's time that is left for the response itself.
const RESPONSE_RESERVE: Duration = Duration::from_millis(500);

/// `GET /cluster/coordinators`.
pub(crate) async fn list(call: Call) -> Result<Response, Problem> {
    response::json(&call.backend().coordinate(GetCoordinators, call.deadline).await?)
}

/// `POST /cluster/coordinators`.
pub(crate) async fn add(call: Call) -> Result<Response, Problem> {
    let addr = host_and_port(call.params()?.required("addr")?)?;
    if call.is_dry_run {
        return plans::of_operation(&call, Operation::AddCoordinator(addr, None)).await;
    }
    let change = call.backend().coordinate(AddCoordinator { addr }, call.deadline).await?;
    respond(&call, change).await
}

/// `DELETE /cluster/coordinators/{id}`.
pub(crate) async fn remove(mut call: Call) -> Result<Response, Problem> {
    let [which] = call.take_names()?;
    if call.is_dry_run {
        return plans::of_operation(&call, Operation::RemoveCoordinator(which)).await;
    }
    let change = call.backend().coordinate(RemoveCoordinator { which }, call.deadline).await?;
    respond(&call, change).await
}

/// Returns 200 once the group's members have followed, 202 if they have not yet.
async fn respond(call: &Call, change: MembershipChange) -> Result<Response, Problem> {
    let until = call.deadline.checked_sub(RESPONSE_RESERVE).unwrap_or(call.deadline);
    let mut done = false;
    while !done && Instant::now() < until {
        // If the state cannot be read, as during a change of leader, ask again.
        done = call.backend().coordinate(GetCoordinators, until).await.is_ok_and(|group| group.settled);
        if !done {
            sleep(POLL_INTERVAL).await;
        }
    }
    let MembershipChange { node, addr, replaces } = change;
    let mut response = response::sorted_json(&CoordinatorChange { node, addr, replaces, done })?;
    if !done {
        *response.status_mut() = StatusCode::ACCEPTED;
    }
    Ok(response)
}
