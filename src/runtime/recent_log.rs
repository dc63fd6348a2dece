//! The newest lines of this process's log, for a bug report. They are kept in memory, because the log itself
//! may go to a terminal or to a journal.

use std::{collections::VecDeque, io};

use parking_lot::Mutex;
use tracing::{Level, Metadata};

/// The most bytes that are kept. The oldest lines make room.
const MAX_RECENT_LOG_BYTES: usize = 512 << 10;

static RECENT: Mutex<VecDeque<u8>> = Mutex::new(VecDeque::new());

/// Returns whether a line is kept. Finer levels, and the chatter of libraries, may quote stored values.
pub(crate) fn keeps(line: &Metadata<'_>) -> bool {
    let is_own = ["quoring", "raft_store"].iter().any(|name| line.target().starts_with(name));
    *line.level() <= if is_own { Level::INFO } else { Level::WARN }
}

/// Returns the kept lines, without the colours of a terminal.
pub(crate) fn text() -> String {
    let bytes: Vec<u8> = RECENT.lock().iter().copied().collect();
    anstream::adapter::strip_str(&String::from_utf8_lossy(&bytes)).to_string()
}

/// Takes the lines of `tracing`, which writes each in one call.
pub(crate) struct Writer;

impl io::Write for Writer {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        append(&mut RECENT.lock(), line, MAX_RECENT_LOG_BYTES);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn append(lines: &mut VecDeque<u8>, line: &[u8], most_bytes: usize) {
    if line.len() > most_bytes {
        return;
    }
    while lines.len() + line.len() > most_bytes {
        let oldest = lines.iter().position(|byte| *byte == b'\n').map_or(lines.len(), |end| end + 1);
        lines.drain(..oldest);
    }
    lines.extend(line);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whole_lines_make_room() {
        let mut lines = VecDeque::new();
        for line in ["one\n", "two\n", "far too long to be kept\n", "three\n"] {
            append(&mut lines, line.as_bytes(), 12);
        }
        assert_eq!(lines, b"two\nthree\n");
    }
}
