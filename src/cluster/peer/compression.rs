//! Compresses the large frames that go to another zone.
//!
//! A compressed frame is `length u32 | kind u8 | plain length u32 | CRC-32 u32 | zstd`. It holds one frame
//! without that frame's length. The plain length and the checksum are those of these bytes.
//!
//! The compressed frames of one direction are flushed pieces of one zstd stream, which never ends. A value of
//! 1 KB repeats little of itself, but much of the values before it. A frame that gains too little travels
//! raw. The receiver's stream then lacks that frame, so the next compressed frame begins a new stream.
//!
//! Invariants:
//! - Large bodies are cut into fragments first. Each step here thus handles about 64 KiB at most, and takes
//!   less than a millisecond.
//! - A receiver holds one window and one frame, whatever the bytes claim. For example, a piece that claims
//!   1,000 bytes and expands to a gigabyte gets a buffer of 1,001 bytes, and is refused for filling it.
//! - The output depends only on the frames, so a simulation repeats it.

use std::{collections::BTreeSet, io, sync::Arc};

use arc_swap::ArcSwap;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use quoring_api::ids::StoreId;
use zstd::{
    stream::raw::{CParameter, DParameter, Decoder, Encoder, InBuffer, Operation, OutBuffer},
    zstd_safe::MAGICNUMBER,
};

use super::frame::{COMPRESSED_FIRST, COMPRESSED_NEXT, Frame, KIND_AND_ID_BYTES, MAX_LENGTH, Malformed};

/// The shortest body that is compressed, bytes. Heartbeats, acknowledgements and single small writes are
/// shorter, and would gain too little for their processor time.
const MIN_BODY_BYTES: usize = 512;

/// A frame travels raw unless compression saves one in this many of its bytes.
const MIN_SAVING_DIVISOR: usize = 8;

/// The fastest level of zstd that codes single bytes by their frequency.
const LEVEL: i32 = 1;

/// A stream refers to its last 64 KiB. Both directions of a connection then take less than 1 MiB together.
/// Receivers refuse a larger window, so this number is part of the protocol.
const WINDOW_LOG: u32 = 16;

/// Bytes before the piece of the stream. The plain length and the checksum take the place of the id.
const HEADER_BYTES: usize = 4 + KIND_AND_ID_BYTES;

/// The nodes that get compressed frames. They are named by their stores, because a connection may be older
/// than its peer's number.
pub(super) type CompressedPeers = Arc<ArcSwap<BTreeSet<StoreId>>>;

/// The sending end of a connection. It takes memory only from its first large frame on.
#[derive(Default)]
pub(super) struct Compressor {
    encoder: Option<Encoder<'static>>,
    /// Whether the receiver has all that the encoder has read.
    is_in_step: bool,
}

impl Compressor {
    /// Returns whether a frame is large enough for [`Self::compress`].
    pub(super) fn takes(frame: &Frame) -> bool {
        frame.body().len() >= MIN_BODY_BYTES
    }

    /// Returns the bytes that the caller must send in place of the frame; `None` if the frame goes raw.
    pub(super) fn compress(&mut self, frame: &Frame) -> io::Result<Option<Vec<u8>>> {
        let encoder = match &mut self.encoder {
            Some(encoder) => encoder,
            None => {
                let mut encoder = Encoder::new(LEVEL)?;
                encoder.set_parameter(CParameter::WindowLog(WINDOW_LOG))?;
                self.encoder.insert(encoder)
            }
        };
        let kind = if std::mem::take(&mut self.is_in_step) { COMPRESSED_NEXT } else { COMPRESSED_FIRST };
        if kind == COMPRESSED_FIRST {
            encoder.reinit()?;
        }
        let mut header = BytesMut::new();
        frame.put_header(&mut header);
        let raw_bytes = header.len() + frame.body().len();
        let mut wire = vec![0; HEADER_BYTES.max(raw_bytes - raw_bytes / MIN_SAVING_DIVISOR)];
        let mut output = OutBuffer::around(&mut wire[HEADER_BYTES..]);
        let mut checksum = crc32fast::Hasher::new();
        for part in [&header[4..], frame.body()] {
            let mut input = InBuffer::around(part);
            encoder.run(&mut input, &mut output)?;
            if input.pos() < part.len() {
                return Ok(None);
            }
            checksum.update(part);
        }
        if encoder.flush(&mut output)? > 0 {
            return Ok(None);
        }
        let wire_bytes = HEADER_BYTES + output.pos();
        wire.truncate(wire_bytes);
        let mut head = &mut wire[..HEADER_BYTES];
        head.put_u32_le((wire_bytes - 4) as u32);
        head.put_u8(kind);
        head.put_u32_le((raw_bytes - 4) as u32);
        head.put_u32_le(checksum.finalize());
        self.is_in_step = true;
        Ok(Some(wire))
    }
}

/// The receiving end of a connection. It takes memory only from its first compressed frame on.
#[derive(Default)]
pub(super) struct Decompressor(Option<Decoder<'static>>);

impl Decompressor {
    /// Works as [`Frame::take`], but also reads compressed frames.
    pub(super) fn take(&mut self, input: &mut BytesMut) -> Result<Option<Frame>, Malformed> {
        let Some(mut bytes) = Frame::split_off(input)? else { return Ok(None) };
        if matches!(bytes[0], COMPRESSED_FIRST | COMPRESSED_NEXT) {
            bytes = self.decompress(bytes)?;
        }
        Frame::parse(bytes).map(Some)
    }

    fn decompress(&mut self, mut bytes: Bytes) -> Result<Bytes, Malformed> {
        let kind = bytes.get_u8();
        let length = bytes.get_u32_le() as usize;
        let checksum = bytes.get_u32_le();
        if !(KIND_AND_ID_BYTES..=MAX_LENGTH).contains(&length) {
            return Err(Malformed("plain length"));
        }
        let undecodable = |_| Malformed("zstd refuses the bytes");
        if kind == COMPRESSED_FIRST {
            // The library also reads zstd's early formats, and applies no limit to their windows.
            if !bytes.starts_with(&MAGICNUMBER.to_le_bytes()) {
                return Err(Malformed("no zstd stream"));
            }
            self.begin_stream().map_err(undecodable)?;
        }
        let decoder = self.0.as_mut().ok_or(Malformed("no zstd stream"))?;
        // The spare byte shows whether the piece holds more than it claims.
        let mut plain = vec![0; length + 1];
        let status = decoder.run_on_buffers(&bytes, &mut plain).map_err(undecodable)?;
        if status.bytes_written != length || status.bytes_read != bytes.len() {
            return Err(Malformed("false plain length"));
        }
        // Another stream could follow the end of this one, and evade the check of its format.
        if status.remaining == 0 {
            return Err(Malformed("the zstd stream ends"));
        }
        plain.truncate(length);
        if crc32fast::hash(&plain) != checksum {
            return Err(Malformed("checksum"));
        }
        Ok(plain.into())
    }

    fn begin_stream(&mut self) -> io::Result<()> {
        match &mut self.0 {
            Some(decoder) => decoder.reinit(),
            None => self.0.insert(Decoder::new()?).set_parameter(DParameter::WindowLogMax(WINDOW_LOG)),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use proptest::prelude::*;
    use rand::{SeedableRng as _, rngs::StdRng};

    use super::{
        super::{frame::Fragment, limits::MAX_FRAGMENT_BYTES},
        *,
    };
    use crate::fixed_bytes::parse;

    fn response(body: impl Into<Bytes>) -> Frame {
        Frame::Response { id: 1, body: body.into() }
    }

    fn noise(seed: u64, length: usize) -> Vec<u8> {
        let mut rng = StdRng::seed_from_u64(seed);
        (0..length).map(|_| rng.random()).collect()
    }

    /// Returns JSON whose names are those of all other records, but occur only once in each kilobyte.
    fn record(seed: u64, length: usize) -> Vec<u8> {
        let mut rng = StdRng::seed_from_u64(seed);
        let name = |number: u64| xxhash_rust::xxh3::xxh3_64(&(number % 40).to_le_bytes());
        let member = |number| format!("\"{:x}\": {}, ", name(number), rng.random_range(0..1000)).into_bytes();
        (0..).flat_map(member).take(length).collect()
    }

    fn send(compressor: &mut Compressor, frame: &Frame) -> Vec<u8> {
        compressor.compress(frame).unwrap().unwrap_or_else(|| raw(frame))
    }

    fn raw(frame: &Frame) -> Vec<u8> {
        let mut header = BytesMut::new();
        frame.put_header(&mut header);
        [&header[..], frame.body()].concat()
    }

    fn receive(wire: &[u8]) -> Result<Option<Frame>, Malformed> {
        Decompressor::default().take(&mut BytesMut::from(wire))
    }

    /// Returns a compressed frame that claims to hold `plain`.
    fn forged(kind: u8, plain: &[u8], piece: &[u8]) -> Vec<u8> {
        let [length, plain_length] = [9 + piece.len(), plain.len()].map(|it| (it as u32).to_le_bytes());
        [&length[..], &[kind], &plain_length, &crc32fast::hash(plain).to_le_bytes(), piece].concat()
    }

    fn piece(plain: &[u8], window_log: u32) -> Vec<u8> {
        let mut encoder = zstd::Encoder::new(Vec::new(), LEVEL).unwrap();
        encoder.window_log(window_log).unwrap();
        encoder.write_all(plain).unwrap();
        encoder.flush().unwrap();
        encoder.get_ref().clone()
    }

    #[test]
    fn a_small_value_gains_from_the_values_before_it() {
        let mut compressor = Compressor::default();
        let sizes = [1, 2, 3].map(|seed| send(&mut compressor, &response(record(seed, 1_000))).len());
        assert!(sizes[0] < 800 && sizes[2] < 300, "{sizes:?}");
    }

    #[test]
    fn incompressible_frames_stay_raw() {
        let mut compressor = Compressor::default();
        for length in [MIN_BODY_BYTES, 5_000, MAX_FRAGMENT_BYTES] {
            assert_eq!(compressor.compress(&response(noise(length as u64, length))).unwrap(), None);
        }
    }

    /// The pieces are blocks that zstd stores as they are, which every version of the library reads.
    #[test]
    fn compressed_frames_have_fixed_bytes() {
        let first = "1f 00*3 | 0c | 0d 00*3 | c607abb3 | 28b52ffd 00 30 | 680000 | 01 01 00*7 'body'";
        let next = "19 00*3 | 0d | 0d 00*3 | c607abb3 | 680000 | 01 01 00*7 'body'";
        let mut input = BytesMut::from(&parse(&[first, next].join(" | "))[..]);
        let mut decompressor = Decompressor::default();
        for _ in 0..2 {
            assert_eq!(decompressor.take(&mut input), Ok(Some(response("body"))));
        }
    }

    #[test]
    fn false_claims_are_refused() {
        let frame = response(vec![0; 1_000]);
        let plain = &raw(&frame)[4..];
        let first = |plain: &[u8], piece: &[u8]| forged(COMPRESSED_FIRST, plain, piece);
        let good = piece(plain, WINDOW_LOG);
        assert_eq!(receive(&first(plain, &good)), Ok(Some(frame)));

        let bomb = piece(&[plain, &vec![0; 64 << 20][..]].concat(), WINDOW_LOG);
        let oversized = vec![1; MAX_LENGTH + 1];
        let nested = first(plain, &good).split_off(4);
        for (wire, why) in [
            (first(plain, &bomb), "false plain length"),
            (first(&plain[1..], &good), "false plain length"),
            (first(&[plain, &[0]].concat(), &good), "false plain length"),
            (first(&oversized, &piece(&oversized, WINDOW_LOG)), "plain length"),
            (first(&plain[..8], &piece(&plain[..8], WINDOW_LOG)), "plain length"),
            (first(plain, &piece(plain, WINDOW_LOG + 1)), "zstd refuses the bytes"),
            (first(plain, &parse("28b52ffd 00 a8")), "zstd refuses the bytes"),
            (first(plain, &parse("27b52ffd 00 88")), "no zstd stream"),
            (forged(COMPRESSED_NEXT, plain, &good), "no zstd stream"),
            (first(plain, &zstd::bulk::compress(plain, LEVEL).unwrap()), "the zstd stream ends"),
            (first(&vec![1; plain.len()], &good), "checksum"),
            (first(&nested, &piece(&nested, WINDOW_LOG)), "kind"),
        ] {
            assert_eq!(receive(&wire), Err(Malformed(why)));
        }
    }

    #[test]
    fn no_damaged_byte_yields_another_frame() {
        let frame = response(record(1, 2_000));
        let wire = send(&mut Compressor::default(), &frame);
        // A changed kind makes a raw frame, and those have no checksum.
        for (at, bit) in (5..wire.len()).flat_map(|at| (0..8).map(move |bit| (at, bit))) {
            let mut damaged = wire.clone();
            damaged[at] ^= 1 << bit;
            assert!(receive(&damaged).ok().is_none_or(|it| it.as_ref() == Some(&frame)), "byte {at}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        #[test]
        fn raw_and_compressed_frames_arrive_in_any_mix(
            bodies in proptest::collection::vec(
                (any::<bool>(), prop_oneof![0..2_000_usize, 0..MAX_FRAGMENT_BYTES, Just(MAX_FRAGMENT_BYTES)]),
                1..10,
            ),
        ) {
            let mut compressor = Compressor::default();
            let mut decompressor = Decompressor::default();
            for (id, (is_noise, length)) in (0..).zip(bodies) {
                let body = if is_noise { noise(id, length) } else { record(id, length) }.into();
                let frame = Frame::Fragment(Fragment { id, method: Some(1), remaining: 7, body });
                let mut input = BytesMut::from(&send(&mut compressor, &frame)[..]);
                prop_assert!(input.len() <= raw(&frame).len());
                prop_assert!(decompressor.take(&mut input) == Ok(Some(frame)) && input.is_empty());
            }
        }
    }
}
