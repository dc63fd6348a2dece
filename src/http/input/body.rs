//! Request bodies: read whole, within limits of size, time and memory. No part of a body that is too
//! large, too slow or cut short is ever used.

use std::time::Duration;

use bytes::Bytes;
use http_body_util::BodyExt as _;
use hyper::{
    HeaderMap,
    body::Body,
    header::{CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_RANGE, TRANSFER_ENCODING},
};
use quoring_api::units::display_size_bytes;
use tokio::time::{Instant, timeout_at};

use crate::{
    http::{
        error::{Kind, Problem},
        limits::{BODY_WINDOW, MIN_BODY_WINDOW_BYTES, SMALL_BODY_BYTES},
    },
    runtime::memory::{MemoryBudget, Reservation},
};

/// A body and the memory held for it.
#[derive(Debug, Default)]
pub(crate) struct ReceivedBody {
    pub(crate) bytes: Bytes,
    /// `None` for a small body, which is not counted.
    pub(crate) memory: Option<Reservation>,
}

/// Checks what the head says about the body before any of it is read, so that a client that waits for
/// `100 Continue` does not send it in vain.
pub(crate) fn check_head(headers: &HeaderMap, limit_bytes: u64) -> Result<(), Problem> {
    if let Some(coding) = headers.get(CONTENT_ENCODING)
        && !coding.as_bytes().eq_ignore_ascii_case(b"identity")
    {
        return Err(Problem::new(
            Kind::UnsupportedMedia,
            "a Content-Encoding is not stored with the value: send the body without one",
        ));
    }
    if headers.contains_key(CONTENT_RANGE) {
        return Err(Problem::invalid(
            "values cannot be written in part: send the whole value, without Content-Range",
        ));
    }
    // hyper refuses codings that do not end in `chunked`, and decodes that one alone (RFC 9112, section
    // 6.1): a value in another coding would be stored as it was encoded.
    let codings =
        headers.get_all(TRANSFER_ENCODING).iter().flat_map(|line| line.as_bytes().split(|b| *b == b','));
    if codings.map(<[u8]>::trim_ascii).any(|coding| !coding.eq_ignore_ascii_case(b"chunked")) {
        return Err(Problem::new(
            Kind::NotImplemented,
            "the only supported Transfer-Encoding is 'chunked': send the body without any other",
        ));
    }
    // Chunked takes precedence over a Content-Length.
    match declared_length(headers) {
        _ if headers.contains_key(TRANSFER_ENCODING) => Ok(()),
        None => Err(Problem::new(
            Kind::LengthRequired,
            "this request needs a body: send Content-Length (0 for an empty one), or a chunked body",
        )),
        Some(length) if length > limit_bytes => Err(too_large(limit_bytes)),
        Some(_) => Ok(()),
    }
}

/// Returns whether the head announces a body that cannot be empty.
pub(crate) fn has_length(headers: &HeaderMap) -> bool {
    !headers.contains_key(TRANSFER_ENCODING) && declared_length(headers).is_some_and(|length| length > 0)
}

/// Returns the `Content-Length`; hyper has refused one that is not a number.
fn declared_length(headers: &HeaderMap) -> Option<u64> {
    headers.get(CONTENT_LENGTH)?.to_str().ok()?.parse().ok()
}

/// Returns the problem of a body, or of a value in it, over its limit.
pub(crate) fn too_large(limit_bytes: u64) -> Problem {
    Problem::new(Kind::TooLarge, format!("too large: the limit is {}", display_size_bytes(limit_bytes)))
}

/// Reads a body whose head [`check_head`] has accepted. Two pieces may be at most `stall_timeout` apart,
/// and each [`BODY_WINDOW`] must bring [`MIN_BODY_WINDOW_BYTES`] or the end.
pub(crate) async fn read_whole<B>(
    mut body: B,
    limit_bytes: u64,
    stall_timeout: Duration,
    memory: &MemoryBudget,
) -> Result<ReceivedBody, Problem>
where
    B: Body<Data = Bytes> + Unpin,
{
    let limit = usize::try_from(limit_bytes).unwrap_or(usize::MAX);
    let declared = body.size_hint().exact().and_then(|length| usize::try_from(length).ok());
    let mut reserved: Option<Reservation> = None;
    let mut first = Bytes::new();
    let mut whole = Vec::new();
    let (mut window_ends, mut window_bytes) = (Instant::now() + BODY_WINDOW, 0);
    loop {
        let until = (Instant::now() + stall_timeout).min(window_ends);
        let frame = match timeout_at(until, body.frame()).await {
            Err(_) => {
                return Err(Problem::new(
                    Kind::RequestTimeout,
                    "the body did not arrive in time; nothing was done",
                ));
            }
            Ok(None) => break,
            Ok(Some(Err(_))) => {
                return Err(Problem::invalid("the body was truncated or malformed; nothing was done"));
            }
            Ok(Some(Ok(frame))) => frame,
        };
        // Trailers are ignored.
        let Ok(piece) = frame.into_data() else { continue };
        window_bytes += piece.len();
        if window_bytes >= MIN_BODY_WINDOW_BYTES {
            (window_ends, window_bytes) = (Instant::now() + BODY_WINDOW, 0);
        }
        let length = first.len() + whole.len() + piece.len();
        if length > limit {
            return Err(too_large(limit_bytes));
        }
        let held = reserved.as_ref().map_or(SMALL_BODY_BYTES, Reservation::bytes);
        if length > held {
            // Reserve in doubling steps: an announced length is no reason to keep memory from others.
            let wanted = length.max((2 * held).min(declared.unwrap_or(limit)));
            reserved.get_or_insert_with(|| memory.nothing()).reallocate(wanted)?;
        }
        // Most bodies arrive in one piece, which is used as it is.
        if first.is_empty() && whole.is_empty() {
            first = piece;
        } else {
            let room = reserved.as_ref().map_or(SMALL_BODY_BYTES, Reservation::bytes);
            whole.reserve_exact(room.max(length) - whole.len());
            whole.extend_from_slice(&std::mem::take(&mut first));
            whole.extend_from_slice(&piece);
        }
    }
    Ok(ReceivedBody { bytes: if whole.is_empty() { first } else { whole.into() }, memory: reserved })
}

#[cfg(test)]
mod tests {
    use std::{
        collections::VecDeque,
        io,
        pin::Pin,
        task::{Context, Poll},
    };

    use hyper::body::{Frame, SizeHint};
    use hyper::header::HeaderValue;
    use metrics::Gauge;

    use super::*;
    use crate::runtime::memory::MEDIUM_BODY_BYTES;
    use tokio::time::{sleep_until, timeout};

    /// A body in pieces; `None` never arrives.
    struct Pieces(VecDeque<Option<Result<Bytes, io::Error>>>, Option<u64>);

    impl Body for Pieces {
        type Data = Bytes;
        type Error = io::Error;

        fn poll_frame(
            mut self: Pin<&mut Self>,
            _: &mut Context<'_>,
        ) -> Poll<Option<Result<Frame<Bytes>, io::Error>>> {
            match self.0.front() {
                Some(None) => Poll::Pending,
                _ => Poll::Ready(self.0.pop_front().flatten().map(|piece| piece.map(Frame::data))),
            }
        }

        fn size_hint(&self) -> SizeHint {
            self.1.map_or_else(SizeHint::default, SizeHint::with_exact)
        }
    }

    fn chunked(pieces: &[&[u8]]) -> Pieces {
        Pieces(pieces.iter().map(|piece| Some(Ok(Bytes::copy_from_slice(piece)))).collect(), None)
    }

    const MEMORY: usize = 4 << 20;

    fn memory() -> MemoryBudget {
        MemoryBudget::new(MEMORY, "test bodies", Gauge::noop())
    }

    const STALL: Duration = Duration::from_secs(5);

    #[tokio::test]
    async fn pieces_are_joined() {
        let memory = memory();
        let cases: [(&[&[u8]], &[u8]); 3] =
            [(&[], b""), (&[b"abc"], b"abc"), (&[b"", b"ab", b"", b"c", b"d"], b"abcd")];
        for (pieces, whole) in cases {
            let received = read_whole(chunked(pieces), 4, STALL, &memory).await.unwrap();
            assert_eq!(received.bytes, whole);
        }
    }

    #[tokio::test]
    async fn a_chunked_body_is_counted_as_it_comes() {
        let error = read_whole(chunked(&[b"abc", b"de"]), 4, STALL, &memory()).await.unwrap_err();
        assert_eq!(error.kind, Kind::TooLarge);
    }

    #[tokio::test]
    async fn a_body_cut_short_is_refused() {
        let cut = Pieces(
            [Some(Ok(Bytes::from("ab"))), Some(Err(io::ErrorKind::UnexpectedEof.into()))].into(),
            Some(9),
        );
        assert_eq!(read_whole(cut, 9, STALL, &memory()).await.unwrap_err().kind, Kind::Invalid);
    }

    #[tokio::test]
    async fn stalled_body_times_out() {
        let stuck = Pieces([Some(Ok(Bytes::from("ab"))), None].into(), Some(9));
        assert_eq!(
            read_whole(stuck, 9, Duration::from_millis(10), &memory()).await.unwrap_err().kind,
            Kind::RequestTimeout
        );
    }

    /// A body that arrives a byte at a time is too slow.
    #[tokio::test(start_paused = true)]
    async fn trickling_body_times_out() {
        let started = Instant::now();
        let bytes = futures_util::stream::unfold((), |()| async {
            sleep_until(Instant::now() + STALL / 5).await;
            Some((Ok::<_, io::Error>(Frame::data(Bytes::from_static(b"x"))), ()))
        });
        let trickle = http_body_util::StreamBody::new(Box::pin(bytes));
        let problem = read_whole(trickle, 1 << 20, STALL, &memory()).await.unwrap_err();
        assert_eq!((problem.kind, started.elapsed()), (Kind::RequestTimeout, BODY_WINDOW));
    }

    /// Only bytes that have arrived take memory, not those that were announced.
    #[tokio::test]
    async fn declared_length_reserves_no_memory() {
        let memory = memory();
        let piece = vec![0; 2 * SMALL_BODY_BYTES];
        let promised = Pieces([Some(Ok(piece.into())), None].into(), Some(MEMORY as u64 / 2));
        let mut receiving = Box::pin(read_whole(promised, MEMORY as u64, STALL, &memory));
        assert!(timeout(Duration::from_millis(10), &mut receiving).await.is_err());
        assert_eq!(MEMORY - memory.free(), 2 * SMALL_BODY_BYTES);
    }

    #[tokio::test]
    async fn memory_is_reserved_while_a_body_lives_and_no_longer() {
        let memory = memory();
        let piece = vec![7; 3 * SMALL_BODY_BYTES];
        for declared in [None, Some(6 * SMALL_BODY_BYTES as u64)] {
            let pieces =
                Pieces([Some(Ok(piece.clone().into())), Some(Ok(piece.clone().into()))].into(), declared);
            let received = read_whole(pieces, 1 << 20, STALL, &memory).await.unwrap();
            let held = MEMORY - memory.free();
            assert!(received.memory.is_some() && held + SMALL_BODY_BYTES >= 6 * SMALL_BODY_BYTES, "{held}");
            drop(received);
            assert_eq!(memory.free(), MEMORY);
        }
        let small = read_whole(chunked(&[b"small"]), 1 << 20, STALL, &memory).await.unwrap();
        assert!(small.memory.is_none());
    }

    #[tokio::test]
    async fn full_budget_rejects_large_bodies_and_accepts_small_ones() {
        let memory = memory();
        let _all = memory.force_reserve(MEMORY);
        let _rest = std::iter::from_fn(|| memory.reserve(MEDIUM_BODY_BYTES).ok()).collect::<Vec<_>>();
        let large = vec![0; MEDIUM_BODY_BYTES + 1];
        for declared in [None, Some(large.len() as u64)] {
            let pieces = Pieces([Some(Ok(large.clone().into()))].into(), declared);
            assert_eq!(read_whole(pieces, 1 << 20, STALL, &memory).await.unwrap_err().kind, Kind::Busy);
        }
        assert!(read_whole(chunked(&[b"small"]), 1 << 20, STALL, &memory).await.is_ok());
    }

    #[test]
    fn head_is_checked_first() {
        let check = |lines: &[(hyper::header::HeaderName, &'static str)]| {
            let mut headers = HeaderMap::new();
            for (name, value) in lines {
                headers.insert(name, HeaderValue::from_static(value));
            }
            check_head(&headers, 100).map_err(|problem| problem.kind)
        };
        assert_eq!(check(&[(CONTENT_LENGTH, "100")]), Ok(()));
        assert_eq!(check(&[(CONTENT_LENGTH, "101")]), Err(Kind::TooLarge));
        assert_eq!(check(&[(CONTENT_LENGTH, "0")]), Ok(()));
        assert_eq!(check(&[(TRANSFER_ENCODING, "chunked")]), Ok(()));
        assert_eq!(check(&[]), Err(Kind::LengthRequired));
        assert_eq!(check(&[(CONTENT_LENGTH, "1"), (CONTENT_ENCODING, "gzip")]), Err(Kind::UnsupportedMedia));
        assert_eq!(check(&[(CONTENT_LENGTH, "1"), (CONTENT_ENCODING, "identity")]), Ok(()));
        assert_eq!(check(&[(TRANSFER_ENCODING, "Chunked")]), Ok(()));
        assert_eq!(check(&[(TRANSFER_ENCODING, "gzip, chunked")]), Err(Kind::NotImplemented));
        assert_eq!(check(&[(CONTENT_LENGTH, "1"), (CONTENT_RANGE, "bytes 0-0/2")]), Err(Kind::Invalid));
    }

    #[tokio::test]
    async fn a_body_that_cannot_fail_is_read_too() {
        let full = http_body_util::Full::<Bytes>::new("abc".into());
        assert_eq!(read_whole(full, 3, STALL, &memory()).await.unwrap().bytes, "abc");
    }
}
