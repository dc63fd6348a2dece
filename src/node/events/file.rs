//! Keeps the list of events in the node's directory, as one JSON object a line. It lies beside the store, so
//! it outlasts a store that is damaged. A node that cannot read or write it serves all the same.

use std::{
    fs::File,
    io::{self, Read as _, Write as _},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use quoring_api::bodies::events::Event;
use tokio::time::sleep;

use super::list::{EventList, MAX_EVENT_KINDS, MAX_EVENTS_OF_A_KIND};
use crate::runtime::{
    durable::{self, Readers},
    tasks::spawn_blocking,
    throttle::Throttle,
};

/// The file, and its replacement while that is written.
pub(in crate::node) const EVENTS_FILE: &str = "events.jsonl";
pub(in crate::node) const NEW_EVENTS_FILE: &str = "events.jsonl.new";

/// The file is written anew when this many lines have been appended.
const MAX_APPENDED_EVENTS: usize = MAX_EVENTS_OF_A_KIND * MAX_EVENT_KINDS / 2;

/// The most of the file that is read, which is more than it can grow to.
const MAX_EVENTS_FILE_BYTES: u64 = 32 << 20;

/// The pause after a write. The events of that time share the next sync.
const SAVE_PAUSE: Duration = Duration::from_secs(1);

/// The file of a list.
pub(in crate::node) struct EventFile {
    dir: PathBuf,
    list: Arc<EventList>,
    written: Mutex<Written>,
}

#[derive(Default)]
struct Written {
    /// `None` before the first write and after a failed one, when the file may end within a line.
    file: Option<File>,
    /// The last arrival that the file has.
    arrival: u64,
    appended: usize,
}

impl EventFile {
    /// Adds the stored events to the list. Lines that a crash has torn are skipped. Blocks.
    pub(in crate::node) fn open(dir: &Path, list: Arc<EventList>) -> Self {
        let mut bytes = Vec::new();
        let read = File::open(dir.join(EVENTS_FILE))
            .and_then(|file| file.take(MAX_EVENTS_FILE_BYTES).read_to_end(&mut bytes));
        if let Some(error) = read.err().filter(|error| error.kind() != io::ErrorKind::NotFound) {
            tracing::warn!(%error, "read {EVENTS_FILE}");
        }
        let text = String::from_utf8_lossy(&bytes);
        let lines = text.trim_start_matches('\u{feff}').lines();
        list.add(lines.filter_map(|line| serde_json::from_str::<Event>(line).ok()));
        Self { dir: dir.to_owned(), list, written: Mutex::default() }
    }

    /// Makes all events of the list durable. Blocks.
    pub(in crate::node) fn save(&self) -> io::Result<()> {
        let mut written = self.written.lock();
        let open = written.file.take().filter(|_| written.appended < MAX_APPENDED_EVENTS);
        let (events, arrival) = self.list.after(if open.is_some() { written.arrival } else { 0 }, usize::MAX);
        let mut lines = Vec::new();
        for event in &events {
            serde_json::to_writer(&mut lines, event)?;
            lines.push(b'\n');
        }
        let (file, appended) = match open {
            Some(mut file) => {
                file.write_all(&lines)?;
                file.sync_data()?;
                (file, written.appended + events.len())
            }
            None => (durable::replace(&self.dir.join(EVENTS_FILE), lines, Readers::All)?, 0),
        };
        *written = Written { file: Some(file), arrival, appended };
        Ok(())
    }
}

/// Saves the list whenever it has changed, as long as the node runs.
pub(in crate::node) async fn keep_saved(file: Arc<EventFile>) {
    let (mut arrivals, errors) = (file.list.arrivals(), Throttle::default());
    loop {
        arrivals.mark_unchanged();
        let saved = file.clone();
        if let Ok(Err(error)) = spawn_blocking(move || saved.save()).await {
            arrivals.mark_changed();
            if let Some(omitted) = errors.pass() {
                tracing::warn!(%error, omitted, "write {EVENTS_FILE}");
            }
        }
        sleep(SAVE_PAUSE).await;
        // The sender lives as long as the list.
        let _ = arrivals.changed().await;
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::{super::list::tests::event, *};

    #[test]
    fn events_outlast_a_torn_line_and_the_file_stays_bounded() {
        let dir = tempfile::tempdir().unwrap();
        let (open, path) = (|| EventFile::open(dir.path(), Arc::default()), dir.path().join(EVENTS_FILE));
        let file = open();
        for round in 0..40 {
            file.list.add((0..200).map(|number| event("up", 200 * round + number)));
            file.save().unwrap();
        }
        let text = fs::read_to_string(&path).unwrap();
        assert!(text.lines().count() <= MAX_APPENDED_EVENTS + 2 * MAX_EVENTS_OF_A_KIND);

        fs::write(&path, [text.as_bytes(), b"\xff\0\n{\"time\":"].concat()).unwrap();
        let again = open();
        assert_eq!(again.list.newest(usize::MAX, |_| true), file.list.newest(usize::MAX, |_| true));
        again.list.add([event("order", 9_000)]);
        again.save().unwrap();
        assert_eq!(open().list.newest(2, |_| true), [event("up", 7_999), event("order", 9_000)]);
    }
}
