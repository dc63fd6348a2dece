//! Reads what has changed before a cut, by the shards' [logs of changed keys](changed_keys). The cost follows
//! the changes and the number of shards, and no call walks over cells.

use std::{collections::BTreeSet, mem};

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use quoring_api::{command::Version, error::Error, ids::PinId, transaction::TxnId};
use quoring_core::shard::{
    changed_keys::{self, Kept, MAX_CHANGED_KEYS_BYTES, Mark, Summary},
    import::put_pair,
};
use tokio::sync::{Semaphore, mpsc};

use super::{
    cut::Cut,
    pinned::{PinReader, unreadable},
};
use crate::{
    cluster::rpc::{
        backup::Marked,
        deltas::{GetPinned, Pinned, SummarizePin},
    },
    runtime::backup::deltas::Piece,
};

/// The most shards that are read at once. Together, their keys take no more than one full log.
const MAX_SHARDS_READ: usize = 32;

/// The most keys whose values one call asks for.
const MAX_KEYS_ASKED: usize = 1_024;

/// The size at which a piece of a delta ends, bytes. A standby gets each piece as one request.
const PIECE_BYTES: usize = 256 << 10;

/// The changes before a cut.
pub(super) struct Changes<'c> {
    cut: &'c Cut,
    shards: Vec<(Marked, Summary)>,
    /// The earlier cuts that every shard has marked.
    pub(super) follows: Vec<PinId>,
    committed: BTreeSet<TxnId>,
}

fn pinned(cut: &Cut, shard: &Marked) -> Pinned {
    Pinned { pin: cut.pin, group: shard.group, index: shard.index }
}

impl<'c> Changes<'c> {
    /// Asks every shard what it knows.
    pub(super) async fn find(cut: &'c Cut) -> Result<Self, Error> {
        let summarize = |mut shard: Marked| async move {
            // The leader has just answered. A silent follower would cost more than a whole interval.
            shard.members.reverse();
            let mut reader = cut.reader.clone();
            let summary = reader.ask(&shard, &SummarizePin(pinned(cut, &shard), shard.key_range)).await?;
            let committed =
                if summary.has_commit_records { reader.commit_records(&shard).await? } else { Vec::new() };
            Ok::<_, Error>((shard, summary, committed))
        };
        let mut found = stream::iter(cut.unread.clone()).map(summarize).buffer_unordered(MAX_SHARDS_READ);
        let mut changes = Self { cut, shards: Vec::new(), follows: Vec::new(), committed: BTreeSet::new() };
        while let Some(shard) = found.try_next().await? {
            let cuts = shard.1.marks.iter().map(|mark| mark.cut).take_while(|earlier| *earlier != cut.pin);
            if changes.shards.is_empty() {
                changes.follows = cuts.clone().collect();
            }
            changes.follows.retain(|earlier| cuts.clone().any(|own| own == *earlier));
            changes.committed.extend(shard.2);
            changes.shards.push((shard.0, shard.1));
        }
        Ok(changes)
    }

    pub(super) fn version(&self) -> Version {
        self.shards.iter().map(|shard| shard.1.version).max().unwrap_or(0)
    }

    /// Sends all pieces. Without an earlier cut, there are none.
    pub(super) async fn send(&self, pieces: mpsc::Sender<Piece>) -> Result<(), Error> {
        let memory = Semaphore::new(MAX_CHANGED_KEYS_BYTES as usize);
        let send = |at: usize| {
            let shard = &self.shards[at];
            let first = shard.1.marks.iter().find(|mark| self.follows.contains(&mark.cut)).copied();
            let memory = &memory;
            let pieces = &pieces;
            async move {
                let Some(first) = first else { return Ok(()) };
                let bytes = (shard.1.bytes - first.bytes).min(MAX_CHANGED_KEYS_BYTES);
                let _reserved = memory.acquire_many(bytes as u32).await;
                Box::pin(self.send_shard(&shard.0, &shard.1, first, pieces)).await
            }
        };
        stream::iter(0..self.shards.len()).map(Ok).try_for_each_concurrent(MAX_SHARDS_READ, send).await
    }

    async fn send_shard(
        &self,
        shard: &Marked,
        summary: &Summary,
        first: Mark,
        pieces: &mpsc::Sender<Piece>,
    ) -> Result<(), Error> {
        let mut reader = self.cut.reader.clone();
        let mut keys = changed_since(&mut reader, shard, summary, first).await?;
        let mut output = Output { pieces, shard, summary, cells: Vec::new(), answers: Vec::new() };
        if summary.has_intents {
            let of_intents = reader.committed_changes(shard, &self.committed).await?;
            keys.retain(|key| !of_intents.contains_key(key));
            for change in of_intents {
                output.add(&change.0, change.1.unwrap_or_default()).await?;
            }
        }
        let mut rest = &keys[..];
        while !rest.is_empty() {
            let asked = &rest[..rest.len().min(MAX_KEYS_ASKED)];
            let values = reader.ask(shard, &GetPinned(pinned(self.cut, shard), asked.to_vec())).await?;
            if !(1..=asked.len()).contains(&values.len()) {
                return Err(Error::Unavailable(format!("shard {} gives no values", shard.group)));
            }
            rest = &rest[values.len()..];
            for pair in asked.iter().zip(values) {
                output.add(pair.0, pair.1).await?;
            }
        }
        output.send_above(0).await;
        Ok(())
    }
}

/// Returns the keys that a shard has logged since a mark, each once.
async fn changed_since(
    reader: &mut PinReader,
    shard: &Marked,
    summary: &Summary,
    first: Mark,
) -> Result<Vec<Bytes>, Error> {
    let mut keys = Vec::new();
    if first.number == summary.next {
        return Ok(keys);
    }
    let records = reader.range(shard, summary.records_from(shard.group, first)).await?;
    if records.len() as u64 != summary.next - first.number {
        return Err(Error::Unavailable(format!("shard {} lacks some of its changed keys", shard.group)));
    }
    for record in records {
        changed_keys::read_record(record.1, shard.group, shard.key_range, &mut keys).map_err(unreadable)?;
    }
    keys.sort_unstable();
    keys.dedup();
    Ok(keys)
}

/// The pieces of one shard that are not full yet.
struct Output<'o> {
    pieces: &'o mpsc::Sender<Piece>,
    shard: &'o Marked,
    summary: &'o Summary,
    cells: Vec<u8>,
    answers: Vec<u8>,
}

impl Output<'_> {
    async fn add(&mut self, key: &[u8], value: Bytes) -> Result<(), Error> {
        match self.summary.keep(key, value).map_err(unreadable)? {
            Some(Kept::Cell(cell)) => put_pair(&mut self.cells, key, &cell),
            Some(Kept::Answer { key, record }) => put_pair(&mut self.answers, &key, &record),
            None => {}
        }
        self.send_above(PIECE_BYTES).await;
        Ok(())
    }

    /// The receiver ends only together with the sender.
    async fn send_above(&mut self, bytes: usize) {
        if self.cells.len() > bytes {
            let _ = self.pieces.send(Piece::Cells(mem::take(&mut self.cells).into())).await;
        }
        if self.answers.len() > bytes {
            let chunk = mem::take(&mut self.answers).into();
            let _ = self.pieces.send(Piece::Answers(self.shard.key_range, chunk)).await;
        }
    }
}
