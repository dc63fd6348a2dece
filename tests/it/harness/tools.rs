//! Other people's servers, which the scripts in `.ci/tools` find or install.

use std::{
    io::{Write as _, stderr},
    path::Path,
    process::Command,
};

use tokio::net::TcpStream;

use super::{Process, START, eventually};

/// Returns the path that a script prints; `None` on a system that cannot get the program.
pub(crate) fn find_tool(script: &str) -> Option<String> {
    let found =
        Command::new(Path::new(env!("CARGO_MANIFEST_DIR")).join(".ci/tools").join(script)).output().unwrap();
    let why = String::from_utf8_lossy(&found.stderr);
    if found.status.code() == Some(3) {
        // Not `eprintln`, whose output a passing test hides.
        let _ = writeln!(stderr(), "NOT RUN: {why}");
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
