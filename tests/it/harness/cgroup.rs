//! A limit on one node's memory that the kernel enforces, as it does for a container.

use std::{
    ffi::OsString,
    fs,
    path::PathBuf,
    process,
    sync::atomic::{AtomicUsize, Ordering::Relaxed},
};

use super::not_run;

/// A new cgroup inside that of the tests, whose own limits thus still hold. Drop it after its node.
pub(crate) struct Cgroup(PathBuf);

impl Cgroup {
    /// Creates a cgroup with this memory and no swap. If it cannot, it says that the test does not run.
    pub(crate) fn with_memory(bytes: u64) -> Option<Self> {
        let group = Self::create(bytes);
        if group.is_none() {
            not_run("a memory limit needs a cgroup of its own, which this machine does not allow");
        }
        group
    }

    fn create(bytes: u64) -> Option<Self> {
        static CREATED: AtomicUsize = AtomicUsize::new(0);
        let own = fs::read_to_string("/proc/self/cgroup").ok()?;
        let path_after = |mark| own.lines().find_map(|line| Some(line.split_once(mark)?.1));
        let (parent, limit, swap) = match path_after(":memory:") {
            Some(path) => (format!("/memory{path}"), "memory.limit_in_bytes", "memory.swappiness"),
            None => (path_after("0::")?.to_owned(), "memory.max", "memory.swap.max"),
        };
        let dir =
            format!("/sys/fs/cgroup{parent}/quoring-{}-{}", process::id(), CREATED.fetch_add(1, Relaxed));
        fs::create_dir(&dir).ok()?;
        let group = Self(dir.into());
        fs::write(group.0.join(limit), bytes.to_string()).ok()?;
        // A kernel without swap lacks this file.
        let _ = fs::write(group.0.join(swap), "0");
        Some(group)
    }

    /// Returns the command prefix that starts a process in this cgroup.
    pub(crate) fn command_prefix(&self) -> Vec<OsString> {
        let enter = r#"echo $$ >"$0" && exec "$@""#;
        vec!["sh".into(), "-c".into(), enter.into(), self.0.join("cgroup.procs").into()]
    }
}

impl Drop for Cgroup {
    fn drop(&mut self) {
        let _ = fs::remove_dir(&self.0);
    }
}
