//! Follows the framing of a connection's requests (RFC 9112), to see each head as it was sent.
//!
//! hyper parses the heads, but does not report what it refuses or drops. It takes the part of a request
//! target after a `#` for a fragment and drops it, so that `DELETE /data/t/row#2/c` would arrive as
//! `DELETE /data/t/row` and remove the whole row.
//!
//! Invariant: this module only finds reasons to refuse a request. No byte of a body changes. Where it
//! cannot be sure that it agrees with hyper about the end of a body, no further request is admitted.

use crate::http::limits::MAX_HEAD_BYTES;

/// The largest `Content-Length` that hyper accepts, in bytes; it uses the two numbers above it internally.
const MAX_CONTENT_LENGTH: u64 = u64::MAX - 2;

/// The first line of an HTTP/2 connection (RFC 9113, section 3.4).
pub(super) const HTTP2_PREFACE: &[u8] = b"PRI * HTTP/2.0";

/// A fault in a request that hyper does not report.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fault {
    /// The request line has a `#`.
    Fragment,
    /// The client begins to speak HTTP/2.
    Http2,
    /// The declared length is larger than `MAX_CONTENT_LENGTH`.
    Length,
    /// The body is chunked, and has a declared length too: hyper goes by the chunks, and the connection
    /// ends with the response (RFC 9112, section 6.1).
    ConflictingLengths,
    /// A line of a chunked body is malformed or too long, or lacks its carriage return. Parsers differ on
    /// where such a body ends.
    AmbiguousChunks,
}

/// The first fault on a connection; the request that has it is the last one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct LocatedFault {
    pub(crate) fault: Fault,
    /// The number of the request on its connection, from 1.
    pub(crate) request: u64,
    /// Bytes read up to the end of the line that has the fault.
    pub(crate) line_end: usize,
}

/// The part of a request that the next byte belongs to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    RequestLine,
    HeaderLine,
    Body {
        left: u64,
    },
    ChunkSize,
    Chunk {
        left: u64,
    },
    Trailer,
    /// The framing is broken, or nothing more needs to be known.
    Unsynchronized,
}

/// The framing of one connection; see the [module](self).
#[derive(Debug)]
pub(crate) struct Framing {
    state: State,
    /// The beginning of a line whose end has not arrived.
    partial: Vec<u8>,
    /// Number of request lines so far.
    requests: u64,
    /// The length of the body, as the current head declares it.
    content_length: Option<u64>,
    chunked: bool,
}

impl Framing {
    pub(crate) fn new() -> Self {
        Self {
            state: State::RequestLine,
            partial: Vec::new(),
            requests: 0,
            content_length: None,
            chunked: false,
        }
    }

    /// Processes the next bytes of the connection. Returns the connection's first fault, once.
    pub(crate) fn read(&mut self, bytes: &[u8]) -> Option<LocatedFault> {
        let mut at = 0;
        while let Some(rest) = bytes.get(at..).filter(|rest| !rest.is_empty()) {
            if let State::Body { left } | State::Chunk { left } = &mut self.state {
                let here = rest.len().min(usize::try_from(*left).unwrap_or(usize::MAX));
                *left -= here as u64;
                at += here;
                if *left == 0 {
                    self.state = if matches!(self.state, State::Body { .. }) {
                        State::RequestLine
                    } else {
                        State::ChunkSize
                    };
                }
                continue;
            }
            if self.state == State::Unsynchronized {
                return None;
            }
            let end = memchr::memchr(b'\n', rest);
            at += end.map_or(rest.len(), |end| end + 1);
            let fault = match end {
                None => self.buffer(rest),
                Some(end) if self.partial.is_empty() => self.line(&rest[..end]),
                Some(end) => {
                    self.partial.extend_from_slice(&rest[..end]);
                    let line = std::mem::take(&mut self.partial);
                    self.line(&line)
                }
            };
            if let Some(fault) = fault {
                self.state = State::Unsynchronized;
                return Some(LocatedFault { fault, request: self.requests, line_end: at });
            }
        }
        None
    }

    fn is_in_chunks(&self) -> bool {
        matches!(self.state, State::ChunkSize | State::Trailer)
    }

    fn buffer(&mut self, beginning: &[u8]) -> Option<Fault> {
        if self.partial.len() + beginning.len() <= MAX_HEAD_BYTES {
            self.partial.extend_from_slice(beginning);
            return None;
        }
        // hyper refuses a line this long in a head, but takes any number of blanks after a chunk's size.
        let fault = self.is_in_chunks().then_some(Fault::AmbiguousChunks);
        (self.state, self.partial) = (State::Unsynchronized, Vec::new());
        fault
    }

    /// Processes a whole line, without its line feed.
    fn line(&mut self, line: &[u8]) -> Option<Fault> {
        if self.is_in_chunks() && !line.ends_with(b"\r") {
            return Some(Fault::AmbiguousChunks);
        }
        let line = line.strip_suffix(b"\r").unwrap_or(line);
        match self.state {
            // Empty lines before a request are skipped (RFC 9112, section 2.2).
            State::RequestLine if line.is_empty() => {}
            State::RequestLine => {
                (self.content_length, self.chunked) = (None, false);
                self.requests += 1;
                self.state = State::HeaderLine;
                if line == HTTP2_PREFACE {
                    return Some(Fault::Http2);
                }
                if line.contains(&b'#') {
                    return Some(Fault::Fragment);
                }
            }
            State::HeaderLine if line.is_empty() => {
                self.state = match (self.chunked, self.content_length) {
                    (true, Some(_)) => return Some(Fault::ConflictingLengths),
                    (true, None) => State::ChunkSize,
                    (false, None | Some(0)) => State::RequestLine,
                    (false, Some(left)) => State::Body { left },
                };
            }
            State::HeaderLine => return self.header(line),
            State::ChunkSize => {
                self.state = match chunk_size(line) {
                    None => return Some(Fault::AmbiguousChunks),
                    Some(0) => State::Trailer,
                    // Two more bytes: the line end after the chunk.
                    Some(size) => State::Chunk { left: size.saturating_add(2) },
                };
            }
            State::Trailer if line.is_empty() => self.state = State::RequestLine,
            State::Trailer | State::Body { .. } | State::Chunk { .. } | State::Unsynchronized => {}
        }
        None
    }

    fn header(&mut self, line: &[u8]) -> Option<Fault> {
        // The first letter rules out most headers.
        if !matches!(line.first(), Some(b'c' | b'C' | b't' | b'T')) {
            return None;
        }
        let colon = line.iter().position(|byte| *byte == b':')?;
        let (name, value) = (&line[..colon], line[colon + 1..].trim_ascii());
        if name.eq_ignore_ascii_case(b"transfer-encoding") {
            // hyper refuses every request whose last transfer coding is not `chunked`.
            self.chunked = true;
        } else if name.eq_ignore_ascii_case(b"content-length") {
            // hyper refuses values that are not numbers, and several that differ.
            if value.is_empty() || !value.iter().all(u8::is_ascii_digit) {
                return None;
            }
            let length = str::from_utf8(value).ok().and_then(|digits| digits.parse::<u64>().ok());
            match length.filter(|length| *length <= MAX_CONTENT_LENGTH) {
                None => return Some(Fault::Length),
                length => self.content_length = length,
            }
        }
        None
    }
}

/// Returns the size in the first line of a chunk: hexadecimal digits, then perhaps an extension.
fn chunk_size(line: &[u8]) -> Option<u64> {
    let digits = line.iter().take_while(|byte| byte.is_ascii_hexdigit()).count();
    u64::from_str_radix(str::from_utf8(&line[..digits]).ok()?, 16).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Two requests with bodies full of line ends and `#`, and a third one.
    fn requests(third: &str) -> Vec<u8> {
        let first = "\r\nPUT /kv/a HTTP/1.1\r\nContent-Length: 22\r\n\r\nGET /#x HTTP/1.1\r\n\r\n#\n";
        let second = "PUT /kv/a HTTP/1.1\nTRANSFER-encoding:\tchunked\r\n\r\n\
                      5;#=1\r\n#\r\n\r\n\r\n0a\r\nGET /# HT\n\r\n0\r\nTrailer: #\r\n\r\n";
        [first, second, third].concat().into_bytes()
    }

    fn first_fault(bytes: &[u8], piece: usize) -> Option<LocatedFault> {
        let mut framing = Framing::new();
        bytes.chunks(piece).find_map(|piece| framing.read(piece))
    }

    #[test]
    fn a_fault_is_found_in_a_head_only_however_the_bytes_arrive() {
        for (third, fault) in [
            ("GET /kv/a HTTP/1.1\r\nHost: #\r\n\r\n", None),
            ("GET /kv/a#b HTTP/1.1\r\n\r\n", Some(Fault::Fragment)),
            ("GET /kv/a?x=# HTTP/1.1\r\n\r\n", Some(Fault::Fragment)),
            ("PUT / HTTP/1.1\r\ncontent-length: 18446744073709551613\r\n\r\n", None),
            ("PUT / HTTP/1.1\r\ncontent-length: 18446744073709551614\r\n\r\n", Some(Fault::Length)),
            ("PUT / HTTP/1.1\r\nContent-Length: 99999999999999999999999 \r\n\r\n", Some(Fault::Length)),
            (
                "PUT / HTTP/1.1\r\nContent-Length: 3\r\nTransfer-Encoding: chunked\r\n\r\n",
                Some(Fault::ConflictingLengths),
            ),
            ("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", Some(Fault::Http2)),
        ] {
            let bytes = requests(third);
            for piece in 1..=bytes.len() {
                let found = first_fault(&bytes, piece).map(|found| (found.fault, found.request));
                assert_eq!(found, fault.map(|fault| (fault, 3)), "{third:?} in pieces of {piece}");
            }
        }
    }

    /// A bare line feed in a trailer could otherwise hide the `#` of a later request.
    #[test]
    fn no_request_follows_a_body_whose_end_is_in_doubt() {
        let padded = format!("0{}\r\n\r\n", " ".repeat(2 * MAX_HEAD_BYTES));
        for body in ["0\r\nT:\n\r\n", "0\r\n\n", "x\r\n", &padded] {
            let bytes = requests(&format!("PUT / HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n{body}"));
            let found = first_fault(&bytes, 100).map(|found| (found.fault, found.request));
            assert_eq!(found, Some((Fault::AmbiguousChunks, 3)), "{body:.20}");
        }
    }

    #[test]
    fn buffered_line_is_bounded() {
        let mut framing = Framing::new();
        for _ in 0..100 {
            assert_eq!(framing.read(&[b'#'; 4096]), None);
            assert!(framing.partial.len() <= MAX_HEAD_BYTES);
        }
        assert_eq!(framing.state, State::Unsynchronized);
    }
}
