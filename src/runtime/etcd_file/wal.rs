//! Looks for writes that only etcd's write-ahead log (WAL) has. etcd acknowledges a write up to 100 ms before
//! it stores the write in its database, so the database of a killed etcd can lack acknowledged writes.
//!
//! A file of the WAL is named `NUMBER-INDEX.wal`, in hexadecimal digits, with the index of its first entry. A
//! frame has 8 bytes of length, a record, and padding to a multiple of 8. Zeros follow the last frame.

use std::{
    fs::File,
    io::{self, BufReader, Read},
    iter::successors,
    path::{Path, PathBuf, absolute},
};

use bytes::Bytes;
use prost::Message;

/// The largest record. etcd recommends requests of at most 10 MiB, so a longer frame is a torn one.
const MAX_WAL_RECORD_BYTES: u64 = 64 << 20;
/// The kind of a record with an entry of Raft's log.
const ENTRY: i64 = 2;
/// The longest chain of symbolic links, as in Linux.
const MAX_LINKS: usize = 40;

#[derive(Message)]
struct Record {
    #[prost(int64, tag = "1")]
    kind: i64,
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

/// The requests that can change keys. Any other request has none of these fields, or other types in them.
#[derive(Message)]
struct Request {
    #[prost(bytes = "bytes", optional, tag = "4")]
    put: Option<Bytes>,
    #[prost(bytes = "bytes", optional, tag = "5")]
    delete: Option<Bytes>,
    #[prost(bytes = "bytes", optional, tag = "6")]
    transaction: Option<Bytes>,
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

/// Counts the writes behind an index, in the directory of a WAL.
///
/// Returns `None` if the WAL ends before that index. Such a WAL proves nothing, because it may be an old copy
/// or belong to another etcd.
pub(crate) fn writes_after(directory: &Path, index: u64) -> io::Result<Option<u64>> {
    let files = files_in(directory)?;
    let needed = files.iter().rposition(|(_, first)| *first <= index).unwrap_or(0);
    let counts = files[needed..].iter().map(|(path, _)| count(BufReader::new(File::open(path)?), index));
    Ok(counts.collect::<io::Result<Vec<_>>>()?.into_iter().flatten().reduce(u64::saturating_add))
}

/// Counts the writes behind an index in one file. The file ends at its first frame that is not whole.
pub(super) fn count(mut file: impl Read, index: u64) -> io::Result<Option<u64>> {
    let mut writes = None;
    while let Some(record) = next_record(&mut file)? {
        if record.kind == ENTRY
            && let Ok(entry) = Entry::decode(record.data)
            && entry.index >= index
        {
            let is_write = entry.kind == 0
                && Request::decode(entry.request)
                    .is_ok_and(|it| it.put.or(it.delete).or(it.transaction).is_some());
            *writes.get_or_insert(0) += u64::from(is_write && entry.index > index);
        }
    }
    Ok(writes)
}

fn next_record(file: &mut impl Read) -> io::Result<Option<Record>> {
    let mut read = |length: u64| {
        let mut bytes = Vec::new();
        file.by_ref().take(length).read_to_end(&mut bytes).map(|got| (got as u64 == length).then_some(bytes))
    };
    let Some(&head) = read(8)?.as_deref().and_then(<[u8]>::first_chunk) else { return Ok(None) };
    // The highest byte describes the padding.
    let length = u64::from_le_bytes(head) << 8 >> 8;
    if !(1..=MAX_WAL_RECORD_BYTES).contains(&length) {
        return Ok(None);
    }
    let frame = read(length.next_multiple_of(8))?;
    Ok(frame.and_then(|frame| Record::decode(Bytes::from(frame).slice(..length as usize)).ok()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frame(index: u64, request: &'static [u8]) -> Vec<u8> {
        let data = Entry { kind: 0, index, request: request.into() }.encode_to_vec().into();
        let record = Record { kind: ENTRY, data }.encode_to_vec();
        let padding = record.len().next_multiple_of(8) - record.len();
        let head = record.len() as u64 | if padding > 0 { (0x80 | padding as u64) << 56 } else { 0 };
        [&head.to_le_bytes()[..], &record, &vec![0; padding]].concat()
    }

    #[test]
    fn only_whole_writes_behind_the_database_count() {
        let (put, compaction, of_old_api) = (b"\x22\x03\x0a\x01k", b"\x3a\x00", b"\x22\x01v\x28\x00");
        let dir = tempfile::TempDir::new().unwrap();
        for (name, frames) in [
            ("0-0.wal", vec![frame(1, put), frame(2, put), vec![0; 64]]),
            (
                "1-3.wal",
                vec![frame(3, compaction), frame(4, put), frame(5, of_old_api), frame(6, put)[..12].into()],
            ),
            ("0.tmp", vec![frame(7, put)]),
        ] {
            std::fs::write(dir.path().join(name), frames.concat()).unwrap();
        }
        let counts = [0, 1, 3, 4, 5, 6].map(|index| writes_after(dir.path(), index).unwrap());
        assert_eq!(counts, [Some(3), Some(2), Some(1), Some(0), Some(0), None]);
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
        assert_eq!(writes_after(&at("disk/wal"), 0).unwrap_err().kind(), io::ErrorKind::NotFound);
    }
}
