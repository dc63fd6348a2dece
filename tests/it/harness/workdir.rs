//! Directories for clusters, below cargo's own directory for tests: the next run finds and removes what a
//! killed test run leaves.

use std::{
    fs,
    path::{Path, PathBuf},
    sync::{
        Once,
        atomic::{AtomicU32, Ordering},
    },
};

const PREFIX: &str = "it-";

/// A directory that is removed when dropped, unless its test has failed.
#[derive(Debug)]
pub(crate) struct Workdir(PathBuf);

impl Workdir {
    pub(crate) fn new(name: &str) -> Self {
        static SWEEP: Once = Once::new();
        static NEXT: AtomicU32 = AtomicU32::new(0);
        SWEEP.call_once(|| sweep(&root()));
        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        let path = Self::of_this_run().join(format!("{number}-{name}"));
        fs::create_dir_all(&path).unwrap();
        Self(path)
    }

    /// Returns the directory that holds all directories of this process.
    pub(crate) fn of_this_run() -> PathBuf {
        root().join(format!("{PREFIX}{}", std::process::id()))
    }

    pub(crate) fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for Workdir {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("kept for a look: {}", self.0.display());
        } else {
            // The next run removes what could not be removed now.
            let _ = fs::remove_dir_all(&self.0);
        }
    }
}

/// Returns the directory of all test runs. Its path has no space, because `LD_PRELOAD` and the command lines
/// of many tests are split at spaces.
fn root() -> PathBuf {
    let of_cargo = env!("CARGO_TARGET_TMPDIR");
    if of_cargo.contains(' ') {
        std::env::temp_dir().join(format!("quoring-tests-{}", rustix::process::getuid().as_raw()))
    } else {
        of_cargo.into()
    }
}

/// Removes the directories of test runs that are over.
fn sweep(root: &Path) {
    let Ok(entries) = fs::read_dir(root) else { return };
    for entry in entries.flatten() {
        let name = entry.file_name();
        let pid =
            name.to_str().and_then(|name| name.strip_prefix(PREFIX)).and_then(|pid| pid.parse::<u32>().ok());
        if pid.is_some_and(|pid| !Path::new("/proc").join(pid.to_string()).exists()) {
            let _ = fs::remove_dir_all(entry.path());
        }
    }
}
