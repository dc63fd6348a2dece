//! The usage that this node has last known of each quota's rows, in a record of its store. It stands in for
//! the first count after a start or a change of the limits, which takes minutes for a large table.

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use quoring_api::{command::RowSet, format};
use tokio::time::sleep;
use xxhash_rust::xxh3::xxh3_64;

use crate::{cluster::router::Router, runtime::tasks::spawn_blocking};

const RECORD: &str = "quota.usage";
const FORMAT: u8 = 1;

/// The most usages that are kept. The one that was saved longest ago gives way.
const MAX_SAVED_USAGES: usize = 16_384;

/// The least time between two writes of the record.
const USAGE_SAVE_PAUSE: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct SavedUsage {
    router: Option<Router>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The hash of some rows and their bytes, the newest last.
    usages: Vec<(u64, u64)>,
    is_unsaved: bool,
    is_saving: bool,
}

fn hash(rows: &[RowSet]) -> u64 {
    xxh3_64(&format::encode_plain(&rows, &[]))
}

impl SavedUsage {
    /// An unreadable record counts as an empty one, because the next counts replace it.
    pub(super) fn load(router: &Router) -> Self {
        let record = router.store().meta(RECORD).ok().flatten().unwrap_or_default();
        let usages = format::decode::<FORMAT, _>(&record).unwrap_or_default();
        Self { router: Some(router.clone()), state: Mutex::new(State { usages, ..State::default() }) }
    }

    pub(super) fn get(&self, rows: &[RowSet]) -> u64 {
        let id = hash(rows);
        self.state.lock().usages.iter().find(|usage| usage.0 == id).map_or(0, |usage| usage.1)
    }

    pub(super) fn set(self: &Arc<Self>, rows: &[RowSet], bytes: u64) {
        let (id, mut state) = (hash(rows), self.state.lock());
        state.usages.retain(|usage| usage.0 != id);
        if state.usages.len() >= MAX_SAVED_USAGES {
            state.usages.remove(0);
        }
        state.usages.push((id, bytes));
        state.is_unsaved = true;
        if let Some(router) = self.router.as_ref().filter(|_| !std::mem::replace(&mut state.is_saving, true))
        {
            router.tasks().spawn("save the usage of quotas", self.clone().save(router.clone()));
        }
    }

    fn take_unsaved(&self) -> Option<Vec<u8>> {
        let mut state = self.state.lock();
        state.is_saving = std::mem::take(&mut state.is_unsaved);
        state.is_saving.then(|| format::encode::<FORMAT>(&state.usages))
    }

    async fn save(self: Arc<Self>, router: Router) {
        while let Some(record) = self.take_unsaved() {
            let store = router.store().clone();
            if let Ok(Err(error)) = spawn_blocking(move || store.set_meta(RECORD, &record)).await {
                tracing::debug!(%error, "save the usage of quotas");
            }
            sleep(USAGE_SAVE_PAUSE).await;
        }
    }
}
