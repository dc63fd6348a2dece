//! The JSON that Consul's clients get, and the problems of the answers that refuse a request.

use base64::{display::Base64Display, prelude::BASE64_STANDARD};
use quoring_api::{
    command::{MAX_READ_BYTES, MAX_READ_CELLS, Version},
    error::Error,
    units::display_size_bytes,
};
use quoring_core::shard::consul::{
    Answer, Entry, Limit, MAX_CONSUL_SESSIONS, MAX_SESSION_KEYS, MAX_WRITE_TREE_KEYS, Session,
};
use serde::{Serialize, Serializer};

use super::datacenter::{CHECK, NODE};
use crate::{
    cluster::rpc::shard::UNEXPECTED_REPLY,
    http::{
        error::{Kind, Problem},
        routing::response::{self, Response},
    },
};

/// An array whose items are made while it is written.
pub(super) struct Array<'a, T, J>(pub(super) &'a [T], pub(super) fn(&'a T) -> J);

impl<T, J: Serialize> Serialize for Array<'_, T, J> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(self.0.iter().map(self.1))
    }
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct EntryJson<'a> {
    lock_index: u64,
    key: &'a str,
    flags: u64,
    #[serde(serialize_with = "base64_or_null")]
    value: &'a [u8],
    #[serde(skip_serializing_if = "Option::is_none")]
    session: Option<&'a str>,
    create_index: Version,
    modify_index: Version,
}

fn base64_or_null<S: Serializer>(value: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
    match value {
        [] => serializer.serialize_none(),
        value => serializer.collect_str(&Base64Display::new(value, &BASE64_STANDARD)),
    }
}

pub(super) fn entry(entry: &Entry) -> EntryJson<'_> {
    let &Entry { ref key, ref value, flags, create_index, modify_index, lock_index, ref session, .. } = entry;
    EntryJson { lock_index, key, flags, value, session: session.as_deref(), create_index, modify_index }
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct SessionJson<'a> {
    #[serde(rename = "ID")]
    id: &'a str,
    name: &'a str,
    node: &'a str,
    lock_delay: u64,
    behavior: &'a str,
    #[serde(rename = "TTL")]
    ttl: &'a str,
    node_checks: &'a [&'a str],
    service_checks: (),
    create_index: Version,
    modify_index: Version,
}

pub(super) fn session(Session { id, spec, create_index, .. }: &Session) -> SessionJson<'_> {
    SessionJson {
        id,
        name: &spec.name,
        node: NODE,
        lock_delay: spec.lock_delay_ns,
        behavior: if spec.deletes { "delete" } else { "release" },
        ttl: &spec.ttl,
        node_checks: if spec.has_check { &[CHECK] } else { &[] },
        service_checks: (),
        create_index: *create_index,
        modify_index: *create_index,
    }
}

/// Returns the answer to a write that may fail without an error.
pub(super) fn verdict(is_done: bool) -> Response {
    response::with_content_type("application/json", if is_done { "true" } else { "false" })
}

/// Returns the problem of an answer that a handler has no result for.
pub(super) fn problem(answer: &Answer) -> Problem {
    let too_large = |detail: String| Problem::new(Kind::TooLarge, detail);
    let refused = |detail: String| Problem::new(Kind::Refused, detail);
    match answer {
        Answer::Forbidden => Problem::new(
            Kind::Forbidden,
            "the session belongs to another token; use a token with the same permissions, or one that may write \
             every key which the session holds",
        ),
        Answer::Exceeds(Limit::Answer) => too_large(format!(
            "a transaction returns at most {} and {MAX_READ_CELLS} keys, and so does a list before cluster \
             version 11; read longer prefixes",
            display_size_bytes(MAX_READ_BYTES as u64)
        )),
        Answer::Exceeds(Limit::Trees) => too_large(format!(
            "the prefixes in one transaction have at most {MAX_WRITE_TREE_KEYS} keys, and nothing was done; from \
             cluster version 11, DELETE ?recurse removes a tree of any size"
        )),
        Answer::Sweeping => Problem::new(
            Kind::Unavailable,
            "the keys of a large deleted tree are still being removed, and nothing was done; try again",
        ),
        Answer::Exceeds(Limit::Sessions) => refused(format!(
            "the datacenter has {MAX_CONSUL_SESSIONS} sessions, which is the limit; destroy some, and give new ones a TTL"
        )),
        Answer::Exceeds(Limit::SessionKeys) => {
            refused(format!("the session holds {MAX_SESSION_KEYS} keys, which is the limit"))
        }
        _ => Error::Unknown(UNEXPECTED_REPLY.into()).into(),
    }
}
