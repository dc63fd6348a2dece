//! `GET /watch/{table}`: the changes of a table, as a stream of Server-Sent Events or page by page. The
//! protocol is in [`crate::cluster::router::watch`].

mod events;
mod poll;
mod request;
mod stream;
mod text_key;

use quoring_api::format::ClusterVersion;

use self::request::WatchRequest;
use crate::http::{
    error::Problem,
    routing::{event_stream, request::Call, response::Response},
};

/// `GET /watch/{table}`.
pub(crate) async fn get(mut call: Call) -> Result<Response, Problem> {
    let request = WatchRequest::parse(&mut call)?;
    call.require_version(ClusterVersion::WATCHES)?;
    if event_stream::is_wanted(&call.parts) {
        stream::serve(call, request).await
    } else {
        poll::serve(call, request).await
    }
}
