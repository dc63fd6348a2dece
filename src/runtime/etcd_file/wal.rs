//! Looks for writes that only etcd's write-ahead log (WAL) has. etcd acknowledges a write up to 100 ms before
//! it stores the write in its database, so the database of a killed etcd can lack acknowledged writes.
//!
//! A file of the WAL is named `NUMBER-INDEX.wal`, in hexadecimal digits, with the index of its first entry. A
//! frame has 8 bytes of length, a record, and padding to a multiple of 8. Zeros follow the last frame.
//! A record has the CRC-32C of its own data and of all data before it.

use std::{
    fs::File,
    io::{self, BufReader, Read},
    iter::successors,
    path::{Path, PathBuf, absolute},
};

use bytes::Bytes;
use crc_fast::{CrcAlgorithm::Crc32Iscsi, Digest};
use prost::Message;

/// The largest record. etcd recommends requests of at most 10 MiB, so a longer frame is damaged.
const MAX_WAL_RECORD_BYTES: u64 = 64 << 20;
/// The kind of a record with an entry of Raft's log.
const ENTRY: i64 = 2;
/// The kind of a file's first record, which takes the CRC over from the file before.
const FIRST_CRC: i64 = 4;
/// The kind of a record with the index of a snapshot. No kind is higher.
const SNAPSHOT: i64 = 5;
/// The longest chain of symbolic links, as in Linux.
const MAX_LINKS: usize = 40;

#[derive(Message)]
struct Record {
    #[prost(int64, tag = "1")]
    kind: i64,
    #[prost(uint32, tag = "2")]
    crc: u32,
    #[prost(bytes = "bytes", tag = "3")]
    data: Bytes,
}

#[derive(Message)]
struct Entry {
    /// Zero, unless the entry changes the members.
    #[prost(int32, tag = "1")]
    kind: i32,
    #[prost(uint64, tag = "3")]
    index: u64,
    #[prost(bytes = "bytes", tag = "4")]
    request: Bytes,
}

#[derive(Message)]
struct SnapshotMark {
    #[prost(uint64, tag = "1")]
    index: u64,
}

/// The requests that can change keys or leases. Any other has none of these fields, or other types in them.
#[derive(Message)]
struct Request {
    #[prost(bytes = "bytes", optional, tag = "4")]
    put: Option<Bytes>,
    #[prost(bytes = "bytes", optional, tag = "5")]
    delete: Option<Bytes>,
    #[prost(bytes = "bytes", optional, tag = "6")]
    transaction: Option<Bytes>,
    #[prost(bytes = "bytes", optional, tag = "8")]
    grant: Option<Bytes>,
    #[prost(bytes = "bytes", optional, tag = "9")]
    revocation: Option<Bytes>,
}

/// What a WAL has behind an index.
#[derive(Debug, Default)]
pub(crate) struct Tail {
    /// A WAL that ends before the index proves nothing: it may be an old copy, or belong to another etcd.
    pub(crate) reaches_index: bool,
    /// The indexes of the requests that can change keys, in their order.
    pub(crate) writes: Vec<u64>,
    /// The same for the requests that grant or revoke leases.
    pub(crate) lease_changes: Vec<u64>,
}

/// Returns `member/wal` for `member/snap/db`, if that directory has files of a WAL.
///
/// A link may lead into etcd's data directory, or out of it to another disk. The search therefore tries
/// each name of the database, and both the written and the real parent of `snap`.
pub(crate) fn beside(database: &Path) -> Option<PathBuf> {
    successors(absolute(database).ok(), |name| Some(name.parent()?.join(name.read_link().ok()?)))
        .take(1 + MAX_LINKS)
        .filter_map(|name| name.parent().map(|snap| [snap.with_file_name("wal"), snap.join("../wal")]))
        .flatten()
        .find(|directory| files_in(directory).is_ok())
}

/// Returns the files of a WAL in their order, each with the index of its first entry.
fn files_in(directory: &Path) -> io::Result<Vec<(PathBuf, u64)>> {
    let mut files = Vec::new();
    for file in directory.read_dir()? {
        let path = file?.path();
        let name = path.file_name().and_then(|name| name.to_str()?.strip_suffix(".wal")?.split_once('-'));
        let first = name.and_then(|(_, first)| u64::from_str_radix(first, 16).ok());
        files.extend(first.map(|first| (path, first)));
    }
    if files.is_empty() {
        return Err(io::Error::new(io::ErrorKind::NotFound, "the directory has no file NUMBER-INDEX.wal"));
    }
    files.sort_unstable();
    Ok(files)
}

/// Returns a leader's snapshot beside the database that is newer than this index. A member stores it as
/// `INDEX.snap.db`, and later puts it in the database's place.
pub(crate) fn newer_snapshot(database: &Path, index: u64) -> Option<PathBuf> {
    let files = database.canonicalize().ok()?.parent()?.read_dir().ok()?.flatten();
    let snapshots = files.filter_map(|file| {
        let index = u64::from_str_radix(file.file_name().to_str()?.strip_suffix(".snap.db")?, 16).ok()?;
        Some((index, file.path()))
    });
    // The user may have named one of these files as the database.
    let is_database = database.file_name().is_some_and(|name| name == "db");
    snapshots.max().filter(|(newest, _)| is_database && *newest > index).map(|(_, path)| path)
}

/// Reads what lies behind an index, in the directory of a WAL. Damage is an error of the kind `InvalidData`.
pub(crate) fn tail_after(directory: &Path, index: u64) -> io::Result<Tail> {
    let (files, mut tail) = (files_in(directory)?, Tail::default());
    let needed = files.iter().rposition(|(_, first)| *first <= index).unwrap_or(0);
    for (path, _) in &files[needed..] {
        tail.read(BufReader::new(File::open(path)?), index)?;
    }
    Ok(tail)
}

impl Tail {
    /// Adds the next file.
    pub(super) fn read(&mut self, mut file: impl Read, index: u64) -> io::Result<()> {
        let mut crc = 0;
        while let Some(record) = next_record(&mut file)? {
            crc = if record.kind == FIRST_CRC { record.crc } else { chained(crc, &record.data) };
            match record.kind {
                kind if crc != record.crc || !(1..=SNAPSHOT).contains(&kind) => return Err(damaged()),
                ENTRY => self.add(Entry::decode(record.data).map_err(|_| damaged())?, index),
                SNAPSHOT => {
                    let mark = SnapshotMark::decode(record.data).map_err(|_| damaged())?;
                    self.reaches_index |= mark.index >= index;
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// The WAL only grows, so an entry replaces all from its index on. For example, a deposed leader has the
    /// uncommitted entries 8 and 9, and then appends its successor's 8. The old entries were never applied.
    fn add(&mut self, entry: Entry, index: u64) {
        for indexes in [&mut self.writes, &mut self.lease_changes] {
            indexes.truncate(indexes.partition_point(|earlier| *earlier < entry.index));
        }
        self.reaches_index |= entry.index >= index;
        if entry.index > index
            && entry.kind == 0
            && let Ok(request) = Request::decode(entry.request)
        {
            self.writes.extend(request.put.or(request.delete).or(request.transaction).map(|_| entry.index));
            self.lease_changes.extend(request.grant.or(request.revocation).map(|_| entry.index));
        }
    }
}

fn damaged() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "a record is damaged, or was torn by a crash")
}

fn chained(crc: u32, data: &[u8]) -> u32 {
    let mut digest = Digest::new_with_init_state(Crc32Iscsi, u64::from(!crc));
    digest.update(data);
    digest.finalize() as u32
}

/// A file ends with zeros, or within a frame.
fn next_record(file: &mut impl Read) -> io::Result<Option<Record>> {
    let mut read = |length: u64| {
        let mut bytes = Vec::new();
        file.by_ref().take(length).read_to_end(&mut bytes).map(|got| (got as u64 == length).then_some(bytes))
    };
    let Some(&head) = read(8)?.as_deref().and_then(<[u8]>::first_chunk) else { return Ok(None) };
    // The highest byte describes the padding.
    let length = match u64::from_le_bytes(head) << 8 >> 8 {
        _ if head == [0; 8] => return Ok(None),
        length @ 1..=MAX_WAL_RECORD_BYTES => length,
        _ => return Err(damaged()),
    };
    let decode = |frame| Record::decode(Bytes::from(frame).slice(..length as usize)).map_err(|_| damaged());
    read(length.next_multiple_of(8))?.map(decode).transpose()
}

/// Returns a file with these entries, each with its index and its request.
#[cfg(any(test, feature = "fuzz"))]
pub(super) fn file_of(entries: &[(u64, &'static [u8])]) -> Vec<u8> {
    let entry = |&(index, request): &(u64, &'static [u8])| Entry { kind: 0, index, request: request.into() };
    frames(entries.iter().map(|it| (ENTRY, entry(it).encode_to_vec())))
}

#[cfg(any(test, feature = "fuzz"))]
fn frames(records: impl IntoIterator<Item = (i64, Vec<u8>)>) -> Vec<u8> {
    let (mut file, mut crc) = (Vec::new(), 7);
    for (kind, data) in [(FIRST_CRC, Vec::new())].into_iter().chain(records) {
        crc = chained(crc, &data);
        let record = Record { kind, crc, data: data.into() }.encode_to_vec();
        let padding = record.len().next_multiple_of(8) - record.len();
        let head = record.len() as u64 | if padding > 0 { (0x80 | padding as u64) << 56 } else { 0 };
        file.extend([&head.to_le_bytes()[..], &record, &vec![0; padding]].concat());
    }
    file
}

#[cfg(test)]
mod tests {
    use super::*;

    const PUT: &[u8] = b"\x22\x03\x0a\x01k";

    fn tail_of(file: &[u8], index: u64) -> io::Result<Tail> {
        let mut tail = Tail::default();
        tail.read(file, index).map(|()| tail)
    }

    #[test]
    fn only_whole_writes_behind_the_database_count() {
        let (compaction, of_old_api) = (b"\x3a\x00", b"\x22\x01v\x28\x00");
        let second = file_of(&[(3, compaction), (4, PUT), (5, of_old_api), (6, PUT)]);
        let dir = tempfile::TempDir::new().unwrap();
        for (name, file) in [
            ("0-0.wal", [file_of(&[(1, PUT), (2, PUT)]), vec![0; 64]].concat()),
            ("1-3.wal", second[..second.len() - 12].to_vec()),
            ("0.tmp", file_of(&[(7, PUT)])),
        ] {
            std::fs::write(dir.path().join(name), file).unwrap();
        }
        let tails = [0, 1, 3, 4, 5, 6].map(|index| tail_after(dir.path(), index).unwrap());
        let counts = tails.map(|tail| tail.reaches_index.then_some(tail.writes.len()));
        assert_eq!(counts, [Some(3), Some(2), Some(1), Some(0), Some(0), None]);
    }

    #[test]
    fn overwritten_entries_do_not_count_and_leases_count_apart() {
        let (grant, revocation) = (b"\x42\x00", b"\x4a\x00");
        let file =
            file_of(&[(1, PUT), (2, grant), (3, PUT), (4, grant), (5, PUT), (3, b""), (4, revocation)]);
        let tail = tail_of(&file, 1).unwrap();
        assert_eq!((tail.writes, tail.lease_changes), (vec![], vec![2, 4]));
    }

    #[test]
    fn a_wal_reaches_the_snapshot_that_its_member_has_received() {
        let file = frames([(SNAPSHOT, SnapshotMark { index: 9 }.encode_to_vec())]);
        assert_eq!([9, 10].map(|index| tail_of(&file, index).unwrap().reaches_index), [true, false]);
    }

    #[test]
    fn no_damaged_byte_hides_the_later_writes() {
        assert_eq!(chained(chained(0, b"1234"), b"56789"), 0xe306_9283);
        let file = [file_of(&[(1, PUT), (2, PUT), (3, PUT), (4, PUT)]), vec![0; 1 << 16]].concat();
        let second = file_of(&[(1, PUT)]).len();
        // A longer frame than the file is the torn end, for etcd too.
        for at in (second..second + 32).filter(|at| *at != second + 2) {
            let mut file = file.clone();
            file[at] ^= 7;
            match tail_of(&file, 1) {
                Ok(tail) => assert!(tail.writes.contains(&4), "{at}"),
                Err(error) => assert_eq!(error.kind(), io::ErrorKind::InvalidData, "{at}"),
            }
        }
    }

    #[test]
    fn only_a_snapshot_beyond_the_database_is_newer() {
        let dir = tempfile::TempDir::new().unwrap();
        let at = |name: &str| dir.path().canonicalize().unwrap().join(name);
        for name in ["db", "0000000000000009.snap.db", "0000000000000010.snap.db", "2-0000000000000020.snap"]
        {
            File::create(at(name)).unwrap();
        }
        assert_eq!(newer_snapshot(&at("db"), 15), Some(at("0000000000000010.snap.db")));
        assert_eq!(newer_snapshot(&at("db"), 16), None);
        assert_eq!(newer_snapshot(&at("0000000000000010.snap.db"), 15), None);
    }

    #[test]
    fn the_wal_is_found_through_links_into_and_out_of_the_data_directory() {
        let dir = tempfile::TempDir::new().unwrap();
        let at = |name: &str| dir.path().canonicalize().unwrap().join(name);
        for name in
            ["a/snap/db", "a/wal/0-0.wal", "b/wal/0-0.wal", "c/wal/0-0.wal", "disk/snap/db", "disk/wal/x"]
        {
            std::fs::create_dir_all(at(name).parent().unwrap()).unwrap();
            File::create(at(name)).unwrap();
        }
        std::fs::create_dir(at("c/snap")).unwrap();
        for (link, target) in [
            ("into", "a/snap/db"),
            ("folder", "a/snap"),
            ("b/snap", "../disk/snap"),
            ("c/snap/db", "../../disk/snap/db"),
            ("through", "c/snap/db"),
        ] {
            std::os::unix::fs::symlink(target, at(link)).unwrap();
        }
        for (database, wal) in [
            ("a/snap/db", Some("a/wal")),
            ("into", Some("a/wal")),
            ("folder/db", Some("a/wal")),
            ("b/snap/db", Some("b/wal")),
            ("c/snap/db", Some("c/wal")),
            ("through", Some("c/wal")),
            ("disk/snap/db", None),
        ] {
            assert_eq!(beside(&at(database)).map(|it| it.canonicalize().unwrap()), wal.map(at), "{database}");
        }
        assert_eq!(tail_after(&at("disk/wal"), 0).unwrap_err().kind(), io::ErrorKind::NotFound);
    }
}
