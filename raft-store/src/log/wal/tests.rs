//! Tests of the WAL on a real file system with simulated power loss: synced batches survive, and a prefix of
//! the rest.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::Read as _,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

use proptest::prelude::*;
use tempfile::TempDir;

use super::{
    ExistingSegments, Wal, newest,
    pool::SEGMENT_BYTES,
    record::{Record, first_of},
};
use crate::error::StoreError;

/// Payloads by batch number.
type Batches = BTreeMap<u64, Vec<u8>>;

/// Returns the payload of a batch, which encodes its number.
fn payload(batch: u64, length: usize) -> Vec<u8> {
    let seed = batch.to_le_bytes();
    seed.iter().copied().cycle().take(length.max(seed.len())).collect()
}

/// Reads the existing segments, and returns the batches after `applied`.
fn recover(dir: &Path, applied: u64) -> Result<(ExistingSegments, Batches, u64), StoreError> {
    let existing = ExistingSegments::scan(&dir.join("wal"))?;
    let mut next = applied;
    let mut found = Batches::new();
    let last = existing.replay(applied, |batch| {
        next += 1;
        found.insert(next, batch.to_vec());
        Ok(())
    })?;
    assert_eq!(last, next);
    Ok((existing, found, last))
}

fn open(dir: &Path, preallocate: bool) -> Wal {
    let (existing, _, last) = recover(dir, 0).unwrap();
    existing.into_wal(last, preallocate).unwrap()
}

/// Returns the path of a segment's file.
fn file(dir: &Path, number: u64) -> PathBuf {
    dir.join("wal").join(format!("{number:020}.wal"))
}

#[derive(Debug, Clone)]
enum Step {
    Append {
        length: usize,
        sync: bool,
    },
    /// RocksDB's files now hold this fraction of the batches.
    Release(f64),
    /// Power loss. Of the unsynced data, the sectors of this pattern are on disk. The file preallocated for
    /// the next segment may have its former name.
    Crash {
        sectors: u64,
        renamed: bool,
    },
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        20 => (0usize..3000, prop::bool::weighted(0.7)).prop_map(|(length, sync)| Step::Append { length, sync }),
        1 => (0..2 * SEGMENT_BYTES as usize).prop_map(|length| Step::Append { length, sync: true }),
        2 => (0.0..=1.0).prop_map(Step::Release),
        3 => any::<(u64, bool)>().prop_map(|(sectors, renamed)| Step::Crash { sectors, renamed }),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 32, ..ProptestConfig::default() })]

    /// A crash here loses only what a real disk can lose: each sector that was not synced is old or new.
    #[test]
    fn synced_batches_are_recovered(preallocate: bool, steps in prop::collection::vec(step(), 1..200)) {
        let dir = TempDir::new().unwrap();
        let mut wal = open(dir.path(), preallocate);
        let (mut last, mut synced, mut applied) = (0, 0, 0);
        let mut batches = Batches::new();
        let mut writing = Writing::begin(dir.path(), &wal);
        for step in steps {
            match step {
                Step::Append { length, sync } => {
                    last += 1;
                    let batch = payload(last, length);
                    // Only such a batch may begin a new segment; reading all files after every batch would
                    // take too long.
                    let may_begin = wal.end().1 + (length as u64) >= SEGMENT_BYTES - 100;
                    let before = if may_begin { by_inode(dir.path()) } else { BTreeMap::new() };
                    if wal.append(last, &batch, sync).unwrap() {
                        synced = last - 1;
                        writing = Writing::in_file_of(dir.path(), wal.end().0, before);
                    }
                    if sync {
                        (synced, writing.synced) = (last, wal.end().1);
                    }
                    batches.insert(last, batch);
                }
                Step::Release(part) => {
                    // A flush covers only what was synced.
                    applied = applied.max((synced as f64 * part) as u64);
                    wal.release(applied).unwrap();
                }
                Step::Crash { sectors, renamed } => {
                    drop(wal);
                    writing.cut(dir.path(), sectors);
                    if !renamed {
                        take_back_name(dir.path(), writing.number + 1);
                    }
                    let (existing, found, reached) = recover(dir.path(), applied).unwrap();
                    prop_assert!(reached >= synced && reached <= last, "{reached} of {synced}..={last}");
                    for (number, batch) in &found {
                        prop_assert!(batches.get(number) == Some(batch), "batch {number}");
                    }
                    prop_assert_eq!(found.len() as u64, reached - applied);
                    // The batches were replayed and flushed.
                    (last, synced, applied) = (reached, reached, reached);
                    batches.retain(|number, _| *number <= reached);
                    wal = existing.into_wal(last, preallocate).unwrap();
                    writing = Writing::begin(dir.path(), &wal);
                }
            }
        }
    }
}

/// Returns the content of each WAL file by inode, as a thread renames the files meanwhile.
fn by_inode(dir: &Path) -> BTreeMap<u64, Vec<u8>> {
    let read = |file: File| {
        let mut bytes = Vec::new();
        (&file).read_to_end(&mut bytes).unwrap();
        (file.metadata().unwrap().ino(), bytes)
    };
    let paths = fs::read_dir(dir.join("wal")).unwrap().map(|entry| entry.unwrap().path());
    // A file renamed since the directory was read is the preallocated one: it is found by its new name, or is
    // new.
    paths.filter_map(|path| File::open(path).ok()).map(read).collect()
}

/// The active segment.
struct Writing {
    number: u64,
    /// Content of its file before the segment began.
    before: Vec<u8>,
    synced: u64,
}

impl Writing {
    fn begin(dir: &Path, wal: &Wal) -> Writing {
        let number = wal.end().0;
        Writing { number, before: fs::read(file(dir, number)).unwrap(), synced: 0 }
    }

    /// A segment that has just begun, in a file that may have held another one.
    fn in_file_of(dir: &Path, number: u64, mut before: BTreeMap<u64, Vec<u8>>) -> Writing {
        let inode = fs::metadata(file(dir, number)).unwrap().ino();
        Writing { number, before: before.remove(&inode).unwrap_or_default(), synced: 0 }
    }

    /// Discards what a crash may lose: unsynced sectors revert to their old content, or were never written.
    fn cut(&self, dir: &Path, sectors: u64) {
        let path = file(dir, self.number);
        let mut bytes = fs::read(&path).unwrap();
        let synced = self.synced as usize;
        for start in (0..bytes.len()).step_by(512).filter(|start| start + 512 > synced) {
            if sectors >> (start / 512 % 64) & 1 == 0 {
                let (from, end) = (start.max(synced), (start + 512).min(bytes.len()));
                match self.before.get(from..end) {
                    Some(old) => bytes[from..end].copy_from_slice(old),
                    None => bytes[from..end].fill(0),
                }
            }
        }
        fs::write(path, bytes).unwrap();
    }
}

/// Restores the former name of a preallocated file, if it was recycled from another segment.
fn take_back_name(dir: &Path, number: u64) {
    let ready = file(dir, number);
    let Ok(bytes) = fs::read(&ready) else { return };
    let Some(former) = bytes.get(8..16).map(|former| u64::from_le_bytes(former.try_into().unwrap())) else {
        return;
    };
    if former != number && first_of(&bytes, former).is_some() {
        assert!(!file(dir, former).exists());
        fs::rename(ready, file(dir, former)).unwrap();
        let wal = dir.join("wal");
        fs::rename(newest::path(&wal, number), newest::path(&wal, number - 1)).unwrap();
    }
}

/// Creates a WAL of ten synced batches of 1000 bytes, and returns the path of its file.
fn ten(dir: &Path) -> PathBuf {
    let mut wal = open(dir, false);
    for batch in 1..=10 {
        wal.append(batch, &payload(batch, 1000), true).unwrap();
    }
    file(dir, wal.end().0)
}

fn flip(path: &Path, at: usize) {
    let mut bytes = fs::read(path).unwrap();
    bytes[at] ^= 1;
    fs::write(path, bytes).unwrap();
}

#[test]
fn damage_to_synced_records_is_reported() {
    for at in [0, 20, 40, 60, 5000] {
        let dir = TempDir::new().unwrap();
        flip(&ten(dir.path()), at);
        let error = recover(dir.path(), 0).err().unwrap();
        assert!(error.to_string().contains("cannot be read"), "byte {at}: {error}");
        // No error if RocksDB's files hold all batches.
        assert_eq!(recover(dir.path(), 10).unwrap().2, 10);
    }
}

/// Client data is stored verbatim, and remains in recycled files.
#[test]
fn a_payload_that_looks_like_a_record_is_not_read_as_one() {
    let dir = TempDir::new().unwrap();
    let mut wal = open(dir.path(), false);
    // After the page that the next segments write.
    let mut forged = vec![0; 8192 + 32 * 40];
    for (number, place) in (1..).zip(forged[8192..].chunks_mut(32)) {
        Record { batch: u64::MAX, synced: u64::MAX, payload: &[] }.write(number, place);
    }
    wal.append(1, &forged, true).unwrap();
    drop(wal);
    for last in 1..=40 {
        let (existing, _, found) = recover(dir.path(), last - 1).unwrap();
        assert_eq!(found, last);
        let mut wal = existing.into_wal(last, false).unwrap();
        wal.append(last + 1, b"short", true).unwrap();
    }
}

#[test]
fn the_last_batch_may_be_torn() {
    let dir = TempDir::new().unwrap();
    flip(&ten(dir.path()), 32 + 9 * 1032 + 500);
    let (_, found, last) = recover(dir.path(), 0).unwrap();
    assert_eq!((found.len(), last), (9, 9));
}

#[test]
fn a_missing_segment_is_reported() {
    let dir = TempDir::new().unwrap();
    let mut wal = open(dir.path(), false);
    let length = SEGMENT_BYTES as usize / 3;
    let first = wal.end().0;
    for batch in 1..=9 {
        wal.append(batch, &payload(batch, length), true).unwrap();
    }
    assert!(wal.end().0 >= first + 2);
    drop(wal);
    fs::remove_file(file(dir.path(), first + 1)).unwrap();
    let error = recover(dir.path(), 0).err().unwrap();
    assert!(error.to_string().contains("are missing"), "{error}");
    // Batches in RocksDB's files are not needed.
    recover(dir.path(), 8).unwrap();
}

/// Creates a WAL with a marker, of synced batches of these lengths. Returns the number of the last segment,
/// and the bytes in it.
fn marked(dir: &Path, lengths: &[usize]) -> (u64, u64) {
    let mut wal = open(dir, true);
    for (batch, length) in (1..).zip(lengths) {
        wal.append(batch, &payload(batch, *length), true).unwrap();
    }
    wal.end()
}

/// The last segment is the first one of an opening, a later one, and one that a batch has lengthened.
const LAST_SEGMENTS: [&[usize]; 3] = [&[1_000; 10], &[10_000; 10], &[10, 3 * SEGMENT_BYTES as usize]];

#[test]
fn a_shortened_last_segment_is_no_torn_write() {
    for lengths in LAST_SEGMENTS {
        let dir = TempDir::new().unwrap();
        let (number, end) = marked(dir.path(), lengths);
        let (path, whole) = (file(dir.path(), number), fs::read(file(dir.path(), number)).unwrap());
        for length in [0, 20, 32, 32 + 1_032, 4_096, end / 2, end / 4_096 * 4_096 - 4_096, end - 8] {
            fs::write(&path, &whole[..length as usize]).unwrap();
            let error = recover(dir.path(), 0).err();
            assert!(matches!(error, Some(StoreError::LogCorrupted { .. })), "{length} of {end}: {error:?}");
        }
        // The zeros after the last record show that nothing is lost.
        fs::write(&path, &whole[..end as usize + 32]).unwrap();
        assert_eq!(recover(dir.path(), 0).unwrap().2, lengths.len() as u64);
    }
}

#[test]
fn a_deleted_last_segment_is_reported_also_without_the_next_file() {
    for lengths in LAST_SEGMENTS {
        let dir = TempDir::new().unwrap();
        let (number, _) = marked(dir.path(), lengths);
        for lost in [number, number + 1] {
            fs::remove_file(file(dir.path(), lost)).unwrap();
            let refused = match ExistingSegments::scan(&dir.path().join("wal")) {
                Ok(existing) => existing.is_empty(),
                Err(error) => matches!(error, StoreError::LogCorrupted { .. }),
            };
            assert!(refused, "without {lost}, of {number}");
        }
    }
}

#[test]
fn the_marker_outlasts_an_opening_that_makes_room_and_then_fails() {
    let dir = TempDir::new().unwrap();
    let (number, end) = marked(dir.path(), &[1_000; 10]);
    recover(dir.path(), 0).unwrap().0.delete_unneeded(0).unwrap();
    assert_eq!(recover(dir.path(), 0).unwrap().2, 10);
    // A copy that breaks off in the segment has the marker, too.
    assert!(newest::path(&dir.path().join("wal"), number) < file(dir.path(), number));
    File::options().write(true).open(file(dir.path(), number)).unwrap().set_len(end / 2).unwrap();
    assert!(matches!(recover(dir.path(), 0).err(), Some(StoreError::LogCorrupted { .. })));
}

/// A program that knows no marker recycles the file that the marker names.
#[test]
fn a_marker_below_the_newest_file_promises_nothing() {
    let dir = TempDir::new().unwrap();
    let (number, _) = marked(dir.path(), &[1_000]);
    let (existing, _, last) = recover(dir.path(), 0).unwrap();
    existing.into_wal(last, false).unwrap().append(2, b"later", true).unwrap();
    File::create(newest::path(&dir.path().join("wal"), number + 1)).unwrap();
    assert_eq!(recover(dir.path(), 1).unwrap().2, 2);
}

/// A directory in the place of the new segment ends the opening where a crash would.
#[test]
fn an_opening_creates_its_segment_before_it_deletes_the_old_ones() {
    let dir = TempDir::new().unwrap();
    let old = ten(dir.path());
    let (existing, _, last) = recover(dir.path(), 0).unwrap();
    fs::create_dir(file(dir.path(), super::pool::number_of(&old).unwrap() + 1)).unwrap();
    assert!(existing.into_wal(last, true).is_err());
    assert!(old.exists());
}

#[test]
fn released_files_are_recycled() {
    let dir = TempDir::new().unwrap();
    let mut wal = open(dir.path(), true);
    let first = wal.end().0;
    let mut released = 0;
    for batch in 1..=1000 {
        if wal.append(batch, &payload(batch, 10_000), true).unwrap() {
            released = batch - 1;
            wal.release(released).unwrap();
        }
        assert!(wal.bytes() < 3 * SEGMENT_BYTES);
    }
    assert!(wal.end().0 > first + 100, "many segments");
    drop(wal);
    let files = fs::read_dir(dir.path().join("wal")).unwrap().count();
    assert!(files <= 6, "{files} files, with the marker");
    // The preallocator may have taken any released segment by now, also the newest.
    let (_, found, last) = recover(dir.path(), released).unwrap();
    assert_eq!((found.len() as u64, last), (1000 - released, 1000));
}

#[test]
fn a_batch_may_be_larger_than_a_file() {
    let dir = TempDir::new().unwrap();
    let mut wal = open(dir.path(), false);
    for (batch, length) in (1..).zip([10, 5 * SEGMENT_BYTES as usize, 10, SEGMENT_BYTES as usize]) {
        wal.append(batch, &payload(batch, length), true).unwrap();
    }
    drop(wal);
    assert_eq!(recover(dir.path(), 0).unwrap().2, 4);
    // Large files are not recycled, but deleted once they are not needed.
    let (existing, _, last) = recover(dir.path(), 4).unwrap();
    drop(existing.into_wal(last, false).unwrap());
    let lengths =
        fs::read_dir(dir.path().join("wal")).unwrap().map(|file| file.unwrap().metadata().unwrap().len());
    assert!(lengths.max().unwrap() <= 4 * SEGMENT_BYTES);
}
