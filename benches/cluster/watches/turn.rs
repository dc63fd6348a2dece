//! Turns: their order, their times, and the runtime of their load.

use std::time::Duration;

use rustix::param::clock_ticks_per_second;
use tokio::{
    runtime::Builder,
    task::LocalSet,
    time::{Instant, sleep_until, timeout},
};

use super::{
    cluster::Cluster,
    table::{Figures, Side},
};
use crate::{Error, growth::nodes::ticks, quiet::until_quiet};

/// A load fails if it takes this much longer than planned, so its requests need no timeouts of their own.
const OVERTIME: Duration = Duration::from_secs(40);

/// A smoke run divides the numbers of watchers and leases by this.
const SMOKE_DIVISOR: usize = 100;

/// The options of the run.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Plan {
    pub(crate) rounds: usize,
    pub(crate) warmup: Duration,
    pub(crate) duration: Duration,
    /// The lengths of the single turns of the Kubernetes rows `idle` and `disk`.
    pub(crate) idle_time: Duration,
    pub(crate) disk_time: Duration,
    /// Puts choose among this many keys.
    pub(crate) keys: u64,
    pub(crate) smoke: bool,
}

impl Plan {
    /// Returns a number of watchers or leases, which is smaller in a smoke run.
    pub(crate) fn scaled(&self, count: usize) -> usize {
        if self.smoke { count / SMOKE_DIVISOR } else { count }
    }

    /// Returns this plan with turns that are longer by a factor.
    pub(crate) fn longer(&self, factor: u32) -> Self {
        Self { duration: self.duration * factor, ..*self }
    }

    /// Returns the times of a load that begins now.
    pub(crate) fn window(&self) -> Window {
        let from = Instant::now() + self.warmup;
        Window { from, until: from + self.duration }
    }

    /// Lets sides take turns. A turn is given the index of its side, and the round.
    pub(crate) fn in_turns(
        &self,
        names: &[&'static str],
        turn: impl AsyncFn(usize, usize) -> Result<Figures, Error>,
    ) -> Result<Vec<Side>, Error> {
        let mut sides: Vec<_> = names.iter().map(|&name| Side { name, turns: Vec::new() }).collect();
        for round in 0..self.rounds {
            for index in (0..names.len()).cycle().skip(round).take(names.len()) {
                if !self.smoke {
                    until_quiet()?;
                }
                let figures = run(self.warmup + self.duration, turn(index, round));
                sides[index].turns.push(figures.map_err(|error| format!("{}: {error}", names[index]))?);
            }
        }
        Ok(sides)
    }

    /// Lets the two systems take turns. A turn is given its system, and the round.
    pub(crate) fn on_each(
        &self,
        clusters: &[Cluster; 2],
        turn: impl AsyncFn(&Cluster, usize) -> Result<Figures, Error>,
    ) -> Result<Vec<Side>, Error> {
        let names = clusters.each_ref().map(|cluster| cluster.name);
        self.in_turns(&names, async |index: usize, round: usize| turn(&clusters[index], round).await)
    }
}

/// The measured part of a turn, which follows its warm-up.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Window {
    pub(crate) from: Instant,
    pub(crate) until: Instant,
}

/// What has happened in a window.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Measured {
    pub(crate) per_second: f64,
    /// The processor time of the three nodes, in cores.
    pub(crate) server_cores: f64,
    /// The processor time of this program, in cores.
    pub(crate) load_cores: f64,
}

impl Window {
    pub(crate) fn is_over(self) -> bool {
        Instant::now() >= self.until
    }

    /// Reads a counter at both ends of the window. What arrives later does not count.
    pub(crate) async fn measure(self, cluster: &Cluster, count: impl Fn() -> u64) -> Measured {
        let read = || {
            let servers: u64 = cluster.nodes.iter().filter_map(|node| ticks(node.pid)).sum();
            (Instant::now(), [count(), servers, ticks(std::process::id()).unwrap_or_default()])
        };
        sleep_until(self.from).await;
        let (begin, before) = read();
        sleep_until(self.until).await;
        let (end, after) = read();
        // A busy thread wakes late, so the planned length would be wrong.
        let rate =
            |index: usize| after[index].saturating_sub(before[index]) as f64 / (end - begin).as_secs_f64();
        let cores = |index: usize| rate(index) / clock_ticks_per_second() as f64;
        Measured { per_second: rate(0), server_cores: cores(1), load_cores: cores(2) }
    }
}

/// Runs a load of a planned length on this thread. All its tasks and connections end with it.
pub(crate) fn run<T>(length: Duration, load: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
    let runtime = Builder::new_current_thread().enable_all().build()?;
    let (tasks, limit) = (LocalSet::new(), length + OVERTIME);
    let ended = tasks.block_on(&runtime, async { timeout(limit, Box::pin(load)).await });
    ended.map_err(|_| format!("the load has not ended after {limit:?}"))?
}
