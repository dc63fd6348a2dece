//! Processes that outlive the one that started them: pid files, signals, waiting.
//!
//! A pid file alone proves nothing: its process may be gone and its number reused. Here it counts only while
//! the process with that number has this very file on its command line (`--pid-file PATH`). Signals go
//! through a pidfd opened *before* that check, so they can never reach a later owner of the number. A node
//! that stopped on request removes its pid file; one that died leaves it.

use std::{
    fs, io,
    os::{fd::OwnedFd, unix::ffi::OsStrExt as _},
    path::{Path, PathBuf},
};

use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};
use tokio::io::{Interest, unix::AsyncFd};

use crate::runtime::durable::{self, Readers};

/// The flag that gives a process its pid file, and identifies the process later.
pub const PID_FILE_FLAG: &str = "--pid-file";

/// A process that was running when it was opened. The handle never refers to a later process with the same
/// number.
#[derive(Debug)]
pub struct Process {
    pid: Pid,
    fd: OwnedFd,
}

impl Process {
    /// Returns the process that a pid file refers to, if it runs.
    pub fn of_pid_file(path: &Path) -> io::Result<Option<Process>> {
        let Some(pid) = read_pid(path)? else { return Ok(None) };
        let Some(process) = Self::open(pid)? else { return Ok(None) };
        let command_line = match fs::read(format!("/proc/{}/cmdline", pid.as_raw_nonzero())) {
            Ok(command_line) => command_line,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            // The process was there when its file was opened and is gone now (ESRCH).
            Err(error) if error.raw_os_error() == Some(rustix::io::Errno::SRCH.raw_os_error()) => {
                return Ok(None);
            }
            Err(error) => return Err(error),
        };
        Ok(names_pid_file(&command_line, path).then_some(process))
    }

    /// Returns the process that a pid file names, if it was killed and has not ended yet. Its command line
    /// is gone by then, so it may be another one with that number. To wait for that one does no harm.
    pub(super) fn ending(path: &Path) -> io::Result<Option<Process>> {
        let Some(process) = read_pid(path)?.map(Self::open).transpose()?.flatten() else { return Ok(None) };
        // Without this file, the process is gone.
        let status = fs::read_to_string(format!("/proc/{}/status", process.pid())).unwrap_or_default();
        Ok(is_ending(&status).then_some(process))
    }

    /// Returns the process with this number, if there is one.
    pub(super) fn open(pid: Pid) -> io::Result<Option<Process>> {
        match pidfd_open(pid, PidfdFlags::NONBLOCK) {
            Ok(fd) => Ok(Some(Process { pid, fd })),
            Err(rustix::io::Errno::SRCH) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// Returns the process's number.
    pub fn pid(&self) -> u32 {
        self.pid.as_raw_nonzero().get().unsigned_abs()
    }

    /// Sends a signal. Does nothing if the process is gone.
    pub fn signal(&self, signal: Signal) -> io::Result<()> {
        match pidfd_send_signal(&self.fd, signal) {
            Ok(()) | Err(rustix::io::Errno::SRCH) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// Waits until the process is gone.
    #[expect(
        deprecated,
        reason = "its replacement is unsafe for the sake of types that do not own what they name; OwnedFd does"
    )]
    pub async fn exited(&self) -> io::Result<()> {
        // A pidfd becomes readable when its process ends, and stays so (pidfd_open(2)).
        let fd = AsyncFd::with_interest(self.fd.try_clone()?, Interest::READABLE)?;
        fd.readable().await.map(drop)
    }
}

fn read_pid(path: &Path) -> io::Result<Option<Pid>> {
    match fs::read_to_string(path) {
        // A file truncated by a crash refers to no process.
        Ok(text) => Ok(parse_pid(&text)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

/// Returns the process number that a file contains.
pub(super) fn parse_pid(text: &str) -> Option<Pid> {
    text.trim().parse().ok().filter(|pid| *pid > 0).and_then(Pid::from_raw)
}

/// Returns whether a command line, as `/proc/PID/cmdline` shows it, names this pid file as its own. The
/// command line of a process that has ended and was not waited for yet is empty.
fn names_pid_file(command_line: &[u8], path: &Path) -> bool {
    let mut words = command_line.split(|byte| *byte == 0);
    words.any(|word| word == PID_FILE_FLAG.as_bytes())
        && words.next().is_some_and(|word| word == path.as_os_str().as_bytes())
}

/// Returns whether `/proc/PID/status` shows a process that can only end, and may still have open files
/// (proc_pid_status(5)). Its main thread may be a zombie while others wait for a disk or a processor.
fn is_ending(status: &str) -> bool {
    let field = |name: &str| status.lines().find_map(|line| Some(line.strip_prefix(name)?.trim()));
    let pending = |name| field(name).and_then(|mask| u64::from_str_radix(mask, 16).ok()).unwrap_or(0);
    let is_killed = (pending("ShdPnd:") | pending("SigPnd:")) >> (Signal::KILL.as_raw() - 1) & 1 == 1;
    match field("State:").is_some_and(|state| state.starts_with(['Z', 'X'])) {
        true => field("Threads:") != Some("1"),
        // A process loses its memory before its files. A thread of the kernel never has any.
        false => is_killed || (field("VmSize:").is_none() && field("PPid:").is_some_and(is_user_parent)),
    }
}

/// Returns whether a parent's number is none of those that the kernel's threads have.
fn is_user_parent(pid: &str) -> bool {
    !matches!(pid, "0" | "2")
}

/// The pid file of the running process itself.
#[derive(Debug)]
pub struct PidFile(PathBuf);

impl PidFile {
    /// Writes this process's number to its pid file, and detaches from the terminal that it was started in,
    /// so that neither ^C nor a hang-up there reaches it.
    pub fn adopt(path: &Path) -> io::Result<PidFile> {
        if let Some(other) = Process::of_pid_file(path)?
            && other.pid() != std::process::id()
        {
            return Err(io::Error::other(format!("is already running, as process {}", other.pid())));
        }
        // Fails if this process already leads a session, which is just as good.
        let _ = rustix::process::setsid();
        durable::replace(path, format!("{}\n", std::process::id()), Readers::All)?;
        Ok(PidFile(path.to_owned()))
    }

    /// Removes the pid file, which marks this process as stopped on request.
    pub fn remove(self) -> io::Result<()> {
        fs::remove_file(self.0)
    }
}

#[cfg(test)]
mod tests {
    use std::{
        io::{BufRead as _, BufReader},
        process::{Child, Command, Stdio},
    };

    use super::*;

    /// Starts a process that writes its number to its pid file, and ends when its input does.
    fn node(pid_file: &Path) -> Child {
        let mut command = Command::new("sh");
        command.args(["-c", "echo $$ > \"$2\"; echo noted; read line", "sh", PID_FILE_FLAG]).arg(pid_file);
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let mut line = String::new();
        BufReader::new(child.stdout.as_mut().unwrap()).read_line(&mut line).unwrap();
        assert_eq!(line, "noted\n");
        child
    }

    #[test]
    fn command_lines_name_their_pid_file() {
        let path = Path::new("/d/worker-1/node.pid");
        assert!(names_pid_file(b"quoring\0worker\0--pid-file\0/d/worker-1/node.pid\0--x\0", path));
        for other in [
            &b""[..],
            b"quoring\0worker\0",
            b"quoring\0--pid-file\0",
            b"quoring\0--pid-file\0/d/worker-10/node.pid\0",
            b"vi\0/d/worker-1/node.pid\0",
        ] {
            assert!(!names_pid_file(other, path), "{}", String::from_utf8_lossy(other));
        }
    }

    #[test]
    fn a_process_is_ending_from_the_signal_until_its_last_thread_is_gone() {
        for (status, ending) in [
            ("State:\tS (sleeping)\nPPid:\t1\nVmSize:\t9 kB\nThreads:\t9\nShdPnd:\t0000000000004000", false),
            ("State:\tD (disk sleep)\nPPid:\t1\nVmSize:\t9 kB\nThreads:\t9\nShdPnd:\t0000000000000100", true),
            ("State:\tR (running)\nPPid:\t1\nThreads:\t1\nShdPnd:\t0000000000000000", true),
            ("State:\tZ (zombie)\nPPid:\t1\nThreads:\t2\nShdPnd:\t0000000000000100", true),
            ("State:\tZ (zombie)\nPPid:\t1\nThreads:\t1\nShdPnd:\t0000000000000100", false),
            ("State:\tI (idle)\nPPid:\t2\nThreads:\t1\nShdPnd:\t0000000000000000", false),
            ("", false),
        ] {
            assert_eq!(is_ending(status), ending, "{status}");
        }
    }

    #[tokio::test]
    async fn pid_file_identifies_its_process_and_no_other() {
        let dir = tempfile::tempdir().unwrap();
        let (path, other) = (dir.path().join("a.pid"), dir.path().join("b.pid"));
        assert!(Process::of_pid_file(&path).unwrap().is_none(), "there is no file");
        let mut child = node(&path);
        fs::copy(&path, &other).unwrap();
        let process = Process::of_pid_file(&path).unwrap().expect("it runs");
        assert_eq!(process.pid(), child.id());
        assert!(Process::of_pid_file(&other).unwrap().is_none(), "the number was given to another process");

        process.signal(Signal::TERM).unwrap();
        process.exited().await.unwrap();
        assert!(Process::of_pid_file(&path).unwrap().is_none(), "it has ended, and nobody waited for it");
        child.wait().unwrap();
        assert!(Process::of_pid_file(&path).unwrap().is_none(), "its number is free");
        process.signal(Signal::KILL).unwrap();
        process.exited().await.unwrap();
    }

    #[test]
    fn corrupt_pid_file_identifies_no_process() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a.pid");
        for text in ["", "\n", "x", "0", "-1", "99999999999999999999", "2147483647"] {
            fs::write(&path, text).unwrap();
            assert!(Process::of_pid_file(&path).unwrap().is_none(), "{text:?}");
        }
    }

    #[test]
    fn pid_file_of_a_running_process_is_not_overwritten() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a.pid");
        let mut child = node(&path);
        let error = PidFile::adopt(&path).unwrap_err();
        assert_eq!(error.to_string(), format!("is already running, as process {}", child.id()));
        drop(child.stdin.take());
        child.wait().unwrap();
        let own = PidFile::adopt(&path).unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), format!("{}\n", std::process::id()));
        own.remove().unwrap();
        assert!(!path.exists());
    }
}
