//! The table of Consul's routes. It has the form of [`crate::http::routes`], but `/openapi.json` leaves it
//! out. Rights depend on the datacenter, so the handlers check them.

use super::{agent, keys, sessions, txn};
use crate::http::{
    limits::{MAX_CONSUL_SESSION_BYTES, MAX_CONSUL_TXN_BYTES},
    routing::route::{
        About::{self, ConsulKey, ConsulSession},
        Answer::Text,
        BodyRule::{Consul, Nothing},
        Effect::*,
        Needs::{Open, PerItem, Renewal, SomeWrite, Token},
        Operation,
        Param::Wait,
        Route,
        Tag::{Batches, Keys, Leases, Node},
        Verb::*,
        control, data, op, open_ended_data, run,
    },
};

#[rustfmt::skip]
const KEYS: &[Operation] = &[
    op(Get, "Read a key or a prefix", run!(keys::get), PerItem, Reads).with(&[Wait], Nothing, Text, &[]),
    op(Put, "Write a key", run!(keys::put), SomeWrite, ChangesAsParsed).with(&[], Consul(None), Text, &[]),
    op(Delete, "Remove a key or a prefix", run!(keys::delete), SomeWrite, ChangesAsParsed)
        .with(&[], Nothing, Text, &[]),
];

#[rustfmt::skip] // A table: two lines for each operation.
pub(in crate::http) static ROUTES: &[Route] = &[
    open_ended_data("/v1/kv/{key}", Keys, ConsulKey, KEYS),
    data("/v1/kv/", Keys, ConsulKey, KEYS),
    data("/v1/kv", Keys, ConsulKey, KEYS),
    data("/v1/txn", Batches, ConsulKey, &[
        op(Put, "Execute a transaction", run!(txn::put), PerItem, ChangesAsParsed)
            .with(&[], Consul(Some(MAX_CONSUL_TXN_BYTES)), Text, &[]),
    ]),
    data("/v1/session/create", Leases, ConsulSession, &[
        op(Put, "Make a session", run!(sessions::create), SomeWrite, ChangesAsParsed)
            .with(&[], Consul(Some(MAX_CONSUL_SESSION_BYTES)), Text, &[]),
    ]),
    // As for a lease, a renewal needs no audit log that can be written.
    data("/v1/session/renew/{id}", Leases, ConsulSession, &[
        op(Put, "Renew a session", run!(sessions::renew), Renewal, ChangesAsParsed)
            .with(&[], Nothing, Text, &[]),
    ]),
    data("/v1/session/destroy/{id}", Leases, ConsulSession, &[
        op(Put, "End a session", run!(sessions::destroy), SomeWrite, Changes)
            .with(&[], Nothing, Text, &[]),
    ]),
    data("/v1/session/info/{id}", Leases, ConsulSession, &[
        op(Get, "Show a session", run!(sessions::info), PerItem, Reads)
            .with(&[Wait], Nothing, Text, &[]),
    ]),
    data("/v1/session/list", Leases, ConsulSession, &[
        op(Get, "List the sessions", run!(sessions::list), PerItem, Reads)
            .with(&[Wait], Nothing, Text, &[]),
    ]),
    data("/v1/session/node/{name}", Leases, ConsulSession, &[
        op(Get, "List the sessions of a node", run!(sessions::of_node), PerItem, Reads)
            .with(&[Wait], Nothing, Text, &[]),
    ]),
    // As in Consul, these two need no token, because readiness probes send none.
    data("/v1/status/leader", Node, About::Nothing, &[
        op(Get, "Show the leader of a datacenter", run!(agent::leader), Open, Reads)
            .with(&[], Nothing, Text, &[]),
    ]),
    control("/v1/status/peers", Node, About::Nothing, &[
        op(Get, "List the replicas of a datacenter", run!(agent::peers), Open, ReadsLocally)
            .with(&[], Nothing, Text, &[]),
    ]),
    control("/v1/agent/members", Node, About::Nothing, &[
        op(Get, "List the only member", run!(agent::members), Token, ReadsLocally)
            .with(&[], Nothing, Text, &[]),
    ]),
    control("/v1/agent/self", Node, About::Nothing, &[
        op(Get, "Show the node and its datacenter", run!(agent::describe), Token, ReadsLocally)
            .with(&[], Nothing, Text, &[]),
    ]),
    control("/v1/catalog/datacenters", Node, About::Nothing, &[
        op(Get, "List the datacenters", run!(agent::datacenters), Token, ReadsLocally)
            .with(&[], Nothing, Text, &[]),
    ]),
];
