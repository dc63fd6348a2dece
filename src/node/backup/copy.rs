//! Copies the shards of a cut into a job's backup, at the job's pace.

use futures_util::{FutureExt as _, future::try_join};
use parking_lot::Mutex;
use quoring_api::error::Error;
use quoring_core::coordinator::backups::Job;
use tokio::time::Instant;

use super::{comparers::Comparers, cut::Cut};
use crate::{
    cluster::{
        router::Router,
        rpc::backup::{ComparePin, Marked},
    },
    runtime::backup::{self, Pacer, Work, Writer},
};

pub(super) enum Failure {
    CutLost(Error),
    Place(backup::Error),
}

/// Copies all shards, and notes the progress in the job.
pub(super) async fn all_shards(
    router: &Router,
    job: &Mutex<Job>,
    cut: &mut Cut,
    writer: &mut Writer,
) -> Result<(), Failure> {
    let is_scheduled = job.lock().is_scheduled();
    let mut pace = Pacer::of(&job.lock());
    let mut comparers = Comparers::new(router, pace);
    while let Some(Marked { group, key_range, index, members }) = cut.next_shard() {
        let (section, base) = writer.section_ids(key_range);
        let request = ComparePin { pin: cut.pin, group, index, section, base, is_scheduled };
        let comparing = comparers.compare(request, members);
        if base.is_none() {
            writer.begin_shard(key_range).await.map_err(Failure::Place)?;
            try_join(comparing.map(Ok), Box::pin(copy(job, cut, writer, &mut pace))).await?;
            continue;
        }
        if let Some((unchanged, senders)) = comparing.await {
            cut.read_changes_from(&senders);
            writer.begin_changes(key_range, unchanged).await.map_err(Failure::Place)?;
        } else {
            tracing::info!(shard = %group, "no replica knows the changes, so the backup reads the whole shard");
            writer.begin_shard(key_range).await.map_err(Failure::Place)?;
        }
        Box::pin(copy(job, cut, writer, &mut pace)).await?;
    }
    Ok(())
}

/// Copies the pages of one shard.
async fn copy(job: &Mutex<Job>, cut: &mut Cut, writer: &mut Writer, pace: &mut Pacer) -> Result<(), Failure> {
    let mut began = Instant::now();
    while let Some(page) = cut.next_page().await.map_err(Failure::CutLost)? {
        let read = Work { cells: page.pairs.len() as u64, bytes: page.bytes };
        writer.write(page.pairs).await.map_err(Failure::Place)?;
        pace.after_page(began, read, writer.take_work()).await;
        began = Instant::now();
        let progress = &mut job.lock().progress;
        progress.shards_done += u64::from(page.is_last);
        progress.bytes_read += read.bytes;
        progress.bytes = writer.bytes();
        if page.is_last {
            break;
        }
    }
    Ok(())
}
