//! The runtime of a simulated node, in which the seed decides the order of all work.
//!
//! Two things would otherwise differ from run to run:
//!
//! - tokio draws at random which branch of a `select!` it polls first, and in which order a `watch` wakes its
//!   receivers;
//! - a blocking job ends whenever the kernel has run its thread.
//!
//! The blocking thread therefore takes turns with the tasks. It begins only when the runtime lets it, runs
//! all jobs that wait, and ends; the tasks stand still meanwhile. The seed decides whether a job runs right
//! after the poll that began it, or when all tasks are idle. A blocking job thus must not wait for a task.
//!
//! Both need tokio's unstable interface, which `.ci/env` switches on. Without it a seed still decides the
//! faults and the delays, but not the whole run.

use std::{io, sync::Arc, time::Duration};

use parking_lot::{Condvar, Mutex};
use raft_store::random::Seeded;
use tokio::runtime::{Builder, Runtime};

/// Maximum wait for RocksDB's background work when a node crashes. Real time, and far more than it takes.
const UNWIND: Duration = Duration::from_secs(60);

/// Who may run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Turn {
    Tasks,
    BlockingThread,
    Both,
}

struct Turns {
    turn: Mutex<Turn>,
    changed: Condvar,
}

impl Turns {
    /// Passes the turn on, if `from` has it.
    fn pass(&self, from: Turn, to: Turn) {
        let mut turn = self.turn.lock();
        if *turn == from {
            *turn = to;
            self.changed.notify_all();
        }
    }

    fn wait_for_end_of(&self, other: Turn) {
        self.changed.wait_while(&mut self.turn.lock(), |turn| *turn == other);
    }
}

pub(crate) struct Scheduler {
    pub(crate) runtime: Runtime,
    turns: Arc<Turns>,
}

impl Scheduler {
    /// Creates a runtime with one thread for tasks, one for blocking jobs, and a paused clock.
    pub(crate) fn new(random: &Seeded) -> io::Result<Self> {
        let first = if cfg!(tokio_unstable) { Turn::Tasks } else { Turn::Both };
        let turns = Arc::new(Turns { turn: Mutex::new(first), changed: Condvar::new() });
        let (at_start, at_stop, random) = (turns.clone(), turns.clone(), random.clone());
        let mut builder = Builder::new_current_thread();
        builder
            .enable_time()
            .start_paused(true)
            .max_blocking_threads(1)
            .on_thread_start(move || {
                random.use_on_this_thread();
                at_start.wait_for_end_of(Turn::Tasks);
            })
            .on_thread_stop(move || at_stop.pass(Turn::BlockingThread, Turn::Tasks));
        #[cfg(tokio_unstable)]
        seed(&mut builder, &turns);
        Ok(Self { runtime: builder.build()?, turns })
    }

    /// Ends all tasks at once.
    pub(crate) fn shut_down(self) {
        self.turns.pass(Turn::Tasks, Turn::Both);
        self.runtime.shutdown_timeout(UNWIND);
    }
}

/// Lets the thread's random source decide tokio's draws, and the turns of the blocking thread.
#[cfg(tokio_unstable)]
fn seed(builder: &mut Builder, turns: &Arc<Turns>) {
    use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

    use raft_store::random;
    use tokio::runtime::{Handle, RngSeed};

    let waiting_jobs = || Handle::current().metrics().blocking_queue_depth();
    let (turns, postponed) = (turns.clone(), Arc::new(AtomicUsize::new(0)));
    let seen = postponed.clone();
    let run_jobs = move || {
        turns.pass(Turn::Tasks, Turn::BlockingThread);
        turns.wait_for_end_of(Turn::BlockingThread);
        postponed.store(0, Relaxed);
    };
    let run_jobs_early = run_jobs.clone();
    builder
        .rng_seed(RngSeed::from_bytes(&random::value::<[u8; 8]>()))
        .thread_keep_alive(Duration::ZERO)
        .on_thread_park(move || {
            if waiting_jobs() > 0 {
                run_jobs();
            }
        })
        .on_after_task_poll(move |_| {
            let jobs = waiting_jobs();
            if seen.swap(jobs, Relaxed) < jobs && random::value() {
                run_jobs_early();
            }
        });
}
