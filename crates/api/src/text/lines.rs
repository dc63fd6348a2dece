//! Splits a text into lines.

use std::io::{self, BufRead};

use super::encoding::{MARK, Unreadable};

/// The lines of a decoded text, without their ends and the marks at their starts.
pub struct Lines<R> {
    source: R,
    most_bytes: usize,
    /// Whether the last line ended with CR. Its LF is not waited for, as there may be none.
    is_after_return: bool,
}

impl<R: BufRead> Lines<R> {
    /// Creates a reader of lines of at most `most_bytes` each.
    pub fn new(source: R, most_bytes: usize) -> Self {
        Self { source, most_bytes, is_after_return: false }
    }

    /// Replaces the content of `line` with the next line. Returns false at the end of the text.
    pub fn read(&mut self, line: &mut Vec<u8>) -> io::Result<bool> {
        let has_line = self.read_with_marks(line)?;
        let marks = line.chunks(MARK.len()).take_while(|start| *start == MARK).count();
        line.drain(..marks * MARK.len());
        Ok(has_line)
    }

    /// Works as [`Lines::read`], for a line that goes on between quotes. A mark is data there.
    pub fn read_with_marks(&mut self, line: &mut Vec<u8>) -> io::Result<bool> {
        line.clear();
        loop {
            let piece = match self.source.fill_buf() {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                piece => piece?,
            };
            let Some(first) = piece.first() else { return Ok(!line.is_empty()) };
            if std::mem::take(&mut self.is_after_return) && *first == b'\n' {
                self.source.consume(1);
                continue;
            }
            let end = memchr::memchr2(b'\r', b'\n', piece);
            let length = end.unwrap_or(piece.len());
            if line.len() + length > self.most_bytes {
                return Err(Unreadable::LongLine(self.most_bytes).into());
            }
            line.extend_from_slice(&piece[..length]);
            self.is_after_return = piece.get(length) == Some(&b'\r');
            self.source.consume(length + usize::from(end.is_some()));
            if end.is_some() {
                return Ok(true);
            }
        }
    }

    /// Returns whether the last line ended with a CR that text other than LF follows. Waits for that text.
    pub fn is_after_lone_return(&mut self) -> io::Result<bool> {
        Ok(self.is_after_return && self.source.fill_buf()?.first().is_some_and(|next| *next != b'\n'))
    }
}
