//! Requests to compare the replicas of all shards.

use std::time::Duration;

use hyper::{
    StatusCode,
    header::{HeaderValue, LOCATION},
};
use quoring_core::coordinator::{command::Command, verification::runs::Event};
use tokio::time::{Instant, sleep};

use super::plans;
use crate::{
    cluster::rpc::verify::{GetVerification, StartVerification},
    http::{
        error::Problem,
        routing::{
            request::Call,
            response::{self, Response},
        },
    },
    runtime::deadline::{Deadline as _, HALF},
};

/// Poll interval while waiting for the end of a run.
const RUN_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// `GET /cluster/verify`.
pub(crate) async fn get(call: Call) -> Result<Response, Problem> {
    response::json(&call.backend().coordinate(GetVerification, call.deadline).await?)
}

/// `POST /cluster/verify`: 200 if the run ends within half of the request's time, else 202.
pub(crate) async fn start(call: Call) -> Result<Response, Problem> {
    if call.is_dry_run {
        return plans::dry_run(&call, "compare the replicas", Command::Verify(Event::Start)).await;
    }
    let mut report = call.backend().coordinate(StartVerification, call.deadline).await?;
    let until = call.deadline.keeping(HALF);
    while !report.done && Instant::now() + RUN_POLL_INTERVAL < until {
        sleep(RUN_POLL_INTERVAL).await;
        // The run has begun, whether or not the coordinators still answer.
        report = call.backend().coordinate(GetVerification, until).await.unwrap_or(report);
    }
    let mut response = response::json(&report)?;
    if !report.done {
        *response.status_mut() = StatusCode::ACCEPTED;
        response.headers_mut().insert(LOCATION, HeaderValue::from_static("/cluster/verify"));
    }
    Ok(response)
}
