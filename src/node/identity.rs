//! This node's identity across restarts: its name in the file `id`, its membership in the store.

use std::{collections::BTreeSet, fs, path::Path};

use anyhow::Context;
use quoring_api::{
    format,
    ids::{ClusterId, NodeId, StoreId, WorkerId},
};
use quoring_core::{
    config::WithOptions,
    ring::map::{ClusterMap, IndexedMap},
};
use raft_store::{Store, random};
use rand::RngExt;
use serde::{Deserialize, Serialize};

use crate::{
    cluster::peer::ReportedSeqs,
    runtime::durable::{self, Readers},
};

/// The file with a worker's name, in its directory.
pub(super) const ID_FILE: &str = "id";

/// Number of letters in the name of a new worker.
const ID_LETTERS: usize = 5;

const MEMBER: &str = "member";
const MAP: &str = "map";
const REPORTED_SEQS: &str = "heard";
const ROLLED_BACK: &str = "outgrown";
const PROMISE: &str = "promise";
const ABANDONED_STORES: &str = "given_up";

/// Format version of the records in this file.
const FORMAT: u8 = 5;

/// A node's membership of a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Member {
    /// The node's number.
    pub(super) node: NodeId,
    /// The cluster; a coordinator learns it after its number.
    pub(super) cluster: Option<ClusterId>,
}

/// The promise of a coordinator's store to a founder, for the bootstrap.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Promise {
    /// The founder's store.
    pub(super) founder: StoreId,
    /// The founder's `host:port`, for messages.
    pub(super) addr: String,
    /// The founder's list of coordinators, sorted.
    pub(super) peers: Vec<String>,
}

/// Returns the store's id.
pub(super) fn store_id(store: &Store) -> StoreId {
    StoreId(store.id())
}

/// Returns the worker's name: reads it from the directory, or writes the `wanted` or a new one there. Without
/// a directory it lasts as long as the process.
pub(super) fn worker_id(dir: Option<&Path>, wanted: Option<&WorkerId>) -> anyhow::Result<WorkerId> {
    let new = || wanted.cloned().unwrap_or_else(new_worker_id);
    let Some(dir) = dir else { return Ok(new()) };
    if let Some(known) = stored_worker_id(dir, wanted)? {
        return Ok(known);
    }
    let (id, path) = (new(), dir.join(ID_FILE));
    durable::replace(&path, format!("{id}\n"), Readers::All)
        .with_context(|| format!("write {}", path.display()))?;
    Ok(id)
}

/// Returns the worker's name in a directory, if it has one. Fails if another one is `wanted`.
pub(super) fn stored_worker_id(dir: &Path, wanted: Option<&WorkerId>) -> anyhow::Result<Option<WorkerId>> {
    let path = dir.join(ID_FILE);
    match fs::read_to_string(&path) {
        Ok(text) => {
            let known: WorkerId = text
                .trim()
                .parse()
                .with_context(|| format!("{} does not contain a worker id", path.display()))?;
            anyhow::ensure!(
                wanted.is_none_or(|wanted| *wanted == known),
                "{} has the data of worker {known}, whose id stays the same; start it without --id, or choose \
                 an empty directory",
                dir.display()
            );
            Ok(Some(known))
        }
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error).with_context(|| format!("read {}", path.display())),
    }
}

fn new_worker_id() -> WorkerId {
    let letters: String = (0..ID_LETTERS).map(|_| random::with(|rng| rng.random_range('a'..='z'))).collect();
    letters.parse().expect("five lower-case letters are a worker id")
}

/// Returns this node's membership, if it has joined a cluster.
pub(super) fn member(store: &Store) -> anyhow::Result<Option<Member>> {
    load(store, MEMBER)
}

/// Stores this node's membership; durable on return.
pub(super) fn set_member(store: &Store, member: Member) -> anyhow::Result<()> {
    save(store, MEMBER, &member)
}

/// Returns the last map that this node had.
pub(super) fn map(store: &Store) -> anyhow::Result<Option<IndexedMap>> {
    Ok(load::<WithOptions<ClusterMap>>(store, MAP)?.map(IndexedMap::from))
}

/// Stores the map, so that a restarted worker serves before it has found a coordinator.
pub(super) fn set_map(store: &Store, map: &WithOptions<ClusterMap>) -> anyhow::Result<()> {
    save(store, MAP, map)
}

/// Returns the durable sequence numbers that other members' stores have reported.
pub(super) fn reported_seqs(store: &Store) -> anyhow::Result<Vec<ReportedSeqs>> {
    Ok(load(store, REPORTED_SEQS)?.unwrap_or_default())
}

/// Stores the reported sequence numbers, so that a restart of this node forgets no report older than this
/// call.
pub(super) fn set_reported_seqs(store: &Store, heard: &[ReportedSeqs]) -> anyhow::Result<()> {
    save(store, REPORTED_SEQS, &heard)
}

/// Returns the durable sequence number that this directory had before it was rolled back, if this node has
/// learned of a rollback.
pub(super) fn rolled_back(store: &Store) -> anyhow::Result<Option<u64>> {
    load(store, ROLLED_BACK)
}

/// Records that this directory was rolled back: the data that it has lost does not come back by itself.
pub(super) fn set_rolled_back(store: &Store, durable_seq: u64) -> anyhow::Result<()> {
    save(store, ROLLED_BACK, &durable_seq)
}

/// Returns the founder to which this store has promised itself.
pub(super) fn promise(store: &Store) -> anyhow::Result<Option<Promise>> {
    load(store, PROMISE)
}

/// Promises this store to a founder; durable on return.
pub(super) fn set_promise(store: &Store, promise: &Promise) -> anyhow::Result<()> {
    save(store, PROMISE, promise)
}

/// Returns the stores that recoveries have told this node to refuse. The map has them only later.
pub(super) fn abandoned(store: &Store) -> anyhow::Result<BTreeSet<StoreId>> {
    Ok(load(store, ABANDONED_STORES)?.unwrap_or_default())
}

/// Records the stores to refuse; durable on return.
pub(super) fn set_abandoned(store: &Store, stores: &BTreeSet<StoreId>) -> anyhow::Result<()> {
    save(store, ABANDONED_STORES, stores)
}

fn load<T: for<'de> Deserialize<'de>>(store: &Store, name: &str) -> anyhow::Result<Option<T>> {
    let Some(bytes) = store.meta(name)? else { return Ok(None) };
    format::decode::<FORMAT, _>(&bytes).map(Some).with_context(|| format!("read the store's record `{name}`"))
}

fn save<T: Serialize + ?Sized>(store: &Store, name: &str, value: &T) -> anyhow::Result<()> {
    Ok(store.set_meta(name, &format::encode::<FORMAT>(value))?)
}

#[cfg(test)]
mod tests {
    use raft_store::Options;

    use super::*;
    use crate::fixed_bytes::check;
    use quoring_api::ids::Incarnation;
    use quoring_core::ring::map::sample::{self, CLUSTER, CLUSTER_ID};

    #[test]
    fn records_have_fixed_bytes() {
        let store = Store::open(Options::in_memory()).unwrap();
        let joined = Member { node: NodeId(300), cluster: Some(CLUSTER_ID) };
        let reported =
            ReportedSeqs { store: sample::store(2), last: Incarnation { id: 4, durable_seq: 5 }, before: 3 };
        let (addr, peers) = ("c:1".to_owned(), vec!["c:1".to_owned(), "c:2".to_owned()]);
        let promised = Promise { founder: sample::store(1), addr, peers };
        set_member(&store, joined).unwrap();
        set_map(&store, &WithOptions::bare(sample::map())).unwrap();
        set_reported_seqs(&store, &[reported]).unwrap();
        set_rolled_back(&store, 300).unwrap();
        set_promise(&store, &promised).unwrap();
        set_abandoned(&store, &[sample::store(2)].into()).unwrap();
        for (name, text) in [
            ("member", format!("05 | ac02 | 01 {CLUSTER}")),
            ("map", format!("05 | {}", sample::map_text())),
            ("heard", "05 | 01 | 10 52*16 | 04 05 | 03".to_owned()),
            ("given_up", "05 | 01 10 52*16".to_owned()),
            ("outgrown", "05 | ac02".to_owned()),
            ("promise", "05 | 10 51*16 | 03 'c:1' | 02 03 'c:1' 03 'c:2'".to_owned()),
        ] {
            check(&store.meta(name).unwrap().unwrap(), &text);
        }
        assert_eq!(member(&store).unwrap(), Some(joined));
        assert_eq!(map(&store).unwrap().map(IndexedMap::into_map), Some(sample::map()));
        assert_eq!(reported_seqs(&store).unwrap(), [reported]);
        assert_eq!(rolled_back(&store).unwrap(), Some(300));
        assert_eq!(promise(&store).unwrap(), Some(promised));
    }

    #[test]
    fn the_name_of_a_worker_is_a_line() {
        let dir = tempfile::tempdir().unwrap();
        let id = worker_id(Some(dir.path()), None).unwrap();
        assert_eq!(fs::read_to_string(dir.path().join("id")).unwrap(), format!("{id}\n"));
        assert_eq!(worker_id(Some(dir.path()), Some(&id)).unwrap(), id);
        let other = "another-name".parse().unwrap();
        let error = worker_id(Some(dir.path()), Some(&other)).unwrap_err();
        assert!(error.to_string().contains(&format!("has the data of worker {id}")), "{error}");
        assert_eq!(worker_id(None, Some(&other)).unwrap(), other);
    }
}
