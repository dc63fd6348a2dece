//! One turn of a holder: it takes a lease and the lock, reads the guarded value, and writes the next one.

use std::{
    sync::{
        OnceLock,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use http::Method;
use parking_lot::Mutex;
use quoring_api::{
    bodies::leases::{LockAnswer, NewLease},
    units::format_duration_ms,
};
use quoring_client::{self as client, Request, Response};
use serde::de::DeserializeOwned;
use serde_json::json;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::judge::{Grant, History, LastRead, Update};
use crate::tools::check::{
    appends::Ending,
    requests::{Manner, Sender, TransactionWorkload, status, transaction},
    ruling::{Offer, withheld},
};

/// The name of the row with the guarded value.
pub(super) const GUARDED: &str = "guarded";

/// The TTL of a lease. A lock whose holder cannot release it is blocked for that long.
const LEASE_TTL_MS: u64 = 3_000;

/// What is left of the lease of a holder that begins a pause: the least that the contract allows.
const PAUSED_TTL_MS: u64 = 1_000;

/// The longest pause. Some pauses end about when the lease does, and others after the lock has passed on.
const LONGEST_PAUSE_MS: u64 = 3_500;

/// How long a request waits for the lock, between two renewals.
const LOCK_WAIT: &str = "300ms";

/// What all holders share.
#[derive(Debug)]
pub(super) struct Holders {
    pub sender: Sender,
    pub history: Mutex<History>,
    /// Unset until a node has told whether this caller can lock.
    pub offer: OnceLock<Offer>,
    pub stop: CancellationToken,
    /// The number of acknowledged updates.
    pub updates: AtomicU64,
    /// The number of updates that their fence has stopped.
    pub fenced: AtomicU64,
    last_value: AtomicU64,
}

impl Holders {
    pub(super) fn new(workload: TransactionWorkload) -> Self {
        Self {
            sender: Sender::new(workload),
            history: Mutex::default(),
            offer: OnceLock::new(),
            stop: CancellationToken::new(),
            updates: 0.into(),
            fenced: 0.into(),
            last_value: 0.into(),
        }
    }

    /// Takes one turn, with a lease of its own. Returns `None` if it has ended before its update.
    pub(super) async fn turn(&self) -> Option<()> {
        let path = format!("/leases?ttl={}", format_duration_ms(LEASE_TTL_MS));
        let NewLease { id } = self.parse(&self.ask(Method::POST, &path, &[]).await.ok()?)?;
        let held = Box::pin(self.hold(&id)).await;
        self.revoke(&id).await;
        held
    }

    async fn hold(&self, lease: &str) -> Option<()> {
        let token = self.acquire(lease).await?;
        let read = self.read().await.ok()?.value;
        // Until the first update, nobody pauses, so that a short run has one.
        let choice = if self.updates.load(Relaxed) == 0 { u32::MAX } else { rand::random_range(0..24) };
        match choice {
            0 => {
                self.renew(lease, PAUSED_TTL_MS).await;
                self.pause(Duration::from_millis(rand::random_range(PAUSED_TTL_MS..=LONGEST_PAUSE_MS))).await;
            }
            // The same loss, without the wait for it.
            1..4 => {
                self.revoke(lease).await;
                self.pause(self.sender.workload.interval * rand::random_range(0..4_u32)).await;
            }
            _ => {}
        }
        self.update(lease, token, read).await;
        // Otherwise the end of the lease frees the lock.
        if rand::random_bool(0.5) {
            self.ask(Method::DELETE, &format!("/locks/{}?lease={lease}", self.name()), &[404]).await.ok();
        }
        Some(())
    }

    /// Waits in the queue, at any nodes, until the lock is granted or the lease or the run has ended.
    async fn acquire(&self, lease: &str) -> Option<u64> {
        let clock = &self.sender.workload.clock;
        let (path, called) =
            (format!("/locks/{}?lease={lease}&wait={LOCK_WAIT}", self.name()), clock.moment());
        loop {
            match self.ask(Method::PUT, &path, &[410]).await {
                Ok(response) => {
                    self.offer.get_or_init(|| Ok(()));
                    if let LockAnswer::Granted { token } = self.parse(&response)? {
                        self.history.lock().grants.push(Grant { token, called, returned: clock.moment() });
                        return Some(token);
                    }
                }
                Err(error) if error.is_transient() => self.pause(self.sender.workload.interval).await,
                Err(_) => return None,
            }
            if self.stop.is_cancelled() {
                return None;
            }
            self.renew(lease, LEASE_TTL_MS).await;
        }
    }

    /// Reads the guarded value.
    pub(super) async fn read(&self) -> Result<LastRead, client::Error> {
        let request = self.sender.workload.plain(Method::GET, GUARDED, "");
        let exchange = Box::pin(self.sender.send(request, Manner::Read, &[404])).await;
        let value = match exchange.answer {
            // No update writes the greatest number.
            Ok(response) => String::from_utf8_lossy(&response.body).parse().unwrap_or(u64::MAX),
            Err(error) if status(&error) == 404 => 0,
            Err(error) => return Err(error),
        };
        Ok(LastRead { value, called: exchange.called })
    }

    async fn update(&self, lease: &str, token: u64, read: u64) {
        let written = self.last_value.fetch_add(1, Relaxed) + 1;
        let fence = json!({"lock": self.name(), "lease": lease, "token": token});
        let put = self.sender.workload.write(GUARDED, json!({"op": "put", "value": written.to_string()}));
        let manner = if rand::random_bool(0.5) { Manner::Keyed } else { Manner::Unkeyed };
        let exchange = Box::pin(self.sender.send(transaction(&[fence], &[put]), manner, &[412])).await;
        let (ending, called, returned) = (exchange.ending, exchange.called, exchange.returned);
        self.updates.fetch_add((ending == Ending::Ok).into(), Relaxed);
        self.fenced.fetch_add(exchange.answer.is_err_and(|error| status(&error) == 412).into(), Relaxed);
        self.history.lock().updates.push(Update { token, read, written, ending, called, returned });
    }

    /// Renews a lease. If that fails, the lease ends, as the next request with it shows.
    async fn renew(&self, lease: &str, ttl_ms: u64) {
        let path = format!("/leases/{lease}?ttl={}", format_duration_ms(ttl_ms));
        self.ask(Method::PATCH, &path, &[404]).await.ok();
    }

    /// Ends a lease. If that fails, its TTL does.
    async fn revoke(&self, lease: &str) {
        self.ask(Method::DELETE, &format!("/leases/{lease}"), &[404]).await.ok();
    }

    /// Pauses, but not beyond the end of the run.
    pub(super) async fn pause(&self, duration: Duration) {
        self.stop.run_until_cancelled(sleep(duration)).await;
    }

    /// Returns the name of the lock, which begins with that of the table, so that a token can cover it.
    fn name(&self) -> String {
        format!("{}/{}", self.sender.workload.table, self.sender.workload.prefix)
    }

    async fn ask(&self, method: Method, path: &str, verdicts: &[u16]) -> Result<Response, client::Error> {
        let request = Request::new(method, path.parse().expect("names and lease ids fit into a URL"));
        let answer = Box::pin(self.sender.send(request, Manner::Unkeyed, verdicts)).await.answer;
        let error = answer.as_ref().err().filter(|error| !verdicts.contains(&status(error)));
        if let Some(reason) = error.and_then(withheld) {
            self.offer.get_or_init(|| Err(reason));
        }
        answer
    }

    fn parse<T: DeserializeOwned>(&self, response: &Response) -> Option<T> {
        let parsed = serde_json::from_slice(&response.body);
        if let Err(error) = &parsed {
            self.sender.refusal.get_or_init(|| format!("an answer about a lock is malformed: {error}"));
        }
        parsed.ok()
    }
}
