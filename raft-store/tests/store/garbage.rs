//! Deleted cells give their space back and get out of the way of scans, without further writes.

use std::collections::BTreeSet;
use std::fs;
use std::time::{Duration, Instant};

use raft_store::{Options, StateMachine, Store};
use rand::{Rng as _, RngExt as _, SeedableRng as _, rngs::StdRng};
use tempfile::TempDir;

use crate::common::{Do, Kv, apply, cells, command, entry, try_open};

const LARGE_BYTES: usize = 256 << 10;

struct Group {
    store: Store,
    machine: StateMachine<Kv>,
    index: u64,
}

impl Group {
    fn open(dir: &TempDir) -> Self {
        let store = try_open(Options::at(dir.path())).unwrap();
        Self { machine: store.machine(1, Kv::default()).unwrap(), store, index: 0 }
    }

    async fn apply(&mut self, changes: impl Iterator<Item = Do>) {
        self.index += 1;
        let entry = entry(1, self.index, command(&changes.collect::<Vec<_>>()));
        apply(&mut self.machine, vec![entry]).await.unwrap();
    }

    /// Writes 20,000 small cells, of which every 500th is large, to a file.
    async fn fill(&mut self, small: bool) {
        let put = |n: u32| {
            let mut value = vec![0; if n.is_multiple_of(500) { LARGE_BYTES } else { 8 }];
            rand::rng().fill_bytes(&mut value);
            Do::Put(key(n), value)
        };
        self.apply((0..20_000).step_by(if small { 1 } else { 500 }).map(put)).await;
        self.store.flush().unwrap();
    }
}

fn key(n: u32) -> Vec<u8> {
    n.to_be_bytes().to_vec()
}

/// Returns the number of rounds with a compaction or a cover, among some.
fn collect(store: &Store) -> usize {
    (0..6).filter(|_| store.collect_garbage().unwrap()).count()
}

#[tokio::test]
async fn few_large_values_among_many_small_ones_give_their_space_back_once_that_is_worth_it() {
    let dir = TempDir::new().unwrap();
    let mut group = Group::open(&dir);
    group.fill(true).await;
    let full = group.store.stats().data_file_bytes;
    group.apply((0..2_500).step_by(500).map(|n| Do::Delete(key(n)))).await;
    assert_eq!(collect(&group.store), 0, "an eighth is dead");
    group.apply((2_500..20_000).step_by(500).map(|n| Do::Delete(key(n)))).await;
    assert_eq!(collect(&group.store), 1);
    assert!(group.store.stats().data_file_bytes < full / 10);
    assert_eq!(group.store.reader(1).view().unwrap().scan(&[], None).count(), 20_000 - 40);
}

#[tokio::test]
async fn what_a_view_has_kept_is_freed_after_its_end() {
    for step in [Store::collect_garbage, Store::reclaim] {
        let dir = TempDir::new().unwrap();
        let mut group = Group::open(&dir);
        group.fill(false).await;
        let (full, view) = (group.store.stats().data_file_bytes, group.store.reader(1).view().unwrap());
        group.apply((0..20_000).step_by(500).map(|n| Do::Delete(key(n)))).await;
        for _ in 0..6 {
            step(&group.store).unwrap();
        }
        assert_eq!(view.scan(&[], None).count(), 40);
        drop(view);
        let deadline = Instant::now() + Duration::from_secs(60);
        while group.store.stats().data_file_bytes > full / 10 {
            assert!(Instant::now() < deadline, "the deleted values stay");
            step(&group.store).unwrap();
            std::thread::yield_now();
        }
    }
}

#[tokio::test]
async fn the_blocks_of_a_deleted_file_leave_the_cache() {
    const CELLS: u32 = 40_000;
    let dir = TempDir::new().unwrap();
    let mut group = Group::open(&dir);
    let put = |n| {
        let mut value = vec![0; 500];
        rand::rng().fill_bytes(&mut value);
        Do::Put(key(n), value)
    };
    group.apply((0..CELLS).map(put)).await;
    group.store.flush().unwrap();
    let view = group.store.reader(1).view().unwrap();
    assert!((0..CELLS).all(|n| view.get(&key(n)).unwrap().is_some()));
    drop(view);
    let full = group.store.stats().block_cache_bytes;
    assert!(full > u64::from(CELLS) * 500, "{full}");
    group.apply((0..CELLS).map(|n| Do::Delete(key(n)))).await;
    let deadline = Instant::now() + Duration::from_secs(60);
    while group.store.stats().block_cache_bytes > full / 4 {
        assert!(Instant::now() < deadline, "the blocks stay");
        group.store.collect_garbage().unwrap();
        std::thread::yield_now();
    }
}

#[tokio::test]
async fn scattered_deletions_are_judged_by_a_sample() {
    // Of every `period` cells, the first `dead` are deleted.
    for (dead, period, is_worth_it) in [(1, 2, true), (4, 40, false)] {
        let dir = TempDir::new().unwrap();
        let mut group = Group::open(&dir);
        let long_key = |n: u32| [key(n * 8), b"column".to_vec()].concat();
        let put = |n| {
            // With cells of one size, every block could end at the same place of the period.
            let mut value = vec![0; rand::random_range(200..400)];
            rand::rng().fill_bytes(&mut value);
            Do::Put(long_key(n), value)
        };
        group.apply((0..90_000).map(put)).await;
        group.store.flush().unwrap();
        let full = group.store.stats().data_file_bytes;
        group.apply((0..90_000).filter(|n| n % period < dead).map(|n| Do::Delete(long_key(n)))).await;
        assert_eq!(collect(&group.store) > 0, is_worth_it, "{dead} of {period}");
        assert_eq!(group.store.stats().data_file_bytes < full * 3 / 4, is_worth_it);
    }
}

#[tokio::test]
async fn deletions_of_an_earlier_process_are_found() {
    let dir = TempDir::new().unwrap();
    let mut group = Group::open(&dir);
    group.fill(false).await;
    // RocksDB would itself compact a file of nothing but deletions.
    let puts = (0..20).map(|n| Do::Put(key(20_000 + n), Vec::new()));
    group.apply((0..8_000).step_by(500).map(|n| Do::Delete(key(n))).chain(puts)).await;
    group.store.flush().unwrap();
    group.store.shutdown().unwrap();
    drop(group);
    let store = try_open(Options::at(dir.path())).unwrap();
    assert_eq!(collect(&store), 1);
    assert!(store.stats().data_file_bytes < 25 * LARGE_BYTES as u64);
}

#[tokio::test]
async fn a_queue_is_scanned_without_its_past() {
    let dir = TempDir::new().unwrap();
    let mut group = Group::open(&dir);
    for first in [0, 10_000] {
        group.apply((first..first + 10_000).map(|n| Do::Put(key(n), Vec::new()))).await;
        group.apply((first + 1..first + 10_000).map(|n| Do::Delete(key(n)))).await;
        let gives_up = || {
            let view = group.store.reader(1).view().unwrap();
            let mut scan = view.scan_bounded(&key(first), None, 1_000);
            assert_eq!(scan.by_ref().count(), 1);
            scan.is_incomplete()
        };
        assert!(gives_up());
        assert!(group.store.collect_garbage().unwrap());
        assert!(!gives_up());
    }
}

#[tokio::test]
async fn a_queue_rewrites_no_file_of_the_cells_around_it() {
    let dir = TempDir::new().unwrap();
    let mut group = Group::open(&dir);
    group.fill(true).await;
    let files = fs::read_dir(dir.path().join("data")).unwrap().map(|file| file.unwrap().path());
    let largest = files.max_by_key(|path| path.metadata().map_or(0, |it| it.len())).unwrap();
    let job = |n: u32| [key(10_000), key(n)].concat();
    for first in (0..30_000).step_by(6_000) {
        group.apply((first..first + 6_000).map(|n| Do::Put(job(n), Vec::new()))).await;
        group.apply((first.saturating_sub(100)..first + 5_900).map(|n| Do::Delete(job(n)))).await;
        let head = || group.store.reader(1).view().unwrap().scan_bounded(&job(0), None, 4_096).next();
        assert!(head().is_none());
        collect(&group.store);
        assert_eq!(head().unwrap().unwrap().0, job(first + 5_900));
    }
    assert!(largest.exists());
    assert_eq!(group.store.stats().flushes_total, 1, "each dozen flushes rewrites a level");
}

/// The urgent jobs keep arriving within the run of the others.
#[tokio::test]
async fn a_queue_with_priorities_is_scanned_without_its_distant_past() {
    let dir = TempDir::new().unwrap();
    let mut group = Group::open(&dir);
    let job = |priority: u32, n: u32| [key(priority), key(n)].concat();
    for first in (0..60_000).step_by(6_000) {
        let jobs = (first..first + 6_000).map(|n| job(1, n)).chain([job(0, first)]);
        group.apply(jobs.clone().map(|key| Do::Put(key, Vec::new()))).await;
        group.apply(jobs.map(Do::Delete)).await;
        let view = group.store.reader(1).view().unwrap();
        let mut head = view.scan_bounded(&[], None, 90_000);
        assert!(head.next().is_none() && !head.is_incomplete(), "{first}");
        assert_eq!(view.scan(&[], None).count(), 0);
        drop(head);
        drop(view);
        collect(&group.store);
    }
}

#[tokio::test]
async fn a_backward_scan_gets_rid_of_a_long_run_too() {
    let dir = TempDir::new().unwrap();
    let mut group = Group::open(&dir);
    group.apply((0..10_000).map(|n| Do::Put(key(n), Vec::new()))).await;
    group.apply((1..10_000).map(|n| Do::Delete(key(n)))).await;
    let view = || group.store.reader(1).view().unwrap();
    assert_eq!(view().scan_back(&[], None).count(), 1);
    collect(&group.store);
    assert_eq!(view().scan_back_bounded(&[], None, 1_000).count(), 1);
}

#[tokio::test]
async fn scans_agree_with_a_model_while_gaps_open_and_close() {
    let dir = TempDir::new().unwrap();
    let mut group = Group::open(&dir);
    let mut random = StdRng::seed_from_u64(1);
    let (mut live, mut views) = (BTreeSet::new(), Vec::new());
    for _ in 0..12 {
        let first = random.random_range(0..9_000);
        let run = first..first + 5_000;
        group.apply(run.clone().map(|n| Do::Put(key(n), Vec::new()))).await;
        live.extend(run.clone());
        views.push((group.store.reader(1).view().unwrap(), live.clone()));
        group.apply(run.clone().map(|n| Do::Delete(key(n)))).await;
        live.retain(|n| !run.contains(n));
        group.store.reader(1).view().unwrap().scan(&[], None).count();
        collect(&group.store);
        for _ in 0..2 {
            let n = random.random_range(run.clone());
            group.apply([Do::Put(key(n), Vec::new())].into_iter()).await;
            live.insert(n);
            views.push((group.store.reader(1).view().unwrap(), live.clone()));
        }
        for (view, cells) in views.iter().rev().take(6) {
            for from in [0, first, random.random_range(run.clone())] {
                let found: Vec<_> =
                    view.scan(&key(from), None).map(|cell| cell.unwrap().0.to_vec()).collect();
                assert!(found.into_iter().eq(cells.range(from..).copied().map(key)), "from {from}");
            }
        }
    }
}

#[tokio::test]
async fn a_cover_hides_no_cell_that_is_put_meanwhile() {
    let dir = TempDir::new().unwrap();
    let mut group = Group::open(&dir);
    let mut live = BTreeSet::new();
    for round in 0..8 {
        let dead = (0..6_000).map(|n| key(round * 10_000 + n));
        group.apply(dead.clone().map(|key| Do::Put(key, Vec::new())).chain(dead.map(Do::Delete))).await;
        group.store.flush().unwrap();
        group.store.reader(1).view().unwrap().scan(&[], None).count();
        let store = group.store.clone();
        let collector = std::thread::spawn(move || collect(&store));
        // The puts come ever closer to the start of the run.
        for n in (1..6_000).rev().take_while(|_| !collector.is_finished()) {
            live.insert(key(round * 10_000 + n));
            group.apply([Do::Put(key(round * 10_000 + n), Vec::new())].into_iter()).await;
        }
        collector.join().unwrap();
        assert_eq!(cells(&group.store.reader(1)).into_keys().collect::<BTreeSet<_>>(), live);
    }
}

#[tokio::test]
async fn a_scan_without_a_bound_passes_deleted_cells_and_misses_none() {
    let dir = TempDir::new().unwrap();
    let mut group = Group::open(&dir);
    group.apply((0..30_000).map(|n| Do::Put(key(n), Vec::new()))).await;
    group.apply((0..30_000).filter(|n| n % 10_000 != 9_000).map(|n| Do::Delete(key(n)))).await;
    let view = group.store.reader(1).view().unwrap();
    let keys = |from, to| -> Vec<_> {
        view.scan(&key(from), Some(&key(to))).map(|cell| cell.unwrap().0.to_vec()).collect()
    };
    assert_eq!(keys(0, 30_000), [9_000, 19_000, 29_000].map(key));
    assert_eq!(keys(9_000, 29_000), [9_000, 19_000].map(key));
    assert!(keys(9_001, 19_000).is_empty());
}

#[tokio::test]
async fn long_runs_that_no_scan_passes_are_covered_too() {
    let dir = TempDir::new().unwrap();
    let mut group = Group::open(&dir);
    for first in [0, 10_000, 20_000] {
        group.apply((first..first + 5_000).map(|n| Do::Put(key(n), Vec::new()))).await;
        group.apply((first..first + 4_999).map(|n| Do::Delete(key(n)))).await;
        let deadline = Instant::now() + Duration::from_secs(120);
        while !group.store.collect_garbage().unwrap() {
            assert!(Instant::now() < deadline, "the run from {first} on is forgotten");
        }
        let view = group.store.reader(1).view().unwrap();
        assert_eq!(view.scan_bounded(&key(first), None, 1_000).count(), 1);
    }
}

/// Transactions discard thousands of keys a second, and a compaction rewrites all cells around them.
#[tokio::test]
async fn discarded_keys_cause_no_compaction() {
    let dir = TempDir::new().unwrap();
    let mut group = Group::open(&dir);
    group.apply((0..10_000).map(|n| Do::Put(key(n), Vec::new()))).await;
    group.apply((0..9_999).map(|n| Do::Discard(key(n)))).await;
    assert_eq!(collect(&group.store), 0);
    assert_eq!(group.store.reader(1).view().unwrap().scan(&[], None).count(), 1);
}
