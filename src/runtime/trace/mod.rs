//! Follows a request through the layers: its id, and where its time goes (docs/operations/monitoring.md).
//!
//! A request runs in a [`Scope`], which its task carries. Any layer may call [`enter`] when a [`Phase`]
//! begins. Unless the request is timed, that call reads one thread-local and no clock.
//!
//! Not here: which requests are timed, and what their clients are told (`http::observer`).

pub mod export;
mod ids;
mod scope;
mod timeline;

pub use self::{
    ids::{RequestId, TraceParent},
    scope::{Scope, Timer, attempt, branch, enter, opaque, request_id, timer, trace_id},
    timeline::{Phase, Timeline},
};
