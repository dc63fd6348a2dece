//! The fuzz target for etcd's snapshot files.

use std::io::Cursor;

use quoring_core::shard::etcd::{Entry, Record};

use super::{
    pages::Error,
    read::Snapshot,
    write::{Plan, Writer},
};
use crate::fuzz::{
    Target,
    codec::{self, Parser},
};

pub(crate) const TARGET: Target =
    ("etcd_file", |input| codec::check(PARSERS, input), || codec::seeds(PARSERS));

const PARSERS: &[Parser] = &[
    (damaged, || vec![vec![0xff, 0xff, 1]]),
    (round_trip, || vec![vec![0, 1, 40, 3]]),
    (log, || vec![super::wal::file_of(&[(1, b"\x22\x00")])]),
];

fn log(input: &[u8]) -> bool {
    let mut tail = super::wal::Tail::default();
    tail.read(input, 0).is_ok() && !tail.writes.is_empty()
}

/// Returns a key for each byte, which gives the size of its value.
fn entries(sizes: &[u8]) -> Vec<Entry> {
    let entry = |(at, size): (i64, &u8)| {
        let (mut record, value) = (Record::default(), vec![*size; usize::from(*size).pow(2) * 2]);
        (record.place.0, record.create_revision, record.version) = (at, 2, at - 1);
        (record.lease, record.value_bytes) = (at % 2 * -7, value.len() as u32);
        let mut entry = Entry::new(format!("k{at}").into(), record);
        entry.value = Some(value.into());
        entry
    };
    (2..).zip(sizes).map(entry).collect()
}

fn write(entries: &[Entry]) -> Vec<u8> {
    let mut plan = Plan::default();
    entries.iter().for_each(|entry| plan.add(&Entry::new(entry.key.clone(), entry.record)));
    let mut writer = Writer::new(plan, 1_000, &[(-7, 60), (3, 5)]);
    entries.iter().for_each(|entry| writer.add(entry));
    let size_bytes = writer.size_bytes();
    let file = writer.finish().expect("a plan bounds its file").collect::<Vec<_>>().concat();
    assert_eq!(file.len() as u64, size_bytes);
    file
}

/// A file that has passed its check gives all the keys that it has announced.
fn read(file: &[u8]) -> Result<Vec<Entry>, Error> {
    let mut snapshot = Snapshot::open(Cursor::new(file), &|percent| assert!(percent <= 100))?;
    let entries: Vec<_> = std::iter::from_fn(|| snapshot.next_entry().expect("it was checked")).collect();
    assert_eq!(entries.len() as u64, snapshot.keys);
    Ok(entries)
}

fn round_trip(input: &[u8]) -> bool {
    let entries = entries(&input[..input.len().min(8)]);
    assert_eq!(read(&write(&entries)).expect("it is whole"), entries);
    true
}

/// Damages a file without a checksum. Three bytes name a page, a place at its start, and the bits to flip.
fn damaged(input: &[u8]) -> bool {
    let mut file = write(&entries(&[0, 1, 182, 2, 1]));
    file.truncate(file.len() - 32);
    for &[page, at, bits] in input.as_chunks().0 {
        let at = (usize::from(page) * 4_096 + usize::from(at)) % file.len();
        file[at] ^= bits;
    }
    read(&file).is_ok()
}

#[test]
fn a_file_of_three_levels_is_read_whole_or_not_at_all() {
    let entries = entries(&[182, 0, 9].repeat(130));
    let mut file = write(&entries);
    assert_eq!(read(&file).unwrap(), entries);
    for cut in [1, 33, 4_096, 4_096 + 32, file.len() - 100] {
        assert!(matches!(read(&file[..file.len() - cut]), Err(Error::Cut(_))), "{cut}");
    }
    file[100_000] ^= 1;
    assert!(matches!(read(&file), Err(Error::Damaged(_))));
    assert!(matches!([read(b""), read(&[b'x'; 8_192])], [Err(Error::Empty), Err(Error::Foreign)]));
    assert!(matches!(read(b"\x1f\x8b\x08"), Err(Error::Packed("gzip"))));
    file.push(b'\n');
    assert!(matches!(read(&file), Err(Error::Long(_))));
}

#[test]
fn the_last_change_of_a_file_has_its_revision() {
    let mut database = super::pages::Database::open(Cursor::new(write(&entries(&[1, 2])))).unwrap();
    let mut changes = database.bucket("key").unwrap();
    let (place, _) = std::iter::from_fn(|| database.next(&mut changes).unwrap()).last().unwrap();
    assert!(place.starts_with(&1_000_i64.to_be_bytes()) && place.ends_with(b"t"), "{place:?}");
}
