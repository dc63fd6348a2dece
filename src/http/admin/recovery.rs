//! The request to recover from a lost majority.

use super::cluster::host_and_port;
use crate::{
    coordinator::recovery::plan::Request,
    http::{
        error::Problem,
        input::json::{self, Object},
        routing::{
            request::Call,
            response::{self, Response},
        },
    },
};

/// `POST /cluster/recover`. It has a time limit of its own, as it must wait for nodes that never answer.
pub(crate) async fn post(call: Call) -> Result<Response, Problem> {
    let Object::<Request>(mut request) = json::parse(&call.body, "a request to recover")?;
    request.to = request.to.as_deref().map(host_and_port).transpose()?;
    if request.coordinators && !request.shards.is_empty() {
        return Err(Problem::invalid("recover the coordinators first, and shards by another request"));
    }
    if call.is_dry_run {
        request.give_up = None;
    }
    response::json(&call.gateway.node.recover(request).await?)
}
