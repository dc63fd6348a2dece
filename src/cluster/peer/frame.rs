//! Frames on the wire: `length u32 | kind u8 | id u64 | body`, integers little-endian. The length counts the
//! bytes after it. A request's body begins with its method. A large frame travels in fragments
//! (`fragments.rs`), each with the id, the method and `remaining u32`: the number of bytes still to come.
//! Between zones, a frame may travel inside a compressed one (`compression.rs`).

use bytes::{Buf, BufMut, Bytes, BytesMut};

use super::limits::MAX_FRAGMENT_BYTES;

/// Bytes before a request's body: length, kind, id, method.
const REQUEST_HEADER_BYTES: usize = 4 + KIND_AND_ID_BYTES + 1;
pub(super) const KIND_AND_ID_BYTES: usize = 1 + 8;

/// The largest length on the wire: a fragment of a request.
pub(super) const MAX_LENGTH: usize = KIND_AND_ID_BYTES + 1 + 4 + MAX_FRAGMENT_BYTES;

/// One message between two nodes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Frame {
    /// A call to the other side.
    Request {
        /// Chosen by the caller, unique among its calls on this connection.
        id: u64,
        /// The procedure to call.
        method: u8,
        /// Its arguments.
        body: Bytes,
    },
    /// The answer to a call.
    Response {
        /// The call's id.
        id: u64,
        /// The returned bytes.
        body: Bytes,
    },
    /// The call was not accepted: too many were waiting. It had no effect.
    Busy {
        /// The call's id.
        id: u64,
    },
    /// The call was accepted and will get no answer: the node is stopping, or gave the call up.
    Dropped {
        /// The call's id.
        id: u64,
    },
    /// Asks whether the other side still listens; answered before any call.
    Ping,
    /// The answer to a ping.
    Pong,
    /// This node is stopping and accepts no more calls; those on their way are still answered.
    GoAway,
    /// The answer to [`Frame::GoAway`]: no more calls follow.
    GoAwayAck,
    /// The durable sequence number of the sender's store (`super::rollback`).
    DurableSeq(u64),
    /// A part of a large request or response.
    Fragment(Fragment),
    /// Fragments of a large frame are arriving here, so the other side should keep waiting.
    Progress,
}

/// A part of a large frame.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fragment {
    /// The id of the call.
    pub id: u64,
    /// The procedure to call; `None` for a response.
    pub method: Option<u8>,
    /// Number of bytes of the body that follow in further fragments.
    pub remaining: u32,
    /// This part of the body.
    pub body: Bytes,
}

const REQUEST: u8 = 0;
const RESPONSE: u8 = 1;
const BUSY: u8 = 2;
const DROPPED: u8 = 3;
const PING: u8 = 4;
const PONG: u8 = 5;
const GO_AWAY: u8 = 6;
const GO_AWAY_ACK: u8 = 7;
const DURABLE_SEQ: u8 = 8;
const REQUEST_FRAGMENT: u8 = 9;
const RESPONSE_FRAGMENT: u8 = 10;
const PROGRESS: u8 = 11;
pub(super) const COMPRESSED_FIRST: u8 = 12;
pub(super) const COMPRESSED_NEXT: u8 = 13;

/// Reason for rejecting bytes as a frame. The connection cannot be used any more.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("malformed frame: {0}")]
pub struct Malformed(pub(super) &'static str);

impl Frame {
    /// Returns the body, which may be written separately instead of copied behind the header.
    pub fn body(&self) -> &[u8] {
        match self {
            Frame::Request { body, .. }
            | Frame::Response { body, .. }
            | Frame::Fragment(Fragment { body, .. }) => body,
            Frame::Busy { .. }
            | Frame::Dropped { .. }
            | Frame::Ping
            | Frame::Pong
            | Frame::GoAway
            | Frame::GoAwayAck
            | Frame::DurableSeq(_)
            | Frame::Progress => &[],
        }
    }

    /// Returns whether the frame shows that the other side receives what is sent to it.
    pub(super) fn is_answer(&self) -> bool {
        matches!(
            self,
            Frame::Response { .. }
                | Frame::Busy { .. }
                | Frame::Dropped { .. }
                | Frame::Pong
                | Frame::Progress
                | Frame::Fragment(Fragment { method: None, .. })
        )
    }

    /// Returns the size that queues count for this frame, bytes: its body and the header of a request.
    pub fn len(&self) -> usize {
        self.body().len() + REQUEST_HEADER_BYTES
    }

    /// Returns false: a frame always has a header.
    pub fn is_empty(&self) -> bool {
        false
    }

    /// Writes everything before the body.
    pub fn put_header(&self, out: &mut BytesMut) {
        let (kind, id, method) = match self {
            Frame::Request { id, method, .. } => (REQUEST, *id, Some(*method)),
            Frame::Response { id, .. } => (RESPONSE, *id, None),
            Frame::Busy { id } => (BUSY, *id, None),
            Frame::Dropped { id } => (DROPPED, *id, None),
            Frame::Ping => (PING, 0, None),
            Frame::Pong => (PONG, 0, None),
            Frame::GoAway => (GO_AWAY, 0, None),
            Frame::GoAwayAck => (GO_AWAY_ACK, 0, None),
            // The number takes the place of the id.
            Frame::DurableSeq(durable_seq) => (DURABLE_SEQ, *durable_seq, None),
            Frame::Fragment(fragment) => {
                let kind = if fragment.method.is_some() { REQUEST_FRAGMENT } else { RESPONSE_FRAGMENT };
                (kind, fragment.id, fragment.method)
            }
            Frame::Progress => (PROGRESS, 0, None),
        };
        let remaining = if let Frame::Fragment(fragment) = self { Some(fragment.remaining) } else { None };
        let length = KIND_AND_ID_BYTES
            + usize::from(method.is_some())
            + remaining.map_or(0, |_| 4)
            + self.body().len();
        out.put_u32_le(u32::try_from(length).expect("large bodies are sent in fragments"));
        out.put_u8(kind);
        out.put_u64_le(id);
        out.extend(method);
        if let Some(remaining) = remaining {
            out.put_u32_le(remaining);
        }
    }

    /// Takes the first complete frame off `input`. Its body shares the memory of the input.
    pub fn take(input: &mut BytesMut) -> Result<Option<Frame>, Malformed> {
        Self::split_off(input)?.map(Self::parse).transpose()
    }

    /// Takes the first complete frame off `input`, and returns the bytes behind its length.
    pub(super) fn split_off(input: &mut BytesMut) -> Result<Option<Bytes>, Malformed> {
        let Some(length) = input.first_chunk::<4>().map(|b| u32::from_le_bytes(*b) as usize) else {
            return Ok(None);
        };
        if !(KIND_AND_ID_BYTES..=MAX_LENGTH).contains(&length) {
            return Err(Malformed("length"));
        }
        if input.len() < 4 + length {
            input.reserve(4 + length - input.len());
            return Ok(None);
        }
        input.advance(4);
        Ok(Some(input.split_to(length).freeze()))
    }

    /// Reads the bytes behind a frame's length, which must be at least its kind and its id.
    pub(super) fn parse(mut body: Bytes) -> Result<Frame, Malformed> {
        let kind = body.get_u8();
        let id = body.get_u64_le();
        match kind {
            REQUEST if body.is_empty() => Err(Malformed("request without a method")),
            REQUEST => {
                let method = body.get_u8();
                Ok(Frame::Request { id, method, body })
            }
            RESPONSE => Ok(Frame::Response { id, body }),
            BUSY => Ok(Frame::Busy { id }),
            DROPPED => Ok(Frame::Dropped { id }),
            PING => Ok(Frame::Ping),
            PONG => Ok(Frame::Pong),
            GO_AWAY => Ok(Frame::GoAway),
            GO_AWAY_ACK => Ok(Frame::GoAwayAck),
            DURABLE_SEQ => Ok(Frame::DurableSeq(id)),
            REQUEST_FRAGMENT | RESPONSE_FRAGMENT => {
                let is_request = kind == REQUEST_FRAGMENT;
                if body.len() < usize::from(is_request) + 4 {
                    return Err(Malformed("fragment without a head"));
                }
                let method = is_request.then(|| body.get_u8());
                Ok(Frame::Fragment(Fragment { id, method, remaining: body.get_u32_le(), body }))
            }
            PROGRESS => Ok(Frame::Progress),
            _ => Err(Malformed("kind")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixed_bytes::{check, parse};

    fn encode(frame: &Frame) -> BytesMut {
        let mut out = BytesMut::new();
        frame.put_header(&mut out);
        out.extend_from_slice(frame.body());
        out
    }

    #[test]
    fn frames_are_decoded_from_reads_of_any_size() {
        let frames = [
            Frame::Request { id: 1, method: 7, body: Bytes::from_static(b"hello") },
            Frame::Request { id: u64::MAX, method: 0, body: Bytes::new() },
            Frame::Response { id: 3, body: Bytes::from(vec![9; MAX_FRAGMENT_BYTES]) },
            Frame::Busy { id: 4 },
            Frame::Dropped { id: 5 },
            Frame::Ping,
            Frame::Pong,
            Frame::GoAway,
            Frame::GoAwayAck,
            Frame::DurableSeq(6),
            Frame::Fragment(Fragment {
                id: 7,
                method: Some(1),
                remaining: 9,
                body: Bytes::from(vec![9; MAX_FRAGMENT_BYTES]),
            }),
            Frame::Fragment(Fragment { id: 8, method: None, remaining: 0, body: Bytes::from_static(b"end") }),
            Frame::Progress,
        ];
        let wire: Vec<u8> = frames.iter().flat_map(|f| encode(f).to_vec()).collect();
        for fragment in [1, 3, 17, 4096, wire.len()] {
            let mut input = BytesMut::new();
            let mut seen = Vec::new();
            for bytes in wire.chunks(fragment) {
                input.extend_from_slice(bytes);
                while let Some(frame) = Frame::take(&mut input).unwrap() {
                    seen.push(frame);
                }
            }
            assert_eq!(seen, frames, "in pieces of {fragment}");
        }
    }

    #[test]
    fn malformed_frames_are_refused_before_they_are_buffered() {
        for (bytes, why) in [
            (&[0xff, 0xff, 0xff, 0xff][..], "length"),
            (&[8, 0, 0, 0][..], "length"),
            (&[9, 0, 0, 0, 99, 0, 0, 0, 0, 0, 0, 0, 0][..], "kind"),
            (&[9, 0, 0, 0, 9, 0, 0, 0, 0, 0, 0, 0, 0][..], "fragment without a head"),
            (&[9, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0][..], "request without a method"),
        ] {
            assert_eq!(Frame::take(&mut BytesMut::from(bytes)), Err(Malformed(why)));
        }
    }

    #[test]
    fn frames_have_fixed_bytes() {
        let body = || Bytes::from_static(b"body");
        let (id, method) = (0x0102_0304_0506_0708, 7);
        for (frame, text) in [
            (Frame::Request { id, method, body: body() }, "0e 00*3 | 00 | 0807060504030201 | 07 | 'body'"),
            (Frame::Response { id, body: body() }, "0d 00*3 | 01 | 0807060504030201 | 'body'"),
            (Frame::Busy { id }, "09 00*3 | 02 | 0807060504030201"),
            (Frame::Dropped { id }, "09 00*3 | 03 | 0807060504030201"),
            (Frame::Ping, "09 00*3 | 04 | 00*8"),
            (Frame::Pong, "09 00*3 | 05 | 00*8"),
            (Frame::GoAway, "09 00*3 | 06 | 00*8"),
            (Frame::GoAwayAck, "09 00*3 | 07 | 00*8"),
            (Frame::DurableSeq(id), "09 00*3 | 08 | 0807060504030201"),
            (
                Frame::Fragment(Fragment { id, method: Some(method), remaining: 258, body: body() }),
                "12 00*3 | 09 | 0807060504030201 | 07 | 0201 00*2 | 'body'",
            ),
            (
                Frame::Fragment(Fragment { id, method: None, remaining: 258, body: body() }),
                "11 00*3 | 0a | 0807060504030201 | 0201 00*2 | 'body'",
            ),
            (Frame::Progress, "09 00*3 | 0b | 00*8"),
        ] {
            check(&encode(&frame), text);
            assert_eq!(Frame::take(&mut BytesMut::from(&parse(text)[..])), Ok(Some(frame)));
        }
        for kind in 12..=u8::MAX {
            let mut bytes = BytesMut::from(&parse("09 00*12")[..]);
            bytes[4] = kind;
            assert_eq!(Frame::take(&mut bytes), Err(Malformed("kind")), "{kind} needs a row");
        }
    }
}
