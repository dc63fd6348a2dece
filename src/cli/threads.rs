//! The threads of a node: whether the system allows them, and the runtime that uses them.

use std::{sync::Arc, thread};

use parking_lot::RwLock;
use tokio::runtime::{Builder, Runtime};

use super::exit::Failure;

/// Number of threads that a node needs in addition to those that serve requests: RocksDB's, the log's,
/// those that write files, and some for blocking work.
const OTHER_THREADS: usize = 16;

/// Starts as many threads as a node needs, all at once, and ends them. RocksDB would end the process with
/// an unhelpful message if it could not start its threads.
pub(super) fn check(workers: usize) -> Result<(), Failure> {
    let needed = workers + OTHER_THREADS;
    let gate = Arc::new(RwLock::new(()));
    let closed = gate.write();
    let mut threads = Vec::new();
    let refused = loop {
        if threads.len() == needed {
            break None;
        }
        let gate = gate.clone();
        match thread::Builder::new().spawn(move || drop(gate.read())) {
            Ok(thread) => threads.push(thread),
            Err(error) => break Some(error),
        }
    };
    drop(closed);
    let started = threads.len();
    // They do nothing that could fail.
    threads.into_iter().for_each(|thread| drop(thread.join()));
    match refused {
        None => Ok(()),
        Some(error) => Err(Failure::Failed(format!(
            "this process gets {started} threads, and a node needs {needed} ({error}): raise its limit (ulimit -u, or \
             pids.max of its control group)"
        ))),
    }
}

/// Returns a runtime with this many threads for requests. A single thread has no other to take work from, and
/// the scheduler that does not provide for that saves 5 to 10 % of a request's processor time.
pub(super) fn runtime(workers: usize) -> Result<Runtime, Failure> {
    let mut builder = if workers == 1 { Builder::new_current_thread() } else { Builder::new_multi_thread() };
    let runtime = builder.worker_threads(workers).enable_all().build();
    runtime.map_err(|error| Failure::Failed(format!("cannot start threads: {error}")))
}
