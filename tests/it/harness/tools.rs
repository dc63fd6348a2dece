//! Outside programs and old binaries, which the scripts in `.ci` find, install or build.

use std::{
    io::{Write as _, stderr},
    path::Path,
    process::Command,
    thread,
};

use tokio::net::TcpStream;

use super::{Process, ROOT, START, eventually};

/// Says why the calling test ends early. `.ci/timed.py` puts this line into the summary.
pub(crate) fn not_run(why: &str) {
    let line = format!("NOT RUN: {}: {why}\n", thread::current().name().unwrap_or("a test"));
    // Not `eprint!`, whose output a passing test hides.
    stderr().write_all(line.as_bytes()).unwrap();
}

/// Returns whether a process may mount a small disk of its own. If not, it says that the test does not run.
pub(crate) fn can_mount() -> bool {
    let probe = ["--map-root-user", "--mount", "mount", "-t", "tmpfs", "tmpfs", "/tmp"];
    let can = Command::new("unshare").args(probe).output().is_ok_and(|output| output.status.success());
    if !can {
        not_run("a small disk needs user namespaces, which this machine does not allow");
    }
    can
}

/// Returns the path that a script prints; `None` on a system that cannot get the program.
pub(crate) fn find_tool(script: &str) -> Option<String> {
    ask_script(&format!("tools/{script}"), &[])
}

/// Returns the path of a commit's binary; `None` in a clone without that commit.
pub(crate) fn earlier_binary(commit: &str) -> Option<String> {
    ask_script("previous", &[commit])
}

fn ask_script(script: &str, args: &[&str]) -> Option<String> {
    let script = Path::new(ROOT).join(".ci").join(script);
    let found = Command::new(script).args(args).output().unwrap();
    let why = String::from_utf8_lossy(&found.stderr);
    if found.status.code() == Some(3) {
        not_run(why.trim());
        return None;
    }
    assert!(found.status.success(), "{why}");
    Some(String::from_utf8(found.stdout).unwrap().trim().to_owned())
}

/// Starts a server in a directory, and waits until it listens on a port.
pub(crate) async fn start_tool(program: &str, args: &[&str], dir: &Path, port: u16) -> Process {
    let log = dir.join(format!("tool-{port}.log"));
    let process = Process::start(&[], program, args, dir, &log).unwrap();
    eventually("it listens", START, async || {
        assert_eq!(process.exited(), None, "{:?}", std::fs::read_to_string(&log));
        TcpStream::connect(("127.0.0.1", port)).await.map_err(|error| error.to_string())
    })
    .await;
    process
}
