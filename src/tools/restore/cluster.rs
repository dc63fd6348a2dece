//! Fills a new cluster. The cells of a backup have one order, and the map records how many are loaded, so any
//! later run goes on from there. That run repeats what was loaded ahead of the first unfinished section.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use quoring_api::{command::Timestamp, format::ClusterVersion, partitioner::AnyPartitioner};
use quoring_client::Target;
use quoring_core::{
    ring::restore::Step,
    shard::{etcd::upkeep, import, keys},
};
use serde::Deserialize as _;
use tokio::sync::Mutex;

use super::{
    answers,
    pipeline::{Error, Pipeline, REQUEST_BYTES},
};
use crate::{
    cluster::rpc::restore::Upload,
    runtime::backup::{self, Backup, Section},
};

/// How often a restore records its progress. Each time, every node gets a new map.
const CHECKPOINTS: u64 = 50;

/// The sections that are loaded at once.
const MAX_CONCURRENT_SECTIONS: usize = 4;

/// How far the sections are.
struct Loaded {
    /// For each section: how many of its first cells are committed, and how many it has.
    sections: Vec<(u64, u64)>,
    /// The total when the map last got a checkpoint.
    recorded: u64,
}

impl Loaded {
    fn new(sections: &[Section], recorded: u64) -> Self {
        let mut rest = recorded;
        let take = |section: &Section| {
            let done = rest.min(section.cells);
            rest -= done;
            (done, section.cells)
        };
        Self { sections: sections.iter().map(take).collect(), recorded }
    }

    fn total(&self) -> u64 {
        self.sections.iter().map(|(done, _)| done).sum()
    }

    fn gapless(&self) -> u64 {
        let whole = self.sections.iter().take_while(|(done, cells)| done == cells).count();
        self.sections.iter().take(whole + 1).map(|(done, _)| done).sum()
    }

    /// Notes the progress of a section. Returns the cells without a gap, if they have become more.
    fn note(&mut self, section: usize, done: u64) -> Option<u64> {
        let before = self.gapless();
        self.sections[section].0 = self.sections[section].0.max(done);
        Some(self.gapless()).filter(|cells| *cells > before)
    }
}

/// Restores a verified backup into a cluster that awaits one, and reports the number of cells loaded. Returns
/// false if the cluster was restored from it before.
pub async fn restore_cluster(
    backup: &mut Backup,
    target: &Target,
    report: impl Fn(u64),
) -> Result<bool, Error> {
    let (fingerprint, manifest) = (backup.fingerprint(), backup.manifest().clone());
    let send = |upload: Upload| {
        let upload = Arc::new(upload);
        target.clone().call(move |client| {
            let upload = upload.clone();
            async move { client.upload(fingerprint, &upload).await }
        })
    };
    let (cells, version) = (manifest.cells(), manifest.version());
    let items = manifest.sections.iter().map(|section| section.cells + section.answers).sum();
    let settings = target.clone().call(|client| async move { client.settings().await }).await?;
    // A cluster refuses the backup if this guess is wrong.
    let named = settings.get("partitioner").and_then(|name| AnyPartitioner::deserialize(name).ok());
    let (partitioner, auth) = (named.unwrap_or(backup.partitioner()), manifest.head.auth);
    let active = target.clone().call(|client| async move { client.versions().await }).await?.version;
    let noted_at = (active >= ClusterVersion::KEPT_REVISIONS).then_some(manifest.head.at);
    let moves_rows = partitioner != backup.partitioner();
    let begin = Step::Begin { partitioner: partitioner.stand_in(), auth, version, items };
    let begun = send(Upload::Step(begin)).await?;
    if begun.done {
        return Ok(false);
    }
    let moves_to = moves_rows.then_some(partitioner);
    Box::pin(load_cells(backup, Cells::Restored { moves_to, noted_at }, begun.loaded, &send, &report))
        .await?;
    // The records come last, because they age from their import on. A later run sends all of them again.
    if begun.loaded < items {
        load_answers(backup, moves_rows, &send).await?;
    }
    report(cells);
    send(Upload::Step(Step::Loaded(items))).await?;
    send(Upload::Step(Step::Open)).await?;
    Ok(true)
}

/// How the cells of a backup reach a cluster.
#[derive(Clone, Copy)]
pub(super) enum Cells {
    AsTheyAre,
    /// They may move to another partitioner, and keyspaces may get a note of the backup's time.
    Restored {
        moves_to: Option<AnyPartitioner>,
        noted_at: Option<Timestamp>,
    },
}

impl Cells {
    fn add(self, chunk: &mut Vec<u8>, key: Bytes, value: &[u8]) -> Result<(), backup::Error> {
        match self {
            Self::AsTheyAre => import::put_pair(chunk, &key, value),
            Self::Restored { moves_to: Some(other), noted_at } => {
                add_cell(chunk, &moved(&key, other)?, value, noted_at)?
            }
            Self::Restored { moves_to: None, noted_at } => add_cell(chunk, &key, value, noted_at)?,
        }
        Ok(())
    }
}

/// Sends the cells of a backup after the first `recorded` ones, and a checkpoint now and then.
pub(super) async fn load_cells<T, E: Into<Error>, F: Future<Output = Result<T, E>> + Send + 'static>(
    backup: &Backup,
    cells: Cells,
    recorded: u64,
    send: &impl Fn(Upload) -> F,
    report: impl Fn(u64),
) -> Result<(), Error> {
    let manifest = backup.manifest();
    let loaded = Loaded::new(&manifest.sections, recorded);
    report(loaded.total());
    // Under one lock, no progress is shown before its checkpoint.
    let progress = &Mutex::new((loaded, report));
    let load = |number: usize| {
        let (mut backup, section) = (backup.fork(), manifest.sections[number]);
        let (mut pipeline, mut read) = (Pipeline::default(), 0);
        async move {
            let skipped = progress.lock().await.0.sections[number].0;
            if skipped == section.cells {
                return Ok::<_, Error>(());
            }
            backup.seek_cells(section.key_range).await?;
            loop {
                let mut chunk = Vec::new();
                while chunk.len() < REQUEST_BYTES
                    && let Some((key, value)) = backup.next().await?
                {
                    read += 1;
                    if read > skipped {
                        cells.add(&mut chunk, key, &value)?;
                    }
                }
                let is_over = chunk.is_empty();
                match is_over {
                    true => pipeline.drain(0).await?,
                    false => pipeline.push(read, send(Upload::Cells(chunk.into()))).await?,
                }
                let (loaded, report) = &mut *progress.lock().await;
                if let Some(gapless) = loaded.note(number, pipeline.done) {
                    if loaded.total() > loaded.recorded + manifest.cells() / CHECKPOINTS {
                        send(Upload::Step(Step::Loaded(gapless))).await.map_err(Into::into)?;
                        loaded.recorded = loaded.total();
                    }
                    report(loaded.total());
                }
                if is_over {
                    return Ok(());
                }
            }
        }
    };
    stream::iter(0..manifest.sections.len())
        .map(Ok)
        .try_for_each_concurrent(MAX_CONCURRENT_SECTIONS, load)
        .await
}

/// Sends all idempotency records of a backup, the oldest first.
pub(super) async fn load_answers<T, E: Into<Error>, F: Future<Output = Result<T, E>> + Send + 'static>(
    backup: &mut Backup,
    moves_rows: bool,
    send: &impl Fn(Upload) -> F,
) -> Result<(), Error> {
    let mut pipeline = Pipeline::default();
    for ages_ms in answers::passes(backup).await? {
        for upload in answers::uploads(backup, ages_ms, moves_rows).await? {
            pipeline.push(0, send(upload)).await?;
        }
    }
    pipeline.drain(0).await
}

/// Adds a cell to a chunk. If the cluster can use the backup's time, the head of a keyspace brings a note of
/// that time along.
fn add_cell(
    chunk: &mut Vec<u8>,
    key: &[u8],
    value: &[u8],
    at: Option<Timestamp>,
) -> Result<(), backup::Error> {
    if !upkeep::is_left_out(key, at.is_some()) {
        import::put_pair(chunk, key, value);
    }
    if let Some(at) = at
        && let Some((key, note)) =
            upkeep::backup_note(key, value, at).map_err(|fatal| backup::Error::Damaged(fatal.0))?
    {
        import::put_pair(chunk, &key, &note);
    }
    Ok(())
}

/// Returns the key that a cell has under another partitioner. No value has a position in it. The cell keeps
/// its version, and every new shard begins above all versions of the backup, so none goes back.
fn moved(key: &[u8], partitioner: AnyPartitioner) -> Result<Bytes, backup::Error> {
    let name = keys::read_cell(key).map_err(|fatal| backup::Error::Damaged(fatal.0))?;
    Ok(keys::cell(&name.table, partitioner.position(&name.row), &name.row, name.column).into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_checkpoint_ends_at_the_first_gap() {
        let mut loaded = Loaded { sections: vec![(2, 10), (0, 0), (0, 10), (0, 10)], recorded: 2 };
        let checkpoints =
            [(3, 10), (2, 5), (0, 0), (0, 9), (0, 10), (2, 10)].map(|(at, done)| loaded.note(at, done));
        assert_eq!(checkpoints, [None, None, None, Some(9), Some(15), Some(30)]);
    }
}
