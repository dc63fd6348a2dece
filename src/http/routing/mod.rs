//! The way of a request from its connection to the handler of its operation, and of the response back.

pub(super) mod access;
pub(super) mod app;
mod audited;
mod cluster_id;
mod cors;
pub(super) mod dialect;
pub(crate) mod event_stream;
pub(super) mod explain;
pub(super) mod metrics;
mod mistaken;
pub(super) mod param;
pub(super) mod request;
pub(super) mod response;
mod retry_after;
pub(super) mod route;
pub(super) mod service;
mod session;
pub(super) mod text;
pub(super) mod upgrade;
pub(crate) mod waiting;
