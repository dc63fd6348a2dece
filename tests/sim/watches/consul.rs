//! Clients of a Consul datacenter. Contenders take a key with a session, wait for it by blocking reads, may
//! pause beyond the session's end, and write a value in a transaction that checks the session.

use std::time::Duration;

use futures_util::future::join;
use quoring::{
    cluster::router::{Router, watch::Waker},
    tools::check::{
        appends::Ending,
        locks::{self, Grant, LastRead, Update},
    },
};
use quoring_api::{
    changes::END_OF_ROW,
    command::Version,
    error::{Error, Outcome},
    lease::LEASE_TABLE,
    names::NameRange,
};
use quoring_core::shard::consul::{
    self, Access, Answer, Change, Content, Entry, Op, Question, Read, SessionSpec, Verb, Write,
};
use rand::{RngExt as _, rngs::StdRng};
use tokio::time::{Instant, timeout};

use super::{script::Caller, verdict};
use crate::{scenario::violation, world::Failure};

const DATACENTER: &str = "dc1";
const LOCK: &str = "job/lock";
const GUARDED: &str = "job/value";
const TTL_MS: u64 = 1_000;

/// How long a read blocks before its session is renewed.
const WAIT: Duration = Duration::from_millis(TTL_MS / 2);
/// Attempts after which a client gives up its wait.
const ATTEMPTS: u32 = 8;
/// More updates than one client makes.
const UPDATES: u64 = 1_000_000;

fn access() -> Access {
    Access::default().with_room(1 << 20)
}

async fn write(caller: &Caller, change: Change) -> Result<Answer, Error> {
    let write = Write::new(DATACENTER, access(), change);
    caller.call(|router, deadline| async move { router.write_consul(write, deadline).await }).await
}

async fn transact<const N: usize>(
    caller: &Caller,
    ops: [(&str, Verb); N],
) -> Result<Option<Vec<Entry>>, Error> {
    let ops = ops.into_iter().map(|(key, verb)| Op::new(key, verb)).collect();
    Ok(if let Answer::Entries(_, entries) = write(caller, Change::Transact(ops)).await? {
        Some(entries)
    } else {
        None
    })
}

/// The index of the prefix with both keys, and its entries.
type Tree = (Version, Vec<Entry>);

/// Reads the tree as a gateway does. It returns `None` if nothing has woken the read within [`WAIT`].
async fn block(router: Router, known_index: Version, deadline: Instant) -> Result<Option<Tree>, Error> {
    let columns = format!("{}{END_OF_ROW}", consul::key_column("job/"));
    let mut waker = Waker::new(router.clone(), LEASE_TABLE, &consul::row(DATACENTER), &columns);
    loop {
        let question = Question::Tree("job/".into());
        let read = Read::new(DATACENTER, access(), question, known_index);
        match router.read_consul(read, deadline).await? {
            Answer::Entries(index, entries) => return Ok(Some((index, entries))),
            Answer::Unchanged => {}
            other => return Err(Error::Invalid(format!("a tree is {other:?}"))),
        }
        let Ok(changed) = timeout(WAIT, waker.changed()).await else { return Ok(None) };
        changed?;
    }
}

fn value((_, entries): &Tree) -> u64 {
    let entry = entries.iter().find(|entry| entry.key == GUARDED);
    entry.map_or(0, |entry| str::from_utf8(&entry.value).unwrap().parse().unwrap())
}

fn wrong(caller: &Caller, what: String) {
    caller.judge(&Error::Invalid(what));
}

pub(super) struct Contender {
    number: u64,
    rng: StdRng,
    /// The last tree that this client has read.
    seen: Tree,
    /// When the last acknowledged renewal of its session was sent, ms.
    renewed_at: u64,
    grants: Vec<Grant>,
    updates: Vec<Update>,
}

impl Contender {
    pub(super) fn new(seed: u64, number: u64) -> Self {
        let (seen, renewed_at, grants, updates) = Default::default();
        Self { number, rng: crate::rng(seed, "contender", number), seen, renewed_at, grants, updates }
    }

    /// Contends until the run ends, about once in `beat_ms`. All clients begin at the same beat, and so meet.
    pub(super) async fn run(&mut self, caller: &Caller, beat_ms: u64) {
        while caller.next_turn(beat_ms - caller.now() % beat_ms).await {
            // A client that meets an error leaves its session to expire.
            let _ = self.turn(caller).await;
        }
    }

    async fn turn(&mut self, caller: &Caller) -> Result<(), Error> {
        let id = format!("{:016x}", self.rng.random::<u64>());
        let mut spec = SessionSpec::default();
        (spec.lock_delay_ns, spec.deletes) = (self.rng.random_range(0..2) * 200_000_000, self.rng.random());
        // A session lives for twice its TTL.
        spec.ttl_ms = caller.ttl_ms(2 * TTL_MS) / 2;
        self.renew(caller, Change::Create(id.clone(), spec.into())).await?;
        let token = self.acquire(caller, &id).await?;
        self.read(caller, 0).await?;
        let read = value(&self.seen);
        if self.rng.random_bool(0.25) {
            caller.rest(self.rng.random_range(TTL_MS..4 * TTL_MS)).await;
        }
        let updated = self.update(caller, &id, token, read).await;
        self.renew(caller, Change::Renew(id.clone())).await.and(updated)?;
        match self.rng.random_range(0..8) {
            0 if !caller.is_ending.get() => Ok(()),
            1..=3 => transact(caller, [(LOCK, Verb::Unlock(Content::default(), id))]).await.map(drop),
            _ => write(caller, Change::Destroy(id)).await.map(drop),
        }
    }

    /// Makes or renews a session, which must not have ended before twice its TTL.
    async fn renew(&mut self, caller: &Caller, change: Change) -> Result<(), Error> {
        let sent_at = caller.now();
        if matches!(write(caller, change).await?, Answer::Sessions(_, found) if found.len() == 1) {
            self.renewed_at = sent_at;
            return Ok(());
        }
        if caller.now() < self.renewed_at + 2 * TTL_MS {
            wrong(caller, format!("a session that was renewed at {} ms has ended", self.renewed_at));
        }
        Err(Error::Unavailable("the session has ended".into()))
    }

    /// Returns the `ModifyIndex` of the lock once the session holds it.
    async fn acquire(&mut self, caller: &Caller, id: &str) -> Result<u64, Error> {
        let called = caller.called();
        for _ in 0..ATTEMPTS {
            if let Ok(Some(entries)) =
                transact(caller, [(LOCK, Verb::Lock(Content::default(), id.into()))]).await
            {
                self.grants.push(Grant {
                    token: entries[0].modify_index,
                    called,
                    returned: caller.returned(),
                });
                return Ok(entries[0].modify_index);
            }
            let _ = self.read(caller, self.seen.0).await;
            self.renew(caller, Change::Renew(id.into())).await?;
        }
        Err(Error::Unavailable("the lock was not granted".into()))
    }

    /// Reads the tree, and judges its index. Returns whether the index is higher than the known one.
    async fn read(&mut self, caller: &Caller, known: Version) -> Result<bool, Error> {
        let Some(tree) = caller.call(move |router, deadline| block(router, known, deadline)).await? else {
            return Ok(false);
        };
        if tree.0 < self.seen.0 || (tree.0 == self.seen.0 && tree != self.seen) {
            wrong(caller, format!("the tree {:?} has become {tree:?}", self.seen));
        }
        self.seen = tree;
        Ok(true)
    }

    async fn update(&mut self, caller: &Caller, id: &str, token: u64, read: u64) -> Result<(), Error> {
        let (written, called) = (self.number * UPDATES + self.updates.len() as u64 + 1, caller.called());
        let set = Verb::Set(Content::new(written.to_string(), 0));
        let ending = match transact(caller, [(LOCK, Verb::CheckSession(id.into())), (GUARDED, set)]).await {
            Ok(Some(_)) => Ending::Ok,
            Err(error) if error.outcome() == Outcome::Unknown => Ending::Unknown,
            Ok(None) | Err(_) => Ending::Failed,
        };
        self.updates.push(Update { token, read, written, ending, called, returned: caller.returned() });
        if ending == Ending::Ok {
            Ok(())
        } else {
            Err(Error::Unavailable(format!("the update is {ending:?}")))
        }
    }
}

/// Lets the lock pass once more and a blocking read wake, waits until no session is left, and judges the
/// history.
pub(super) async fn judge(caller: &Caller, mut contenders: Vec<Contender>) -> Result<String, Failure> {
    let Some(last) = contenders.first_mut() else { return Ok("no sessions".into()) };
    caller.insist("a session's holder updates the value", async || last.turn(caller).await).await?;
    let wake = async || {
        last.read(caller, 0).await?;
        let change = async {
            let due = caller.now() + TTL_MS / 4;
            caller.until(|| caller.now() >= due).await;
            transact(caller, [("job/wake", Verb::Set(Content::new("", due)))]).await
        };
        let known = last.seen.0;
        let (woken, _) = join(last.read(caller, known), change).await;
        woken?.then_some(()).ok_or(Error::Unavailable("it has slept".into()))
    };
    caller.insist("a change wakes a blocking read", wake).await?;
    let have_ended = async || {
        let question = Question::Sessions(NameRange::of_prefix(""));
        let read = Read::new(DATACENTER, access(), question, 0);
        match caller.call(|router, deadline| async move { router.read_consul(read, deadline).await }).await? {
            Answer::Sessions(_, left) if left.is_empty() => Ok(()),
            left => Err(Error::Unavailable(format!("{left:?}"))),
        }
    };
    caller.insist("the sessions end", have_ended).await?;
    let called = caller.called();
    caller.insist("the guarded key is read", async || last.read(caller, 0).await).await?;
    if let Some(held) = last.seen.1.iter().find(|entry| entry.session.is_some()) {
        return Err(violation(format!("{held:?} has outlived its session")));
    }
    let history = locks::History {
        last_read: Some(LastRead { value: value(&last.seen), called }),
        grants: contenders.iter().flat_map(|contender| contender.grants.clone()).collect(),
        updates: contenders.iter().flat_map(|contender| contender.updates.clone()).collect(),
    };
    verdict(&locks::find_anomalies(&history))?;
    Ok(format!("{} grants to sessions", history.grants.len()))
}
