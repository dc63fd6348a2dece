//! The births of writes, by which a shard refuses a retry whose idempotency record it may have dropped.
//!
//! Any birth is safe if all attempts have the same one. A birth far from the cluster's time is only refused,
//! so the client asks a node for that time, and otherwise goes by its own clock.

use std::{
    collections::HashMap,
    sync::{Mutex, MutexGuard, PoisonError},
    time::{Duration, SystemTime},
};

use http::{HeaderMap, HeaderName, HeaderValue, uri::PathAndQuery};
use quoring_api::error::Outcome;
use tokio::time::{Instant, timeout_at};

use super::{Error, IDEMPOTENCY_KEY, Request, Response};

const BIRTH: HeaderName = HeaderName::from_static("quoring-birth");
const TIME: HeaderName = HeaderName::from_static("quoring-time");

/// How long the client relies on what it has learnt of the cluster's time.
const TIME_MEMORY: Duration = Duration::from_secs(600);

/// The most that this machine's two clocks may drift apart, milliseconds. More shows a suspend or a set
/// clock.
const MAX_DRIFT_MS: u64 = 500;

/// How long a write waits for a node to tell the time.
const TIME_PATIENCE: Duration = Duration::from_secs(1);

/// The most undecided writes whose births are kept. Beyond that, the older half is dropped.
const MAX_UNDECIDED_BIRTHS: usize = 8_192;

#[derive(Debug, Clone, Copy)]
struct Reading {
    cluster_ms: u64,
    wall_ms: u64,
    at: Instant,
}

#[derive(serde::Deserialize)]
struct OpResult {
    outcome: Option<Outcome>,
}

/// The idempotency key and the path of a write.
type WriteName = (HeaderValue, PathAndQuery);

/// What a client knows of the cluster's time, and of the writes that its caller may repeat.
#[derive(Debug, Default)]
pub(super) struct Births {
    reading: Mutex<Option<Reading>>,
    undecided: Mutex<HashMap<WriteName, u64>>,
}

/// A call with an idempotency key. If the call is cancelled, its birth is kept.
pub(super) struct KeyedCall {
    name: WriteName,
    is_repeat: bool,
}

impl Births {
    pub(super) fn begin(&self, request: &Request) -> Option<KeyedCall> {
        let name = name_of(request)?;
        Some(KeyedCall { is_repeat: lock(&self.undecided).contains_key(&name), name })
    }

    /// Drops the birth of a write that is not in doubt, so that a later use of its key is a new write.
    pub(super) fn end(&self, KeyedCall { name, is_repeat }: KeyedCall, result: &Result<Response, Error>) {
        let is_batch = name.1.path() == "/batch";
        let is_settled = match result {
            Ok(response) if is_batch => serde_json::from_slice::<Vec<OpResult>>(&response.body)
                .is_ok_and(|results| results.iter().all(|result| result.outcome != Some(Outcome::Unknown))),
            Ok(_) => true,
            Err(error) if is_batch || error.may_have_been_applied() => false,
            Err(error) => !is_repeat || error.is_precondition_failed() || error.is_not_found(),
        };
        if is_settled {
            lock(&self.undecided).remove(&name);
        }
    }

    /// Returns the first birth of a write that is still undecided, and else keeps this one.
    fn first_birth(&self, name: WriteName, birth_ms: u64) -> u64 {
        let mut undecided = lock(&self.undecided);
        if undecided.len() >= MAX_UNDECIDED_BIRTHS {
            let mut births: Vec<u64> = undecided.values().copied().collect();
            let median = *births.select_nth_unstable(MAX_UNDECIDED_BIRTHS / 2).1;
            undecided.retain(|other, birth| *birth > median || *other == name);
        }
        *undecided.entry(name).or_insert(birth_ms)
    }

    /// Learns from a response, and returns whether it has told the time.
    pub(super) fn note(&self, headers: &HeaderMap) -> bool {
        let told = headers.get(TIME).and_then(|time| time.to_str().ok()?.parse().ok());
        told.map(|cluster_ms| self.set(cluster_ms)).is_some()
    }

    /// Gives a write with an idempotency key its birth, unless it has one. `probe` asks a node for
    /// `/healthz`, and this fails if that node is down.
    pub(super) async fn give_birth<F: Future<Output = Result<Response, Error>>>(
        &self,
        request: &mut Request,
        deadline: Instant,
        probe: impl FnOnce() -> F,
    ) -> Result<(), Error> {
        let key = request.headers.get(IDEMPOTENCY_KEY).filter(|_| !request.headers.contains_key(BIRTH));
        let Some(key) = key else { return Ok(()) };
        let known_ms = birth_in(key).or_else(|| self.now_ms());
        if known_ms.is_none() {
            let now = Instant::now();
            match timeout_at(now + TIME_PATIENCE.min((deadline - now) / 4), Box::pin(probe())).await {
                Ok(Ok(response)) if !self.note(&response.headers) && !response.status.is_server_error() => {
                    self.set(wall_ms());
                }
                Ok(Err(error)) if error.is_not_sent() => return Err(error),
                _ => {}
            }
        }
        let birth_ms = known_ms.or_else(|| self.now_ms()).unwrap_or_else(wall_ms);
        let birth_ms = name_of(request).map_or(birth_ms, |name| self.first_birth(name, birth_ms));
        request
            .headers
            .insert(BIRTH, format!("{birth_ms:013}").try_into().expect("digits are a header value"));
        Ok(())
    }

    fn set(&self, cluster_ms: u64) {
        let reading = Reading { cluster_ms, wall_ms: wall_ms(), at: Instant::now() };
        *lock(&self.reading) = Some(reading);
    }

    fn now_ms(&self) -> Option<u64> {
        let reading = (*lock(&self.reading))?;
        let age_ms = Some(reading.at.elapsed()).filter(|age| *age < TIME_MEMORY)?.as_millis() as u64;
        let is_steady = wall_ms().abs_diff(reading.wall_ms + age_ms) <= MAX_DRIFT_MS;
        is_steady.then(|| reading.cluster_ms.saturating_add(age_ms))
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Returns the name of a write, unless its key is from a slot, which no caller learns.
fn name_of(request: &Request) -> Option<WriteName> {
    let key = request.headers.get(IDEMPOTENCY_KEY).filter(|key| !key.as_bytes().starts_with(b"slot:"))?;
    Some((key.clone(), request.path.clone()))
}

/// Returns the birth that a key ends with, so that a repeat from any process has the same one.
fn birth_in(key: &HeaderValue) -> Option<u64> {
    let (rest, birth) = key.as_bytes().split_last_chunk::<13>()?;
    rest.ends_with(b";birth=").then(|| str::from_utf8(birth).ok()?.parse().ok())?
}

fn wall_ms() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64
}
