//! The retries of a client from the builder: which server is asked next, when, and for how long.
//!
//! Every attempt sends the same request, with the same `Idempotency-Key`. A write without a key is repeated
//! only if it was certainly not applied. Once an attempt may have been applied, the outcome of the call stays
//! unknown: a later refusal may be the result of that attempt.

use std::{sync::Arc, time::Duration};

use http::{Method, uri::PathAndQuery};
use quoring_api::error::Outcome;
use tokio::time::{Instant, sleep_until};

use super::{
    Client, Error, Request, Response, Server,
    error::Remedy,
    gate::Caller,
    leaders::{Destination, Leaders, REFRESH_INTERVAL},
    zone::Rank,
};

/// The pause before a server is asked for the second time. It doubles with each round over the servers.
pub(super) const FIRST_PAUSE: Duration = Duration::from_millis(50);

/// The longest pause that no server has asked for.
pub(super) const LONGEST_PAUSE: Duration = Duration::from_secs(1);

/// No attempt begins later than this after the first. A cluster keeps idempotency records for twice as long.
const RETRY_WINDOW: Duration = Duration::from_secs(300);

impl Client {
    /// Sends a request until it succeeds, or until no retry can succeed in time. `judge` sees the result of
    /// each attempt, and may turn a response into an error.
    pub(super) async fn persist(
        &self,
        mut request: Request,
        is_write: bool,
        mut caller: Caller<'_>,
        attempt_timeout: Duration,
        mut judge: impl FnMut(&Server, Result<Response, Error>) -> Result<Response, Error>,
    ) -> Result<Response, Error> {
        let (servers, timeout, pool) = (self.servers(), self.timeout(), self.pool());
        // The calls behind this one in its session wait for the pool's queue, too.
        let session = self.session.as_ref().map(|session| &session.gate.served);
        session.inspect(|session| session.follow(Some(Arc::clone(&pool.calls.served))));
        // The server is chosen afterwards, so that a call avoids one that has failed during its wait.
        let permit = pool.permit(request.is_renewal(), &mut caller, self.queue_limit()).await;
        session.inspect(|session| session.follow(None));
        let (mut permit, last_start) = (permit.ok_or_else(|| self.queued())?, Instant::now() + RETRY_WINDOW);
        let is_repeatable = !is_write || request.is_idempotent();
        // Nothing is gained by leaving a server if no other one may be asked afterwards.
        let patience = if is_repeatable { attempt_timeout } else { timeout };
        self.follow_zone().await;
        let leader = self.near_server(&request).or_else(|| self.leader_of(&request));
        let mut schedule =
            Schedule::new(leader.unwrap_or_else(|| self.current()), servers.len(), caller.began);
        let (mut outcome, mut reported) = (Outcome::None, None::<Error>);
        loop {
            let (server, start, deadline) =
                (&servers[schedule.index], Instant::now(), caller.began + timeout);
            let limit = patience.min(deadline.saturating_duration_since(start));
            let result = self.next_attempt(&pool, server, &mut request, is_write, start + limit, limit).await;
            let error = match judge(server, result) {
                Ok(response) => {
                    if reported.is_some() {
                        self.set_current(schedule.index);
                    }
                    permit.served();
                    return Ok(response);
                }
                Err(error) => error,
            };
            if is_write && error.outcome() == Outcome::Unknown {
                outcome = Outcome::Unknown;
            }
            let (remedy, now) = (error.remedy(), Instant::now());
            if matches!(remedy, Remedy::AvoidServer | Remedy::RestServer) {
                // A leader's failure says nothing about the server that other requests go to.
                if leader != Some(schedule.index) || schedule.index == self.current() {
                    self.pass_over(server);
                }
                if let Some(leaders) = &self.leaders {
                    leaders.forget(schedule.index);
                }
                self.note_failure_in_zone(schedule.index);
            }
            if remedy == Remedy::None {
                permit.served();
                return Err(error.with_outcome(outcome));
            }
            if outcome == Outcome::Unknown && !is_repeatable {
                return Err(error.with_outcome(outcome));
            }
            // An attempt that the deadline cuts off would turn "not applied" into "unknown". Therefore none
            // begins with less time than the last refusal took.
            let needed = timeout / 20 + if error.status().is_some() { now - start } else { Duration::ZERO };
            let asked = error.retry_after().unwrap_or_default().min(RETRY_WINDOW);
            // What a node has said tells more than the silence of one that is down.
            let weight = |error: &Error| (error.is_too_large(), error.status().is_some());
            let error = reported.take().filter(|earlier| weight(earlier) > weight(&error)).unwrap_or(error);
            let latest = last_start.min(deadline - needed);
            let Some(at) =
                schedule.next(remedy, asked, now, |server| self.rank(server)).filter(|at| *at < latest)
            else {
                return Err(error.with_outcome(outcome));
            };
            if at > now {
                // Calls that pause for one shard must not hold up the calls for the others.
                drop(permit);
                sleep_until(at).await;
                let next =
                    pool.permit(request.is_renewal(), &mut caller, timeout.saturating_sub(needed)).await;
                let Some(next) = next.filter(|_| Instant::now() < last_start) else {
                    return Err(error.with_outcome(outcome));
                };
                permit = next;
            }
            reported = Some(error);
        }
    }

    /// Returns the server that is known to lead a request's shard, and asks those whose answer is due. A
    /// fit server of the client's zone takes precedence over a leader elsewhere.
    fn leader_of(&self, request: &Request) -> Option<usize> {
        let leaders = self.leaders.as_ref().filter(|_| self.servers().len() > 1)?;
        let destination = Destination::of(request)?;
        for server in leaders.take_due().into_iter().filter(|&server| self.is_preferred(server)) {
            tokio::spawn(self.detached().ask_for_arcs(server, Arc::clone(leaders)));
        }
        leaders.find(&destination).filter(|&server| self.is_preferred(server))
    }

    async fn ask_for_arcs(self, server: usize, leaders: Arc<Leaders>) {
        let request = Request::strict(Method::GET, PathAndQuery::from_static("/ring/led"));
        let deadline = Instant::now() + REFRESH_INTERVAL;
        match self
            .attempt(&self.pool(), &self.servers()[server], request, false, deadline, REFRESH_INTERVAL)
            .await
        {
            Ok(response) => leaders.note(server, serde_json::from_slice(&response.body).ok()),
            Err(error) if error.status().is_some() && !error.is_transient() => {
                tracing::warn!("requests do not go straight to leaders: {error}");
                leaders.note_refusal(server);
            }
            Err(_) => leaders.note(server, None),
        }
    }
}

/// The server that a stream or a waiting request tries next, and when.
pub(super) struct Rotation {
    schedule: Schedule,
    not_before: Instant,
}

impl Rotation {
    pub(super) fn new(client: &Client) -> Self {
        let now = Instant::now();
        Self { schedule: Schedule::new(client.current(), client.servers().len(), now), not_before: now }
    }

    pub(super) fn index(&self) -> usize {
        self.schedule.index
    }

    pub(super) fn not_before(&self) -> Instant {
        self.not_before
    }

    /// Forgets the failures so far, and stays with the present server.
    pub(super) fn forget(&mut self) {
        self.schedule = Schedule::new(self.schedule.index, self.schedule.count, Instant::now());
    }

    /// Records that the present server has failed, and returns whether another attempt may succeed.
    pub(super) fn advance(&mut self, client: &Client, error: &Error, remedy: Remedy) -> bool {
        if remedy == Remedy::None {
            return false;
        }
        let asked = error.retry_after().unwrap_or_default().min(RETRY_WINDOW);
        if remedy != Remedy::SlowDown {
            client.note_failure_in_zone(self.schedule.index);
        }
        let next = self.schedule.next(remedy, asked, Instant::now(), |server| client.rank(server));
        let Some(at) = next else { return false };
        self.not_before = at;
        true
    }
}

/// When each server may be asked again during one call.
struct Schedule {
    /// The server of the present attempt.
    index: usize,
    count: usize,
    began: Instant,
    /// `None` for a server that is not asked again. The list is empty until an attempt fails.
    not_before: Vec<Option<Instant>>,
    failures: usize,
}

impl Schedule {
    fn new(index: usize, count: usize, began: Instant) -> Self {
        Self { index, count, began, not_before: Vec::new(), failures: 0 }
    }

    /// Records a failure, for which the server has `asked` for a pause. Moves to the server that may be asked
    /// soonest, and returns that time. `rank` decides among equals.
    fn next(
        &mut self,
        remedy: Remedy,
        asked: Duration,
        now: Instant,
        rank: impl Fn(usize) -> Rank,
    ) -> Option<Instant> {
        self.not_before.resize(self.count, Some(self.began));
        let round = (self.failures / self.count).min(16);
        self.failures += 1;
        // Clients that have failed together must not return together.
        let backoff = LONGEST_PAUSE.min(FIRST_PAUSE * (1 << round)).mul_f64(rand::random_range(0.5..=1.0));
        let until = now + asked + backoff;
        match remedy {
            Remedy::None | Remedy::AvoidServer => self.not_before[self.index] = None,
            Remedy::RestServer => self.not_before[self.index] = Some(until),
            Remedy::SlowDown => self.not_before.iter_mut().flatten().for_each(|at| *at = until.max(*at)),
        }
        let in_turn = (0..self.count).map(|step| (self.index + step) % self.count);
        let open = in_turn.filter_map(|index| Some((index, self.not_before[index]?)));
        let (index, at) = open.min_by_key(|&(index, at)| (at, rank(index)))?;
        self.index = index;
        Some(at.max(now))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_grow_to_a_bound_and_no_server_is_left_out() {
        let mut now = Instant::now();
        let mut schedule = Schedule::new(1, 3, now);
        let (mut asked, mut longest) = (Vec::new(), Duration::ZERO);
        for _ in 0..300 {
            let at = schedule.next(Remedy::RestServer, Duration::ZERO, now, |_| Rank::Other).unwrap();
            assert!(at == now || asked.len() >= 2, "an untried server needs no pause");
            asked.push(schedule.index);
            (longest, now) = (longest.max(at - now), at);
        }
        assert_eq!(asked[..2], [2, 0]);
        assert!((0..3).all(|index| asked[290..].contains(&index)));
        assert!(longest > FIRST_PAUSE && longest <= LONGEST_PAUSE, "{longest:?}");
    }
}
