//! The [comparisons](crate::runtime::backup::comparison) that backups run on this worker. A job asks for each
//! step, so nothing runs on when the job ends.

use std::{
    mem,
    path::{Path, PathBuf},
    sync::Arc,
};

use parking_lot::Mutex;
use quoring_api::{
    error::Error,
    ids::{GroupId, PinId},
};
use quoring_core::shard::AnyShard;

use crate::{
    cluster::{
        replica::{AppliedView, pins::Pins, shard::unavailable},
        rpc::backup::{ComparePin, Compared},
    },
    runtime::{
        backup::{
            comparison::{Changes, Comparison},
            inventories::Inventories,
        },
        tasks::spawn_blocking,
    },
};

/// The most jobs that compare one shard at once: all manual backups, and a scheduled one.
const MAX_COMPARISONS_OF_SHARD: usize = 5;

enum Stage {
    New,
    Running(Box<Comparison>),
    Ended(Option<Arc<Changes>>),
}

pub(super) struct Comparisons {
    /// The node's directory. A node in memory keeps no inventories.
    pub(super) dir: Option<PathBuf>,
    stages: Arc<Pins<Arc<Mutex<Stage>>>>,
}

impl Comparisons {
    pub(super) fn new(dir: Option<PathBuf>) -> Self {
        Self { dir, stages: Pins::new() }
    }

    pub(super) fn renew(&self, pin: PinId) {
        self.stages.renew(pin);
    }

    pub(super) fn release(&self, pin: PinId) {
        self.stages.release(pin);
    }

    pub(super) async fn step(
        &self,
        view: AppliedView,
        shard: AnyShard,
        request: ComparePin,
    ) -> Result<Compared, Error> {
        let Some(dir) = self.dir.clone() else { return Ok(Compared::Unknown) };
        let stage = self.stages.get(shard.group, request.pin).unwrap_or_else(|| {
            // A job reads one shard after the other.
            self.release(request.pin);
            let stage = Arc::new(Mutex::new(Stage::New));
            self.stages.add(shard.group, request.pin, stage.clone(), MAX_COMPARISONS_OF_SHARD);
            stage
        });
        let step = spawn_blocking(move || stage.lock().step(&view, shard, &dir, request)).await;
        step.map_err(unavailable)?.map_err(unavailable)
    }

    pub(super) fn changes(&self, group: GroupId, pin: PinId) -> Option<Arc<Changes>> {
        match &*self.stages.get(group, pin)?.try_lock()? {
            Stage::Ended(changes) => changes.clone(),
            Stage::New | Stage::Running(_) => None,
        }
    }
}

impl Stage {
    fn step(
        &mut self,
        view: &AppliedView,
        shard: AnyShard,
        dir: &Path,
        request: ComparePin,
    ) -> anyhow::Result<Compared> {
        let running = match mem::replace(self, Stage::Ended(None)) {
            Stage::New => {
                let inventories = Inventories::new(dir, request.is_scheduled);
                Comparison::begin(view, shard, &inventories, request.section, request.base)?.map(Box::new)
            }
            Stage::Running(comparison) => Some(comparison),
            Stage::Ended(_) => None,
        };
        let Some(mut comparison) = running else { return Ok(Compared::Unknown) };
        if !comparison.step(view)? {
            *self = Stage::Running(comparison);
            return Ok(Compared::Partly);
        }
        let changes = comparison.finish()?;
        let reply =
            changes.as_ref().map_or(Compared::Unknown, |changes| Compared::Unchanged(changes.unchanged));
        *self = Stage::Ended(changes.map(Arc::new));
        Ok(reply)
    }
}
