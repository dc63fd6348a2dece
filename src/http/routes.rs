//! The table of routes. A row says all that the gateway, the audit log and the API's document know about its
//! route, and no other part of the gateway looks at a route's path.
//!
//! A route has its path, its group in the document, and what it is about. An operation has two lines:
//!
//! ```text
//! op(method, summary, handler, right, effect)
//!     .with(parameters, request's body, response's body, statuses)
//! ```

use quoring_api::{
    bodies::standby::StandbyStatus,
    bodies::{
        backups::{BackupRequest, BackupSchedule, Backups, Job, ScheduleStatus},
        cluster::{
            AnyLedArcs, CoordinatorChange, Draining, Load, Merged, NodeList, RowLocation, Split, Targets,
            TimeReset,
        },
        data::{Listed, RowWithColumns, Tables},
        diagnosis::Diagnosis,
        events::Events as ClusterEvents,
        keyspaces::{DeletedKeys, Keyspace, KeyspaceSettings, Keyspaces},
        leases as leased,
        plans::{ChangePlan, Operations},
        recovery, shapes,
        status::Coordinators,
        tokens::{
            ClusterRight,
            DataRight::{List, Read, Write},
            IssuedToken, Limits, NewToken, Token, TokenPatch, Tokens, Usage, WithSecret,
        },
        verification::Report,
        versions::{Raise, Versions},
    },
    restore::Progress,
    schema::of,
};

use super::{
    admin::{
        self, backups, cluster, coordinators, inspect, keyspace_keys, keyspace_restore, keyspaces, limits,
        load, plans, restore, settings, tokens, verify,
    },
    data::{batch, cells, leases, lists, locks, message, range, rows, txn, updates, watch},
    docs::{self, openapi, page},
    routing::route::{
        About,
        Answer::*,
        BodyRule::{self, Json, Nothing, Operand, OptionalJson, Upload, Value},
        Effect::*,
        Needs::{self, Inspection, Join, Keys, Locks, Metrics, Observe, Open, Operate, PerItem, Root, Rows},
        Param::{self, *},
        Route, Tag,
        Verb::*,
        control, data, op, open_ended_data, run,
    },
};
use crate::cluster::diagnosis::{history::History, round_trips::RoundTrips};

type Issued = WithSecret<'static, IssuedToken>;

const READ: &[Param] = &[Consistency, MaxStale, Wait, IfMatch, IfNoneMatch];
const WRITE: &[Param] = &[Ttl, ExpiresAt, Lease, IfMatch, IfNoneMatch, IdempotencyKey, Birth, Slot];
const UPDATE: &[Param] = &[NewTtl, Op, Min, Max, Lease, IfMatch, IfNoneMatch, IdempotencyKey, Birth, Slot];
const REMOVE: &[Param] = &[IfMatch, IfNoneMatch, IdempotencyKey, Birth, Slot];
#[rustfmt::skip]
const KEYS: &[Param] =
    &[Prefix, From, To, AfterName, Order, Reverse, Delimiter, Count, Limit, Cursor, KeyValues, Consistency, MaxStale];
#[rustfmt::skip]
const ROWS: &[Param] =
    &[Prefix, From, To, AfterName, Order, Reverse, Delimiter, Count, Limit, Cursor, Values, Consistency, MaxStale];
const TABLES: &[Param] = &[AfterName, Limit, Cursor, Consistency, MaxStale];
const ROW: &[Param] = &[AfterName, Limit, Cursor, Values, Consistency, MaxStale];
const WATCH: &[Param] =
    &[Prefix, WatchedKey, WatchedRow, Column, Values, Start, After, LastEventId, Progress, Wait];
const RANGE: &[Param] = &[Prefix, From, To, All, Cursor];

/// All routes. `HEAD` is accepted wherever `GET` is.
///
/// No token opens the `Upgrade` to a stream between nodes, not even root's: that takes a node's own proof
/// ([`crate::cluster::peer`]).
#[rustfmt::skip] // A table: two lines for each operation.
pub(super) static ROUTES: &[Route] = &[
    open_ended_data("/kv/{key}", Tag::Keys, About::Key, &[
        op(Get, "Read a key", run!(cells::get), Keys(Read), Reads)
            .with(READ, Nothing, Stored, &[200, 304, 404, 412]),
        op(Put, "Write a key", run!(cells::put), Keys(Write), Changes)
            .with(WRITE, Value, Written, &[200, 412]),
        op(Patch, "Update a key, or set its TTL", run!(updates::patch), Keys(Write), Changes)
            .with(UPDATE, Operand, Written, &[200, 404, 412]),
        op(Delete, "Remove a key", run!(cells::delete), Keys(Write), Changes)
            .with(REMOVE, Nothing, Text, &[200, 404, 412]),
    ]),
    data("/data/{table}/{row}/{column}", Tag::Tables, About::Table, &[
        op(Get, "Read a cell", run!(cells::get), Rows(Read), Reads)
            .with(READ, Nothing, Stored, &[200, 304, 404, 412]),
        op(Put, "Write a cell", run!(cells::put), Rows(Write), Changes)
            .with(WRITE, Value, Written, &[200, 412]),
        op(Patch, "Update a cell, or set its TTL", run!(updates::patch), Rows(Write), Changes)
            .with(UPDATE, Operand, Written, &[200, 404, 412]),
        op(Delete, "Remove a cell", run!(cells::delete), Rows(Write), Changes)
            .with(REMOVE, Nothing, Text, &[200, 404, 412]),
    ]),
    data("/data/{table}/{row}", Tag::Tables, About::Table, &[
        op(Get, "Read a row, or a page of its columns", run!(rows::get), Rows(Read), Reads)
            .with(ROW, Nothing, Shows(of::<RowWithColumns>), &[200, 404, 413]),
        op(Patch, "Change columns of a row in one atomic write", run!(rows::patch), Rows(Write), Changes)
            .with(&[Ttl, IdempotencyKey, Birth], Json(of::<shapes::Changes>), Shows(of::<shapes::Written>), &[200]),
        op(Delete, "Remove a row in one atomic write", run!(rows::delete), Rows(Write), Changes)
            .with(&[IdempotencyKey, Birth], Nothing, Text, &[200, 404, 413]),
    ]),
    data("/batch", Tag::Batches, About::Nothing, &[
        op(Post, "Execute a batch of operations", run!(batch::post), PerItem, ChangesAsParsed)
            .with(&[IdempotencyKey, Birth], Json(of::<shapes::Operations>), Shows(of::<shapes::Results>), &[200]),
    ]),
    data("/txn", Tag::Batches, About::Nothing, &[
        op(Post, "Execute a transaction", run!(txn::post), PerItem, ChangesAsParsed)
            .with(&[IdempotencyKey, Birth], Json(of::<shapes::Transaction>), Shows(of::<shapes::Applied>), &[200, 412]),
    ]),
    data("/message", Tag::Keys, About::Nothing, &[
        op(Post, "Read or write a key with a message", run!(message::post), PerItem, ChangesAsParsed)
            .with(&[], Json(of::<shapes::Message>), Shows(of::<shapes::Reply>), &[200]),
    ]),
    data("/data/{table}", Tag::Tables, About::Table, &[
        op(Get, "List the rows of a table", run!(lists::rows), Rows(List), Reads)
            .with(ROWS, Nothing, Pages(of::<shapes::RowPage>, &[of::<Listed>, of::<shapes::Prefix>]), &[200, 404]),
        op(Delete, "Remove a range of rows", run!(range::rows), Rows(Write), Changes)
            .with(RANGE, Nothing, Shows(of::<shapes::Removed>), &[200]),
    ]),
    data("/data", Tag::Tables, About::Table, &[
        op(Get, "List the tables", run!(lists::tables), Rows(List), Reads)
            .with(TABLES, Nothing, Pages(of::<Tables>, &[of::<shapes::Table>]), &[200]),
    ]),
    data("/kv", Tag::Keys, About::Key, &[
        op(Get, "List the keys", run!(lists::keys), Keys(List), Reads)
            .with(KEYS, Nothing, Pages(of::<shapes::KeyPage>, &[of::<shapes::ListedKey>, of::<shapes::Prefix>]), &[200]),
        op(Delete, "Remove a range of keys", run!(range::keys), Keys(Write), Changes)
            .with(RANGE, Nothing, Shows(of::<shapes::Removed>), &[200]),
    ]),
    data("/watch/{table}", Tag::Watches, About::Table, &[
        op(Get, "Watch the changes of a table", run!(watch::get), Rows(Read), Reads)
            .with(WATCH, Nothing, Events, &[200]),
    ]),
    data("/leases", Tag::Leases, About::Lease, &[
        op(Get, "List the caller's leases", run!(leases::list), Needs::Token, Reads)
            .with(&[AfterName, Limit, Cursor], Nothing, Shows(of::<leased::LeasePage>), &[200]),
        op(Post, "Grant a lease", run!(leases::grant), Rows(Write), Changes)
            .with(&[LeaseTtl, IdempotencyKey, Birth], Nothing, Begun(of::<leased::NewLease>), &[201]),
    ]),
    data("/leases/{id}", Tag::Leases, About::Lease, &[
        op(Get, "Show a lease, and its cells and locks", run!(leases::show), Needs::Token, Reads)
            .with(&[Limit, Cursor], Nothing, Shows(of::<leased::ShownLease>), &[200, 404]),
        op(Patch, "Renew a lease", run!(leases::renew), Needs::Renewal, Changes)
            .with(&[LeaseTtl, IdempotencyKey, Birth], Nothing, Text, &[200, 404]),
        op(Delete, "End a lease, and remove its cells", run!(leases::revoke), Needs::SomeWrite, Changes)
            .with(&[IdempotencyKey, Birth], Nothing, Text, &[200, 202, 404]),
    ]),
    data("/locks", Tag::Leases, About::Lock, &[
        op(Get, "List the locks that are held", run!(locks::list), Locks(List), Reads)
            .with(&[Prefix, AfterName, Limit, Cursor], Nothing, Shows(of::<leased::Locks>), &[200]),
    ]),
    open_ended_data("/locks/{name}", Tag::Leases, About::Lock, &[
        op(Get, "Show the holder of a lock", run!(locks::get), Locks(Read), Reads)
            .with(&[Wait, IfMatch, IfNoneMatch], Nothing, Tagged(of::<leased::Lock>), &[200, 304, 404, 412]),
        op(Put, "Take a lock, or wait for it", run!(locks::put), Locks(Write), Changes)
            .with(&[Contender, Wait, IdempotencyKey, Birth], BodyRule::Text, Shows(of::<shapes::LockAnswer>), &[200, 202, 423]),
        op(Delete, "Release a lock, or leave its queue", run!(locks::delete), Locks(Write), Changes)
            .with(&[Lease, LockToken, IdempotencyKey, Birth], Nothing, Text, &[200, 404]),
    ]),
    control("/ping", Tag::Cluster, About::Pinger, &[
        op(Get, "Register a worker at the caller's address", run!(cluster::ping), Join, Changes)
            .with(&[Id, Port], Nothing, Text, &[200, 409]),
        op(Post, "Register a worker at the caller's address", run!(cluster::ping), Join, Changes)
            .with(&[Id, Port], Nothing, Text, &[200, 409]),
    ]),
    control("/workers", Tag::Cluster, About::Nothing, &[
        op(Get, "List the active workers", run!(cluster::workers), Observe, Reads)
            .with(&[], Nothing, Text, &[200]),
    ]),
    control("/cluster", Tag::Cluster, About::Cluster, &[
        op(Get, "Show the cluster's state", run!(cluster::status), Observe, Reads)
            .with(&[], Nothing, Shows(of::<cluster::ClusterStatus>), &[200]),
    ]),
    control("/cluster/diagnosis", Tag::Cluster, About::Diagnosis, &[
        op(Get, "Show what is wrong, even without a majority", run!(inspect::diagnosis), Inspection(ClusterRight::Read), Reads)
            .with(&[], Nothing, Shows(of::<Diagnosis>), &[200]),
    ]),
    control("/cluster/events", Tag::Cluster, About::Cluster, &[
        op(Get, "List the newest events of the cluster", run!(inspect::events), Inspection(ClusterRight::Read), Reads)
            .with(&[Limit, EventKind], Nothing, Shows(of::<ClusterEvents>), &[200]),
    ]),
    control("/cluster/history", Tag::Cluster, About::Cluster, &[
        op(Get, "Show an hour of rates, errors and latencies", run!(inspect::history), Inspection(ClusterRight::Read), Reads)
            .with(&[], Nothing, Shows(of::<History>), &[200]),
    ]),
    control("/cluster/debug", Tag::Cluster, About::Cluster, &[
        op(Get, "Get a node's data for a bug report", run!(inspect::debug), Inspection(ClusterRight::Operate), Reads)
            .with(&[Member], Nothing, Shows(inspect::debug_schema), &[200, 404]),
    ]),
    control("/ring", Tag::Cluster, About::Nothing, &[
        op(Get, "Find the shard of a row", run!(cluster::ring), Observe, ReadsLocally)
            .with(&[Key, Row], Nothing, Shows(of::<RowLocation>), &[200]),
    ]),
    control("/ring/led", Tag::Cluster, About::Nothing, &[
        op(Get, "List the ranges this node leads", run!(cluster::led_arcs), Observe, ReadsLocally)
            .with(&[], Nothing, Shows(of::<AnyLedArcs>), &[200]),
    ]),
    control("/nodes", Tag::Cluster, About::Nothing, &[
        op(Get, "List the addresses of the nodes, for clients", run!(cluster::nodes), Needs::Token, ReadsLocally)
            .with(&[], Nothing, Shows(of::<NodeList>), &[200]),
    ]),
    control("/cluster/load", Tag::Cluster, About::Cluster, &[
        op(Get, "Show ten minutes of the hottest shards", run!(load::get), Observe, Reads)
            .with(&[Limit], Nothing, Shows(of::<Load>), &[200]),
    ]),
    control("/cluster/zones", Tag::Cluster, About::Cluster, &[
        op(Get, "Show the round trips between zones", run!(inspect::zones), Observe, Reads)
            .with(&[], Nothing, Shows(of::<RoundTrips>), &[200]),
    ]),
    control("/cluster/settings", Tag::Cluster, About::Cluster, &[
        op(Get, "Show the settings", run!(settings::get), Observe, Reads)
            .with(&[IfMatch, IfNoneMatch], Nothing, Tagged(docs::settings::document), &[200, 304, 412]),
        op(Patch, "Change settings", run!(settings::patch), Operate, ChangesAsParsed)
            .with(&[IfMatch, IfNoneMatch, DryRun], Json(docs::settings::patch), Tagged(docs::settings::changed), &[202, 409, 412, 428]),
    ]),
    control("/cluster/version", Tag::Cluster, About::Cluster, &[
        op(Get, "Show the cluster version", run!(settings::version), Observe, Reads)
            .with(&[], Nothing, Shows(of::<Versions>), &[200]),
        op(Post, "Raise the cluster version", run!(settings::raise), Operate, Changes)
            .with(&[Version, DryRun], OptionalJson(of::<Raise>), Shows(of::<Versions>), &[200, 409]),
    ]),
    control("/cluster/join", Tag::Cluster, About::Worker, &[
        op(Post, "Add a worker that has not joined a cluster", run!(cluster::join), Join, Changes)
            .with(&[Addr, DryRun], Nothing, Text, &[200, 409]),
    ]),
    control("/cluster/restore", Tag::Cluster, About::Cluster, &[
        op(Post, "Take a part of a backup from quoring restore", run!(restore::post), Root, Changes)
            .with(&[], Upload, Shows(of::<Progress>), &[200, 409, 507]),
    ]),
    control("/cluster/standby", Tag::Cluster, About::Cluster, &[
        op(Get, "Show how far a standby is", run!(restore::standby), Observe, Reads)
            .with(&[], Nothing, Shows(of::<StandbyStatus>), &[200, 404]),
    ]),
    control("/cluster/coordinators", Tag::Cluster, About::Coordinator, &[
        op(Get, "Show the coordinator group", run!(coordinators::list), Observe, Reads)
            .with(&[], Nothing, Shows(of::<Coordinators>), &[200]),
        op(Post, "Add an empty coordinator", run!(coordinators::add), Operate, Changes)
            .with(&[Addr, DryRun], Nothing, Shows(of::<CoordinatorChange>), &[200, 202, 409]),
    ]),
    control("/cluster/coordinators/{id}", Tag::Cluster, About::Coordinator, &[
        op(Delete, "Remove a coordinator permanently", run!(coordinators::remove), Operate, Changes)
            .with(&[DryRun], Nothing, Shows(of::<CoordinatorChange>), &[200, 202, 404, 409]),
    ]),
    control("/cluster/verify", Tag::Cluster, About::Cluster, &[
        op(Get, "Show the latest comparison of replicas", run!(verify::get), Observe, Reads)
            .with(&[], Nothing, Shows(of::<Report>), &[200]),
        op(Post, "Compare the replicas of every shard", run!(verify::start), Operate, Changes)
            .with(&[DryRun], Nothing, Shows(of::<Report>), &[200, 202]),
    ]),
    control("/cluster/workers/{id}", Tag::Cluster, About::Worker, &[
        op(Delete, "Remove a worker permanently", run!(cluster::remove), Operate, Changes)
            .with(&[DryRun], Nothing, Text, &[200, 404, 409]),
    ]),
    control("/cluster/workers/{id}/drain", Tag::Cluster, About::Worker, &[
        op(Post, "Drain a worker", run!(cluster::drain), Operate, Changes)
            .with(&[DryRun], Nothing, Shows(of::<Draining>), &[202, 404, 409]),
        op(Delete, "Cancel the drain of a worker", run!(cluster::undrain), Operate, Changes)
            .with(&[DryRun], Nothing, Shows(of::<Draining>), &[202, 404, 409]),
    ]),
    control("/cluster/recover", Tag::Cluster, About::Cluster, &[
        op(Post, "Plan or run a recovery from a lost majority", run!(admin::recovery::post), Operate, ChangesAsParsed)
            .with(&[DryRun], Json(of::<recovery::Request>), Planned(of::<recovery::RecoveryPlan>), &[200, 404, 409]),
    ]),
    control("/cluster/shards/{id}/split", Tag::Cluster, About::Shard, &[
        op(Post, "Split a shard", run!(cluster::split), Operate, Changes)
            .with(&[At, Prepare, DryRun], Nothing, Shows(of::<Split>), &[202, 404, 409]),
    ]),
    control("/cluster/shards/{id}/merge", Tag::Cluster, About::Shard, &[
        op(Post, "Merge a shard with the next one", run!(cluster::merge), Operate, Changes)
            .with(&[DryRun], Nothing, Shows(of::<Merged>), &[200, 404, 409]),
    ]),
    control("/cluster/shards/{id}/time", Tag::Cluster, About::Shard, &[
        op(Post, "Set back the time of a shard that is ahead", run!(cluster::reset_time), Operate, Changes)
            .with(&[DryRun], Nothing, Shows(of::<TimeReset>), &[200, 404]),
    ]),
    control("/cluster/keyspaces", Tag::Cluster, About::Keyspace, &[
        op(Get, "List the keyspaces of etcd's API", run!(keyspaces::list), Observe, Reads)
            .with(&[], Nothing, Shows(of::<Keyspaces>), &[200, 409]),
    ]),
    control("/cluster/keyspaces/{name}", Tag::Cluster, About::Keyspace, &[
        op(Get, "Show a keyspace", run!(keyspaces::get), Observe, Reads)
            .with(&[], Nothing, Shows(of::<Keyspace>), &[200, 404, 409]),
        op(Put, "Create or change a keyspace", run!(keyspaces::put), Operate, Changes)
            .with(&[DryRun], OptionalJson(of::<KeyspaceSettings>), Shows(of::<Keyspace>), &[200, 409]),
        op(Delete, "Remove a keyspace with all its keys", run!(keyspaces::remove), Operate, Changes)
            .with(&[DryRun], Nothing, Text, &[200, 404, 409]),
    ]),
    control("/cluster/keyspaces/{name}/keys", Tag::Cluster, About::Keyspace, &[
        op(Delete, "Delete a range of a keyspace in batches", run!(keyspace_keys::delete), Operate, Changes)
            .with(&[Prefix, From, To, All, Cursor, DryRun], Nothing, Shows(of::<DeletedKeys>), &[200, 404, 409])
            .interruptible(),
    ]),
    control("/cluster/keyspaces/{name}/restore", Tag::Cluster, About::Keyspace, &[
        op(Post, "Take a part of a keyspace from quoring restore", run!(keyspace_restore::post), Root, Changes)
            .with(&[], Upload, Text, &[200, 202, 409, 507]),
    ]),
    control("/plan", Tag::Cluster, About::Plan, &[
        op(Post, "Preview admin actions", run!(plans::post), Observe, Reads)
            .with(&[DryRun], Json(of::<Operations>), Shows(of::<ChangePlan>), &[200, 404]),
    ]),
    control("/plan/{id}/apply", Tag::Cluster, About::Plan, &[
        op(Post, "Apply a plan", run!(plans::apply), Operate, ChangesAsParsed)
            .with(&[IfMatch, IfNoneMatch, Prepare, DryRun], Nothing, Shows(of::<ChangePlan>),
                &[202, 404, 409, 412, 428]),
    ]),
    control("/backup", Tag::Backups, About::Nothing, &[
        op(Get, "Download a backup", run!(backups::download), Root, Reads)
            .with(&[], Nothing, File, &[200]),
    ]),
    control("/backups", Tag::Backups, About::Backup, &[
        op(Get, "List the backups", run!(backups::list), Observe, Reads)
            .with(&[], Nothing, Shows(of::<Backups>), &[200]),
        op(Post, "Start a backup", run!(backups::create), Root, ChangesAsParsed)
            .with(&[DryRun], Json(of::<BackupRequest>), Begun(of::<Job>), &[202, 409]),
    ]),
    control("/backups/schedule", Tag::Backups, About::Backup, &[
        op(Get, "Show the schedule and the last good backup", run!(backups::schedule), Observe, Reads)
            .with(&[], Nothing, Shows(of::<ScheduleStatus>), &[200]),
        op(Put, "Set the schedule, and start a backup", run!(backups::set_schedule), Root, ChangesAsParsed)
            .with(&[Confirm, DryRun], Json(of::<BackupSchedule>), Shows(of::<ScheduleStatus>), &[200, 409]),
        op(Delete, "End the schedule, and keep its backups", run!(backups::end_schedule), Root, Changes)
            .with(&[DryRun], Nothing, Shows(of::<ScheduleStatus>), &[200, 409]),
    ]),
    control("/backups/{id}", Tag::Backups, About::Backup, &[
        op(Get, "Show a backup", run!(backups::get), Observe, Reads)
            .with(&[], Nothing, Shows(of::<Job>), &[200, 404]),
        op(Delete, "Cancel a backup, or forget one that has ended", run!(backups::cancel), Operate, Changes)
            .with(&[Forget, DryRun], Nothing, Shows(of::<Job>), &[200, 404, 409]),
    ]),
    control("/auth/enable", Tag::Tokens, About::Token, &[
        op(Post, "Require tokens, and make the root token", run!(tokens::enable), Root, Changes)
            .with(&[DryRun], Nothing, Shows(of::<Issued>), &[200, 409]),
    ]),
    control("/auth/disable", Tag::Tokens, About::Token, &[
        op(Post, "Stop requiring tokens", run!(tokens::disable), Root, Changes)
            .with(&[DryRun], Nothing, Text, &[200, 409]),
    ]),
    control("/auth/self", Tag::Tokens, About::Token, &[
        op(Get, "Show the caller's token", run!(tokens::own), Needs::Token, Reads)
            .with(&[], Nothing, Shows(of::<Token>), &[200, 404]),
    ]),
    control("/auth/tokens", Tag::Tokens, About::Token, &[
        op(Get, "List the tokens", run!(tokens::list), Root, Reads)
            .with(&[], Nothing, Shows(of::<Tokens>), &[200]),
        op(Post, "Create a token", run!(tokens::create), Root, ChangesAsParsed)
            .with(&[DryRun], Json(of::<NewToken>), Shows(of::<Issued>), &[201, 409]),
    ]),
    control("/auth/tokens/{name}", Tag::Tokens, About::Token, &[
        op(Get, "Show a token", run!(tokens::get), Root, Reads)
            .with(&[], Nothing, Shows(of::<Token>), &[200, 404]),
        op(Patch, "Change a token's permissions or TTL", run!(tokens::update), Root, Changes)
            .with(&[DryRun], Json(of::<TokenPatch>), Shows(of::<Token>), &[200, 404, 409]),
        op(Delete, "Revoke a token", run!(tokens::revoke), Root, Changes)
            .with(&[DryRun], Nothing, Text, &[200, 404, 409]),
    ]),
    control("/auth/tokens/{name}/limits", Tag::Tokens, About::Token, &[
        op(Get, "Show the limits of a token", run!(limits::get), Root, Reads)
            .with(&[], Nothing, Shows(of::<Limits>), &[200, 404]),
        op(Put, "Replace the limits of a token", run!(limits::put), Root, Changes)
            .with(&[DryRun], Json(of::<Limits>), Shows(of::<Limits>), &[200, 404, 409]),
    ]),
    control("/auth/tokens/{name}/usage", Tag::Tokens, About::Token, &[
        op(Get, "Count the stored bytes of a token", run!(limits::usage), Root, Reads)
            .with(&[], Nothing, Shows(of::<Usage>), &[200, 404]),
    ]),
    control("/auth/tokens/{name}/rotate", Tag::Tokens, About::Token, &[
        op(Post, "Give a token a new secret", run!(tokens::rotate), Root, Changes)
            .with(&[Grace, DryRun], Nothing, Shows(of::<Issued>), &[200, 404, 409]),
    ]),
    control("/", Tag::Node, About::Console, &[
        op(Get, "Show the cluster as a web page", run!(page::get), Observe, ReadsLocally)
            .with(&[], Nothing, Html, &[200]),
    ]),
    control("/console/{folder}/{name}", Tag::Node, About::ConsoleFile, &[
        op(Get, "Get a script or style of the page", run!(page::file), Open, ReadsLocally)
            .with(&[], Nothing, Asset, &[200, 404]),
    ]),
    control("/metrics", Tag::Node, About::Nothing, &[
        op(Get, "Show metrics, for Prometheus", run!(cluster::metrics), Metrics, ReadsLocally)
            .with(&[], Nothing, Exposition, &[200]),
    ]),
    control("/metrics/targets", Tag::Node, About::Nothing, &[
        op(Get, "List the nodes, for Prometheus' http_sd", run!(cluster::targets), Metrics, ReadsLocally)
            .with(&[], Nothing, Shows(of::<Targets>), &[200]),
    ]),
    control("/healthz", Tag::Node, About::Nothing, &[
        op(Get, "Check whether the process is alive", run!(cluster::healthz), Open, ReadsLocally)
            .with(&[], Nothing, Text, &[200]),
    ]),
    control("/readyz", Tag::Node, About::Readiness, &[
        op(Get, "Check whether the node is ready", run!(cluster::readyz), Open, ReadsLocally)
            .with(&[Check], Nothing, Text, &[200]),
    ]),
    control("/openapi.json", Tag::Node, About::Nothing, &[
        op(Get, "Describe this API", |_| Box::pin(openapi::get(ROUTES)), Needs::Token, ReadsLocally)
            .with(&[], Nothing, Shows(of::<shapes::Document>), &[200]),
    ]),
];
