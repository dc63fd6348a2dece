//! A local map that follows the flat keys with a prefix.
//!
//! The map changes only at a position, and a new snapshot replaces it only once that snapshot is whole. For
//! example, a reset comes while the map has `a` and `b`, and `b` was deleted meanwhile. Readers see both
//! keys, with a growing age, until the snapshot is synced. Then they see only `a`, and never an empty map.

use std::{collections::BTreeMap, time::Duration};

use bytes::Bytes;
use quoring_api::{
    bodies::watch::CellChange,
    command::{KV_COLUMN, KV_TABLE, Version},
};
use tokio::{
    sync::watch,
    task::AbortHandle,
    time::{Instant, sleep},
};

use super::{
    delivery::WatchEvent,
    options::WatchOptions,
    stream::{Step, Watch},
};
use crate::{
    Client, Error, Key,
    home::{Home, Pulse},
    retry::LONGEST_PAUSE,
};

/// The interval at which a node confirms a mirror.
const MIRROR_PROGRESS: Duration = Duration::from_secs(2);

/// A value in a [`Mirror`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Mirrored {
    /// The bytes.
    pub bytes: Bytes,
    /// Its version.
    pub version: Version,
}

/// A copy of some keys, from [`Client::mirror`]. Dropping it ends the task that keeps it current.
#[derive(Debug)]
#[must_use = "a mirror ends when it is dropped"]
pub struct Mirror {
    client: Client,
    prefix: String,
    home: Home,
    pulse: Pulse,
    state: watch::Receiver<State>,
    task: AbortHandle,
}

#[derive(Debug, Clone, Default)]
struct State {
    keys: BTreeMap<String, Mirrored>,
    /// When the copy was last known to be current. It is `None` before the first snapshot.
    confirmed: Option<Instant>,
    /// The last failure since then.
    failure: Option<Error>,
    /// How often the keys have changed.
    generation: u64,
}

/// # Mirrors
impl Client {
    /// Begins a local copy of the flat keys with this prefix. A task keeps the copy current through all
    /// failures, so this call needs a runtime. The copy is empty until [`Mirror::ready`] returns.
    ///
    /// ```no_run
    /// # async fn example(client: quoring_client::Client) -> Result<(), quoring_client::Error> {
    /// let mut config = client.mirror("config/");
    /// config.ready().await?;
    /// loop {
    ///     println!("{:?}", config.changed().await);
    /// }
    /// # }
    /// ```
    pub fn mirror(&self, prefix: &str) -> Mirror {
        self.mirror_from(prefix, State::default())
    }

    fn mirror_from(&self, prefix: &str, state: State) -> Mirror {
        let (sender, state) = watch::channel(state);
        let all = if prefix.is_empty() { WatchOptions::all() } else { WatchOptions::prefix(prefix) };
        let watch = self.watch(KV_TABLE, &all.column(KV_COLUMN).snapshot().progress(MIRROR_PROGRESS));
        let follower = Follower {
            client: self.detached(),
            state: sender,
            changes: BTreeMap::new(),
            is_in_snapshot: true,
        };
        let task = tokio::spawn(follower.run(watch)).abort_handle();
        Mirror {
            client: self.detached(),
            prefix: prefix.to_owned(),
            home: Home::here(),
            pulse: Pulse::default(),
            state,
            task,
        }
    }
}

impl Mirror {
    /// Waits for the first whole copy. It fails if the cluster refuses the watch or cannot be reached, and
    /// the mirror goes on trying. It also fails if the mirror's runtime no longer runs its task.
    pub async fn ready(&self) -> Result<(), Error> {
        let mut state = self.state.clone();
        let state = tokio::select! {
            biased;
            state = state.wait_for(|state| state.confirmed.is_some() || state.failure.is_some()) => state.ok(),
            () = self.pulse.stopped(&self.home) => None,
        };
        let state =
            state.filter(|_| self.has_task()).ok_or_else(|| Error::mirror_stopped(self.client.server()))?;
        state.failure.clone().filter(|_| state.confirmed.is_none()).map_or(Ok(()), Err)
    }

    /// Returns the value of a key, which is named with its prefix.
    pub fn get(&self, key: &str) -> Option<Mirrored> {
        self.state.borrow().keys.get(key).cloned()
    }

    /// Returns all keys at one position.
    pub fn snapshot(&self) -> BTreeMap<String, Mirrored> {
        self.state.borrow().keys.clone()
    }

    /// Waits until the keys have changed since this call last returned, and returns them. The first call
    /// returns the first copy. It is safe to cancel. If the mirror's runtime has stopped, the mirror moves to
    /// the caller's, and returns a new copy.
    pub async fn changed(&mut self) -> BTreeMap<String, Mirrored> {
        loop {
            let has_changed = tokio::select! {
                biased;
                () = self.pulse.stopped(&self.home) => false,
                Ok(()) = self.state.changed() => true,
            };
            if !has_changed {
                let last = self.state.borrow().clone();
                *self = self.client.mirror_from(&self.prefix, last);
                continue;
            }
            let state = self.state.borrow_and_update();
            if state.generation > 0 {
                return state.keys.clone();
            }
        }
    }

    /// Returns the time since a node has last confirmed the copy, which is at most about 2 s while all is
    /// well. It is `None` before the first copy.
    pub fn age(&self) -> Option<Duration> {
        self.state.borrow().confirmed.map(|at| at.elapsed())
    }

    /// Returns the last refusal since then, such as that of a revoked token. The end of the mirror's runtime
    /// and a fork are failures, too.
    pub fn failure(&self) -> Option<Error> {
        if !self.has_task() {
            return Some(Error::mirror_stopped(self.client.server()));
        }
        self.state.borrow().failure.clone()
    }

    fn has_task(&self) -> bool {
        !self.task.is_finished() && !self.home.is_inherited()
    }
}

impl Drop for Mirror {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// The task of a [`Mirror`].
struct Follower {
    client: Client,
    state: watch::Sender<State>,
    /// The last change of each key since the last position.
    changes: BTreeMap<String, Change>,
    is_in_snapshot: bool,
}

enum Change {
    Put(Mirrored),
    Removed(Version),
}

impl Follower {
    async fn run(mut self, mut watch: Watch) {
        loop {
            let mut is_confirmed = false;
            match watch.step().await {
                Ok(Step::Event(WatchEvent::Put(change))) => self.put(change).await,
                Ok(Step::Event(WatchEvent::Delete(change) | WatchEvent::Expire(change))) => {
                    self.note(change.row, Change::Removed(change.cell.version));
                }
                Ok(Step::Event(WatchEvent::Reset)) => {
                    self.changes.clear();
                    self.is_in_snapshot = true;
                }
                Ok(Step::Event(WatchEvent::Synced) | Step::Progress) => is_confirmed = true,
                Err(error) => self.fail(error).await,
            }
            if is_confirmed || (!self.is_in_snapshot && watch.position().is_some()) {
                self.publish(is_confirmed);
            }
        }
    }

    async fn put(&mut self, CellChange { row, cell, .. }: CellChange) {
        if let Some(bytes) = cell.bytes() {
            return self.note(row, Change::Put(Mirrored { bytes, version: cell.version }));
        }
        // The value is too large for an event. If it is gone by now, a later event says so.
        loop {
            match self.client.get(Key::Flat(&row)).await {
                Ok(got) => {
                    return self.note(row, Change::Put(Mirrored { bytes: got.bytes, version: got.version }));
                }
                Err(error) if error.is_not_found() => return,
                Err(error) => self.fail(error).await,
            }
        }
    }

    /// Records a change, unless a value that was fetched is newer.
    fn note(&mut self, key: String, change: Change) {
        let version_of = |change: &Change| match change {
            Change::Put(Mirrored { version, .. }) | Change::Removed(version) => *version,
        };
        let shown = || self.state.borrow().keys.get(&key).map(|shown| shown.version);
        // The versions of an earlier copy may be those of another cluster.
        let known =
            self.changes.get(&key).map(version_of).or_else(|| shown().filter(|_| !self.is_in_snapshot));
        if known <= Some(version_of(&change)) {
            self.changes.insert(key, change);
        }
    }

    fn publish(&mut self, is_confirmed: bool) {
        let (changes, is_new) = (std::mem::take(&mut self.changes), std::mem::take(&mut self.is_in_snapshot));
        self.state.send_if_modified(|state| {
            let has_changed = is_new || !changes.is_empty();
            if is_new {
                state.keys.clear();
            }
            for (key, change) in changes {
                match change {
                    Change::Put(value) => state.keys.insert(key, value),
                    Change::Removed(_) => state.keys.remove(&key),
                };
            }
            if is_confirmed {
                (state.confirmed, state.failure) = (Some(Instant::now()), None);
            }
            state.generation += u64::from(has_changed);
            has_changed
        });
    }

    async fn fail(&self, error: Error) {
        if self.state.borrow().failure.is_none() {
            tracing::warn!("the mirror is not current: {error}");
        }
        self.state.send_if_modified(|state| {
            state.failure = Some(error);
            state.confirmed.is_none()
        });
        sleep(LONGEST_PAUSE).await;
    }
}
