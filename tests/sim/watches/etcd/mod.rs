//! The clients of two etcd keyspaces, which use the same keys. They keep a journal that is judged at the end.

mod clients;
mod journal;
mod judge;
mod retention;
mod streams;

use futures_util::future::{OptionFuture, join, join_all, join3};
use quoring_api::error::Error;
use quoring_core::shard::etcd::{Question, Revision};
use rand::{RngExt as _, rngs::StdRng};

pub(crate) use self::journal::Cases;
use self::{
    journal::{Request, Tenant},
    streams::Reader,
};
use super::script::Script;
use crate::{
    rng,
    scenario::violation,
    world::{Failure, World},
};

/// The case of a keyspace whose revision a recovery has raised.
pub(crate) const RAISED: &str = "raised keyspaces";

/// The cases without which a run has shown little.
pub(crate) const USUAL_CASES: [&str; 18] = [
    "exports",
    "acknowledged writes",
    "conflicts",
    "further pages",
    "reads of the past",
    "fetched values",
    "compactions",
    "automatic compactions",
    "compacted reads",
    "swept values",
    "renewals",
    "revoked leases",
    "expired leases",
    "notices with events",
    "notices of progress",
    "paused readers",
    "resumed watches",
    "compacted watches",
];

#[derive(Clone, Copy)]
enum Role {
    Writer,
    Lister,
    Holder,
    Compactor,
    Exporter,
}

/// The clients of a keyspace beside its readers, each with the longest pause between its turns, ms.
const CLIENTS: [(Role, u64); 7] = [
    (Role::Writer, 100),
    (Role::Writer, 100),
    (Role::Lister, 300),
    (Role::Holder, 600),
    (Role::Holder, 600),
    (Role::Compactor, 2_500),
    (Role::Exporter, 1_000),
];

pub(crate) struct Keyspaces(Script<Cases>);

impl Keyspaces {
    /// Creates the clients, in a cluster in which no others use their keyspaces.
    pub(crate) fn new(seed: u64) -> Self {
        Self::start(seed, None)
    }

    /// Adds a keyspace that compacts by itself. A recovery would compact that keyspace early, so the run must
    /// have none. `off_ms` is the largest difference between the times of two leaders.
    pub(crate) fn with_retention(seed: u64, off_ms: u64) -> Self {
        Self::start(seed, Some(off_ms))
    }

    fn start(seed: u64, off_ms: Option<u64>) -> Self {
        Self(Script::new(rng(seed, "keyspaces", 0), async move |caller| {
            let tenants = ["blue", "green"].map(|name| Tenant { caller, name, journal: Default::default() });
            let aging = off_ms.map(|off_ms| retention::play(caller, off_ms, rng(seed, "retention", 0)));
            let playing = join_all(tenants.iter().map(|tenant| play(tenant, seed)));
            let (played, aged) = join(playing, OptionFuture::from(aging)).await;
            let mut all = Cases::new();
            for cases in played.into_iter().chain(aged) {
                cases?.into_iter().for_each(|(case, count)| *all.entry(case).or_default() += count);
            }
            Ok(all)
        }))
    }

    /// Runs every client for this ms. While they are paused, none begins a turn.
    pub(crate) fn step(&mut self, world: &World, is_paused: bool) -> Result<(), Failure> {
        self.0.caller.is_paused.set(is_paused);
        self.0.step(world)
    }

    /// Once the cluster is whole: waits for the verdict. Only a recovery may have lost history.
    pub(crate) fn finish(self, world: &mut World, was_recovered: bool) -> Result<Cases, Failure> {
        let cases = self.0.finish(world)?;
        if cases.contains_key(RAISED) && !was_recovered {
            return Err(violation("a keyspace has lost its history without a recovery"));
        }
        Ok(cases)
    }
}

async fn work(tenant: &Tenant<'_>, (role, pause_ms): (Role, u64), mut rng: StdRng) {
    while tenant.caller.next_turn(rng.random_range(1..pause_ms)).await {
        // The journal has the error.
        let _ = match role {
            Role::Writer => tenant.write(&mut rng).await,
            Role::Lister => tenant.list(&mut rng).await,
            Role::Exporter => tenant.export(&mut rng).await,
            Role::Holder => tenant.hold(&mut rng).await,
            Role::Compactor => tenant.compact(rng.random_range(0..10)).await,
        };
    }
}

async fn play(tenant: &Tenant<'_>, seed: u64) -> Result<Cases, Failure> {
    let Tenant { caller, name, journal } = tenant;
    let (first, entries, _) = loop {
        let is_whole = caller.is_ending.get();
        let read = caller.insist("a keyspace is read", async || tenant.read_all().await).await;
        if read.is_ok() || is_whole {
            break read?;
        }
    };
    journal.borrow_mut().copied = first;
    journal.borrow_mut().maybe_compacted = first;

    let source = |number| rng(seed, &format!("{name} from {first}"), number);
    let mut readers = Vec::from_iter((1..=3).map(|number| Reader::new(tenant, source(number))));
    let (seen, ..) = join3(
        async {
            caller.until(|| caller.is_ending.get()).await;
            tenant.floor()
        },
        join_all(readers.iter_mut().map(|reader| reader.run())),
        join_all(CLIENTS.into_iter().zip(4..).map(|(client, number)| work(tenant, client, source(number)))),
    )
    .await;

    let is_raised = settle(tenant, &mut readers, seen, &mut source(0)).await?;
    if is_raised {
        return Ok([(RAISED, 1)].into());
    }
    judge::judge(&journal.borrow(), first, entries).map_err(|why| violation(format!("in {name}, {why}")))
}

/// Lets the leases end, the watches catch up and the sweep finish. Returns whether the history was lost. The
/// keyspace must then be beyond the revision that the clients have `seen`, and must end all their watches.
async fn settle(
    tenant: &Tenant<'_>,
    readers: &mut [Reader<'_>],
    seen: Revision,
    rng: &mut StdRng,
) -> Result<bool, Failure> {
    let Tenant { caller, name, journal } = tenant;
    caller.insist("a keyspace is written", async || tenant.write(rng).await).await?;
    let is_at_rest = async || {
        let status = tenant.status().await?;
        let is_busy = status.leases > 0 || status.is_sweeping;
        if is_busy { Err(Error::Unavailable(format!("{status:?}"))) } else { Ok(status) }
    };
    let compacted = caller.insist("leases and sweeps end", &is_at_rest).await?.compacted;
    let is_raised = compacted > journal.borrow().maybe_compacted;
    if is_raised {
        let mut journal = journal.borrow_mut();
        (journal.copied, journal.maybe_compacted, journal.deliveries) = (compacted, compacted, Vec::new());
    }
    for reader in readers {
        caller.insist("the watches of a keyspace catch up", async || reader.sync().await).await?;
    }
    if is_raised && (compacted <= seen + 1 || journal.borrow().deliveries.iter().any(|it| it.after <= seen)) {
        return Err(violation(format!(
            "{name} was raised from {seen} to {compacted}, but a watch can go on"
        )));
    }

    caller.insist("a keyspace is compacted", async || tenant.compact(0).await).await?;
    let last = caller.insist("the last sweep ends", &is_at_rest).await?.revision;
    let replaced = journal.borrow().events.iter().rev().find_map(|event| {
        event.previous.as_ref().filter(|_| event.entry.record.place.0 < last).map(|old| old.record.place)
    });
    if let Some(place) = replaced.filter(|_| !is_raised)
        && tenant.ask(Request::Read(Question::Values(vec![place]))).await.is_ok()
    {
        return Err(violation(format!("the sweep of {name} has left the value at {place:?}")));
    }
    let (_, left, _) = caller.insist("a keyspace is read", async || tenant.read_all().await).await?;
    match left.iter().find(|entry| entry.record.lease != 0) {
        Some(entry) => Err(violation(format!("in {name}, {entry:?} has outlived its lease"))),
        None => Ok(is_raised),
    }
}
