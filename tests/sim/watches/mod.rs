//! Watches, leases, locks and Consul's sessions, beside the other clients of a run.
//!
//! No run here has a cause for `reset`: it is shorter than the life of a position, logs little, and has no
//! recovery.

pub(crate) mod bookmark;
mod consul;
pub(crate) mod etcd;
mod holders;
mod leases;
mod script;
mod watchers;
mod writers;

use std::fmt::Display;

use futures_util::future::{join_all, join4};
use quoring::{
    cluster::router::watch::Rows,
    tools::check::{
        appends::Ending,
        locks::{self, LastRead},
        watches::{self, Cell, Data, Item, Start},
    },
};
use quoring_api::error::Error;
use rand::{RngExt as _, seq::IndexedRandom as _};

pub(crate) use self::writers::TABLE;
use self::{
    consul::Contender,
    holders::Holder,
    script::{Caller, Script},
    watchers::Watcher,
    writers::{LEASED, ROWS, Writer},
};
use super::{
    rng,
    scenario::violation,
    world::{Failure, World},
};

/// The clients of one kind.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Crowd {
    pub(crate) clients: u64,
    /// The mean interval of each one's turns, ms.
    pub(crate) beat_ms: u64,
}

impl Crowd {
    pub(crate) const NONE: Self = Self { clients: 0, beat_ms: 1 };
}

/// How much the clients do.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Load {
    pub(crate) writers: Crowd,
    pub(crate) watchers: Crowd,
    /// The holders of a lock. As many contend for a key of Consul.
    pub(crate) holders: Crowd,
}

impl Load {
    pub(crate) const NONE: Self = Self { writers: Crowd::NONE, watchers: Crowd::NONE, holders: Crowd::NONE };
    pub(crate) const LIGHT: Self = Self {
        writers: Crowd { clients: 1, beat_ms: 700 },
        watchers: Crowd { clients: 2, beat_ms: 2_000 },
        holders: Crowd { clients: 2, beat_ms: 7_000 },
    };
    /// Almost every split, merge and fault finds some watchers behind, and others waiting.
    pub(crate) const HEAVY: Self = Self {
        writers: Crowd { clients: 3, beat_ms: 30 },
        watchers: Crowd { clients: 6, beat_ms: 150 },
        holders: Crowd { clients: 3, beat_ms: 200 },
    };
}

pub(crate) struct Watches(Script<String>);

impl Watches {
    /// Creates the clients, in a cluster in which nobody has written to their table.
    pub(crate) fn new(seed: u64, load: Load) -> Self {
        Self(Script::new(rng(seed, "watches", 0), async move |caller| play(caller, seed, load).await))
    }

    /// Runs every client for this ms. While they are paused, none begins a turn.
    pub(crate) fn step(&mut self, world: &World, is_paused: bool) -> Result<(), Failure> {
        self.0.caller.is_paused.set(is_paused);
        self.0.step(world)
    }

    /// Once the cluster is whole: lets the further steps lead to the verdict.
    pub(crate) fn wind_down(&self) {
        self.0.caller.is_ending.set(true);
    }

    /// Once the cluster is whole: waits for the verdict. Returns a summary.
    pub(crate) fn finish(self, world: &mut World) -> Result<String, Failure> {
        self.0.finish(world)
    }
}

/// Returns a watcher. Any three in a row select the table, a prefix and a row, and any two begin differently.
fn watcher(seed: u64, number: u64) -> Watcher {
    let kind = number + rng(seed, "kinds of watchers", 0).random_range(0..6);
    let mut rng = rng(seed, "watcher", number);
    let rows = match kind % 3 {
        0 => Rows::Prefix(String::new()),
        1 => Rows::Prefix("a/".into()),
        _ => Rows::One((*ROWS.choose(&mut rng).unwrap()).into()),
    };
    Watcher::new(rng, TABLE, rows, if kind.is_multiple_of(2) { Start::Snapshot } else { Start::Now })
}

async fn play(caller: &Caller, seed: u64, load: Load) -> Result<String, Failure> {
    let mut writers: Vec<_> = (1..=load.writers.clients).map(|number| Writer::new(seed, number)).collect();
    let mut watchers: Vec<_> = (1..=load.watchers.clients).map(|number| watcher(seed, number)).collect();
    let mut holders: Vec<_> = (1..=load.holders.clients).map(|number| Holder::new(seed, number)).collect();
    let mut contenders: Vec<_> =
        (1..=load.holders.clients).map(|number| Contender::new(seed, number)).collect();
    // So few futures are all polled each time, and need no waker.
    join4(
        join_all(contenders.iter_mut().map(|contender| contender.run(caller, load.holders.beat_ms))),
        join_all(writers.iter_mut().map(|writer| writer.run(caller, load.writers.beat_ms))),
        join_all(watchers.iter_mut().map(|watcher| watcher.run(caller, load.watchers.beat_ms))),
        join_all(holders.iter_mut().map(|holder| holder.run(caller, load.holders.beat_ms))),
    )
    .await;
    if writers.is_empty() && holders.is_empty() {
        return Ok("no watches".into());
    }
    if let Some(writer) = writers.first_mut() {
        caller.insist("a watched write is answered", async || writer.turn(caller).await).await?;
    }
    caller.insist("leases leave nothing behind", async || leases::end_all(caller).await).await?;
    let of_locks = judge_locks(caller, holders).await?;
    let of_sessions = consul::judge(caller, contenders).await?;
    Ok(format!("{}, {of_locks}, {of_sessions}", judge_watches(caller, writers, watchers).await?))
}

/// Lets the lock pass once more, and judges its history.
async fn judge_locks(caller: &Caller, mut holders: Vec<Holder>) -> Result<String, Failure> {
    let Some(holder) = holders.first_mut() else { return Ok("no locks".into()) };
    caller.insist("a holder updates the value", async || holder.turn(caller).await).await?;
    let called = caller.called();
    let value = caller.insist("the guarded value is read", async || holders::read(caller).await).await?;
    let history = locks::History {
        grants: holders.iter().flat_map(|holder| holder.grants.clone()).collect(),
        updates: holders.iter().flat_map(|holder| holder.updates.clone()).collect(),
        last_read: Some(LastRead { value, called }),
    };
    verdict(&locks::find_anomalies(&history))?;
    let failed = history.updates.iter().filter(|update| update.ending == Ending::Failed).count();
    Ok(format!("{} grants, {failed} failed updates", history.grants.len()))
}

/// Lets every watcher resume after the last write, and judges what they saw.
///
/// The judge cannot know when a cell has expired or its lease has ended, so it misses a last event of that
/// kind. The watchers therefore also resume until their cells equal the data.
async fn judge_watches(
    caller: &Caller,
    writers: Vec<Writer>,
    mut watchers: Vec<Watcher>,
) -> Result<String, Failure> {
    let writes = writers.into_iter().flat_map(|writer| writer.writes).collect();
    let mut history = watches::History { writes, ..watches::History::default() };
    let judged = caller.insist("the watchers agree with the data", async || {
        let data = read_data(caller).await?;
        let stored = data.cells.iter().map(|it| ((it.row.clone(), it.column.clone()), it.version)).collect();
        let synced = join_all(watchers.iter_mut().map(|watcher| watcher.sync(caller))).await;
        history.data = Some(data);
        history.watchers = watchers.iter().map(|watcher| watcher.seen.clone()).collect();
        let judged = verdict(&watches::find_anomalies(&history));
        if judged.is_ok() {
            synced.into_iter().collect::<Result<(), _>>()?;
            watchers.iter().try_for_each(|watcher| watcher.agrees_with(&stored))?;
        }
        Ok(judged)
    });
    judged.await??;
    let items = history.watchers.iter().flat_map(|watcher| &watcher.items);
    let events = items.filter(|(_, item)| matches!(item, Item::Change(_))).count();
    Ok(format!("{} watched writes, {events} events", history.writes.len()))
}

/// Reads the watched cells, once all leases have ended.
async fn read_data(caller: &Caller) -> Result<Data, Error> {
    let (called, mut cells) = (caller.called(), Vec::new());
    for row in leases::rows(caller, TABLE).await? {
        for (column, cell) in row.columns {
            if cell.bytes.starts_with(LEASED.as_bytes()) {
                return Err(Error::Unavailable(format!("{}/{column} has outlived its lease", row.row)));
            }
            cells.push(Cell { row: row.row.clone(), column, version: cell.version });
        }
    }
    Ok(Data { cells, called, returned: caller.returned() })
}

fn verdict(anomalies: &[impl Display]) -> Result<(), Failure> {
    let lines: Vec<_> = anomalies.iter().map(ToString::to_string).collect();
    if lines.is_empty() { Ok(()) } else { Err(violation(lines.join("\n"))) }
}
