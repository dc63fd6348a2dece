//! The interface between the gateway and an exporter of spans.

use std::net::SocketAddr;

use futures_util::future::BoxFuture;

use crate::runtime::trace::{
    ids::{RequestId, TraceParent},
    timeline::Timeline,
};

/// A timed request, as the slow log and spans show it. It has no row or key: those may be secrets, as the ids
/// of sessions are.
pub struct Report {
    /// The request's id.
    pub id: RequestId,
    /// The client's span.
    pub parent: Option<TraceParent>,
    /// The client's `tracestate`.
    pub trace_state: String,
    /// The client's address.
    pub peer: SocketAddr,
    /// `http` or `https`.
    pub scheme: &'static str,
    /// The method; `_OTHER` if no route has it.
    pub method: &'static str,
    /// The template of the route.
    pub route: Option<&'static str>,
    /// The name of the caller's token.
    pub token: Option<String>,
    /// The table in the path.
    pub table: Option<String>,
    /// The status; `None` if the connection ended first.
    pub status: Option<u16>,
}

/// Sends spans.
pub trait Exporter: Send + Sync {
    /// Decides whether a request is exported. Returns the id of its trace if so.
    fn sample(&self, parent: Option<TraceParent>) -> Option<u128>;

    /// Queues the spans of a request that has just ended, or drops them. Never waits.
    fn export(&self, trace_id: u128, report: &Report, timeline: &Timeline);

    /// Sends what is queued, within a time limit, and stops.
    fn stop(&self) -> BoxFuture<'_, ()>;
}
