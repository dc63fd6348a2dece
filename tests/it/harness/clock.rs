//! A wall clock that can be set wrong for one node. A preloaded library replaces libc's call for the time in
//! the node's process, so that no root is needed and no other clock is touched.

use std::{
    ffi::OsString,
    fs::{self, OpenOptions},
    path::{Path, PathBuf},
};

use rustix::io::pwrite;

use super::preload;

/// The wall clock of a process.
#[derive(Debug)]
pub(crate) struct WallClock {
    library: PathBuf,
    /// The file with the clock's offsets in seconds; a process reads it whenever it asks for the time.
    off: PathBuf,
}

impl WallClock {
    /// Creates a correct clock, controlled by a file in `dir`.
    pub(crate) fn new(dir: &Path) -> Self {
        let library = preload::compile(dir, "clock", include_str!("clock.c"));
        let off = dir.join("off");
        fs::write(&off, [0; 16]).unwrap();
        Self { library, off }
    }

    /// Returns the command prefix that starts a process with this clock.
    pub(crate) fn command_prefix(&self) -> Vec<OsString> {
        preload::command_prefix(&self.library, &[("CLOCK_OFF", &self.off)])
    }

    /// Returns the environment that gives a process this clock.
    pub(crate) fn variables(&self) -> [(&'static str, String); 2] {
        [("LD_PRELOAD", &self.library), ("CLOCK_OFF", &self.off)]
            .map(|(name, path)| (name, path.display().to_string()))
    }

    /// Sets how far the clock is ahead, seconds; 0 makes it correct.
    pub(crate) fn is_ahead(&self, seconds: i64) {
        self.write(0, seconds);
    }

    /// Lets time pass at once, for timers too, as if the process had been frozen.
    pub(crate) fn skip(&self, seconds: i64) {
        let skipped = i64::from_le_bytes(fs::read(&self.off).unwrap()[8..].try_into().unwrap());
        self.write(8, skipped + seconds);
    }

    fn write(&self, at: u64, seconds: i64) {
        // Written in place: the processes have the file mapped.
        let file = OpenOptions::new().write(true).open(&self.off).unwrap();
        assert_eq!(pwrite(&file, &seconds.to_le_bytes(), at).unwrap(), 8);
    }
}
