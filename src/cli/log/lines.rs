//! Output lines, written by a thread of their own, so that a paused terminal (`^S`), a pipe without a
//! reader, or a full or stuck disk never blocks the process. Lines that cannot be written are dropped, and
//! the next line that can is preceded by the number dropped.
//!
//! Not `tracing-appender`: it reports its last errors with `println!`, which waits for the same reader or
//! panics.

use std::{collections::VecDeque, io, mem, sync::Arc, thread, time::Duration};

use parking_lot::{Condvar, Mutex};

use crate::runtime::metrics::LOG_LINES_DROPPED_TOTAL;

/// Maximum bytes of lines waiting to be written; further lines are dropped.
const MAX_BUFFERED_BYTES: usize = 4 << 20;

/// Maximum time that [`LineWriter::flush`] waits.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// Writes lines in order, in the background. Dropping it flushes them.
pub(in crate::cli) struct LineWriter(Arc<Shared>);

#[derive(Default)]
struct Shared {
    queue: Mutex<Queue>,
    /// Signalled when the thread has work to do.
    queued: Condvar,
    /// Signalled when all lines are written.
    written: Condvar,
}

#[derive(Default)]
struct Queue {
    items: VecDeque<Item>,
    /// Total size of the lines in `items`.
    bytes: usize,
    /// Whether the thread is still writing an item that it has taken.
    is_writing: bool,
    is_closed: bool,
    /// Lines dropped since the start.
    dropped_total: u64,
}

enum Item {
    Line(Vec<u8>),
    /// A gap where this many lines were dropped.
    Dropped(u64),
}

impl LineWriter {
    /// Starts the thread that writes to `out`.
    pub(in crate::cli) fn start(out: impl io::Write + Send + 'static) -> io::Result<Self> {
        let shared = Arc::<Shared>::default();
        let for_thread = shared.clone();
        thread::Builder::new().name("lines".into()).spawn(move || for_thread.write_all_to(out))?;
        Ok(Self(shared))
    }

    /// Queues one line. Never waits.
    pub(in crate::cli) fn write_line(&self, line: &str) {
        self.0.push(format!("{line}\n").into_bytes());
    }

    /// Waits until all lines are written, for at most [`FLUSH_TIMEOUT`].
    pub(in crate::cli) fn flush(&self) {
        let mut queue = self.0.queue.lock();
        let is_busy = |queue: &mut Queue| queue.is_writing || !queue.items.is_empty();
        self.0.written.wait_while_for(&mut queue, is_busy, FLUSH_TIMEOUT);
    }
}

impl Drop for LineWriter {
    fn drop(&mut self) {
        self.flush();
        self.0.queue.lock().is_closed = true;
        self.0.queued.notify_one();
    }
}

/// For `tracing`, which writes each event in one call, including the line end.
impl io::Write for &LineWriter {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.0.push(line.to_vec());
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Shared {
    fn push(&self, line: Vec<u8>) {
        let mut queue = self.queue.lock();
        if queue.bytes + line.len() <= MAX_BUFFERED_BYTES {
            queue.bytes += line.len();
            queue.items.push_back(Item::Line(line));
        } else {
            match queue.items.back_mut() {
                Some(Item::Dropped(lines)) => *lines += 1,
                _ => queue.items.push_back(Item::Dropped(1)),
            }
            count_dropped(queue);
            return;
        }
        drop(queue);
        self.queued.notify_one();
    }

    /// Waits for the next item; returns `None` once the writer is closed and empty.
    fn next(&self) -> Option<Item> {
        let mut queue = self.queue.lock();
        queue.is_writing = false;
        if queue.items.is_empty() {
            self.written.notify_all();
            self.queued.wait_while(&mut queue, |queue| queue.items.is_empty() && !queue.is_closed);
        }
        let item = queue.items.pop_front()?;
        if let Item::Line(line) = &item {
            queue.bytes -= line.len();
        }
        queue.is_writing = true;
        Some(item)
    }

    fn write_all_to(&self, mut out: impl io::Write) {
        // Dropped lines that were not reported yet.
        let mut unreported = 0;
        // The last write may have ended in the middle of a line.
        let mut is_mid_line = false;
        while let Some(item) = self.next() {
            let line = match item {
                Item::Line(line) => Some(line),
                Item::Dropped(lines) => {
                    unreported += lines;
                    None
                }
            };
            if unreported > 0 {
                let new_line = if mem::take(&mut is_mid_line) { "\n" } else { "" };
                let notice = format!(
                    "{new_line}({unreported} lines were dropped here because they could not be written)\n"
                );
                is_mid_line = out.write_all(notice.as_bytes()).is_err();
                unreported = if is_mid_line { unreported } else { 0 };
            }
            if let Some(line) = line {
                is_mid_line = is_mid_line || out.write_all(&line).is_err();
                if is_mid_line {
                    unreported += 1;
                    count_dropped(self.queue.lock());
                }
            }
        }
        // An error could not be reported anywhere.
        let _ = out.flush();
    }
}

fn count_dropped(mut queue: parking_lot::MutexGuard<'_, Queue>) {
    queue.dropped_total += 1;
    let total = queue.dropped_total;
    drop(queue);
    // Set to the total, so that lines dropped before the recorder was installed count, too.
    metrics::counter!(LOG_LINES_DROPPED_TOTAL).absolute(total);
}

#[cfg(test)]
mod tests {
    use std::{
        io::{Read as _, Write},
        sync::atomic::{AtomicBool, Ordering::Relaxed},
    };

    use super::*;

    fn dropped(output: &str) -> usize {
        let notices = output.lines().filter_map(|line| line.strip_prefix('('));
        notices.map(|line| line.split(' ').next().unwrap().parse::<usize>().unwrap()).sum()
    }

    #[test]
    fn unread_lines_are_dropped_and_counted() {
        let (mut reader, pipe) = io::pipe().unwrap();
        let writer = LineWriter::start(pipe).unwrap();
        let long = "x".repeat(1 << 20);
        // The first line is larger than a pipe's buffer and blocks the thread.
        for _ in 0..20 {
            writer.write_line(&long);
        }
        let reading = thread::spawn(move || {
            let mut output = String::new();
            reader.read_to_string(&mut output).unwrap();
            output
        });
        drop(writer);
        let output = reading.join().unwrap();
        assert!((15..=17).contains(&dropped(&output)), "{}", dropped(&output));
        let written = output.lines().filter(|line| line.len() == long.len()).count();
        assert_eq!(written + dropped(&output), 20);
    }

    #[test]
    fn everything_is_written_in_order() {
        let (mut reader, pipe) = io::pipe().unwrap();
        let writer = LineWriter::start(pipe).unwrap();
        (0..100).for_each(|number| writer.write_line(&number.to_string()));
        drop(writer);
        let mut output = String::new();
        reader.read_to_string(&mut output).unwrap();
        assert!(output.lines().map(str::to_owned).eq((0..100).map(|number| number.to_string())), "{output}");
    }

    /// A disk that is full for a while, and then accepts half of a line.
    struct Disk(Arc<AtomicBool>, io::PipeWriter);

    impl Write for Disk {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            if !self.0.load(Relaxed) {
                return self.1.write(bytes);
            }
            match bytes {
                b"half\n" => self.1.write(b"ha"),
                _ => Err(io::ErrorKind::StorageFull.into()),
            }
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn lines_lost_to_a_full_disk_are_reported_later() {
        let (mut reader, pipe) = io::pipe().unwrap();
        let full = Arc::new(AtomicBool::new(true));
        let writer = LineWriter::start(Disk(full.clone(), pipe)).unwrap();
        ["half", "none"].into_iter().for_each(|line| writer.write_line(line));
        writer.flush();
        full.store(false, Relaxed);
        writer.write_line("again");
        drop(writer);
        let mut output = String::new();
        reader.read_to_string(&mut output).unwrap();
        assert_eq!(output, "ha\n(2 lines were dropped here because they could not be written)\nagain\n");
    }
}
