//! A disk that hangs or fails on demand, for one node. A preloaded library replaces libc's calls for files in
//! the node's process, so that only that process is held up: no root is needed, it can be killed at any time,
//! and nothing is left behind. (A file system that is really frozen keeps its processes from being killed.)

use std::{
    ffi::OsString,
    fs,
    path::{Path, PathBuf},
};

use rustix::io::Errno;

use super::preload;

/// A disk whose calls hang, fail or return.
#[derive(Debug)]
pub(crate) struct Disk {
    library: PathBuf,
    /// This file exists while syncs hang.
    switch: PathBuf,
    /// This file exists while calls fail, and says which.
    rule: PathBuf,
    /// This file exists while syncs are slow.
    slow: PathBuf,
}

impl Disk {
    /// Creates a disk without faults, controlled by files in `dir`.
    pub(crate) fn new(dir: &Path) -> Self {
        let library = preload::compile(dir, "hang", include_str!("hang.c"));
        Self { library, switch: dir.join("hang"), rule: dir.join("fail"), slow: dir.join("slow") }
    }

    /// Returns the command prefix that starts a process with this disk.
    pub(crate) fn command_prefix(&self) -> Vec<OsString> {
        preload::command_prefix(
            &self.library,
            &[("HANG_WHILE", &self.switch), ("FAIL_WHILE", &self.rule), ("SLOW_WHILE", &self.slow)],
        )
    }

    /// Makes every sync hang from now on.
    pub(crate) fn hang(&self) {
        fs::write(&self.switch, "").unwrap();
    }

    /// Makes every sync slow from now on, or fast again.
    pub(crate) fn set_slow(&self, is_slow: bool) {
        if is_slow { fs::write(&self.slow, "") } else { fs::remove_file(&self.slow) }.unwrap();
    }

    /// Makes these kinds of calls (`r`, `w`, `s`) fail from now on, for files whose paths contain `part`.
    pub(crate) fn fail(&self, error: Errno, kinds: &str, part: &str) {
        let whole = self.rule.with_extension("new");
        fs::write(&whole, format!("{} {kinds} {part}", error.raw_os_error())).unwrap();
        fs::rename(whole, &self.rule).unwrap();
    }

    /// Ends all failures.
    pub(crate) fn mend(&self) {
        fs::remove_file(&self.rule).unwrap();
    }

    /// Lets hanging syncs return.
    pub(crate) fn heal(&self) {
        fs::remove_file(&self.switch).unwrap();
    }
}
