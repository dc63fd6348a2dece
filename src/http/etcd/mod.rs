//! etcd's v3 gRPC API (docs/guide/kubernetes.md). The rules of a keyspace are those of
//! [`quoring_core::shard::etcd`].
//!
//! The path of a call: `service` admits it to its keyspace's `share` of the node, `inbox` and `requests` read
//! it, `unary` or `streams` asks the router, and `message` and `outbox` write the answer. A call does not
//! pass through the app, whose requests end before their responses begin.

mod call;
#[cfg(any(test, feature = "fuzz"))]
#[path = "../../../fuzz/grpc.rs"]
pub(crate) mod fuzz;
mod inbox;
mod message;
mod method;
mod newcomers;
mod outbox;
mod requests;
mod service;
mod share;
mod status;
mod streams;
mod unary;

pub(super) use self::service::service;
