//! Pins: states of shards at one log index, which this node keeps readable while the shards go on.
//!
//! A pin is a RocksDB snapshot. It outlives a split, a received snapshot and the wipe of its replica, but not
//! the process. It holds back the deletion of old data, so it ends unless its reader keeps asking for it.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use bytes::Bytes;
use parking_lot::Mutex;
use quoring_api::ids::{GroupId, KeyRange, PinId};
use quoring_core::shard::Shard;
use raft_store::{Chunk, SnapshotPosition, SnapshotSource, StoreError};
use tokio::time::{Instant, sleep_until, timeout};

use super::view::AppliedView;
use crate::{cluster::consensus::host::Host, runtime::tasks::spawn};

/// Maximum number of pins of one shard on a node. A further one replaces the one that would end first.
pub(super) const MAX_PINS: usize = 16;

/// TTL of a pin after it was last asked for.
const PIN_TTL: Duration = Duration::from_secs(60);

/// TTL of a pin that is never asked for. It is shorter, so that such a pin replaces none that is in use.
const UNUSED_PIN_TTL: Duration = Duration::from_secs(30);

/// Age at which a pin ends, however often it was renewed.
const MAX_PIN_AGE: Duration = Duration::from_secs(48 * 3600);

/// A shard's state at the end of one entry.
#[derive(Clone)]
pub struct Pin {
    pub shard: Shard,
    /// The index of the entry.
    pub index: u64,
    /// The shard's arc then; `None` before its first split.
    pub key_range: Option<KeyRange>,
    pub(crate) source: SnapshotSource,
}

impl Pin {
    /// Returns the state. It includes the keys of the shards that share its space.
    pub(crate) fn applied_view(&self) -> AppliedView {
        AppliedView::over(self.source.view().clone())
    }

    /// Reads the chunk that follows a key, within the host's rate for all snapshots.
    pub async fn read(&self, host: &Host, after: Option<Bytes>) -> Result<Chunk, StoreError> {
        host.throttled(self.source.chunk(SnapshotPosition { seq: 0, after })).await
    }
}

/// The pins of a node, each with its end.
pub struct Pins<P>(Mutex<BTreeMap<(GroupId, PinId), (P, Instant)>>);

impl<P: Clone + Send + 'static> Pins<P> {
    pub(crate) fn new() -> Arc<Self> {
        Arc::new(Self(Mutex::default()))
    }

    /// Returns a pin, and renews its TTL.
    pub fn get(&self, group: GroupId, id: PinId) -> Option<P> {
        let mut pins = self.0.lock();
        let (pin, end) = pins.get_mut(&(group, id))?;
        *end = Instant::now() + PIN_TTL;
        Some(pin.clone())
    }

    /// Renews the TTLs of all shards' pins with this id.
    pub fn renew(&self, id: PinId) {
        for (_, (_, end)) in self.0.lock().iter_mut().filter(|(key, _)| key.1 == id) {
            *end = Instant::now() + PIN_TTL;
        }
    }

    /// Ends all shards' pins with this id.
    pub fn release(&self, id: PinId) {
        self.0.lock().retain(|key, _| key.1 != id);
    }

    /// Returns the number of pins.
    pub fn count(&self) -> usize {
        self.0.lock().len()
    }

    pub(crate) fn clear(&self) {
        self.0.lock().clear();
    }

    /// Adds a pin. If its shard has `most` already, it replaces the one that would end first.
    pub(crate) fn add(self: &Arc<Self>, group: GroupId, id: PinId, pin: P, most: usize) {
        let mut pins = self.0.lock();
        let of_group = pins.range((group, PinId(0))..=(group, PinId(u64::MAX)));
        if of_group.clone().count() >= most
            && let Some((&first, _)) = of_group.min_by_key(|(_, (_, end))| *end)
        {
            pins.remove(&first);
        }
        pins.insert((group, id), (pin, Instant::now() + UNUSED_PIN_TTL));
        let weak = Arc::downgrade(self);
        spawn(async move {
            let expiry = async {
                while let Some(end) = weak.upgrade().and_then(|pins| pins.expire((group, id))) {
                    sleep_until(end).await;
                }
            };
            if timeout(MAX_PIN_AGE, expiry).await.is_err()
                && let Some(pins) = weak.upgrade()
            {
                pins.0.lock().remove(&(group, id));
            }
        });
    }

    /// Ends a pin whose TTL is over. Otherwise returns when it will be.
    fn expire(&self, key: (GroupId, PinId)) -> Option<Instant> {
        let mut pins = self.0.lock();
        let end = Some(pins.get(&key)?.1).filter(|end| *end > Instant::now());
        if end.is_none() {
            pins.remove(&key);
        }
        end
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn pins_are_bounded_in_number_and_time_and_one_in_use_stays() {
        let (pins, group, used) = (Pins::new(), GroupId(1), PinId(0));
        pins.add(group, used, 0, MAX_PINS);
        pins.renew(used);
        (1..100).for_each(|id| pins.add(group, PinId(id), id, MAX_PINS));
        assert_eq!(pins.count(), MAX_PINS);
        for _ in 0..3 {
            sleep_until(Instant::now() + PIN_TTL * 3 / 4).await;
            assert_eq!((pins.get(group, used), pins.count()), (Some(0), 1));
        }
        sleep_until(Instant::now() + PIN_TTL * 2).await;
        assert_eq!(pins.count(), 0);

        pins.add(group, used, 0, MAX_PINS);
        let start = Instant::now();
        while pins.get(group, used).is_some() {
            assert!(start.elapsed() <= MAX_PIN_AGE);
            sleep_until(Instant::now() + PIN_TTL / 2).await;
        }
    }
}
