//! Which servers are in the zone that a client prefers, and which of those are fit for requests.
//!
//! The servers of a zone share their links, so a failure at one of them makes all unfit until they pass a
//! check. A call would otherwise wait for each server of a zone that is cut off.

use std::{
    sync::{
        Arc, Mutex, MutexGuard, OnceLock, PoisonError,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use tokio::{
    sync::Notify,
    time::{Instant, timeout_at},
};

/// How long the client waits for each answer of a check.
pub(super) const CHECK_TIMEOUT: Duration = Duration::from_secs(2);

/// The pause after a check that has succeeded.
const RECHECK_INTERVAL: Duration = Duration::from_secs(60);

/// A server that has failed is checked after this time. It doubles, as each return to a failing server delays
/// calls.
const FIRST_REST: Duration = Duration::from_secs(1);

/// The most that the rest grows to.
const LONGEST_REST: Duration = Duration::from_secs(8);

/// How long the first calls wait for a fit server. A mirror would otherwise fetch its snapshot from another
/// zone.
const FIRST_WAIT: Duration = Duration::from_millis(500);

/// The order in which a call tries the servers that it may ask equally soon.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Rank {
    /// The server is in the zone, was ready at its last check, and no server of the zone has failed since.
    Fit,
    Other,
    Failed,
}

#[derive(Debug)]
pub(super) struct Zone {
    pub(super) name: String,
    /// What the checks have found, in the order of the servers.
    known: Mutex<Vec<Known>>,
    checked: Notify,
    waits_until: OnceLock<Instant>,
    has_warned: AtomicBool,
}

#[derive(Debug, Clone)]
struct Known {
    rank: Rank,
    is_in_zone: bool,
    /// Whether the cluster lists this address. Any other may be a load balancer, whose next request goes
    /// elsewhere.
    is_listed: bool,
    /// Whether the server has named its zone in its last check.
    answers: bool,
    is_checked: bool,
    check_at: Option<Instant>,
    rest: Duration,
}

impl Known {
    fn fail(&mut self) {
        self.rank = Rank::Failed;
        self.check_at = Some(Instant::now() + self.rest);
        self.rest = LONGEST_REST.min(2 * self.rest);
    }

    fn pass(&mut self) {
        if self.rank != Rank::Failed {
            self.rest = FIRST_REST;
        }
        self.rank = if self.is_in_zone { Rank::Fit } else { Rank::Other };
        self.check_at = Some(Instant::now() + RECHECK_INTERVAL);
    }
}

impl Zone {
    /// Returns `None` for an empty name, which stands for no zone.
    pub(super) fn new(name: &str, servers: usize) -> Option<Arc<Self>> {
        let known = Known {
            rank: Rank::Other,
            is_in_zone: false,
            is_listed: false,
            answers: false,
            is_checked: false,
            check_at: None,
            rest: FIRST_REST,
        };
        (!name.is_empty()).then(|| {
            Arc::new(Self {
                name: name.to_owned(),
                known: Mutex::new(vec![known; servers]),
                checked: Notify::new(),
                waits_until: OnceLock::new(),
                has_warned: AtomicBool::new(false),
            })
        })
    }

    fn known(&self) -> MutexGuard<'_, Vec<Known>> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn rank(&self, server: usize) -> Rank {
        self.known()[server].rank
    }

    /// Returns this server if it is fit, or else the next one that is. Listed servers take precedence.
    pub(super) fn fit_from(&self, first: usize) -> Option<usize> {
        let known = self.known();
        let fit = (first..known.len()).chain(0..first).filter(|&server| known[server].rank == Rank::Fit);
        fit.min_by_key(|&server| !known[server].is_listed)
    }

    /// Returns a server of the zone that answers, while none is fit. Stale reads need no other zone.
    pub(super) fn for_stale_read(&self) -> Option<usize> {
        let near = self.known().iter().position(|known| known.is_in_zone && known.answers);
        near.filter(|&server| self.fit_from(server).is_none())
    }

    /// Returns whether a stream from this server is to move into the zone.
    pub(super) fn calls_back(&self, server: usize) -> bool {
        let Some(best) = self.fit_from(server) else { return false };
        let known = self.known();
        !known[server].is_in_zone || (!known[server].is_listed && known[best].is_listed)
    }

    /// Returns the servers that the caller is to check now.
    pub(super) fn take_due(&self) -> Vec<usize> {
        let now = Instant::now();
        let mut due = Vec::new();
        for (server, known) in self.known().iter_mut().enumerate() {
            if known.check_at.is_none_or(|at| at <= now) {
                known.check_at = Some(now + 2 * CHECK_TIMEOUT);
                due.push(server);
            }
        }
        due
    }

    /// Records whether a server calls the zone its own, and whether it lists its address.
    pub(super) fn note_membership(&self, server: usize, is_in_zone: bool, is_listed: bool) {
        let known = &mut self.known()[server];
        known.is_in_zone = is_in_zone;
        known.is_listed = is_listed;
        known.answers = true;
    }

    pub(super) fn note_silence(&self, server: usize) {
        self.known()[server].answers = false;
    }

    /// Records the end of a check.
    pub(super) fn note_check(&self, server: usize, has_passed: bool) {
        let known = &mut self.known()[server];
        if has_passed {
            known.pass();
        } else {
            known.fail();
        }
        known.is_checked = true;
        self.checked.notify_waiters();
    }

    /// Records that a request has failed at a server. If that server was fit, it rests, and the checks of the
    /// other fit ones become due.
    pub(super) fn note_failure(&self, server: usize) {
        let mut known = self.known();
        if known[server].rank == Rank::Fit {
            known[server].fail();
            for other in known.iter_mut().filter(|other| other.rank == Rank::Fit) {
                other.rank = Rank::Failed;
                other.check_at = None;
            }
        }
    }

    /// Returns `true` once, so that a client warns once of an unknown zone.
    pub(super) fn take_warning(&self) -> bool {
        !self.has_warned.swap(true, Relaxed)
    }

    /// Lets the first calls wait for a fit server, each for `limit` at most.
    pub(super) async fn wait_at_first(&self, limit: Duration) {
        let now = Instant::now();
        let until = *self.waits_until.get_or_init(|| now + FIRST_WAIT);
        if now < until {
            // Boxed, so that the futures of all calls stay small.
            let _ = Box::pin(timeout_at(until.min(now + limit), self.until_decided())).await;
        }
    }

    /// Waits until a server is fit, or all are checked.
    async fn until_decided(&self) {
        loop {
            let checked = self.checked.notified();
            if self.fit_from(0).is_some() || self.known().iter().all(|known| known.is_checked) {
                return;
            }
            checked.await;
        }
    }
}
