//! Shares one round of calls among all who ask at about the same time, so that their number costs the other
//! nodes nothing.

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use quoring_api::{error::Error, ids::Epoch};
use tokio::{sync::watch, time::Instant};

use crate::cluster::router::Router;

/// How long a result is shared, and how much longer for each worker: a round costs that much more.
const SHARED_FOR: Duration = Duration::from_millis(500);
const SHARED_FOR_EACH_WORKER: Duration = Duration::from_millis(15);

/// A result, the moment at which it was complete, and the map that it was made with.
type Made<T> = (Arc<T>, Instant, Epoch);

/// The latest round. Its result is `None` while it runs.
pub(super) struct Latest<T>(Mutex<Option<watch::Receiver<Option<Made<T>>>>>);

impl<T> Default for Latest<T> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<T: Send + Sync + 'static> Latest<T> {
    /// Returns the result of a recent or running round, or else of a new one. A round runs in a task of its
    /// own, so it goes on for later callers if this one cannot wait.
    pub(super) async fn get<F>(&self, router: &Router, round: impl FnOnce() -> F) -> Result<Arc<T>, Error>
    where
        F: Future<Output = T> + Send + 'static,
    {
        let (workers, epoch) = router.map().map_or((0, Epoch(0)), |map| (map.workers.len(), map.epoch));
        let shared_for = SHARED_FOR + SHARED_FOR_EACH_WORKER * workers as u32;
        let is_usable = |latest: &watch::Receiver<Option<Made<T>>>| {
            latest
                .borrow()
                .as_ref()
                .is_none_or(|(_, at, made_by)| at.elapsed() < shared_for && *made_by == epoch)
        };
        let mut latest = {
            let mut latest = self.0.lock();
            latest.take_if(|latest| !is_usable(latest));
            let begin = || {
                let ((sender, receiver), round) = (watch::channel(None), round());
                router.tasks().spawn("ask all nodes", async move {
                    let result = Arc::new(round.await);
                    sender.send_replace(Some((result, Instant::now(), epoch)));
                });
                receiver
            };
            latest.get_or_insert_with(begin).clone()
        };
        let made = latest.wait_for(Option::is_some).await.ok().and_then(|made| made.clone());
        made.map(|(result, ..)| result).ok_or_else(|| Error::Unavailable("the node is stopping".into()))
    }
}
