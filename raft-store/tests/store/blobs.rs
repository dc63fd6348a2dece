//! Large values in blob files: they are written about once, have a size, give their space back, and show
//! damage.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use bytes::Bytes;
use openraft::storage::RaftStateMachine;
use raft_store::types::Replies;
use raft_store::{
    Fatal, Gate, Machine, Options, ScrubCursor, SnapshotData, SnapshotPosition, StateMachine, Store,
    StoreError, Txn, View,
};
use rand::{Rng as _, RngExt as _, SeedableRng as _, rngs::StdRng};
use tempfile::TempDir;

use crate::common::{Do, apply, cells, command, entry, small, source, transfer, try_open};

const VALUE_BYTES: u64 = 32 << 10;

/// The large value, which cannot be compressed.
static VALUE: LazyLock<Bytes> = LazyLock::new(|| {
    let mut value = vec![0; VALUE_BYTES as usize];
    rand::rng().fill_bytes(&mut value);
    value.into()
});

/// A machine that puts [`VALUE`] in place of an empty value. Large commands take long to encode.
struct Large;

impl Machine for Large {
    fn apply(&mut self, txn: &mut Txn<'_>, command: &Bytes, _: bool) -> Result<Replies, Fatal> {
        for step in postcard::from_bytes::<Vec<Do>>(command).unwrap() {
            match step {
                Do::Put(key, value) if value.is_empty() => txn.put(key, VALUE.clone()),
                Do::Put(key, value) => txn.put(key, value),
                Do::Delete(key) => txn.delete(key),
                other => panic!("{other:?}"),
            }
        }
        Ok(Replies::default())
    }

    fn reload(&mut self, _: &View) -> Result<(), Fatal> {
        Ok(())
    }
}

struct Group {
    store: Store,
    machine: StateMachine<Large>,
    index: u64,
}

impl Group {
    fn with(options: Options) -> Self {
        let store = try_open(small(options)).unwrap();
        let index = store.applied_index(1).unwrap_or(0);
        Self { machine: store.machine(1, Large).unwrap(), store, index }
    }

    /// Returns a group with large values under the first `keys` keys.
    async fn filled(options: Options, keys: u32) -> Self {
        let mut group = Self::with(options);
        group.store.use_blob_files().unwrap();
        group.put(0..keys).await;
        group
    }

    /// Works as [`Group::filled`], on a disk that is full from then on.
    async fn on_full_disk(dir: &Path, keys: u32) -> Self {
        let gate = Gate::default();
        let group = Self::filled(Options { gate: Some(gate.clone()), ..Options::at(dir) }, keys).await;
        gate.set_disk_full(true);
        group.store.measure_disk_space().unwrap();
        group
    }

    /// Reclaims until nothing is left.
    fn reclaim(&self) {
        assert!((0..10).any(|_| !self.store.reclaim().unwrap()), "reclaiming does not end");
    }

    async fn apply(&mut self, changes: impl Iterator<Item = Do>) {
        self.index += 1;
        let entry = entry(1, self.index, command(&changes.collect::<Vec<_>>()));
        apply(&mut self.machine, vec![entry]).await.unwrap();
        self.store.flush().unwrap();
    }

    async fn put(&mut self, keys: impl Iterator<Item = u32>) {
        self.apply(keys.map(|n| Do::Put(key(n), Vec::new()))).await;
    }

    /// Returns the size of a range, in values.
    fn size(&self, from: u32, to: u32) -> u64 {
        self.store.reader(1).sizes_bytes(&[(key(from), key(to))]).unwrap()[0] / VALUE_BYTES
    }

    /// Returns the size of all files, in values.
    fn files(&self) -> u64 {
        self.store.stats().data_file_bytes / VALUE_BYTES
    }

    fn collect(&self) {
        (0..6).for_each(|_| _ = self.store.collect_garbage().unwrap());
    }
}

fn key(n: u32) -> Vec<u8> {
    n.to_be_bytes().to_vec()
}

/// Returns the blob files with their sizes, oldest first.
fn blob_files(dir: &Path) -> BTreeMap<PathBuf, u64> {
    let paths = fs::read_dir(dir.join("data")).unwrap().map(|file| file.unwrap().path());
    let blobs = paths.filter(|path| path.extension().is_some_and(|end| end == "blob"));
    blobs.filter_map(|path| Some((path.clone(), fs::metadata(path).ok()?.len()))).collect()
}

fn name(path: &Path) -> Option<String> {
    Some(path.file_name()?.to_str()?.to_owned())
}

#[tokio::test]
async fn blob_files_begin_on_request_and_go_on_after_a_restart() {
    let dir = TempDir::new().unwrap();
    let mut group = Group::with(Options::at(dir.path()));
    group.put(0..2).await;
    assert!(blob_files(dir.path()).is_empty());
    group.store.use_blob_files().unwrap();
    group.put(2..4).await;
    drop(group);
    let mut group = Group::with(Options::at(dir.path()));
    group.put(4..6).await;
    assert_eq!(blob_files(dir.path()).len(), 2);
    assert_eq!((group.size(0, 6), group.files(), cells(&group.store.reader(1)).len()), (6, 6, 6));
}

#[tokio::test]
async fn ranges_have_the_size_of_their_large_values_wherever_those_came_from() {
    let dirs = [(); 2].map(|()| TempDir::new().unwrap());
    let mut group = Group::filled(Options::at(dirs[0].path()), 200).await;
    group.apply((200..2_200).map(|n| Do::Put(key(n), vec![1]))).await;
    let check = |group: &Group| {
        let sizes = [group.size(0, 50), group.size(50, 200), group.size(200, 2_200)];
        assert!(sizes.iter().zip([50, 150, 0]).all(|(size, is)| size.abs_diff(is) <= 6), "{sizes:?}");
    };
    check(&group);

    // A snapshot arrives as tables, and a compaction then moves its values to blob files.
    let mut other = Group::filled(Options::at(dirs[1].path()), 0).await;
    let snapshot = source(&mut group.machine).await;
    let staged = transfer(&snapshot, &other.store, 1).await.finish().await.unwrap();
    other.machine.install_snapshot(snapshot.meta(), SnapshotData::Staged(staged)).await.unwrap();
    other.index = group.index;
    check(&other);
    other.apply([Do::Delete(key(0))].into_iter()).await;
    while other.store.reclaim().unwrap() {}
    assert!(!blob_files(dirs[1].path()).is_empty());
    check(&other);

    group.store.flush().unwrap();
    drop((snapshot, group));
    check(&Group::with(Options::at(dirs[0].path())));
}

#[tokio::test]
async fn values_that_are_overwritten_at_random_are_written_about_once_in_bounded_space() {
    const KEYS: u32 = 600;
    let dir = TempDir::new().unwrap();
    let mut group = Group::filled(Options::at(dir.path()), 0).await;
    let (mut written, mut rng) = (BTreeMap::new(), StdRng::seed_from_u64(1));
    let (rounds, each) = (250, 12);
    for _ in 0..rounds {
        group.put((0..each).map(|_| rng.random_range(0..KEYS))).await;
        written.extend(blob_files(dir.path()));
        group.store.collect_garbage().unwrap();
    }
    let (put, written) = (rounds * each, written.values().sum::<u64>() / VALUE_BYTES);
    assert!(written <= put * 3 / 2, "{written} values for {put} puts");
    // RocksDB does not know yet what the tables of level 0 have overwritten. They are at most 12 once its
    // compaction has caught up, which may take a while on a busy machine.
    let deadline = Instant::now() + Duration::from_secs(60);
    group.collect();
    while group.files() > 2 * (u64::from(KEYS) + 12 * each) {
        assert!(Instant::now() < deadline, "{}", group.files());
        std::thread::yield_now();
        group.collect();
    }
    assert!(cells(&group.store.reader(1)).values().all(|value| *value == *VALUE));
}

#[tokio::test]
async fn deleted_values_give_their_space_back_once_half_is_dead_or_the_disk_is_full() {
    let (dir, gate) = (TempDir::new().unwrap(), Gate::default());
    let mut group = Group::filled(Options { gate: Some(gate.clone()), ..Options::at(dir.path()) }, 400).await;
    group.apply((0..120).map(|n| Do::Delete(key(n)))).await;
    group.collect();
    assert!(group.files() >= 400);
    assert!(group.size(0, 400).abs_diff(280) <= 6, "what is known to be dead has no size");
    group.apply((120..300).map(|n| Do::Delete(key(n)))).await;
    group.collect();
    assert_eq!(group.files(), 100);

    group.apply((300..340).map(|n| Do::Delete(key(n)))).await;
    gate.set_disk_full(true);
    group.store.measure_disk_space().unwrap();
    while group.store.reclaim().unwrap() {}
    assert_eq!((group.files(), cells(&group.store.reader(1)).len()), (60, 60));
}

#[tokio::test]
async fn a_dropped_group_gives_its_space_back_also_after_a_restart() {
    for restarts in [false, true] {
        let dir = TempDir::new().unwrap();
        let mut group = Group::filled(Options::at(dir.path()), 100).await;
        let mut kept = group.store.machine(2, Large).unwrap();
        let put = command(&[Do::Put(key(0), Vec::new())]);
        apply(&mut kept, vec![entry(1, 1, put)]).await.unwrap();
        group.put(100..200).await;
        let Group { mut store, machine, .. } = group;
        drop((machine, kept));
        store.drop_group(1).unwrap();
        if restarts {
            store.shutdown().unwrap();
            drop(store);
            store = try_open(small(Options::at(dir.path()))).unwrap();
        }
        (0..6).for_each(|_| _ = store.collect_garbage().unwrap());
        assert_eq!(store.stats().data_file_bytes / VALUE_BYTES, 1, "restarts: {restarts}");
        assert_eq!(cells(&store.reader(2)).len(), 1);
    }
}

/// Returns a store with three blob files, of which `harm` has changed the second, and the path of that file.
async fn damaged(dir: &Path, harm: impl FnOnce(&Path)) -> (Store, PathBuf) {
    let mut group = Group::filled(Options::at(dir), 20).await;
    group.put(20..40).await;
    group.put(40..60).await;
    drop(group);
    let path = blob_files(dir).into_keys().nth(1).unwrap();
    harm(&path);
    (try_open(small(Options::at(dir))).unwrap(), path)
}

/// Flips a bit in the eleventh value of a file.
fn flip(path: &Path) {
    let mut bytes = fs::read(path).unwrap();
    bytes[21 * VALUE_BYTES as usize / 2] ^= 1;
    fs::write(path, bytes).unwrap();
}

#[tokio::test]
async fn every_kind_of_read_names_a_damaged_blob_file() {
    let reads: [fn(&Store) -> Option<StoreError>; 3] = [
        |store| store.reader(1).get(&key(30)).err(),
        |store| store.reader(1).view().unwrap().scan(&[], None).find_map(Result::err),
        |store| store.scrub(&mut ScrubCursor::default(), u64::MAX).err(),
    ];
    let harms: [fn(&Path); 3] =
        [flip, |path| fs::write(path, "short").unwrap(), |path| fs::remove_file(path).unwrap()];
    for (read, harm) in reads.into_iter().flat_map(|read| harms.map(|harm| (read, harm))) {
        let dir = TempDir::new().unwrap();
        let (store, path) = damaged(dir.path(), harm).await;
        assert!(matches!(read(&store), Some(StoreError::StateCorrupted(_))));
        let found = store.corruption().borrow().clone().unwrap();
        assert_eq!(found.file, name(&path), "{found}");
        assert!(store.reader(1).get(&key(50)).unwrap().is_some());
    }
}

#[tokio::test]
async fn a_missing_blob_file_is_found_without_a_read() {
    let dir = TempDir::new().unwrap();
    let (store, path) = damaged(dir.path(), |path| fs::remove_file(path).unwrap()).await;
    assert!(!store.collect_garbage().unwrap());
    assert_eq!(store.corruption().borrow().clone().unwrap().file, name(&path));
}

#[tokio::test]
async fn a_scan_reads_no_value_beyond_the_last_that_is_wanted() {
    let dir = TempDir::new().unwrap();
    let (store, _) = damaged(dir.path(), flip).await;
    let view = store.reader(1).view().unwrap();
    assert!(view.scan(&[], None).take(30).all(|cell| cell.is_ok()));
    assert!(!store.is_corrupted());
}

#[tokio::test]
async fn a_cached_read_answers_rightly_or_not_at_all() {
    let dir = TempDir::new().unwrap();
    let mut group = Group::filled(Options::at(dir.path()), 2).await;
    group.apply((2..2_000).map(|n| Do::Put(key(n), key(n)))).await;
    let view = group.store.reader(1).view().unwrap();
    // The first key brings the block of the second into the cache, but not its blob.
    for n in [0, 1, 1_000] {
        assert_eq!(view.get_cached(&key(n)).unwrap(), None);
        let value = view.get(&key(n)).unwrap().unwrap();
        assert_eq!(view.get_cached(&key(n)).unwrap(), Some(Some(value)));
    }
    assert_eq!(view.get_cached(&key(2_000)).unwrap(), Some(None));
}

#[tokio::test]
async fn a_read_past_the_caches_finds_a_damaged_value_that_the_cache_hides() {
    let dir = TempDir::new().unwrap();
    let mut group = Group::filled(Options::at(dir.path()), 20).await;
    let snapshot = source(&mut group.machine).await;
    snapshot.chunk_on_disk(SnapshotPosition::default()).await.unwrap();
    cells(&group.store.reader(1));
    let path = blob_files(dir.path()).into_keys().next().unwrap();
    flip(&path);
    snapshot.chunk(SnapshotPosition::default()).await.unwrap();
    let read = snapshot.chunk_on_disk(SnapshotPosition::default()).await;
    assert!(matches!(read, Err(StoreError::StateCorrupted(found)) if found.file == name(&path)));
}

#[tokio::test]
async fn a_full_disk_frees_values_that_were_overwritten_once() {
    let dir = TempDir::new().unwrap();
    let mut group = Group::on_full_disk(dir.path(), 100).await;
    group.put(0..100).await;
    assert!(group.files() >= 200);
    group.reclaim();
    assert!(group.files() < 110, "{}", group.files());
    assert_eq!(cells(&group.store.reader(1)).len(), 100);
}

#[tokio::test]
async fn a_full_disk_frees_values_that_small_ones_have_replaced() {
    let dir = TempDir::new().unwrap();
    let mut group = Group::on_full_disk(dir.path(), 100).await;
    group.reclaim();
    group.apply((0..100).map(|n| Do::Put(key(n), vec![1]))).await;
    group.reclaim();
    assert_eq!((group.files(), cells(&group.store.reader(1)).len()), (0, 100));
}

#[tokio::test]
async fn a_full_disk_frees_deleted_values_while_deletions_or_overwrites_go_on() {
    for deletes in [true, false] {
        let dir = TempDir::new().unwrap();
        let mut group = Group::on_full_disk(dir.path(), 400).await;
        group.apply((0..160).map(|n| Do::Delete(key(n)))).await;
        for _ in 0..5 {
            let change = if deletes { Do::Delete(key(500)) } else { Do::Put(key(399), Vec::new()) };
            // Without the puts, RocksDB would compact the table for its share of deletions.
            group.apply((501..504).map(|n| Do::Put(key(n), vec![1])).chain([change])).await;
            group.store.reclaim().unwrap();
        }
        assert!(group.files() < 260, "{} values, deletes: {deletes}", group.files());
    }
}

#[tokio::test]
async fn new_values_are_nothing_to_reclaim_on_a_disk_with_space() {
    let dir = TempDir::new().unwrap();
    let mut group =
        Group::filled(Options { gate: Some(Gate::default()), ..Options::at(dir.path()) }, 20).await;
    group.reclaim();
    group.put(20..21).await;
    assert!(!group.store.reclaim().unwrap());
}
