//! What a shard's state machine tells those who wait for it: that changes were logged, and when a lease may
//! end. These are hints. A waiter reads the state after each, and also after a while without one.

use std::{
    collections::BTreeSet,
    sync::{
        Arc, OnceLock, Weak,
        atomic::{AtomicU64, Ordering::SeqCst},
    },
};

use parking_lot::Mutex;
use quoring_api::{changes::Scope, command::Timestamp};
use quoring_core::shard::{
    changes::{self, SCOPE_CLASSES},
    etcd, leases,
};
use tokio::sync::{Notify, futures::Notified};

/// The signals of one replica.
#[derive(Default)]
pub struct Signals {
    /// One for each class of scopes, once somebody has waited.
    logged: OnceLock<Box<[Notify; SCOPE_CLASSES]>>,
    /// The calls that wait for many shards: each with its classes of scopes, and its index of this shard.
    alarms: Mutex<Vec<(u64, Weak<Alarm>, usize)>>,
    leases: SearchTime,
    pub(crate) keyspaces: SearchTime,
}

/// The time from which a search of the state is due. A new replica begins with one.
#[derive(Default)]
pub(crate) struct SearchTime(AtomicU64);

impl SearchTime {
    /// A search is due this often even if the state machine has given no reason, milliseconds.
    const FALLBACK_MS: u64 = 60_000;

    pub(crate) fn ask_at(&self, at: Timestamp) {
        self.0.fetch_min(at.0, SeqCst);
    }

    pub(crate) fn take(&self, now: Timestamp) -> bool {
        self.0
            .try_update(SeqCst, SeqCst, |at| (at <= now.0).then_some(now.0.saturating_add(Self::FALLBACK_MS)))
            .is_ok()
    }
}

/// Tells one waiter which of its shards may have logged changes.
#[derive(Default)]
pub(super) struct Alarm {
    shards: Mutex<BTreeSet<usize>>,
    wake: Notify,
}

impl Alarm {
    /// Waits until the alarm has rung since the last return, and returns the indexes of those shards.
    pub(super) async fn rung(&self) -> Vec<usize> {
        self.wake.notified().await;
        std::mem::take(&mut *self.shards.lock()).into_iter().collect()
    }
}

/// What the entries have done whose writes cannot be read yet.
#[derive(Default)]
pub(crate) struct Noted {
    pub(super) scopes: u64,
    pub(super) first_lease_end: Option<Timestamp>,
    pub(super) first_keyspace_chore: Option<Timestamp>,
    pub(super) timers: WrittenTimers,
}

/// The writes to the timers of leases and sessions.
#[derive(Clone, Copy, Default)]
pub(super) struct WrittenTimers {
    pub(super) count: u32,
    pub(super) first_end: Option<Timestamp>,
}

fn lower(first: &mut Option<Timestamp>, other: Option<Timestamp>) {
    *first = first.iter().copied().chain(other).min();
}

impl Noted {
    /// Anything may have changed.
    pub(super) const ALL: Self = Self {
        scopes: u64::MAX,
        first_lease_end: Some(Timestamp(0)),
        first_keyspace_chore: Some(Timestamp(0)),
        timers: WrittenTimers { count: 0, first_end: None },
    };

    /// Notes a key that is set, or removed.
    pub(super) fn key(&mut self, key: &[u8], value: Option<&[u8]>) {
        let (keyspace, chore_at) = value.map_or((0, None), |value| etcd::news_of(key, value));
        self.scopes |= keyspace | value.map_or(0, |value| changes::scopes_of(key, value));
        lower(&mut self.first_keyspace_chore, chore_at);
        lower(&mut self.first_lease_end, leases::ends_at(key, value));
        if leases::is_timer(key) {
            self.timers.count += u32::from(value.is_some());
            // A timer that is removed has ended, and may have been the last one.
            let end = value.and_then(|timer| leases::timers::end_of(timer).ok());
            lower(&mut self.timers.first_end, end.or(Some(Timestamp(0))));
        }
    }
}

impl Signals {
    /// Passes on what was noted. Call it once the writes can be read.
    pub(super) fn raise(&self, Noted { scopes, first_lease_end, first_keyspace_chore, .. }: Noted) {
        if let Some(logged) = self.logged.get().filter(|_| scopes != 0) {
            let raised = logged.iter().enumerate().filter(|(class, _)| scopes & 1 << class != 0);
            raised.for_each(|(_, waiters)| waiters.notify_waiters());
        }
        if scopes != 0 {
            for (_, alarm, index) in self.alarms.lock().iter().filter(|(classes, ..)| classes & scopes != 0) {
                if let Some(alarm) = alarm.upgrade() {
                    alarm.shards.lock().insert(*index);
                    alarm.wake.notify_one();
                }
            }
        }
        if let Some(end) = first_lease_end {
            self.search_leases_at(end);
        }
        if let Some(at) = first_keyspace_chore {
            self.keyspaces.ask_at(at);
        }
    }

    /// Returns a future that is ready once a change of the scope may have been logged after this call.
    pub(super) fn logged(&self, scope: &Scope) -> Notified<'_> {
        let logged = self.logged.get_or_init(|| Box::new([const { Notify::const_new() }; SCOPE_CLASSES]));
        logged[changes::scope_class(&scope.table, &scope.prefix)].notified()
    }

    /// Rings an alarm, for as long as it lives, whenever a change of these classes may have been logged.
    pub(super) fn ring_on(&self, classes: u64, alarm: &Arc<Alarm>, index: usize) {
        let mut alarms = self.alarms.lock();
        alarms.retain(|(_, alarm, _)| alarm.strong_count() > 0);
        alarms.push((classes, Arc::downgrade(alarm), index));
    }

    /// Makes a search for ended leases due at this time at the latest.
    pub fn search_leases_at(&self, at: Timestamp) {
        self.leases.ask_at(at);
    }

    /// Returns whether a search for ended leases is due. If so, the caller searches, and sets the next time.
    pub fn take_lease_search(&self, now: Timestamp) -> bool {
        self.leases.take(now)
    }
}
