//! The HTTP gateway of every node: the API of docs/reference, with all its routes on one screen below.
//!
//! The path of a request: `server` accepts its connection and carries the bytes, hyper parses the head,
//! `routing` finds the operation, reads the body within its limits and calls a handler in `data`, `admin` or
//! `docs`, and the handler asks the router through `backend`. Not here: how a request finds its shard
//! ([`crate::cluster::router`]), what it means there ([`quoring_core::shard`]), and the streams between
//! nodes, which only begin here (`Upgrade`).
//!
//! Invariants: an unsuccessful response is a problem (`error`); names are decoded once, from the raw
//! path; a request has no effect before its whole body has arrived.

mod admin;
mod audit;
mod backend;
mod console;
mod context;
mod data;
mod docs;
mod error;
#[cfg(any(test, feature = "fuzz"))]
#[path = "../../fuzz/http.rs"]
pub(crate) mod fuzz;
mod input;
pub(crate) mod limits;
mod memory;
mod observer;
mod quotas;
mod routing;
mod server;
mod shares;
#[cfg(test)]
mod tests;

use std::{future::Future, sync::Arc};

use quoring_core::auth::DataRight::{List, Read, Write};
use tokio::net::TcpListener;

pub use self::shares::Share;
use self::{
    admin::{backups, cluster, coordinators, settings, tokens},
    data::{batch, cells, lists, message, rows},
    docs::{openapi, page},
    limits::{MAX_CONNECTIONS, RESERVED_CONNECTIONS},
    routing::{
        app::app,
        route::{
            BodyRule::{Empty, Json, Nothing, OptionalJson, Upload, Value},
            Needs::{Join, Keys, Metrics, Observe, Open, Operate, PerItem, Root, Rows, Token},
            Param::{
                self, Addr, At, Consistency, Cursor, DryRun, From, Grace, Id, IdempotencyKey, IfMatch,
                IfNoneMatch, Key, Limit, NewTtl, Port, Prefix, Row, To, Ttl, Values, Version,
            },
            Route,
            Verb::{Delete, Get, Patch, Post, Put},
            control, data, op, open_ended_data, run,
        },
    },
    server::accept::{self, ConnectionLimits},
};
pub use self::{
    audit::file::AuditLog,
    context::{Context, Download, Identity, JoinFuture, NodeInfo, PeerSocket, PeerStream, Role},
    data::scan::{RowPage, list},
    limits::DRAIN_TIMEOUT,
    observer::Observer,
};
use crate::runtime::tls::Tls;

const READ: &[Param] = &[Consistency, IfMatch, IfNoneMatch];
const WRITE: &[Param] = &[Ttl, Param::ExpiresAt, IfMatch, IfNoneMatch, IdempotencyKey];
const TOUCH: &[Param] = &[NewTtl, IfMatch, IfNoneMatch, IdempotencyKey];
const REMOVE: &[Param] = &[IfMatch, IfNoneMatch, IdempotencyKey];
const LIST: &[Param] = &[Prefix, From, To, Limit, Cursor, Consistency];
const ROWS: &[Param] = &[Prefix, From, To, Limit, Cursor, Values, Consistency];
const ROW: &[Param] = &[Limit, Cursor, Values, Consistency];

/// All routes, each operation with the right that it needs. `HEAD` is accepted wherever `GET` is.
///
/// No token opens the `Upgrade` to a stream between nodes, not even root's: that takes a node's own proof
/// ([`crate::cluster::peer`]).
#[rustfmt::skip] // A table: one operation a line.
static ROUTES: &[Route] = &[
    open_ended_data("/kv/{key}", &[
        op(Get, Keys(Read), Nothing, run!(cells::get), "Read a key", READ, &[200, 304, 404, 412]),
        op(Put, Keys(Write), Value, run!(cells::put), "Write a key", WRITE, &[200, 412]),
        op(Patch, Keys(Write), Empty, run!(cells::patch), "Set the TTL of a key", TOUCH, &[200, 404, 412]),
        op(Delete, Keys(Write), Nothing, run!(cells::delete), "Remove a key", REMOVE, &[200, 404, 412]),
    ]),
    data("/data/{table}/{row}/{column}", &[
        op(Get, Rows(Read), Nothing, run!(cells::get), "Read a cell", READ, &[200, 304, 404, 412]),
        op(Put, Rows(Write), Value, run!(cells::put), "Write a cell", WRITE, &[200, 412]),
        op(Patch, Rows(Write), Empty, run!(cells::patch), "Set the TTL of a cell", TOUCH, &[200, 404, 412]),
        op(Delete, Rows(Write), Nothing, run!(cells::delete), "Remove a cell", REMOVE, &[200, 404, 412]),
    ]),
    data("/data/{table}/{row}", &[
        op(Get, Rows(Read), Nothing, run!(rows::get), "Read a row, or a page of its columns", ROW, &[200, 404, 413]),
        op(Patch, Rows(Write), Json, run!(rows::patch), "Change columns of a row in one atomic write", &[Ttl, IdempotencyKey], &[200]),
        op(Delete, Rows(Write), Nothing, run!(rows::delete), "Remove a row in one atomic write", &[IdempotencyKey], &[200, 404, 413]),
    ]),
    data("/batch", &[op(Post, PerItem, Json, run!(batch::post), "Execute a batch of operations", &[IdempotencyKey], &[200])]),
    data("/message", &[op(Post, PerItem, Json, run!(message::post), "Read or write a key with a message", &[], &[200])]),
    data("/data/{table}", &[op(Get, Rows(List), Nothing, run!(lists::rows), "List the rows of a table", ROWS, &[200, 404])]),
    data("/data", &[op(Get, Rows(List), Nothing, run!(lists::tables), "List the tables", &[Limit, Cursor, Consistency], &[200])]),
    data("/kv", &[op(Get, Keys(List), Nothing, run!(lists::keys), "List the keys", LIST, &[200])]),
    control("/ping", &[
        op(Get, Join, Nothing, run!(cluster::ping), "Register a worker at the caller's address", &[Id, Port], &[200, 409]),
        op(Post, Join, Nothing, run!(cluster::ping), "Register a worker at the caller's address", &[Id, Port], &[200, 409]),
    ]),
    control("/workers", &[op(Get, Observe, Nothing, run!(cluster::workers), "List the active workers", &[], &[200])]),
    control("/cluster", &[op(Get, Observe, Nothing, run!(cluster::status), "Show the cluster's state", &[], &[200])]),
    control("/ring", &[op(Get, Observe, Nothing, run!(cluster::ring), "Find the shard of a row", &[Key, Row], &[200])]),
    control("/cluster/load", &[
        op(Get, Observe, Nothing, run!(admin::load::get), "Show ten minutes of the hottest shards", &[Limit], &[200]),
    ]),
    control("/cluster/settings", &[
        op(Get, Observe, Nothing, run!(settings::get), "Show the settings", &[IfMatch, IfNoneMatch], &[200, 304, 412]),
        op(Patch, Operate, Json, run!(settings::patch), "Change settings", &[IfMatch, IfNoneMatch, DryRun], &[202, 409, 412, 428]),
    ]),
    control("/cluster/version", &[
        op(Get, Observe, Nothing, run!(settings::version), "Show the cluster version", &[], &[200]),
        op(Post, Operate, OptionalJson, run!(settings::raise), "Raise the cluster version", &[Version, DryRun], &[200, 409]),
    ]),
    control("/cluster/join", &[
        op(Post, Join, Nothing, run!(cluster::join), "Add a worker that has not joined a cluster", &[Addr, DryRun], &[200, 409]),
    ]),
    control("/cluster/restore", &[
        op(Post, Root, Upload, run!(admin::restore::post), "Take a part of a backup from quoring restore", &[], &[200, 409, 507]),
    ]),
    control("/cluster/coordinators", &[
        op(Get, Observe, Nothing, run!(coordinators::list), "Show the coordinator group", &[], &[200]),
        op(Post, Operate, Nothing, run!(coordinators::add), "Add an empty coordinator", &[Addr, DryRun], &[200, 202, 409]),
    ]),
    control("/cluster/coordinators/{id}", &[
        op(Delete, Operate, Nothing, run!(coordinators::remove), "Remove a coordinator permanently", &[DryRun], &[200, 202, 404, 409]),
    ]),
    control("/cluster/verify", &[
        op(Get, Observe, Nothing, run!(admin::verify::get), "Show the latest comparison of replicas", &[], &[200]),
        op(Post, Operate, Nothing, run!(admin::verify::start), "Compare the replicas of every shard", &[DryRun], &[200, 202]),
    ]),
    control("/cluster/workers/{id}", &[
        op(Delete, Operate, Nothing, run!(cluster::remove), "Remove a worker permanently", &[DryRun], &[200, 404, 409]),
    ]),
    control("/cluster/workers/{id}/drain", &[
        op(Post, Operate, Nothing, run!(cluster::drain), "Drain a worker", &[DryRun], &[202, 404, 409]),
        op(Delete, Operate, Nothing, run!(cluster::undrain), "Cancel the drain of a worker", &[DryRun], &[202, 404, 409]),
    ]),
    control("/cluster/recover", &[
        op(Post, Operate, Json, run!(admin::recovery::post), "Plan or run a recovery from a lost majority", &[DryRun], &[200, 404, 409]),
    ]),
    control("/cluster/shards/{id}/split", &[
        op(Post, Operate, Nothing, run!(cluster::split), "Split a shard", &[At, DryRun], &[202, 404, 409]),
    ]),
    control("/cluster/shards/{id}/merge", &[
        op(Post, Operate, Nothing, run!(cluster::merge), "Merge a shard with the next one", &[DryRun], &[200, 404, 409]),
    ]),
    control("/cluster/shards/{id}/time", &[
        op(Post, Operate, Nothing, run!(cluster::reset_time), "Set back the time of a shard that is ahead", &[DryRun], &[200, 404]),
    ]),
    control("/plan", &[op(Post, Observe, Json, run!(admin::plans::post), "Show what orders would do", &[DryRun], &[200, 404])]),
    control("/plan/{id}/apply", &[
        op(Post, Operate, Nothing, run!(admin::plans::apply), "Apply a plan", &[IfMatch, IfNoneMatch, DryRun], &[202, 404, 409, 412, 428]),
    ]),
    control("/backup", &[op(Get, Root, Nothing, run!(backups::download), "Download a backup", &[], &[200])]),
    control("/backups", &[
        op(Get, Observe, Nothing, run!(backups::list), "List the backups", &[], &[200]),
        op(Post, Root, Json, run!(backups::create), "Begin a backup", &[DryRun], &[202, 409]),
    ]),
    control("/backups/{id}", &[
        op(Get, Observe, Nothing, run!(backups::get), "Show a backup", &[], &[200, 404]),
        op(Delete, Operate, Nothing, run!(backups::cancel), "Cancel a backup", &[DryRun], &[200, 404, 409]),
    ]),
    control("/auth/enable", &[op(Post, Root, Nothing, run!(tokens::enable), "Require tokens, and make the root token", &[DryRun], &[200, 409])]),
    control("/auth/disable", &[op(Post, Root, Nothing, run!(tokens::disable), "Stop requiring tokens", &[DryRun], &[200, 409])]),
    control("/auth/self", &[op(Get, Token, Nothing, run!(tokens::own), "Show the caller's token", &[], &[200, 404])]),
    control("/auth/tokens", &[
        op(Get, Root, Nothing, run!(tokens::list), "List the tokens", &[], &[200]),
        op(Post, Root, Json, run!(tokens::create), "Create a token", &[DryRun], &[201, 409]),
    ]),
    control("/auth/tokens/{name}", &[
        op(Get, Root, Nothing, run!(tokens::get), "Show a token", &[], &[200, 404]),
        op(Patch, Root, Json, run!(tokens::update), "Change the rights or the TTL of a token", &[DryRun], &[200, 404, 409]),
        op(Delete, Root, Nothing, run!(tokens::revoke), "Revoke a token", &[DryRun], &[200, 404, 409]),
    ]),
    control("/auth/tokens/{name}/limits", &[
        op(Get, Root, Nothing, run!(admin::limits::get), "Show the limits of a token", &[], &[200, 404]),
        op(Put, Root, Json, run!(admin::limits::put), "Replace the limits of a token", &[DryRun], &[200, 404, 409]),
    ]),
    control("/auth/tokens/{name}/usage", &[
        op(Get, Root, Nothing, run!(admin::limits::usage), "Count the stored bytes of a token", &[], &[200, 404]),
    ]),
    control("/auth/tokens/{name}/rotate", &[
        op(Post, Root, Nothing, run!(tokens::rotate), "Give a token a new secret", &[Grace, DryRun], &[200, 404, 409]),
    ]),
    control("/", &[op(Get, Observe, Nothing, run!(page::get), "Show the cluster as a web page", &[], &[200])]),
    control("/console/{folder}/{name}", &[op(Get, Open, Nothing, run!(page::file), "Get a script or style of the page", &[], &[200, 404])]),
    control("/metrics", &[op(Get, Metrics, Nothing, run!(cluster::metrics), "Show metrics, for Prometheus", &[], &[200])]),
    control("/metrics/targets", &[op(Get, Metrics, Nothing, run!(cluster::targets), "List the nodes, for Prometheus' http_sd", &[], &[200])]),
    control("/healthz", &[op(Get, Open, Nothing, run!(cluster::healthz), "Check whether the process is alive", &[], &[200])]),
    control("/readyz", &[op(Get, Open, Nothing, run!(cluster::readyz), "Check whether the node is ready", &[Param::Check], &[200])]),
    control("/openapi.json", &[op(Get, Token, Nothing, |_| Box::pin(openapi::get(ROUTES)), "Describe this API", &[], &[200])]),
];

/// Serves the API on `listener` until `stop` is ready. Then it accepts no more connections, and lets the
/// open ones end as [`Context::begin_shutdown`] describes; those still open after [`DRAIN_TIMEOUT`] are
/// cut. Connections use only file descriptors below `descriptors`: the others are for files.
pub async fn serve(
    listener: TcpListener,
    descriptors: u32,
    tls: Option<Arc<Tls>>,
    context: Context,
    stop: impl Future<Output = ()>,
) {
    let limits = ConnectionLimits { data: MAX_CONNECTIONS, reserved: RESERVED_CONNECTIONS, descriptors };
    let app = app(ROUTES, Arc::clone(&context.0));
    accept::serve(limits, listener, tls, context, app, stop).await;
}
