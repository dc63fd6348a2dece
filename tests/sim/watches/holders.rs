//! Jepsen's test of locks: clients take one lock, read a value, may pause beyond their lease, and write the
//! next value in a transaction that the lock fences. A late copy of a request may follow the release.

use std::time::Duration;

use quoring::{
    cluster::router::{
        Consistency, Router, Target,
        leases::{
            LeaseId, fence,
            locks::{self, Contender, Leaver, Standing},
            polls,
        },
    },
    tools::check::{
        appends::Ending,
        locks::{Grant, Update},
    },
};
use quoring_api::{
    command::{IdempotencyKey, QueryResult},
    error::{Error, Outcome},
};
use rand::{RngExt as _, rngs::StdRng};
use tokio::time::{Instant, timeout};

use super::{
    leases::{self, TTL_MS},
    script::{Caller, failure},
    writers::add_ops,
};
use crate::{
    requests,
    transactions::requests::{applied, transact},
};

const LOCK: &str = "lock";

/// The row with the value that the lock guards.
const GUARDED: &str = "guarded";

/// How long a request waits for the lock before its lease is renewed.
const WAIT: Duration = Duration::from_millis(TTL_MS / 2);

/// Requests after which a client gives up its wait, and its lease.
const WAITS: u32 = 8;

/// More updates than one client makes.
const UPDATES: u64 = 1_000_000;

pub(super) struct Holder {
    number: u64,
    rng: StdRng,
    /// The key of the request that got the lock. It is kept only if every request of the turn was answered,
    /// because any other request may rightly still join the queue.
    repeatable: Option<IdempotencyKey>,
    pub(super) grants: Vec<Grant>,
    pub(super) updates: Vec<Update>,
}

impl Holder {
    pub(super) fn new(seed: u64, number: u64) -> Self {
        let rng = crate::rng(seed, "holder", number);
        Self { number, rng, repeatable: None, grants: Vec::new(), updates: Vec::new() }
    }

    /// Contends until the run ends, about once in `beat_ms`. All clients begin at the same beat, and so meet.
    pub(super) async fn run(&mut self, caller: &Caller, beat_ms: u64) {
        while caller.next_turn(beat_ms - caller.now() % beat_ms).await {
            // A client that meets an error leaves its lease to expire.
            let _ = self.turn(caller).await;
        }
    }

    /// Takes the lock with a new lease, and updates the value once.
    pub(super) async fn turn(&mut self, caller: &Caller) -> Result<(), Error> {
        let is_last = caller.is_ending.get();
        let lease = leases::grant(caller, &mut self.rng).await?;
        let token = self.acquire(caller, &lease, is_last).await?;
        let read = read(caller).await?;
        if self.rng.random_bool(0.25) {
            caller.rest(self.rng.random_range(TTL_MS..2 * TTL_MS)).await;
        }
        self.update(caller, &lease, token, read).await?;
        match self.rng.random_range(0..8) {
            _ if caller.is_ending.get() => return leases::revoke(caller, &lease).await,
            0 => return Ok(()),
            1 | 2 => return leases::revoke(caller, &lease).await,
            3 | 4 => release(caller, Leaver::Token(token)).await?,
            _ => release(caller, Leaver::Lease(lease.clone())).await?,
        }
        match self.repeatable.take() {
            Some(key) => send_late_copy(caller, lease, key).await,
            None => Ok(()),
        }
    }

    async fn acquire(&mut self, caller: &Caller, lease: &LeaseId, is_last: bool) -> Result<u64, Error> {
        let (called, mut are_answered) = (caller.called(), true);
        for _ in 0..WAITS {
            let key = self.rng.random_bool(0.75).then(|| self.rng.random());
            let (contender, key) =
                (contender(lease), key.map(|key| IdempotencyKey { key, fingerprint: key }));
            let sent = key.clone();
            match caller.call(|router, deadline| contend(router, contender, sent, deadline)).await {
                Ok(Standing::Holds(token)) => {
                    self.repeatable = key.filter(|_| are_answered);
                    self.grants.push(Grant { token, called, returned: caller.returned() });
                    return Ok(token);
                }
                Ok(Standing::Waits(_)) => {}
                Err(_) => are_answered = false,
                Ok(Standing::Ended) => break,
                Ok(other) => caller.judge(&Error::Invalid(format!("a contender stands as {other:?}"))),
            }
            if caller.is_ending.get() != is_last || leases::renew(caller, lease).await == Ok(false) {
                break;
            }
        }
        Err(Error::Unavailable("the lock was not granted".into()))
    }

    async fn update(&mut self, caller: &Caller, lease: &LeaseId, token: u64, read: u64) -> Result<(), Error> {
        let (written, called) = (self.number * UPDATES + self.updates.len() as u64 + 1, caller.called());
        let mut writes = requests::command(GUARDED, written.to_string()).writes;
        add_ops(&mut writes, fence(LOCK, lease, token));
        let told = caller.call(|router, deadline| async move {
            Ok(applied(&transact(&router, writes, None, deadline).await?.results)?.is_some())
        });
        let ending = match told.await {
            Ok(true) => Ending::Ok,
            Err(error) if error.outcome() == Outcome::Unknown => Ending::Unknown,
            Ok(false) | Err(_) => Ending::Failed,
        };
        self.updates.push(Update { token, read, written, ending, called, returned: caller.returned() });
        if ending == Ending::Ok {
            Ok(())
        } else {
            Err(Error::Unavailable(format!("the update is {ending:?}")))
        }
    }
}

/// Reads the guarded value, linearizably.
pub(super) async fn read(caller: &Caller) -> Result<u64, Error> {
    let served = caller.call(|router, deadline| async move {
        router.query(Target::Row(GUARDED), requests::cell(GUARDED), Consistency::Linearizable, deadline).await
    });
    match served.await?.result {
        QueryResult::Cell(cell) => Ok(std::str::from_utf8(&cell.bytes).unwrap().parse().unwrap()),
        _ => Ok(0),
    }
}

fn contender(lease: &LeaseId) -> Contender {
    Contender { name: LOCK.into(), lease: lease.clone(), text: String::new(), may_wait: true }
}

/// Polls, or else joins the queue.
async fn ask(
    router: &Router,
    contender: &Contender,
    key: Option<IdempotencyKey>,
    deadline: Instant,
) -> Result<Standing, Error> {
    let key = match key {
        Some(key) => match polls::claim(router, contender, key, deadline).await.map_err(failure)? {
            None => return polls::poll(router, contender, deadline).await,
            of_transaction => of_transaction,
        },
        None => match polls::poll_on_hint(router, contender, deadline).await? {
            Some(standing) => return Ok(standing),
            None => None,
        },
    };
    locks::contend(router, contender, key, deadline).await.map_err(failure)
}

/// Repeats a request after the release. Fails the run if the lease gets a place again.
async fn send_late_copy(caller: &Caller, lease: LeaseId, key: IdempotencyKey) -> Result<(), Error> {
    let checked = caller.call(move |router, deadline| async move {
        ask(&router, &contender(&lease), Some(key), deadline).await?;
        match locks::standing(&router, LOCK, &lease, deadline).await? {
            Standing::Outside | Standing::Ended => Ok(()),
            other => Err(Error::Invalid(format!("a late copy has joined the queue: {other:?}"))),
        }
    });
    checked.await
}

/// Asks for the lock and waits for a while, as a request with `wait` does.
async fn contend(
    router: Router,
    contender: Contender,
    key: Option<IdempotencyKey>,
    deadline: Instant,
) -> Result<Standing, Error> {
    let mut standing = ask(&router, &contender, key, deadline).await?;
    let mut turn = locks::turn(router.clone(), LOCK, &contender.lease);
    while matches!(standing, Standing::Waits(_))
        && let Ok(changed) = timeout(WAIT, turn.changed()).await
    {
        changed?;
        standing = locks::standing(&router, LOCK, &contender.lease, deadline).await?;
    }
    polls::note_answer(&router, &contender, standing);
    Ok(standing)
}

async fn release(caller: &Caller, leaver: Leaver) -> Result<(), Error> {
    let released = caller.call(|router, deadline| async move {
        locks::release(&router, (LOCK, leaver), None, deadline).await.map(drop).map_err(failure)
    });
    released.await
}
