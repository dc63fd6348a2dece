//! Fills a new cluster. The items of a backup have one order, and the map records how many are loaded, so any
//! later run goes on from there.

use std::sync::Arc;

use bytes::Bytes;
use quoring_api::{ids::KeyRange, partitioner::AnyPartitioner};
use quoring_client::Target;
use quoring_core::{
    ring::restore::Step,
    shard::{import, keys},
};
use serde::Deserialize as _;

use super::pipeline::{Error, Pipeline, REQUEST_BYTES};
use crate::{
    cluster::rpc::restore::Upload,
    runtime::backup::{self, Backup},
};

/// How often a restore records its progress. Each time, every node gets a new map.
const CHECKPOINTS: u64 = 50;

/// The size at which idempotency records are sent, bytes. They may go to many shards within one timeout.
const ANSWERS_REQUEST_BYTES: usize = 16 << 10;

/// The ages between the passes over the idempotency records, milliseconds. A shard that gets more than it can
/// keep drops those that came first, and clients retry the newest.
const AGES_MS: [u64; 6] = [u64::MAX, 240_000, 60_000, 15_000, 4_000, 0];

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
    // Answers come last, because they age from their import on.
    for ages in std::iter::once(None).chain(AGES_MS.windows(2).map(|ages| Some(ages[1]..ages[0]))) {
        let most_bytes = if ages.is_none() { REQUEST_BYTES } else { ANSWERS_REQUEST_BYTES };
        for section in &manifest.sections {
            match &ages {
                None if read + section.cells <= begun.loaded => {
                    read += section.cells;
                    continue;
                }
                None => backup.seek_cells(section.key_range).await?,
                Some(_) => backup.seek_answers(section).await?,
            }
            loop {
                let mut chunk = Vec::new();
                while chunk.len() < most_bytes
                    && let Some((key, value)) = backup.next().await?
                {
                    if ages.as_ref().is_none_or(|ages| ages.contains(&import::answer_age_ms(&key))) {
                        read += 1;
                        match ages {
                            _ if read <= begun.loaded => {}
                            None if moves_rows => {
                                import::put_pair(&mut chunk, &moved(&key, partitioner)?, &value)
                            }
                            Some(_) if moves_rows && import::is_in_ring_order(&value) => {}
                            _ => import::put_pair(&mut chunk, &key, &value),
                        }
                    }
                }
                let upload = match &ages {
                    _ if chunk.is_empty() => break,
                    None => Upload::Cells(chunk.into()),
                    // A record does not name its rows, so any shard may need it.
                    Some(_) if moves_rows => Upload::Answers(KeyRange::FULL, chunk.into()),
                    Some(_) => Upload::Answers(section.key_range, chunk.into()),
                };
                pipeline.push(read, send(upload)).await?;
                if pipeline.done > recorded + items / CHECKPOINTS {
                    recorded = send(Upload::Step(Step::Loaded(pipeline.done))).await?.loaded;
                }
                report(pipeline.done.max(recorded).min(cells));
            }
        }
    }
    pipeline.drain(0).await?;
    send(Upload::Step(Step::Loaded(read))).await?;
    send(Upload::Step(Step::Open)).await?;
    Ok(true)
}

/// Returns the key that a cell has under another partitioner. No value has a position in it. The cell keeps
/// its version, and every new shard begins above all versions of the backup, so none goes back.
fn moved(key: &[u8], partitioner: AnyPartitioner) -> Result<Bytes, backup::Error> {
    let name = keys::read_cell(key).map_err(|fatal| backup::Error::Damaged(fatal.0))?;
    Ok(keys::cell(&name.table, partitioner.position(&name.row), &name.row, name.column).into())
}
