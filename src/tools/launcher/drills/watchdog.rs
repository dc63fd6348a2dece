//! Cleans up after this process if it ends without doing so itself, as by SIGKILL or a panic.

use std::{
    ffi::OsStr,
    io,
    os::unix::process::CommandExt as _,
    process::{Child, Command, Stdio},
};

/// A shell that runs a script once this process has ended. Dropping it cancels that.
#[derive(Debug)]
pub(in crate::tools::launcher) struct Watchdog(Child);

impl Watchdog {
    /// Starts the shell. The script finds the arguments in `$1` and on.
    pub(super) fn start(script: &str, args: &[&OsStr]) -> io::Result<Self> {
        Self::holding(Stdio::null(), script, args)
    }

    /// Starts a shell that keeps a file open, and so its lock, until the script has ended.
    pub(in crate::tools::launcher) fn holding(
        file: Stdio,
        script: &str,
        args: &[&OsStr],
    ) -> io::Result<Self> {
        // The read ends when the kernel closes this process's end of the pipe. A process group of its own
        // keeps ^C away from the shell.
        let mut shell = Command::new("sh");
        shell.args(["-c", &format!("read line; {script}"), "quoring-watchdog"]).args(args).process_group(0);
        shell.stdin(Stdio::piped()).stdout(file).stderr(Stdio::null()).spawn().map(Self)
    }
}

impl Drop for Watchdog {
    fn drop(&mut self) {
        // An error means that the shell is gone already.
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}
