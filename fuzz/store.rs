//! Fuzz targets of `raft-store`: chunks of snapshots, and the records of the log.

mod target;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use bytes::Bytes;
use openraft::EntryPayload;
pub use target::Target;
use uuid::Uuid;

use crate::{
    codec::{
        entry,
        keys::{DataKey, LogKey},
    },
    log::wal::record::{self, Record, Records},
    state::{
        record::{Applied, decode_record, encode_record},
        snapshot::chunk::{Chunk, put_cell},
    },
    types::{Command, Entry, LogId, Membership, Node, StoredMembership, Vote},
};

/// Returns the targets of this crate.
pub fn targets() -> Vec<Target> {
    vec![("chunks", chunk, chunk_seeds), ("log", |input| segment(input) | value(input), log_seeds)]
}

fn chunk_of(cells: &[(Bytes, Bytes)]) -> Chunk {
    let mut body = Vec::new();
    cells.iter().for_each(|(key, value)| put_cell(key, value, &mut body));
    Chunk::new(1, 2, true, body.into())
}

fn chunk_seeds() -> Vec<Vec<u8>> {
    let chunk =
        chunk_of(&[("a".into(), "".into()), ("ab".into(), vec![7; 130].into()), ("b".into(), "v".into())]);
    vec![[&chunk.header(), &chunk.body[..]].concat()]
}

/// Only the right checksum passes. With it, keys ascend, from one chunk to the next too.
fn chunk(input: &[u8]) -> bool {
    let Ok(sent) = Chunk::decode(Bytes::copy_from_slice(input)) else { return false };
    let forged = Chunk::new(sent.snapshot, sent.seq, sent.last, sent.body.clone());
    assert!(sent == forged || sent.cells(None).is_err());
    let Ok(cells) = forged.cells(None) else { return false };
    assert!(cells.is_sorted_by(|a, b| a.0 < b.0));
    assert!(cells.first().is_none_or(|(first, _)| forged.cells(Some(first)).is_err()));
    assert_eq!(chunk_of(&cells).cells(None).ok(), Some(cells));
    true
}

const SEGMENT: u64 = 0x0123_4567_89ab_cdef;

/// Returns a segment in which each record was synced before the next, and where its records begin.
fn segment_of(payloads: &[&[u8]]) -> (Vec<u8>, Vec<usize>) {
    let (mut bytes, mut starts) = (record::header(SEGMENT, 1).to_vec(), Vec::new());
    for (batch, payload) in (1..).zip(payloads) {
        let at = bytes.len();
        bytes.resize(at + record::record_bytes(payload.len()), 0);
        Record { batch, synced: at as u64, payload }.write(SEGMENT, &mut bytes[at..]);
        starts.push(at);
    }
    (bytes, starts)
}

/// The input as a segment, and as the payloads of one with a flipped bit: recovery returns no wrong batch,
/// and reports the loss of any but the last.
fn segment(input: &[u8]) -> bool {
    let payloads: Vec<_> = input.splitn(4, |byte| *byte == b'|').collect();
    let (mut bytes, starts) = segment_of(&payloads);
    let bit = crc32fast::hash(input) as usize % (8 * bytes.len());
    bytes[bit / 8] ^= 1 << (bit % 8);
    let mut records = Records::new(&bytes, SEGMENT);
    let found: Vec<_> = records.by_ref().map(|record| record.payload).collect();
    assert!(payloads.starts_with(&found));
    assert!(found.len() >= starts[1..].partition_point(|end| *end <= bit / 8), "an intact batch is lost");
    assert!(found.len() + 1 >= payloads.len() || records.damaged_at(found.len() as u64).is_some());

    let mut records = Records::new(input, SEGMENT);
    let last = records.by_ref().last();
    records.damaged_at(last.map_or(0, |record| record.batch)).is_none() && last.is_some()
}

/// A key has one encoding, and a value means the same when it is written again.
fn value(input: &[u8]) -> bool {
    let checked = [
        LogKey::decode(input).map(|key| assert_eq!(key.encode(), input)),
        DataKey::decode(input).map(|key| assert_eq!(key.encode(), input)),
        entry::decode(&Bytes::copy_from_slice(input)).ok().map(|entry| {
            assert_eq!(entry::decode_entry_log_id(input).ok(), Some(entry.log_id));
            assert_eq!(entry::decode(&encoded(entry::encode, &entry).into()).ok(), Some(entry));
        }),
        entry::decode_vote(&mut &*input).ok().map(|vote| {
            assert_eq!(entry::decode_vote(&mut &*encoded(entry::encode_vote, &vote)).ok(), Some(vote));
        }),
        decode_record(input).ok().map(|(space, applied)| {
            assert_eq!(decode_record(&encode_record(space, &applied)).ok(), Some((space, applied)));
        }),
    ];
    checked.iter().any(Option::is_some)
}

fn encoded<T>(encode: fn(&T, &mut Vec<u8>), value: &T) -> Vec<u8> {
    let mut bytes = Vec::new();
    encode(value, &mut bytes);
    bytes
}

fn log_seeds() -> Vec<Vec<u8>> {
    let vote = Vote::new_committed(300, 1);
    let log_id = LogId::new(vote.leader_id, u64::MAX);
    let nodes = BTreeMap::from([1, 2].map(|id| (id, Node { addr: "a:1".into(), store: Uuid::max() })));
    let joint =
        Membership::new(vec![BTreeSet::from([1]), BTreeSet::from([1, 2])], nodes).expect("known nodes");
    let membership = Arc::new(StoredMembership::new(Some(log_id), joint.clone()));
    vec![
        segment_of(&[b"a|b", b"", b"|12345678"]).0,
        LogKey::Entry(1, 2).encode(),
        DataKey::Cell(1, b"key").encode(),
        encoded(entry::encode, &Entry { log_id, payload: EntryPayload::Normal(Command("put".into())) }),
        encoded(entry::encode, &Entry { log_id, payload: EntryPayload::Membership(joint) }),
        encoded(entry::encode_vote, &vote),
        encode_record(1, &Applied { last: Some(log_id), membership }),
    ]
}
