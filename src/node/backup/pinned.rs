//! Reads the states that a [cut](super::cut) has pinned. All members of a shard have pinned the same state,
//! so each can continue where another has failed.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use bytes::Bytes;
use quoring_api::{
    error::Error,
    format::ClusterVersion,
    ids::{KeyRange, NodeId, PinId},
    transaction::TxnId,
};
use quoring_core::shard::{RawKeyRange, intent::Intent, keys, view::Fatal};
use raft_store::Chunk;
use tokio::time::{Instant, sleep};

use crate::cluster::{
    consensus::snapshot::chunk_size::ChunkSize,
    peer::{ConnectionClass, Peer},
    router::Router,
    rpc::{
        EncodedCall, Rpc,
        backup::{Marked, ReadPin, ReadPinPart},
        decode_reply,
    },
};

/// The shortest pause before a cut or a read is tried again.
pub(super) const CUT_BACKOFF: Duration = Duration::from_millis(100);

/// How long one member may take for a chunk, and for how long further rounds through all members begin.
const PIN_READ_TIMEOUT: Duration = Duration::from_secs(10);

/// Some consecutive keys of a shard.
pub struct Page {
    /// The shard's arc, if this is its first page.
    pub begins: Option<KeyRange>,
    /// The keys and their values.
    pub pairs: Vec<(Bytes, Bytes)>,
    /// Their size, bytes.
    pub bytes: u64,
    /// Whether this is the shard's last page.
    pub is_last: bool,
}

#[derive(Clone)]
pub(super) struct PinReader {
    router: Router,
    pin: PinId,
    /// Members whose last read has failed. They are asked last.
    failed: BTreeSet<NodeId>,
    /// An upper bound of the round trips to the workers, and the size of each one's chunks.
    round_trip: Duration,
    sizes: BTreeMap<NodeId, ChunkSize>,
}

/// The members to ask for one read, round after round.
struct Attempts {
    members: Vec<NodeId>,
    made: usize,
    until: Instant,
}

impl PinReader {
    pub(super) fn new(router: Router, pin: PinId, round_trip: Duration) -> Self {
        Self { router, pin, failed: BTreeSet::new(), round_trip, sizes: BTreeMap::new() }
    }

    pub(super) async fn commit_records(&mut self, shard: &Marked) -> Result<Vec<TxnId>, Error> {
        let records = self.range(shard, keys::commit_records(KeyRange::FULL)).await?;
        records.iter().map(|record| keys::read_commit_record(&record.0).map_err(unreadable)).collect()
    }

    /// Returns the cells that the intents of these transactions put into a shard, or remove from it.
    pub(super) async fn committed_changes(
        &mut self,
        shard: &Marked,
        committed: &BTreeSet<TxnId>,
    ) -> Result<BTreeMap<Bytes, Option<Bytes>>, Error> {
        let mut changes = BTreeMap::new();
        if committed.is_empty() {
            return Ok(changes);
        }
        for stored in self.range(shard, keys::intents(KeyRange::FULL)).await? {
            let intent = Intent::decode(&stored.1).map_err(unreadable)?;
            if committed.contains(&intent.id) {
                changes.extend(intent.changes.into_iter().map(|change| (change.0.into(), change.1)));
            }
        }
        Ok(changes)
    }

    /// Reads the keys of a shard that lie strictly between two bounds.
    pub(super) async fn range(
        &mut self,
        shard: &Marked,
        bounds: RawKeyRange,
    ) -> Result<Vec<(Bytes, Bytes)>, Error> {
        let end = bounds.1;
        let mut pairs = Vec::new();
        let mut after = Some(Bytes::from(bounds.0));
        while after.as_ref().is_some_and(|after| *after < end) {
            let page = self.page(shard, after, &end, false).await?;
            after = page.pairs.last().filter(|_| !page.is_last).map(|pair| pair.0.clone());
            pairs.extend(page.pairs.into_iter().filter(|pair| pair.0 < end));
        }
        Ok(pairs)
    }

    /// Reads the keys after `after`. Before cluster version 13, the page may reach beyond `end`.
    pub(super) async fn page(
        &mut self,
        shard: &Marked,
        after: Option<Bytes>,
        end: &[u8],
        only_changes: bool,
    ) -> Result<Page, Error> {
        let read = ReadPin { pin: self.pin, group: shard.group, index: shard.index, after };
        let part = ReadPinPart { read, end: Some(Bytes::copy_from_slice(end)), chunk_bytes: 0, only_changes };
        let mut attempts = self.attempts(shard);
        loop {
            let result = self.read_page(attempts.member(shard)?, shard, &part).await;
            if let Some(page) = self.judge(shard, &mut attempts, result).await? {
                return Ok(page);
            }
        }
    }

    /// Makes a call about a shard's pinned state.
    pub(super) async fn ask<R: Rpc>(&mut self, shard: &Marked, request: &R) -> Result<R::Reply, Error> {
        let call = EncodedCall::new(request);
        let mut attempts = self.attempts(shard);
        loop {
            let reply = self.send(attempts.member(shard)?, &call).await;
            let result = reply.and_then(|reply| decode_reply::<R>(&reply)).map_err(Into::into);
            if let Some(reply) = self.judge(shard, &mut attempts, result).await? {
                return Ok(reply);
            }
        }
    }

    fn attempts(&self, shard: &Marked) -> Attempts {
        let mut members = shard.members.clone();
        members.sort_by_key(|member| self.failed.contains(member));
        Attempts { members, made: 0, until: Instant::now() + PIN_READ_TIMEOUT }
    }

    /// Returns the result of an attempt; `None` if another one is due.
    async fn judge<T>(
        &mut self,
        shard: &Marked,
        attempts: &mut Attempts,
        result: anyhow::Result<T>,
    ) -> Result<Option<T>, Error> {
        let member = attempts.member(shard)?;
        let error = match result {
            Ok(found) => {
                self.failed.remove(&member);
                return Ok(Some(found));
            }
            Err(error) => error,
        };
        self.failed.insert(member);
        self.sizes.remove(&member);
        attempts.made += 1;
        if attempts.made.is_multiple_of(attempts.members.len()) {
            sleep(CUT_BACKOFF).await;
            if Instant::now() >= attempts.until {
                return Err(lost(shard, &format!("node {member}: {error}")));
            }
        }
        Ok(None)
    }

    async fn send(&self, member: NodeId, call: &EncodedCall) -> Result<Bytes, Error> {
        let deadline = Instant::now() + PIN_READ_TIMEOUT;
        self.router.call_encoded(&Peer::Node(member), ConnectionClass::Bulk, call, deadline).await
    }

    async fn read_page(
        &mut self,
        member: NodeId,
        shard: &Marked,
        part: &ReadPinPart,
    ) -> anyhow::Result<Page> {
        let map = self.router.require_map()?;
        let after = part.read.after.as_ref();
        let began = Instant::now();
        let size = self.sizes.entry(member).or_insert_with(|| ChunkSize::new(self.round_trip));
        let call = match map.settings.version >= ClusterVersion::LARGE_SHARDS {
            true => EncodedCall::new(&ReadPinPart { chunk_bytes: size.bytes as u64, ..part.clone() }),
            false => EncodedCall::new(&part.read),
        };
        let chunk = Chunk::decode(decode_reply::<ReadPin>(&self.send(member, &call).await?)?)?;
        // A short last chunk says nothing about the speed of the link.
        if let Some(size) = self.sizes.get_mut(&member).filter(|_| !chunk.last) {
            size.adapt(began.elapsed(), map.all_settings().transfer_bytes_per_second);
        }
        Ok(Page {
            begins: after.is_none().then_some(shard.key_range),
            pairs: chunk.cells(after)?,
            bytes: chunk.body.len() as u64,
            is_last: chunk.last,
        })
    }
}

impl Attempts {
    fn member(&self, shard: &Marked) -> Result<NodeId, Error> {
        let at = self.made.checked_rem(self.members.len());
        at.map(|at| self.members[at]).ok_or_else(|| lost(shard, "it has no member"))
    }
}

fn lost(shard: &Marked, why: &str) -> Error {
    Error::Unavailable(format!("no replica of shard {} gives its state at the cut ({why})", shard.group))
}

pub(super) fn unreadable(Fatal(why): Fatal) -> Error {
    Error::Unavailable(why)
}
