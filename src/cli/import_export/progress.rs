//! Shows a number of cells on stderr: as a bar or, without a terminal, as a line now and then.

use std::{
    cell::Cell,
    io::{self, Write as _},
    time::Duration,
};

use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use quoring_api::text::printable;

use crate::cli::restore::inspect;

const PROGRESS_LINE_INTERVAL: Duration = Duration::from_secs(5);

pub(super) struct Progress {
    bar: ProgressBar,
    last_line: Cell<Duration>,
}

impl Progress {
    /// Begins at the number of cells that earlier runs have `done`.
    pub(super) fn new(doing: &'static str, done: u64, total: Option<u64>) -> Self {
        if done > 0 {
            note(&format!("resuming after {}", cells(done)));
        }
        let counter = || {
            let style = ProgressStyle::with_template("{msg} {human_pos} cells, {elapsed}");
            let bar = ProgressBar::no_length().with_style(style.expect("the template is valid"));
            bar.with_message(doing).with_finish(ProgressFinish::AndClear)
        };
        let bar = total.map_or_else(counter, |total| inspect::bar(doing, total));
        bar.set_position(done);
        bar.reset_eta();
        Self { bar, last_line: Cell::default() }
    }

    pub(super) fn warn(&self, why: &str) {
        self.bar.suspend(|| note(&format!("warning: {}", printable::line(why))));
    }

    pub(super) fn set(&self, done: u64) {
        if done == self.bar.position() {
            return;
        }
        self.bar.set_position(done);
        if self.bar.is_hidden() && self.bar.elapsed() >= self.last_line.get() + PROGRESS_LINE_INTERVAL {
            self.last_line.set(self.bar.elapsed());
            let total = self.bar.length().map(|total| format!(" of {total}")).unwrap_or_default();
            note(&format!("{}: {done}{total} cells", self.bar.message()));
        }
    }
}

pub(super) fn cells(count: u64) -> String {
    format!("{count} cell{}", if count == 1 { "" } else { "s" })
}

/// Writes a line to stderr. A job goes on if nobody reads it.
pub(super) fn note(line: &str) {
    let _ = writeln!(io::stderr(), "{line}");
}
