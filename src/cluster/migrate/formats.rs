//! The formats from before cluster version 1, as far as they differ from those of today
//! (docs/internals/formats.md). Keys, cells, idempotency records and the encoding of commands are the same.

use std::{collections::BTreeMap, path::Path};

use bytes::{Buf as _, Bytes};
use quoring_api::{
    command::{Timestamp, Version},
    format,
    ids::{ClusterId, Epoch, GroupId, KeyRange, NodeId, Position, StoreId},
};
use quoring_core::{
    config::{Partitioner, Settings},
    shard::view::Fatal,
};
use raft_store::Peek;
use serde::{Deserialize, Serialize, de::DeserializeOwned};

/// What a node says of an [old](is_old) directory, after its path.
pub const NEEDS_MIGRATION: &str = "was written by a release from before cluster version 1: stop all nodes, \
    and run quoring migrate beside the cluster.toml (see quoring migrate --help)";

/// The first byte of every old record and entry.
const OLD_FORMAT: u8 = 1;

/// The newest format of a store that such a release has written.
const OLD_STORE_FORMAT: u8 = 2;

/// The format of a shard's counters in which the machine gets the old ones.
const COUNTERS_FORMAT: u8 = 3;

/// The names of a node's records.
pub(super) const MEMBER: &str = "member";
pub(super) const MAP: &str = "map";
pub(super) const ROLLED_BACK: &str = "outgrown";

/// Returns whether a directory is that of a node from before cluster version 1. It changes nothing there, so
/// the old binary still opens the directory. Blocks.
pub fn is_old(dir: &Path) -> bool {
    Peek::at(dir).is_some_and(|store| {
        // Some binaries raise the format of the store before they refuse its records.
        store.format().is_some_and(|format| format <= OLD_STORE_FORMAT)
            || store.meta(MEMBER).is_some_and(|record| record.first() == Some(&OLD_FORMAT))
    })
}

/// Decodes an old record.
pub(super) fn decode<T: DeserializeOwned>(what: &str, bytes: &[u8]) -> Result<T, Fatal> {
    format::decode::<OLD_FORMAT, T>(bytes).map_err(|error| Fatal(format!("read {what}: {error}")))
}

/// The record `member`: the node's number, and its cluster.
pub(super) type Member = (NodeId, Option<ClusterId>);

/// The record `map`, which only workers have. It may be older than the splits of their shards.
#[derive(Debug, Clone, Deserialize)]
pub(super) struct Map {
    pub(super) epoch: Epoch,
    pub(super) cluster: ClusterId,
    pub(super) settings: OldSettings,
    _coordinators: BTreeMap<NodeId, (String, StoreId)>,
    pub(super) workers: BTreeMap<NodeId, Worker>,
    pub(super) shards: BTreeMap<Position, Shard>,
}

#[derive(Debug, Clone, Deserialize)]
pub(super) struct Worker {
    _id: String,
    _addr: String,
    pub(super) store: StoreId,
    _zone: Option<String>,
    _draining: bool,
}

#[derive(Debug, Clone, Deserialize)]
pub(super) struct Shard {
    pub(super) group: GroupId,
    pub(super) replicas: Vec<NodeId>,
    pub(super) initialized: bool,
    pub(super) parent: Option<GroupId>,
}

/// The settings that the old cluster was bootstrapped with, and has kept whatever its file said later.
#[derive(Debug, Clone, Deserialize)]
pub(super) struct OldSettings {
    pub(super) name: String,
    replication: u32,
    shards: u32,
    pub(super) partitioner: Partitioner,
    ping_interval_ms: u64,
    inactive_after_ms: u64,
    replace_after_ms: u64,
    request_timeout_ms: u64,
    max_value_bytes: u64,
    split_size_bytes: u64,
}

impl OldSettings {
    /// Returns these settings, with those of `others` that the old cluster did not have.
    pub(super) fn over(&self, others: &Settings) -> Settings {
        Settings {
            name: self.name.clone(),
            replication: self.replication,
            shards: self.shards,
            // A migrated cluster is an existing one.
            auto_shards: false,
            partitioner: self.partitioner,
            ping_interval_ms: self.ping_interval_ms,
            inactive_after_ms: self.inactive_after_ms,
            replace_after_ms: self.replace_after_ms,
            request_timeout_ms: self.request_timeout_ms,
            max_value_bytes: self.max_value_bytes,
            split_size_bytes: self.split_size_bytes,
            ..others.clone()
        }
    }
}

/// A shard's counters. Every age in it is counted by the timestamps of entries.
#[derive(Debug, Clone, Copy, Deserialize)]
pub(super) struct OldCounters {
    version: Version,
    last_time: Timestamp,
    pub(super) key_range: Option<KeyRange>,
    expiry_entries: u64,
    expiry_cursor_time: Timestamp,
    next_expiry: Timestamp,
    records: Records,
}

/// The part of the counters about idempotency records.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
struct Records {
    first: u64,
    next: u64,
    bytes: u64,
    next_expiry_ms: u64,
}

/// A shard's counters in [`COUNTERS_FORMAT`].
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(super) struct Counters {
    version: Version,
    last_time: Timestamp,
    confirmed_at: Timestamp,
    elapsed_ms: u64,
    reclaim_held_until_ms: u64,
    key_range: Option<KeyRange>,
    expiry_entries: u64,
    expiry_cursor_time: Timestamp,
    expiry_cursor_position: Position,
    next_expiry: Timestamp,
    records: Records,
}

impl Counters {
    /// Converts the counters of a shard; without any, it has applied no command.
    pub(super) fn convert(old: Option<OldCounters>) -> Self {
        let never = Timestamp(u64::MAX);
        let old = old.unwrap_or(OldCounters {
            version: 0,
            last_time: Timestamp(0),
            key_range: None,
            expiry_entries: 0,
            expiry_cursor_time: never,
            next_expiry: never,
            records: Records { first: 0, next: 0, bytes: 0, next_expiry_ms: never.0 },
        });
        Self {
            version: old.version,
            last_time: old.last_time,
            confirmed_at: old.last_time,
            elapsed_ms: old.last_time.0,
            reclaim_held_until_ms: 0,
            key_range: old.key_range,
            expiry_entries: old.expiry_entries,
            expiry_cursor_time: old.expiry_cursor_time,
            expiry_cursor_position: Position(0),
            next_expiry: old.next_expiry,
            records: old.records,
        }
    }

    /// Advances time by the old rule: to the latest timestamp, however far away that is. An old idempotency
    /// record has a timestamp where a new one has elapsed time, so the two times stay equal.
    pub(super) fn at(self, timestamp: Timestamp) -> Self {
        let now = self.last_time.max(timestamp);
        Self { last_time: now, confirmed_at: now, elapsed_ms: now.0, ..self }
    }

    pub(super) fn decode(bytes: &[u8]) -> Result<Self, Fatal> {
        format::decode::<COUNTERS_FORMAT, _>(bytes)
            .map_err(|error| Fatal(format!("read the converted counters: {error}")))
    }

    pub(super) fn encode(&self) -> Bytes {
        format::encode::<COUNTERS_FORMAT>(self).into()
    }
}

/// Splits the payload of an entry into its timestamp and its commands:
/// `01 | at u64le | (length u32le | command)…`.
pub(super) fn decode_entry(mut entry: Bytes) -> Result<(Timestamp, Vec<Bytes>), Fatal> {
    let mut parse = || {
        entry.try_get_u8().ok().filter(|format| *format == OLD_FORMAT)?;
        let (at, mut commands) = (Timestamp(entry.try_get_u64_le().ok()?), Vec::new());
        while entry.has_remaining() {
            let length = entry.try_get_u32_le().ok()? as usize;
            commands.push((length <= entry.len()).then(|| entry.split_to(length))?);
        }
        Some((at, commands))
    };
    parse().ok_or_else(|| Fatal("an entry of the log is malformed".into()))
}
