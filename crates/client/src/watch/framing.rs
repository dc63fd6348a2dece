//! Cuts the bytes of a stream into Server-Sent Events.

use std::mem;

use bytes::BytesMut;

/// The largest event in a stream, in bytes. A value of 256 KiB may take six times as much in JSON.
const MAX_STREAM_EVENT_BYTES: usize = 4 << 20;

/// An event, as its lines give it.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Frame {
    pub(super) name: String,
    /// Its own id; `None` also for an empty one.
    pub(super) id: Option<String>,
    pub(super) data: Vec<u8>,
}

/// An event exceeds [`MAX_STREAM_EVENT_BYTES`].
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Oversized;

#[derive(Default)]
pub(super) struct Frames {
    unread: BytesMut,
    /// The length of the beginning of `unread` that is known to have no line end.
    searched: usize,
    partial: Frame,
}

impl Frames {
    pub(super) fn push(&mut self, bytes: &[u8]) {
        self.unread.extend_from_slice(bytes);
    }

    /// Returns the next event that has arrived whole.
    pub(super) fn pop(&mut self) -> Result<Option<Frame>, Oversized> {
        loop {
            let end = memchr::memchr(b'\n', &self.unread[self.searched..]).map(|at| self.searched + at);
            if self.partial.data.len() + end.unwrap_or(self.unread.len()) > MAX_STREAM_EVENT_BYTES {
                return Err(Oversized);
            }
            let Some(end) = end else {
                self.searched = self.unread.len();
                return Ok(None);
            };
            self.searched = 0;
            let line = self.unread.split_to(end + 1);
            let line = line[..end].strip_suffix(b"\r").unwrap_or(&line[..end]);
            if line.is_empty() {
                return Ok(Some(mem::take(&mut self.partial)));
            }
            let (field, value) = match memchr::memchr(b':', line) {
                Some(colon) => (&line[..colon], &line[colon + 1..]),
                None => (line, &[][..]),
            };
            let value = value.strip_prefix(b" ").unwrap_or(value);
            let text = || String::from_utf8_lossy(value).into_owned();
            match field {
                b"event" => self.partial.name = text(),
                b"id" => self.partial.id = (!value.is_empty()).then(text),
                b"data" => {
                    self.partial.data.extend_from_slice(value);
                    self.partial.data.push(b'\n');
                }
                _ => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_do_not_depend_on_where_the_bytes_are_cut() {
        let text = ": note\r\nevent: put\r\nid:é\r\ndata: {\ndata: }\n\nevent: reset\nid: \n\nevent: cut\n";
        let expected = [
            Frame { name: "put".into(), id: Some("é".into()), data: b"{\n}\n".into() },
            Frame { name: "reset".into(), ..Frame::default() },
        ];
        for size in 1..=text.len() {
            let (mut frames, mut seen) = (Frames::default(), Vec::new());
            for piece in text.as_bytes().chunks(size) {
                frames.push(piece);
                seen.extend(std::iter::from_fn(|| frames.pop().unwrap()));
            }
            assert_eq!(seen, expected, "{size}");
        }
    }

    #[test]
    fn an_endless_line_is_refused() {
        let mut frames = Frames::default();
        frames.push(&vec![b'x'; MAX_STREAM_EVENT_BYTES]);
        assert_eq!(frames.pop(), Ok(None));
        frames.push(b"x");
        assert_eq!(frames.pop(), Err(Oversized));
    }
}
