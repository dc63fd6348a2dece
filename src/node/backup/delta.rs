//! Writes one delta of a cut to the destination, and reads it back.

use std::mem;

use bytes::Bytes;
use futures_util::future::try_join;
use quoring_api::error::Error;
use quoring_core::config::BackupPolicy;
use tokio::{sync::mpsc, time::Instant};

use super::{changes::Changes, cut::Cut, destinations::Destinations, job::step_timeout_in};
use crate::runtime::backup::{
    self, Head, Key,
    deltas::{DeltaName, Deltas, Encoder, Piece, Summary},
};

/// The size up to which the cells of several shards share a frame, bytes.
const SHARED_PIECE_BYTES: usize = 128 << 10;

/// A delta that is durable, and was read back.
#[derive(Debug, Clone, Copy)]
pub(in crate::node) struct Written {
    pub(in crate::node) name: DeltaName,
    pub(in crate::node) bytes: u64,
}

/// Why there is no delta.
#[derive(Debug, thiserror::Error)]
pub(in crate::node) enum Failure {
    #[error(transparent)]
    Cluster(#[from] Error),
    #[error(transparent)]
    Place(#[from] backup::Error),
}

/// What a delta needs beyond its cut.
pub(in crate::node) struct DeltaJob<'j> {
    pub(in crate::node) destinations: &'j Destinations,
    pub(in crate::node) policy: &'j BackupPolicy,
    pub(in crate::node) deltas: &'j Deltas,
    pub(in crate::node) key: Option<Key>,
    /// The newest delta in the destination.
    pub(in crate::node) last: Option<DeltaName>,
    /// The tokens and the settings, and whether `last` is known to have the same.
    pub(in crate::node) facts: (Head, String),
    pub(in crate::node) has_new_facts: bool,
}

impl DeltaJob<'_> {
    pub(in crate::node) async fn write(self, cut: Cut) -> Result<Written, Failure> {
        let changes = Changes::find(&cut).await?;
        let base = self.last.map(|last| last.cut).filter(|base| changes.follows.contains(base));
        let name =
            DeltaName { number: self.last.map_or(1, |last| last.number + 1), at: cut.at, cut: cut.pin, base };
        let needs_facts = self.has_new_facts || base.is_none() || changes.follows.len() > 1;
        let summary = Summary {
            cluster: cut.map.cluster,
            partitioner: cut.map.partitioner(),
            cut: cut.pin,
            at: cut.at,
            follows: changes.follows.clone(),
            version: changes.version(),
            facts: needs_facts.then(|| self.facts.clone()),
        };
        let encoder = Encoder::begin(&summary, self.key.as_ref()).await?;
        let mut files = Files { job: &self, name, encoder, bytes: 0, further: 0, may_be_whole: false };
        let pieces = mpsc::channel(1);
        let read = async { Ok(changes.send(pieces.0).await?) };
        let mut outcome = try_join(read, files.write_all(pieces.1)).await.map(drop);
        if outcome.is_ok() {
            outcome = files.push(None).await.map_err(Failure::Place);
        }
        if let Err(failure) = outcome {
            files.abandon().await;
            return Err(failure);
        }
        let written = Written { name, bytes: files.bytes };
        drop(changes);
        drop(cut);
        let deltas = self.deltas.clone();
        let key = self.key.clone();
        self.step(async move { deltas.open(name, key.as_ref()).await?.verify().await }).await?;
        Ok(written)
    }

    async fn step(
        &self,
        work: impl Future<Output = Result<(), backup::Error>> + Send + 'static,
    ) -> Result<(), backup::Error> {
        let to = &self.policy.to;
        self.destinations.step(to, Instant::now() + step_timeout_in(to), Box::pin(work)).await
    }
}

/// The files of a delta that is being written.
struct Files<'f> {
    job: &'f DeltaJob<'f>,
    name: DeltaName,
    encoder: Encoder,
    bytes: u64,
    /// The number of the last file beside the first one.
    further: u64,
    may_be_whole: bool,
}

impl Files<'_> {
    async fn write_all(&mut self, mut pieces: mpsc::Receiver<Piece>) -> Result<(), Failure> {
        let mut cells = Vec::new();
        while let Some(piece) = pieces.recv().await {
            match piece {
                Piece::Cells(chunk) => cells.extend_from_slice(&chunk),
                answers => self.push(Some(answers)).await?,
            }
            if cells.len() >= SHARED_PIECE_BYTES {
                self.push(Some(Piece::Cells(mem::take(&mut cells).into()))).await?;
            }
        }
        if !cells.is_empty() {
            self.push(Some(Piece::Cells(cells.into()))).await?;
        }
        Ok(())
    }

    async fn push(&mut self, piece: Option<Piece>) -> Result<(), backup::Error> {
        for file in self.encoder.push(piece).await? {
            self.put(file.0, file.1).await?;
        }
        Ok(())
    }

    async fn put(&mut self, part: u64, bytes: Bytes) -> Result<(), backup::Error> {
        self.bytes += bytes.len() as u64;
        self.further = self.further.max(part);
        self.may_be_whole |= part == 0;
        let deltas = self.job.deltas.clone();
        let name = self.name;
        self.job.step(async move { deltas.put(name, part, bytes).await }).await
    }

    /// Frees the space of a failed delta. What stays is pruned with the deltas of its time.
    async fn abandon(&self) {
        if self.further > 0 && !self.may_be_whole && !self.job.policy.never_prunes {
            let deltas = self.job.deltas.clone();
            let Self { name, further, .. } = *self;
            let _ = self.job.step(async move { deltas.abandon(name, further).await }).await;
        }
    }
}
