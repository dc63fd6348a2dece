//! Shows how far a restore or a verification has come.

use std::cell::Cell;

use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};

use crate::cli::exit::print_line;

/// Returns a bar over a number of cells. It is drawn only on a terminal, and cleared when it is dropped.
pub(in crate::cli) fn bar(doing: &'static str, cells: u64) -> ProgressBar {
    let style =
        ProgressStyle::with_template("{msg} {wide_bar} {human_pos} of {human_len} {prefix}, {eta} left");
    let bar = ProgressBar::new(cells).with_style(style.expect("the template is valid"));
    bar.with_message(doing).with_prefix("cells").with_finish(ProgressFinish::AndClear)
}

/// Prints a line. A restore goes on if nobody reads it.
pub(in crate::cli) fn say(line: &str) {
    let _ = print_line(line);
}

/// Shows the progress as a bar or, without a terminal, as a line for each tenth.
pub(in crate::cli) fn progress(cells: u64) -> impl Fn(u64) {
    progress_in("cells", cells)
}

/// Works as [`progress`], in another unit.
pub(super) fn progress_in(unit: &'static str, total: u64) -> impl Fn(u64) {
    let (bar, shown) = (bar("restoring", total).with_prefix(unit), Cell::new(None));
    move |done| {
        bar.set_position(done);
        let percent = done * 100 / total.max(1);
        if bar.is_hidden() && shown.replace(Some(percent / 10)) != Some(percent / 10) {
            say(&format!("restoring: {done} of {total} {unit} ({percent}%)"));
        }
    }
}
