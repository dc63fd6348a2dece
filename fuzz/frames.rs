//! The fuzz target for a connection between nodes: its handshake, its frames, their fragments, and their
//! compression.

use std::collections::BTreeMap;

use bytes::{Bytes, BytesMut};
use futures_util::FutureExt;

use super::{
    compression::{Compressor, Decompressor},
    fragments::{MAX_FRAGMENTED_FRAMES, Reassembler},
    frame::{Fragment, Frame, MAX_LENGTH},
    hello::{self, Hello, Welcome},
};
use crate::fuzz::{
    Target,
    codec::{self, Parser, message},
};

pub(crate) const TARGET: Target = ("frames", |input| codec::check(PARSERS, input), || codec::seeds(PARSERS));

const PARSERS: &[Parser] = &[(frames, frame_seeds), (hello, hello_seeds), message::<Welcome>()];

fn frame_seeds() -> Vec<Vec<u8>> {
    let body = || Bytes::from_static(b"ab");
    let part = |id, method, remaining| Frame::Fragment(Fragment { id, method, remaining, body: body() });
    let large = |id| Frame::Response { id, body: b"abc".repeat(200).into() };
    vec![
        write_compressed(&[large(1), Frame::Ping, large(2)]),
        write(&[Frame::Request { id: 1, method: 2, body: body() }, Frame::Response { id: 1, body: body() }]),
        write(&[Frame::Ping, Frame::Busy { id: 1 }, Frame::DurableSeq(7), Frame::GoAway]),
        write(&[
            part(1, Some(2), 2),
            part(1, None, 2),
            Frame::Progress,
            part(1, Some(2), 0),
            part(1, None, 0),
        ]),
        write(&[1, 2, 3, 4].map(|id| part(id, None, 2))),
    ]
}

fn write(frames: &[Frame]) -> Vec<u8> {
    let mut out = BytesMut::new();
    for frame in frames {
        frame.put_header(&mut out);
        out.extend_from_slice(frame.body());
    }
    out.into()
}

/// Writes frames as they go to another zone.
fn write_compressed(frames: &[Frame]) -> Vec<u8> {
    let mut compressor = Compressor::default();
    let wire = |frame: &Frame| {
        let compressed = Compressor::takes(frame).then(|| compressor.compress(frame).expect("zstd works"));
        compressed.flatten().unwrap_or_else(|| write(std::slice::from_ref(frame)))
    };
    frames.iter().flat_map(wire).collect()
}

/// Returns the frames before the first error, and whether the input ends with them.
fn read(input: &[u8], bytes_at_once: usize) -> (Vec<Frame>, bool) {
    let (mut buffer, mut frames) = (BytesMut::new(), Vec::new());
    let mut decompressor = Decompressor::default();
    for piece in input.chunks(bytes_at_once) {
        buffer.extend_from_slice(piece);
        while let Some(frame) = decompressor.take(&mut buffer).transpose() {
            let Ok(frame) = frame else { return (frames, false) };
            assert!(frame.body().len() < MAX_LENGTH);
            frames.push(frame);
        }
    }
    (frames, buffer.is_empty())
}

/// Frames do not depend on how their bytes arrive. A large frame is its own fragments and has the length that
/// they announced, and few are incomplete at a time.
fn frames(input: &[u8]) -> bool {
    let (frames, is_whole) = read(input, usize::MAX);
    assert_eq!(read(input, 7), (frames.clone(), is_whole));
    assert_eq!(read(&write(&frames), usize::MAX), (frames.clone(), true));
    assert_eq!(read(&write_compressed(&frames), usize::MAX), (frames.clone(), true));

    let (mut reassembler, mut incomplete) = (Reassembler::default(), BTreeMap::new());
    for frame in frames {
        let Frame::Fragment(part) = frame else { continue };
        let Ok(whole) = reassembler.take(part.clone()) else { return false };
        let (key, length) = ((part.id, part.method), part.body.len() + part.remaining as usize);
        let (announced, bytes) = incomplete.entry(key).or_insert((length, Vec::new()));
        bytes.extend_from_slice(&part.body);
        if let Some(whole) = whole {
            assert_eq!((whole.body(), whole.body().len()), (&bytes[..], *announced));
            incomplete.remove(&key);
        }
        assert!(incomplete.len() <= MAX_FRAGMENTED_FRAMES);
    }
    is_whole
}

fn hello_seeds() -> Vec<Vec<u8>> {
    let with_length = |body: Vec<u8>| [&(body.len() as u32).to_le_bytes(), &body[..]].concat();
    codec::samples::<Hello>().into_iter().map(with_length).collect()
}

/// A hello takes no byte of the frames behind it, and only the node that it means accepts it.
fn hello(input: &[u8]) -> bool {
    let mut rest = input;
    let Some(Ok(hello)) = hello::receive::<Hello>(&mut rest).now_or_never() else { return false };
    assert_eq!(input[..4], ((input.len() - rest.len() - 4) as u32).to_le_bytes());
    let me = &hello.from;
    if let (None, Some((node, store))) = (hello.refusal(me, None), hello.to) {
        assert_eq!((Some(node), store), (me.node, me.store));
    }
    assert!(
        hello.rolled_back_from(me).is_none() || hello.reported.is_some_and(|seqs| seqs.store == me.store)
    );
    true
}
