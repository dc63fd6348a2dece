//! The options of mimalloc, which reads them from the environment before `main`.

use std::{env, os::unix::process::CommandExt as _, process::Command};

/// A node with less memory returns freed memory at once. No budget counts freed memory, and a few of the
/// largest requests leave 200 MiB of it, which a container of 512 MiB does not survive.
const MIN_RETAINING_MEMORY_BYTES: u64 = 1 << 30;

const NO_HUGE_PAGES: (&str, &str) = ("MIMALLOC_ALLOW_THP", "0");

/// Returns the variables that are set unless the user has set them:
///
/// - Freed memory is kept for ten seconds, which is longer than a memtable takes to fill under load. After
///   mimalloc's second it would be faulted in again, one small page at a time.
/// - No huge pages: an idle node would take twice the memory, and a put would save under a tenth of its
///   processor time.
///
/// Never returning freed memory gives up to a third more writes, but a node then stays at its peak size.
/// jemalloc, with huge pages, is no faster than mimalloc.
fn options(memory_bytes: u64) -> [(&'static str, &'static str); 2] {
    let purge_delay_ms = if memory_bytes < MIN_RETAINING_MEMORY_BYTES { "0" } else { "10000" };
    [("MIMALLOC_PURGE_DELAY", purge_delay_ms), NO_HUGE_PAGES]
}

/// Restarts this process with the allocator's options. Call this before anything else. If it fails, the node
/// only uses more memory, or is slower.
pub(super) fn configure(memory_bytes: u64) {
    restart_with(&options(memory_bytes));
}

/// Works as [`configure`], for a standby's follower. With huge pages, each small allocation in a new place
/// would add 2 MiB to a process that runs for months.
pub(super) fn avoid_huge_pages() {
    restart_with(&[NO_HUGE_PAGES]);
}

fn restart_with(options: &[(&str, &str)]) {
    let missing: Vec<_> = options.iter().copied().filter(|(name, _)| env::var_os(name).is_none()).collect();
    if missing.is_empty() {
        return;
    }
    let mut arguments = env::args_os();
    if let (Ok(program), Some(name)) = (env::current_exe(), arguments.next()) {
        // Returns only on failure.
        let _ = Command::new(program).arg0(name).args(arguments).envs(missing).exec();
    }
}
