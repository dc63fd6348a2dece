//! The fuzz target for the reader of backups, and for the shard that takes their chunks.

#![allow(deprecated, reason = "tests also use the released adapters")]

use std::{collections::BTreeMap, fs::File, io::Write as _, os::fd::AsRawFd as _, sync::LazyLock};

use bytes::Bytes;
use quoring_api::{
    command::{Import, Timestamp},
    ids::{GroupId, KeyRange},
};
use quoring_core::{
    config::Partitioner,
    ring::partitioner::position,
    shard::{Shard, cell, import, keys, view::Overlay},
};
use ring::digest::{SHA256, digest};
use rustix::fs::{MemfdFlags, memfd_create};
use tokio::runtime::{Builder, Runtime};

use super::{
    Backup, Head, Location, Manifest, Section,
    frame::{Codec, END_MARK, HEADER_BYTES, Kind},
};
use crate::fuzz::{Target, codec::encode};

pub(crate) const TARGET: Target = ("backup", check, seeds);

/// The input is a backup; or a manifest and a chunk, which get the checksums that no fuzzer would guess.
fn check(input: &[u8]) -> bool {
    is_whole(input)
        || postcard::take_from_bytes::<Manifest>(input).is_ok_and(|(manifest, chunk)| {
            let shard = Shard { group: GroupId(1), partitioner: manifest.head.partitioner };
            for import in [Import::Cells, Import::Answers].map(|kind| kind(Bytes::copy_from_slice(chunk))) {
                import::apply(
                    &mut Overlay::new(&BTreeMap::new()),
                    shard,
                    KeyRange::FULL,
                    &import,
                    Timestamp(1).into(),
                )
                .expect("no import is fatal");
            }
            // A base could be anywhere on the network.
            is_whole(&seal(&Manifest { base: None, ..manifest }, chunk))
        })
}

fn is_whole(backup: &[u8]) -> bool {
    static RUNTIME: LazyLock<Runtime> =
        LazyLock::new(|| Builder::new_current_thread().build().expect("a runtime"));
    let mut file = File::from(memfd_create("backup", MemfdFlags::CLOEXEC).expect("a file in memory"));
    file.write_all(backup).expect("there is memory");
    let location = Location::Path(format!("/proc/self/fd/{}", file.as_raw_fd()).into());
    RUNTIME.block_on(async { Backup::open(&location, None).await?.verify(|_| ()).await }).is_ok()
}

fn seal(manifest: &Manifest, chunk: &[u8]) -> Vec<u8> {
    let codec = Codec::new(1, None, false);
    let (mut bytes, mut offset) = (codec.header.clone(), 0);
    for (kind, plain) in [(Kind::Chunk, chunk), (Kind::Manifest, &encode(manifest))] {
        offset = bytes.len() as u64;
        let frame = codec.seal(kind, offset, plain).expect("an input is small");
        bytes.extend([&(frame.len() as u32).to_be_bytes(), &frame[..]].concat());
    }
    bytes.extend(offset.to_be_bytes());
    [&bytes, digest(&SHA256, &bytes).as_ref(), END_MARK].concat()
}

fn seeds() -> Vec<Vec<u8>> {
    let head: Head = postcard::from_bytes(&crate::fuzz::codec::samples::<Head>()[0]).expect("a head");
    let head = Head { partitioner: Partitioner::Ordered, ..head };
    let header =
        cell::Header { version: 1, written_at: head.at, expires_at: Some(head.at), content_type: None };
    let (key, mut chunk) = (keys::cell("t", position(head.partitioner, "r"), "r", "c"), Vec::new());
    import::put_pair(&mut chunk, &key, &cell::encode(&header, b"v"));
    let frame = Codec::new(1, None, false).seal(Kind::Chunk, HEADER_BYTES, &chunk).expect("a cell is small");
    let end = HEADER_BYTES + 4 + frame.len() as u64;
    let offsets = [HEADER_BYTES, end, end];
    let sections = vec![Section { key_range: KeyRange::FULL, version: 1, cells: 1, answers: 0, offsets }];
    let manifest = Manifest { head, base: None, sections };
    vec![seal(&manifest, &chunk), [encode(&manifest), chunk].concat()]
}
