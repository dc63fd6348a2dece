//! States that this node serves to replicas which have lost theirs ([`crate::cluster::consensus::rebuild`]).

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use parking_lot::Mutex;
use raft_store::SnapshotSource;
use tokio::time::{Instant, sleep};

use crate::{
    cluster::{consensus::wire::Answer, error_text::Contention},
    runtime::tasks::spawn,
};

/// Maximum number of states that a node serves at once.
const MAX_SERVED_STATES: usize = 8;

/// Idle time after which a served state is dropped: it holds back the deletion of old data.
pub(crate) const SERVED_STATE_IDLE: Duration = Duration::from_secs(60);

/// The states that are being served, by the id of their source, and when each was last used.
#[derive(Default)]
pub(crate) struct ServedStates(Mutex<BTreeMap<u64, (SnapshotSource, Instant)>>);

impl ServedStates {
    /// Serves a state until it is idle.
    pub(crate) fn add(self: &Arc<Self>, source: SnapshotSource) -> Answer<()> {
        let id = source.id();
        {
            let mut served_states = self.0.lock();
            served_states.retain(|_, (_, touched)| touched.elapsed() < SERVED_STATE_IDLE);
            if served_states.len() >= MAX_SERVED_STATES {
                return Err(Contention::TooManyStates.text().into());
            }
            served_states.insert(id, (source, Instant::now()));
        }
        let served_states = Arc::downgrade(self);
        spawn(async move {
            let mut wait = Some(SERVED_STATE_IDLE);
            while let Some(time) = wait {
                sleep(time).await;
                wait = served_states.upgrade().and_then(|served_states| served_states.forget_idle(id));
            }
        });
        Ok(())
    }

    /// Returns a state that is being served, and keeps it from becoming idle.
    pub(crate) fn touch(&self, id: u64) -> Option<SnapshotSource> {
        let mut served_states = self.0.lock();
        let (source, touched) = served_states.get_mut(&id)?;
        *touched = Instant::now();
        Some(source.clone())
    }

    /// Drops a source if it is idle. Otherwise returns how long to wait until it may be.
    fn forget_idle(&self, id: u64) -> Option<Duration> {
        let mut served_states = self.0.lock();
        let idle = served_states.get(&id)?.1.elapsed();
        if idle >= SERVED_STATE_IDLE {
            served_states.remove(&id);
            return None;
        }
        Some(SERVED_STATE_IDLE - idle)
    }
}
