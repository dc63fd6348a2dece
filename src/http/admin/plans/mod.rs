//! Plans, and the dry runs of all operations (docs/reference/cluster-api.md).

pub(crate) mod body;
pub(crate) mod id;

use futures_util::future::join_all;
use hyper::{StatusCode, header::IF_MATCH};
use quoring_api::bodies::plans::{ChangePlan, Preview, Verdict};
use quoring_core::{
    config::WithOptions,
    coordinator::{
        command::Operation,
        operations::{forecast::Newcomers, preview::fingerprint},
    },
    ring::partitioner::AnyPartitioner,
};
use tokio::time::Instant;

use crate::{
    cluster::rpc::{
        merge::MERGE_ROUND_TRIPS,
        plans::{Applied, ApplyPlan, Approval, DryRun, MakePlan},
    },
    http::{
        audit::record::Subject,
        error::{Kind, Problem},
        input::conditions::{self, Preconditions},
        routing::{
            access::authorize,
            request::Call,
            response::{self, Response},
            route::Needs,
        },
    },
};

/// The round trips for which a preview gets time beyond `request_timeout`. The leader asks the nodes one
/// question after the other, and the router gives the leader only half of the time.
const PREVIEW_ROUND_TRIPS: u32 = 8;

/// `POST /plan`.
pub(crate) async fn post(call: Call) -> Result<Response, Problem> {
    let request = body::parse(&call.body)?;
    let is_ordered = call.backend().map().is_none_or(|map| map.partitioner() == AnyPartitioner::Ordered);
    let exceeds_reading = |operation: &Operation| match operation {
        // The leader connects to an address of the caller's choice.
        Operation::AddCoordinator(..) => true,
        // The position is the beginning of a row's name.
        Operation::Split(_, None) => is_ordered,
        _ => false,
    };
    if request.orders.iter().any(exceeds_reading) {
        authorize(&call.caller, Needs::Operate, &[])?;
    }
    make(&call, request).await
}

/// `POST /plan/{id}/apply`.
pub(crate) async fn apply(mut call: Call) -> Result<Response, Problem> {
    let [id] = call.take_names()?;
    let conditions = Preconditions::of_write(&call.parts.headers)?;
    let approval = id::decode(&id, call.backend().cluster()?)?;
    let (planned, operations) = (approval.epoch, describe(&approval.orders));
    call.audit.set_subjects(
        operations.iter().map(|operation| Subject { target: Some(operation.clone()), ..Subject::default() }),
    );
    call.audit.announce(call.deadline).await?;
    if !call.parts.headers.contains_key(IF_MATCH) {
        return Err(Problem::new(
            Kind::PreconditionRequired,
            format!("send the plan's ETag: If-Match: \"{planned}\""),
        ));
    }
    let failed = |why: String| Problem::new(Kind::PreconditionFailed, why);
    if conditions.evaluate_read(planned.0) != conditions::Verdict::Serve {
        return Err(failed(format!("this plan has the ETag \"{planned}\"; for another map, plan again")));
    }
    let mut preparations = Vec::new();
    let is_outdated = call.backend().map().is_some_and(|map| map.epoch > planned);
    for order in approval.orders.iter().filter(|_| !is_outdated) {
        if let Operation::Split(shard, at) = order {
            preparations.push(super::preparation::wait(&call, *shard, *at));
        }
    }
    join_all(preparations).await.into_iter().try_for_each(|prepared| prepared.map(drop))?;
    let is_merge = matches!(approval.orders[..], [Operation::Merge(_)]);
    let deadline = if is_merge { merge_deadline(&call) } else { call.deadline };
    let request = ApplyPlan { approval, is_dry_run: call.is_dry_run };
    match call.backend().coordinate(request, deadline).await? {
        Applied::Done(preview) => {
            let mut response = respond(Some(id), operations, preview)?;
            *response.status_mut() = if call.is_dry_run { StatusCode::OK } else { StatusCode::ACCEPTED };
            Ok(response)
        }
        Applied::Outdated(epoch) => {
            let why = format!("the map has moved on from epoch {planned} to {epoch}; plan again");
            Err(Problem { current: Some(epoch.0), ..failed(why) })
        }
        Applied::Riskier(risk) => Err(failed(format!("the plan has a new risk: {risk}; plan again"))),
    }
}

/// Answers the dry run of an operation with the plan that has only this operation.
pub(super) async fn of_operation(call: &Call, operation: Operation) -> Result<Response, Problem> {
    make(call, MakePlan { orders: vec![operation], newcomers: None }).await
}

fn preview_deadline(call: &Call) -> Instant {
    call.deadline + call.backend().clock().distance() * PREVIEW_ROUND_TRIPS
}

/// Returns the deadline of a request that merges shards.
pub(super) fn merge_deadline(call: &Call) -> Instant {
    call.deadline + call.backend().clock().distance() * MERGE_ROUND_TRIPS
}

/// Answers the dry run of an operation that is no part of plans. `what` is that operation in words.
pub(super) async fn dry_run(
    call: &Call,
    what: &str,
    operation: impl Into<DryRun>,
) -> Result<Response, Problem> {
    dry_run_with_options(call, what, WithOptions::bare(operation.into())).await
}

/// Like [`dry_run`], for a change of the settings.
pub(super) async fn dry_run_with_options(
    call: &Call,
    what: &str,
    operation: WithOptions<DryRun>,
) -> Result<Response, Problem> {
    respond(
        None,
        vec![what.into()],
        call.backend().coordinate(operation, preview_deadline(call)).await?.value,
    )
}

async fn make(call: &Call, request: MakePlan) -> Result<Response, Problem> {
    let what_if = request.newcomers.clone().map(|Newcomers { zone, workers }| {
        let plural = if workers == 1 { "" } else { "s" };
        format!("assume {workers} more worker{plural} in zone {}", zone.unwrap_or_default())
    });
    let (preview, operations) = call.backend().coordinate(request, preview_deadline(call)).await?;
    let (epoch, risks) = (preview.epoch, preview.risks.iter().map(|risk| fingerprint(risk)).collect());
    let approval = Approval { epoch, orders: operations, risks };
    let id = match what_if.is_none() && preview.verdict != Verdict::Refused {
        true => Some(id::encode(&approval, call.backend().cluster()?)?),
        false => None,
    };
    let mut response = respond(id, what_if.into_iter().chain(describe(&approval.orders)).collect(), preview)?;
    response::set_etag(&mut response, response::etag(epoch.0));
    Ok(response)
}

fn describe(operations: &[Operation]) -> Vec<String> {
    operations.iter().map(Operation::to_string).collect()
}

pub(super) fn respond(
    id: Option<String>,
    operations: Vec<String>,
    preview: Preview,
) -> Result<Response, Problem> {
    let (apply, etag) = (id.as_ref().map(|id| format!("/plan/{id}/apply")), format!("\"{}\"", preview.epoch));
    response::json(&ChangePlan { id, apply, etag, orders: operations, preview })
}
