//! Fills a new cluster. The items of a backup have one order, and the map records how many are loaded, so any
//! later run goes on from there.

use std::sync::Arc;

use super::target::{Error, Pipeline, REQUEST_BYTES, Target};
use crate::{
    backup::{Backup, Head},
    ring::restore::Step,
    rpc::restore::Upload,
    shard::import,
};

/// How often a restore records its progress. Each time, every node gets a new map.
const CHECKPOINTS: u64 = 50;

/// The size at which remembered answers are sent, bytes. They may go to many shards within one timeout.
const ANSWERS_REQUEST_BYTES: usize = 16 << 10;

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
    let Head { partitioner, auth, .. } = manifest.head;
    let begun = send(Upload::Step(Step::Begin { partitioner, auth, version, items })).await?;
    if begun.done {
        return Ok(false);
    }
    let (mut pipeline, mut read, mut recorded) = (Pipeline::default(), 0, begun.loaded);
    report(recorded.min(cells));
    // Answers come last, because they age from their import on.
    for (is_cells, most_bytes) in [(true, REQUEST_BYTES), (false, ANSWERS_REQUEST_BYTES)] {
        for section in &manifest.sections {
            let end = read + if is_cells { section.cells } else { section.answers };
            if end <= begun.loaded {
                read = end;
                continue;
            }
            match is_cells {
                true => backup.seek_cells(section.key_range).await?,
                false => backup.seek_answers(section).await?,
            }
            let mut chunk = Vec::new();
            while let Some((key, value)) = backup.next().await? {
                read += 1;
                if read > begun.loaded {
                    import::put_pair(&mut chunk, &key, &value);
                }
                if chunk.len() < most_bytes && read < end {
                    continue;
                }
                let chunk = std::mem::take(&mut chunk).into();
                let upload =
                    if is_cells { Upload::Cells(chunk) } else { Upload::Answers(section.key_range, chunk) };
                pipeline.push(read, send(upload)).await?;
                if pipeline.done > recorded + items / CHECKPOINTS {
                    recorded = send(Upload::Step(Step::Loaded(pipeline.done))).await?.loaded;
                }
                report(pipeline.done.max(recorded).min(cells));
            }
        }
    }
    pipeline.drain(0).await?;
    send(Upload::Step(Step::Loaded(pipeline.done))).await?;
    send(Upload::Step(Step::Open)).await?;
    Ok(true)
}
