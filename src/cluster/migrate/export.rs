//! Finds the newest copy of every shard in the old directories, and writes it to a backup.
//!
//! **Why no acknowledged write is lost.** Such a write is committed, so the log of a majority has it. For
//! each shard, this takes the replica whose log ends highest, as Raft's votes do, and demands that a majority
//! of that replica's latest voters is here. The replica could thus be elected, and so it has every committed
//! entry (Raft's leader completeness). A voter whose replica was wiped, or whose directory was rolled back,
//! has forgotten what it acknowledged, and does not count.
//!
//! **Why no refused write appears.** All of that log is applied, as the elected replica would commit it. A
//! client was told that an entry has no effect only after another one had replaced it, and a log with that
//! other one ends higher.
//!
//! **Splits.** A shard begins where the one before it ends. If no directory has a state of it, the crash has
//! lost its fork, and it has no entry of its own: a fork is durable before its log begins. The replica that
//! made the fork then has the parent's state from before the split, and a log that reaches the split's
//! commit. So has every such replica whose log ends higher, and the highest one makes the fork again.

use std::{
    collections::BTreeMap,
    fs, io,
    ops::ControlFlow,
    path::{Path, PathBuf},
};

use bytes::Bytes;
use quoring_api::ids::{ClusterId, GroupId, KeyRange, Position};
use quoring_core::{
    auth::Auth,
    config::Settings,
    quorum::has_quorum,
    shard::{
        self, Shard, keys,
        view::{Fatal, Overlay, View},
    },
};
use raft_store::{Unapplied, VoterStores, types::LogId};

use super::{
    error::Error,
    formats::{self, Map, Member},
    replay,
    stores::{OldDirectory, OldStore},
};
use crate::{
    cluster::replica::AppliedView,
    runtime::{
        backup::{Head, Location, Sink, Writer},
        clock::Clock,
    },
};

/// The size of the keys and values that go to the backup at once, bytes.
const EXPORT_BATCH_BYTES: usize = 1 << 20;

/// The progress is reported after each this many bytes of a shard.
const EXPORT_REPORT_BYTES: u64 = 64 << 20;

/// The directory for the copies of the stores, inside that of the backup. It is deleted, so it has a name
/// that no directory of a user has.
const COPIES: &str = ".quoring-migrate-scratch";

/// A key after all keys of a shard.
const AFTER_ALL_KEYS: [u8; 1] = [u8::MAX];

/// The request to write old directories to a backup.
pub struct Export<'a> {
    /// The directories of the cluster's nodes. Only those of workers are needed.
    pub dirs: &'a [OldDirectory],
    /// The absolute path of a directory without a complete backup.
    pub to: &'a Path,
    /// Whether to take the newest copy of a shard even if most of its replicas are missing.
    pub accept_loss: bool,
    /// Shows one line about the progress.
    pub report: &'a dyn Fn(&str),
}

/// What an export has found out about the old cluster.
#[derive(Debug)]
pub struct Exported(Map);

impl Exported {
    /// Returns the settings of the old cluster, with those of `others` that it did not have.
    pub fn settings(&self, others: &Settings) -> Settings {
        self.0.settings.over(others)
    }
}

impl Export<'_> {
    /// Writes the backup. It blocks its thread while it reads.
    pub async fn run(&self) -> Result<Exported, Error> {
        let sink = Sink::create(&Location::Path(self.to.to_owned())).await?;
        let copies = self.to.join(COPIES);
        remove(&copies)?;
        let exported = self.write(sink, &copies).await;
        remove(&copies).and(exported)
    }

    async fn write(&self, sink: Sink, copies: &Path) -> Result<Exported, Error> {
        let stores = self.open(copies)?;
        let map = newest_map(&stores)?;
        let (name, partitioner) = (map.settings.name.clone(), map.settings.partitioner);
        let (id, at) = ("migration".to_owned(), Clock::system().wall());
        let head = Head { id, at, cluster: map.cluster, name, partitioner, auth: Auth::default() };
        let replicas = replicas(&stores, &map).await?;
        let writer = Writer::under(head.partitioner.into(), sink, head, None, None)?;
        let mut ring = Ring { export: self, stores: &stores, map: &map, replicas: &replicas, writer };
        if let Err(error) = ring.write().await {
            ring.writer.abort().await;
            return Err(error);
        }
        Ok(Exported(map))
    }

    fn open(&self, copies: &Path) -> Result<Vec<OldStore>, Error> {
        let mut stores = Vec::new();
        for (number, dir) in self.dirs.iter().enumerate() {
            (self.report)(&format!(
                "opening {} ({} of {})",
                dir.path().display(),
                number + 1,
                self.dirs.len()
            ));
            let store = dir.open_copy(&copies.join(number.to_string()))?;
            match store.record::<u64>(formats::ROLLED_BACK)? {
                Some(_) => (self.report)("it was restored from an older copy, and is left out"),
                None => stores.push(store),
            }
        }
        Ok(stores)
    }
}

fn remove(dir: &Path) -> Result<(), Error> {
    match fs::remove_dir_all(dir) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(Error::unwritable(dir)(error)),
        _ => Ok(()),
    }
}

/// Returns the newest map of the one cluster that all stores belong to.
fn newest_map(stores: &[OldStore]) -> Result<Map, Error> {
    let (mut first, mut maps) = (None::<(ClusterId, &PathBuf)>, Vec::new());
    for store in stores {
        if let Some((_, Some(cluster))) = store.record::<Member>(formats::MEMBER)? {
            let (expected, other) = *first.get_or_insert((cluster, &store.dir));
            if cluster != expected {
                return Err(Error::TwoClusters(other.clone(), store.dir.clone()));
            }
        }
        maps.extend(store.record::<Map>(formats::MAP)?);
    }
    maps.into_iter().max_by_key(|map| map.epoch).ok_or(Error::NoWorker)
}

/// A replica of a shard that has its state.
struct Replica<'s> {
    store: &'s OldStore,
    shard: Shard,
    /// The shard's arc as of the state. The log may split it, which leaves its start as it is.
    key_range: KeyRange,
    last: LogId,
}

/// Returns the arc of a shard that the cluster began with, before any split. Every map with shards has these.
fn first_key_range(map: &Map, group: GroupId) -> Option<KeyRange> {
    let firsts = map.shards.iter().filter(|(_, shard)| shard.parent.is_none());
    let mut from = firsts.skip_while(|(_, shard)| shard.group != group).map(|(start, _)| *start);
    Some(KeyRange { start: from.next()?, end: from.next().unwrap_or(Position(0)) })
}

/// Returns the replicas of all shards, the one whose log ends highest first.
async fn replicas<'s>(stores: &'s [OldStore], map: &Map) -> Result<Vec<Replica<'s>>, Error> {
    let mut replicas = Vec::new();
    for old @ OldStore { dir, store } in stores {
        let has_state = |group: &u64| *group != GroupId::COORDINATOR.0 && !store.needs_snapshot(*group);
        for group in store.groups().into_iter().filter(has_state) {
            let shard = Shard { group: GroupId(group), partitioner: map.settings.partitioner };
            let last = Unapplied::of(store, group).await.map_err(Error::unreadable(dir))?.last();
            let Some(last) = last else { continue };
            let view = AppliedView::of(&store.reader(group)).map_err(Error::unreadable(dir))?;
            let counters = replay::old_counters(&view, shard).map_err(Error::unreadable(dir))?;
            let key_range = counters.and_then(|old| old.key_range).or(first_key_range(map, shard.group));
            let unknown = || Error::unreadable(dir)(format!("no map has its shard {group}"));
            replicas.push(Replica { store: old, shard, key_range: key_range.ok_or_else(unknown)?, last });
        }
    }
    replicas.sort_by_key(|replica| std::cmp::Reverse(replica.last));
    Ok(replicas)
}

/// The walk around the ring.
struct Ring<'a> {
    export: &'a Export<'a>,
    stores: &'a [OldStore],
    map: &'a Map,
    replicas: &'a [Replica<'a>],
    writer: Writer,
}

impl Ring<'_> {
    async fn write(&mut self) -> Result<(), Error> {
        let mut start = Position(0);
        loop {
            start = self.write_shard_at(start).await?;
            if start == Position(0) {
                return Ok(self.writer.finish().await.map(drop)?);
            }
        }
    }

    /// Writes the shard that begins at `start`, and returns its end.
    async fn write_shard_at(&mut self, start: Position) -> Result<Position, Error> {
        let own = self.replicas.iter().find(|replica| replica.key_range.start == start);
        let parents = self.replicas.iter().filter(|replica| replica.key_range.contains(start));
        for replica in own.into_iter().chain(parents) {
            let OldStore { dir, store } = replica.store;
            let view =
                AppliedView::of(&store.reader(replica.shard.group.0)).map_err(Error::unreadable(dir))?;
            let mut state = Overlay::new(&view);
            let mut shards = replay_log(replica, &mut state).await.map_err(Error::unreadable(dir))?;
            let Some((group, voters)) = shards.remove(&start) else { continue };
            self.check_majority(group, &voters)?;
            let key_range = shard::key_range(&state, Shard { group, ..replica.shard });
            let key_range = key_range.map_err(Error::unreadable(dir))?.unwrap_or(replica.key_range);
            // Only without a majority can a log lack the split of a shard that is here.
            let starts = self.replicas.iter().map(|other| other.key_range.start);
            let end = starts.filter(|other| *other > start && key_range.contains(*other)).min();
            let key_range = KeyRange { start, end: end.unwrap_or(key_range.end) };
            self.write_keys(&state, group, key_range, dir).await?;
            return Ok(key_range.end);
        }
        self.write_unborn(start).await
    }

    /// Writes a shard of a new cluster that has never had an entry, or the ring of one that has no shards.
    async fn write_unborn(&mut self, start: Position) -> Result<Position, Error> {
        let key_range = match self.map.shards.get(&start) {
            Some(shard) if !shard.initialized && shard.parent.is_none() => {
                let workers = shard.replicas.iter().filter_map(|node| self.map.workers.get(node));
                self.check_majority(shard.group, &vec![workers.map(|worker| worker.store.0).collect()])?;
                first_key_range(self.map, shard.group)
            }
            _ => (self.map.shards.is_empty() && self.replicas.is_empty()).then_some(KeyRange::FULL),
        };
        let key_range = key_range.ok_or(Error::NoCopy(start))?;
        self.writer.begin_shard(key_range).await?;
        Ok(key_range.end)
    }

    fn check_majority(&self, group: GroupId, voters: &VoterStores) -> Result<(), Error> {
        let logs: Vec<_> = self.replicas.iter().filter(|replica| replica.shard.group == group).collect();
        let has_log = |id| logs.is_empty() || logs.iter().any(|replica| replica.store.store.id() == id);
        let remembers = |OldStore { store, .. }: &OldStore| match store.groups().contains(&group.0) {
            // A replica with a vote and without a log may have been wiped, and added again.
            true => !store.needs_snapshot(group.0) && (store.vote(group.0).is_none() || has_log(store.id())),
            // A wipe leaves the vote. A voter without one has yet to make the fork, and acknowledged nothing.
            false => store.vote(group.0).is_none(),
        };
        if has_quorum(voters, |id| self.stores.iter().any(|old| old.store.id() == *id && remembers(old))) {
            return Ok(());
        }
        if !self.export.accept_loss {
            return Err(Error::NoMajority(group));
        }
        (self.export.report)(&format!("warning: shard {group} lacks a majority, and may have lost writes"));
        Ok(())
    }

    async fn write_keys(
        &mut self,
        state: &impl View,
        group: GroupId,
        key_range: KeyRange,
        dir: &Path,
    ) -> Result<(), Error> {
        let report = |more: &str| {
            let percent = (u128::from(key_range.start.0) * 100) >> u64::BITS;
            (self.export.report)(&format!("reading shard {group}, at {percent}% of the ring{more}"));
        };
        report("");
        self.writer.begin_shard(key_range).await?;
        let (mut from, mut bytes) = (Some(keys::meta(group)), 0);
        while let Some(key) = from {
            let mut pairs = Vec::new();
            from = read_batch(state, group, key_range, &key, &mut pairs).map_err(Error::unreadable(dir))?;
            let before = bytes;
            bytes += pairs.iter().map(|(key, value)| (key.len() + value.len()) as u64).sum::<u64>();
            if bytes / EXPORT_REPORT_BYTES > before / EXPORT_REPORT_BYTES {
                report(&format!(": {} MiB", bytes >> 20));
            }
            self.writer.write(pairs).await?;
        }
        Ok(())
    }
}

/// Applies the rest of a replica's log. Returns its shard and those that it forks, by the starts of their
/// arcs, each with its voters.
async fn replay_log(
    replica: &Replica<'_>,
    state: &mut Overlay<'_, AppliedView>,
) -> Result<BTreeMap<Position, (GroupId, VoterStores)>, Fatal> {
    let fatal = |error: io::Error| Fatal(error.to_string());
    let mut log = Unapplied::of(&replica.store.store, replica.shard.group.0).await.map_err(fatal)?;
    let mut shards = BTreeMap::new();
    replay::convert(state, replica.shard)?;
    while let Some(entry) = log.next_command().await.map_err(fatal)? {
        for split in replay::apply(state, replica.shard, entry)? {
            shards.insert(split.at, (split.child, log.voters().clone()));
        }
    }
    shards.insert(replica.key_range.start, (replica.shard.group, log.voters().clone()));
    Ok(shards)
}

/// Reads the next keys of a shard, up to one of another shard in its space. Returns the key to go on from.
fn read_batch(
    state: &impl View,
    group: GroupId,
    key_range: KeyRange,
    from: &[u8],
    pairs: &mut Vec<(Bytes, Bytes)>,
) -> Result<Option<Vec<u8>>, Fatal> {
    let (mut next, mut bytes) = (None, 0);
    state.scan(from, &AFTER_ALL_KEYS, &mut |key, value| {
        next = match keys::ownership(key, group, key_range) {
            (false, after) => after,
            (true, _) if bytes >= EXPORT_BATCH_BYTES => Some(key.to_vec()),
            (true, _) => {
                bytes += key.len() + value.len();
                pairs.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
                return ControlFlow::Continue(());
            }
        };
        ControlFlow::Break(())
    })?;
    Ok(next)
}
