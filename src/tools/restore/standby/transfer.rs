//! Sends the data of one round to a standby. A round gives each key one value, so its requests need no order.

use std::{
    cmp::Ordering,
    collections::BTreeSet,
    mem,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use futures_util::future::BoxFuture;
use quoring_api::ids::{KeyRange, Position};
use quoring_core::{
    coordinator::standby::{Order, Standby, Step},
    ring::restore,
    shard::import,
};

use crate::{
    cluster::rpc::{deltas::StandbyUpload, restore::Upload},
    runtime::backup::{
        self, Backup,
        deltas::{Delta, Piece},
    },
    tools::restore::{
        cluster::{Cells, load_answers, load_cells},
        pipeline::{Error, Pipeline, REQUEST_BYTES},
    },
};

/// Sends a request to the standby until it is answered. The reply is that of `Router::follow`.
pub type Link =
    Arc<dyn Fn(StandbyUpload) -> BoxFuture<'static, Result<Option<Standby>, Error>> + Send + Sync>;

pub(super) struct Round {
    pub(super) link: Link,
    pub(super) number: u64,
}

impl Round {
    fn send(&self, upload: Upload) -> BoxFuture<'static, Result<(), Error>> {
        let is_data = !matches!(upload, Upload::Step(_));
        let sent = (self.link)(match upload {
            Upload::Cells(chunk) => StandbyUpload::Cells(self.number, chunk),
            Upload::Answers(arc, chunk) => StandbyUpload::Answers(self.number, arc, chunk),
            Upload::Step(restore::Step::Loaded(cells)) => {
                StandbyUpload::Order(Order::In(self.number, Step::Loaded(cells)))
            }
            Upload::Step(_) => StandbyUpload::Look,
        });
        Box::pin(async move {
            match sent.await? {
                Some(_) if is_data => {
                    Err(backup::Error::Invalid("a shard has refused a part of the backup".into()).into())
                }
                _ => Ok(()),
            }
        })
    }

    pub(super) async fn apply(&self, mut delta: Delta) -> Result<(), Error> {
        let mut pipeline = Pipeline::default();
        while let Some(piece) = delta.next().await? {
            let upload = match piece {
                Piece::Cells(chunk) => Upload::Cells(chunk),
                Piece::Answers(arc, chunk) => Upload::Answers(arc, chunk),
            };
            pipeline.push(0, self.send(upload)).await?;
        }
        pipeline.drain(0).await
    }

    /// Fills shards that have only the first `loaded` cells of the backup.
    pub(super) async fn load(&self, mut backup: Backup, loaded: u64, tell: fn(&str)) -> Result<(), Error> {
        let all = backup.manifest().cells();
        let tenths = AtomicU64::new(u64::MAX);
        let report = |done: u64| {
            let tenth = done * 10 / all.max(1);
            if tenths.swap(tenth, Relaxed) != tenth {
                tell(&format!("loading: {done} of {all} cells"));
            }
        };
        let send = |upload| self.send(upload);
        Box::pin(load_cells(&backup, Cells::AsTheyAre, loaded, &send, report)).await?;
        load_answers(&mut backup, false, &send).await
    }

    /// Changes shards that have all of `old`, or are on their way from there, to `new`.
    pub(super) async fn compare(&self, mut old: Backup, mut new: Backup) -> Result<(), Error> {
        let sections = old.manifest().sections.iter().chain(&new.manifest().sections);
        let starts: BTreeSet<Position> = sections.map(|section| section.key_range.start).collect();
        let ends = starts.iter().copied().skip(1).chain([Position(0)]);
        let arcs: Vec<_> =
            starts.iter().zip(ends).map(|arc| KeyRange { start: *arc.0, end: arc.1 }).collect();
        let mut pipeline = Pipeline::default();
        let mut chunk = Vec::new();
        for arc in arcs {
            old.seek_cells(arc).await?;
            new.seek_cells(arc).await?;
            let mut before = old.next().await?;
            let mut after = new.next().await?;
            loop {
                let order = match (&before, &after) {
                    (None, None) => break,
                    (Some(before), Some(after)) => before.0.cmp(&after.0),
                    (Some(_), None) => Ordering::Less,
                    (None, Some(_)) => Ordering::Greater,
                };
                match (&before, &after) {
                    (Some(gone), _) if order.is_lt() => import::put_pair(&mut chunk, &gone.0, &[]),
                    (_, Some(cell)) if before != after => import::put_pair(&mut chunk, &cell.0, &cell.1),
                    _ => {}
                }
                if order.is_le() {
                    before = old.next().await?;
                }
                if order.is_ge() {
                    after = new.next().await?;
                }
                if chunk.len() >= REQUEST_BYTES {
                    pipeline.push(0, self.send(Upload::Cells(mem::take(&mut chunk).into()))).await?;
                }
            }
        }
        pipeline.push(0, self.send(Upload::Cells(chunk.into()))).await?;
        pipeline.drain(0).await?;
        load_answers(&mut new, false, &|upload| self.send(upload)).await
    }
}
