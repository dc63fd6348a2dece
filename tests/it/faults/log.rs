//! Log output that cannot be written: a node goes on without it, counts the lost lines, and stops when asked
//! to.

use std::{
    fs::File,
    io::{ErrorKind, Write as _},
    os::unix::fs::OpenOptionsExt as _,
    path::Path,
};

use rustix::fs::{CWD, FileType, Mode, OFlags, mknodat};

use crate::harness::{HEAL, Http, Process, Raw, Workdir, eventually, free_port};

/// Starts a worker without a cluster, whose output goes to `out`.
fn start(dir: &Path, out: &Path) -> (Process, Http) {
    let port = free_port();
    let into = "exec \"$@\" > \"$0\" 2>&1";
    let before = ["sh".as_ref(), "-c".as_ref(), into.as_ref(), out.as_os_str()].map(ToOwned::to_owned);
    let port_text = port.to_string();
    let args = ["worker", "--log", "debug", "--no-persistence", "--port", &port_text];
    let process = Process::quoring_with_prefix(&before, &args, dir, &dir.join("shell.log")).unwrap();
    (process, Http::at(port))
}

async fn until_it_answers(process: &Process, node: &Http) {
    eventually("it answers", HEAL, async || {
        assert_eq!(process.exited(), None, "it ended for the sake of its log");
        let response = node.get("/healthz").attempt().await.map_err(|failure| format!("{failure:?}"))?;
        if response.status == 200 { Ok(()) } else { Err(response.text()) }
    })
    .await;
}

/// Makes the node log a line per round, and returns once it has counted a lost line.
async fn until_lines_are_lost(process: &Process, node: &Http) {
    eventually("lost lines are counted", HEAL, async || {
        until_it_answers(process, node).await;
        // Logged at `debug`.
        Raw::connect(node.port).await.send("no HTTP\r\n\r\n").await.read_response().await;
        let metrics = node.get("/metrics").await.is(200).text();
        let lost = metrics.lines().find_map(|line| line.strip_prefix("quoring_log_lines_dropped_total "));
        if lost.is_some_and(|lost| lost != "0") { Ok(()) } else { Err(format!("{lost:?}")) }
    })
    .await;
}

async fn stop(process: &Process) {
    process.signal(rustix::process::Signal::TERM);
    let status = process.wait(HEAL).await;
    assert!(status.success(), "{status}");
}

#[tokio::test]
async fn node_survives_a_full_log_disk() {
    let dir = Workdir::new("log-full");
    let (process, node) = start(dir.path(), Path::new("/dev/full"));
    until_lines_are_lost(&process, &node).await;
    stop(&process).await;
}

/// A full or stuck stderr must neither end nor hang the node.
#[tokio::test]
async fn node_survives_an_unread_log_pipe() {
    let dir = Workdir::new("log-stuck");
    let path = dir.path().join("pipe");
    mknodat(CWD, &path, FileType::Fifo, Mode::RUSR | Mode::WUSR, 0).unwrap();
    // Open for reading and writing, so that opening does not block; full, so that the node's first line
    // already does.
    let mut options = File::options();
    options.read(true).write(true).custom_flags(OFlags::NONBLOCK.bits().cast_signed());
    let mut pipe = options.open(&path).unwrap();
    let full = loop {
        if let Err(error) = pipe.write(&[b'\n'; 4096]) {
            break error;
        }
    };
    assert_eq!(full.kind(), ErrorKind::WouldBlock);
    let (process, node) = start(dir.path(), &path);
    until_it_answers(&process, &node).await;
    stop(&process).await;

    // The same again, and then the pipe's reader ends.
    let (process, node) = start(dir.path(), &path);
    until_it_answers(&process, &node).await;
    drop(pipe);
    until_lines_are_lost(&process, &node).await;
    stop(&process).await;
}
