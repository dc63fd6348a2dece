//! Simulated time advances only while every task is idle, so a busy loop would freeze the run. A separate
//! thread detects that, and reports the seed, the node and the time.

use std::{
    io::{self, Write as _},
    process,
    sync::{
        Arc,
        mpsc::{Receiver, RecvTimeoutError, Sender, channel},
    },
    thread,
    time::{Duration, Instant},
};

use parking_lot::Mutex;

/// Real time that one node may take for one simulated ms: far more than it needs on any machine.
const LONGEST: Duration = Duration::from_secs(180);

/// Interval between two checks.
const LOOK: Duration = Duration::from_secs(1);

/// Watches the run of a seed until it is dropped.
pub(crate) struct Watchdog {
    at: Arc<Mutex<At>>,
    /// Dropping this ends the thread.
    _lives: Sender<()>,
}

struct At {
    since: Instant,
    node: String,
    now: u64,
}

impl Watchdog {
    pub(crate) fn start(seed: u64) -> Self {
        let at = Arc::new(Mutex::new(At { since: Instant::now(), node: "nobody".into(), now: 0 }));
        let (lives, ended) = channel();
        let watched = at.clone();
        thread::spawn(move || monitor(seed, &watched, &ended));
        Self { at, _lives: lives }
    }

    /// Records that this node runs now.
    pub(crate) fn runs(&self, node: &str, now: u64) {
        let mut at = self.at.lock();
        (at.since, at.now) = (Instant::now(), now);
        at.node.clear();
        at.node.push_str(node);
    }
}

/// Aborts the process, as a thread that is stuck cannot be ended.
fn monitor(seed: u64, at: &Mutex<At>, ended: &Receiver<()>) {
    while ended.recv_timeout(LOOK) == Err(RecvTimeoutError::Timeout) {
        let at = at.lock();
        if at.since.elapsed() > LONGEST {
            // Not with a macro, whose output the test harness captures.
            let _ = writeln!(
                io::stderr(),
                "SIM_SEED={seed}: {} has been at {} ms for {LONGEST:?}: a task never rests",
                at.node,
                at.now
            );
            process::abort();
        }
    }
}
