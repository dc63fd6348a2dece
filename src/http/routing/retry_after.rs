//! Estimates `Retry-After` for a 429 or 503 whose end no layer knows, from what has become of similar
//! requests: those of the same route and shard.
//!
//! - A queue that moves has emptied after the time that the last request took to get through it.
//! - An outage that has just begun ends with an election.
//! - A longer outage, or a queue that stands still, has no known end. It is expected to last as long again,
//!   so clients back off exponentially.

use std::{
    collections::HashMap,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    time::Duration,
};

use hyper::Uri;
use parking_lot::Mutex;
use quoring_api::ids::GroupId;
use tokio::time::Instant;

use super::route::{About, Route, RouteMatch};
use crate::{
    cluster::{consensus::FAILOVER_TIMEOUT, router::Consistency},
    http::{
        backend::Backend,
        error::{Kind, Problem},
        input::{names::percent_decode, params::Params},
        limits::{MAX_ESTIMATED_WAIT, MIN_RETRY_AFTER_SECONDS},
    },
};

/// How long after its estimated end an episode is taken to be over, if no request has failed since.
const EPISODE_GRACE: Duration = Duration::from_secs(10);

/// The episodes of each route.
pub(super) struct WaitEstimator(Vec<(&'static Route, Episodes)>);

impl WaitEstimator {
    pub(super) fn new(routes: &'static [Route]) -> Self {
        Self(routes.iter().map(|route| (route, Episodes::default())).collect())
    }

    /// Notes the result of a request, and gives its problem a wait if it needs one and has none.
    pub(super) fn observe(
        &self,
        backend: &Backend,
        (route_match, uri): (RouteMatch, &Uri),
        began: Instant,
        problem: Option<&mut Problem>,
    ) {
        let RouteMatch::Operation(route, _) = route_match else { return };
        let (route, episodes) = &self.0[route];
        let event = match problem.as_ref().map(|problem| (problem.kind, problem.retry_after)) {
            None if episodes.exist.load(Relaxed) => Event::Served,
            Some((Kind::Busy, None)) => Event::Rejected,
            Some((Kind::Unavailable | Kind::Unknown, None)) => Event::Failed,
            _ => return,
        };
        let (now, (timeout_ms, _)) = (Instant::now(), backend.settings());
        // More than the timeout is the client's own time, for its upload.
        let took = (now - began).min(Duration::from_millis(timeout_ms));
        let wait = episodes.record(Scope::of(backend, route, uri), event, took, now);
        if let Some(problem) = problem {
            problem.retry_after = Some(wait);
        }
    }
}

/// The requests of a route that fare alike.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct Scope {
    /// The shard of the row in the path, if there is one.
    shard: Option<GroupId>,
    /// Stale reads succeed without a leader.
    is_stale: bool,
}

impl Scope {
    fn of(backend: &Backend, route: &Route, uri: &Uri) -> Self {
        let consistency = Params::parse(uri.query()).and_then(|params| params.consistency());
        Self { shard: shard_in_path(backend, route, uri), is_stale: consistency == Ok(Consistency::Stale) }
    }
}

/// Returns the shard of the row that a path names, if it names one.
pub(super) fn shard_in_path(backend: &Backend, route: &Route, uri: &Uri) -> Option<GroupId> {
    let mut names = route.names(route.template).zip(route.names(uri.path()));
    // A key of Consul's is a column of its datacenter's row.
    let (_, row) =
        names.find(|(label, _)| matches!(*label, "{row}" | "{key}") && route.about != About::ConsulKey)?;
    Some(backend.locate(&percent_decode(row)?).ok()?.group)
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Event {
    Served,
    /// 429
    Rejected,
    /// 503 or 504
    Failed,
}

/// The episodes of one route, at most one for each scope.
#[derive(Default)]
struct Episodes {
    /// Whether there are any: if not, a served request takes no lock.
    exist: AtomicBool,
    by_scope: Mutex<HashMap<Scope, Episode>>,
}

/// A time in which requests are rejected or fail.
struct Episode {
    /// Since when none has been served.
    stalled_since: Option<Instant>,
    /// The time that the last served one took.
    queue_time: Duration,
    forget_at: Instant,
}

impl Episodes {
    /// Records a request that ends `now`, and returns how long its client should wait.
    fn record(&self, scope: Scope, event: Event, took: Duration, now: Instant) -> Duration {
        let (began, mut by_scope) = (now - took, self.by_scope.lock());
        by_scope.retain(|_, episode| began < episode.forget_at);
        let mut wait = Duration::ZERO;
        if event != Event::Served {
            let new = Episode { stalled_since: None, queue_time: Duration::ZERO, forget_at: now };
            let episode = by_scope.entry(scope).or_insert(new);
            let least = if event == Event::Failed { FAILOVER_TIMEOUT } else { episode.queue_time };
            wait = (now - *episode.stalled_since.get_or_insert(began)).max(least).min(MAX_ESTIMATED_WAIT);
            episode.forget_at = now + wait + EPISODE_GRACE;
        } else if took.as_secs() < MIN_RETRY_AFTER_SECONDS {
            by_scope.remove(&scope);
        } else if let Some(episode) = by_scope.get_mut(&scope) {
            (episode.stalled_since, episode.queue_time) = (None, took);
        }
        self.exist.store(!by_scope.is_empty(), Relaxed);
        wait
    }
}

#[cfg(test)]
mod tests {
    use super::{Event::*, *};

    /// Plays requests: shard, result, and in seconds the beginning, the end and the expected wait.
    #[track_caller]
    fn play(requests: &[(u64, Event, u64, u64, u64)]) -> Episodes {
        let (episodes, start) = (Episodes::default(), Instant::now());
        for &(shard, event, began, ended, wait) in requests {
            let scope = Scope { shard: Some(GroupId(shard)), is_stale: false };
            let [began, ended, wait] = [began, ended, wait].map(Duration::from_secs);
            assert_eq!(episodes.record(scope, event, ended - began, start + ended), wait, "at {ended:?}");
        }
        episodes
    }

    #[test]
    fn an_outage_lasts_for_an_election_or_as_long_again() {
        play(&[
            (1, Failed, 0, 0, 2),
            (1, Failed, 2, 7, 7),
            (2, Failed, 8, 8, 2),
            (2, Served, 9, 9, 0),
            (1, Failed, 14, 19, 19),
            (1, Rejected, 38, 38, 30),
            (1, Served, 39, 39, 0),
            (1, Failed, 40, 40, 2),
        ]);
    }

    #[test]
    fn a_queue_takes_as_long_as_the_last_request_in_it() {
        play(&[
            (1, Rejected, 1, 1, 0),
            (1, Served, 0, 4, 0),
            (1, Rejected, 4, 4, 4),
            (1, Served, 7, 10, 0),
            (1, Rejected, 10, 10, 3),
            (1, Rejected, 18, 18, 8),
        ]);
    }

    #[test]
    fn an_episode_without_further_failures_is_forgotten() {
        let episodes = play(&[(1, Failed, 0, 5, 5), (1, Failed, 20, 20, 2), (2, Served, 32, 32, 0)]);
        assert!(!episodes.exist.into_inner());
    }
}
