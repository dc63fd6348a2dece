//! Fills a new cluster. The cells of a backup have one order, and the map records how many are loaded, so any
//! later run goes on from there.

use std::sync::Arc;

use bytes::Bytes;
use quoring_api::partitioner::AnyPartitioner;
use quoring_client::Target;
use quoring_core::{
    ring::restore::Step,
    shard::{import, keys},
};
use serde::Deserialize as _;

use super::{
    answers,
    pipeline::{Error, Pipeline, REQUEST_BYTES},
};
use crate::{
    cluster::rpc::restore::Upload,
    runtime::backup::{self, Backup},
};

/// How often a restore records its progress. Each time, every node gets a new map.
const CHECKPOINTS: u64 = 50;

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
    let moves_rows = partitioner != backup.partitioner();
    let begin = Step::Begin { partitioner: partitioner.stand_in(), auth, version, items };
    let begun = send(Upload::Step(begin)).await?;
    if begun.done {
        return Ok(false);
    }
    let (mut pipeline, mut read, mut recorded) = (Pipeline::default(), 0, begun.loaded);
    report(recorded.min(cells));
    for section in &manifest.sections {
        if read + section.cells <= begun.loaded {
            read += section.cells;
            continue;
        }
        backup.seek_cells(section.key_range).await?;
        loop {
            let mut chunk = Vec::new();
            while chunk.len() < REQUEST_BYTES
                && let Some((key, value)) = backup.next().await?
            {
                read += 1;
                if read > begun.loaded {
                    let key = if moves_rows { moved(&key, partitioner)? } else { key };
                    import::put_pair(&mut chunk, &key, &value);
                }
            }
            if chunk.is_empty() {
                break;
            }
            pipeline.push(read, send(Upload::Cells(chunk.into()))).await?;
            if pipeline.done > recorded + items / CHECKPOINTS {
                recorded = send(Upload::Step(Step::Loaded(pipeline.done))).await?.loaded;
            }
            report(pipeline.done.max(recorded));
        }
    }
    // The records come last, because they age from their import on. A later run sends all of them again.
    if begun.loaded < items {
        for ages_ms in answers::passes(backup).await? {
            for upload in answers::uploads(backup, ages_ms, moves_rows).await? {
                pipeline.push(read, send(upload)).await?;
            }
        }
    }
    pipeline.drain(0).await?;
    report(cells);
    send(Upload::Step(Step::Loaded(items))).await?;
    send(Upload::Step(Step::Open)).await?;
    Ok(true)
}

/// Returns the key that a cell has under another partitioner. No value has a position in it. The cell keeps
/// its version, and every new shard begins above all versions of the backup, so none goes back.
fn moved(key: &[u8], partitioner: AnyPartitioner) -> Result<Bytes, backup::Error> {
    let name = keys::read_cell(key).map_err(|fatal| backup::Error::Damaged(fatal.0))?;
    Ok(keys::cell(&name.table, partitioner.position(&name.row), &name.row, name.column).into())
}
