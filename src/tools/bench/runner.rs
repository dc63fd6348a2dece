//! Runs a load from the first connection to the last response: threads, phases, progress.
//!
//! Each thread has its own event loop and sessions, and operations share nothing between threads but a few
//! counters. All threads start each phase together: connect, load, then warm up and measure without a
//! pause, so that nothing cools down in between.

use std::{
    sync::{
        atomic::Ordering,
        mpsc::{self, RecvTimeoutError},
    },
    thread,
    time::{Duration, Instant},
};

use futures_util::future::{join_all, try_join_all};
use parking_lot::Mutex;
use tokio::{
    runtime::{Builder, Runtime},
    sync::watch,
};

use super::{
    cpu::{Processes, ResourceUsage},
    data::Values,
    driver::{Driver, RustClients},
    ledger::Ledger,
    pacer::{Pacer, Window},
    plan::{BenchPlan, Target},
    session::{RunState, Session},
    stats::{Failure, IntervalStats, Stats},
    workload::{Generator, KeyChooser},
};

/// Interval between lines of progress.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// Progress, reported every second.
pub(crate) enum Progress<'a> {
    /// The number of keys loaded so far, and the time it took.
    Loading { loaded: u64, elapsed: Duration },
    /// The operations since the last report. `elapsed` includes the warm-up.
    Running { interval_stats: &'a IntervalStats, interval: Duration, warming_up: bool, elapsed: Duration },
}

/// The result of a run.
pub(crate) struct BenchResult {
    /// Duration of the load phase, if there was one.
    pub(crate) load: Option<Duration>,
    /// The result of the measured phase; `None` if there was only a load phase.
    pub(crate) run: Option<RunResult>,
}

/// The result of the measured phase.
pub(crate) struct RunResult {
    pub(crate) stats: Stats,
    /// Time from the start of the measured phase to the end of its last operation.
    pub(crate) elapsed: Duration,
    /// Operations that were due and could not be started.
    pub(crate) unsent: u64,
    /// Resource usage of the servers; `None` if unknown.
    pub(crate) servers: Option<ResourceUsage>,
    /// Resource usage of this process.
    pub(crate) client: Option<ResourceUsage>,
    /// The total of the balances after transfers or increments, which agree with the responses.
    pub(crate) checked_total: Option<i64>,
}

/// An event sent by a thread.
enum ThreadEvent {
    Ready,
    Finished { unsent: u64 },
    Failed(String),
}

/// Runs a plan. The error is a sentence for the user.
pub(crate) fn run(
    plan: &BenchPlan,
    servers: &Processes,
    on_progress: &mut dyn FnMut(Progress<'_>),
) -> Result<BenchResult, String> {
    let values = Values::new(plan.value_bytes, plan.seed);
    let ledger = Ledger::new(&plan.workload.mix);
    if !ledger.is_empty() {
        event_loop()?.block_on(ledger.open(&mut drivers(plan, 0)[0]))?;
    }
    let run_state = RunState::new(values, plan, ledger);
    let key_chooser = KeyChooser::new(plan.workload.distribution, plan.keys);
    let thread_stats: Vec<_> = (0..plan.threads).map(|_| Mutex::new(Stats::new())).collect();
    let (start_sender, started) = watch::channel(None);
    let (event_sender, events) = mpsc::channel();
    let measured = thread::scope(|scope| {
        for (thread, stats) in thread_stats.iter().enumerate() {
            let (event_sender, started, run_state) = (event_sender.clone(), started.clone(), &run_state);
            let run_thread = move || {
                let done = run_thread(plan, run_state, stats, &key_chooser, thread, started, &event_sender);
                // The receiver is gone once another thread has failed.
                let _ = event_sender.send(match done {
                    Ok(unsent) => ThreadEvent::Finished { unsent },
                    Err(error) => ThreadEvent::Failed(error),
                });
            };
            let named = thread::Builder::new().name(format!("bench-{thread}"));
            named
                .spawn_scoped(scope, run_thread)
                .map_err(|error| format!("cannot start a thread: {error}"))?;
        }
        drop(event_sender);
        // Threads that wait for the start end when `start_sender` is dropped, so an error here ends them
        // all.
        run_phases(plan, &run_state, &thread_stats, servers, start_sender, &events, on_progress)
    })?;
    let PhaseResults { load, run } = measured;
    let checked_total = if run_state.ledger.is_empty() {
        None
    } else {
        Some(event_loop()?.block_on(run_state.ledger.audit(&mut drivers(plan, 0)[0]))?)
    };
    let run = run.map(|(window, unsent, server_usage, client)| {
        let mut all = Stats::new();
        for stats in thread_stats {
            all.merge(stats.into_inner());
        }
        let last = all.last_end.map(|end| end.saturating_duration_since(window.measured_from));
        // If the operations ran out, the last one was the end; otherwise idle time counts, too.
        let least =
            if run_state.ops_left.load(Ordering::Relaxed) == 0 { Duration::ZERO } else { plan.duration };
        let elapsed = last.unwrap_or_default().max(least);
        RunResult { stats: all, elapsed, unsent, servers: server_usage, client, checked_total }
    });
    Ok(BenchResult { load, run })
}

struct PhaseResults {
    load: Option<Duration>,
    run: Option<(Window, u64, Option<ResourceUsage>, Option<ResourceUsage>)>,
}

/// Takes the threads through the phases.
fn run_phases(
    plan: &BenchPlan,
    run_state: &RunState,
    thread_stats: &[Mutex<Stats>],
    servers: &Processes,
    start_sender: watch::Sender<Option<Window>>,
    events: &mpsc::Receiver<ThreadEvent>,
    on_progress: &mut dyn FnMut(Progress<'_>),
) -> Result<PhaseResults, String> {
    let start = Instant::now();
    let mut next = start + PROGRESS_INTERVAL;
    let mut ready = 0;
    while ready < plan.threads {
        match events.recv_timeout(next.saturating_duration_since(Instant::now())) {
            Ok(ThreadEvent::Failed(error)) => return Err(error),
            Ok(ThreadEvent::Ready | ThreadEvent::Finished { .. }) => ready += 1,
            Err(RecvTimeoutError::Timeout) => {
                next += PROGRESS_INTERVAL;
                let loaded = run_state.loaded.load(Ordering::Relaxed);
                on_progress(Progress::Loading { loaded, elapsed: start.elapsed() });
            }
            Err(RecvTimeoutError::Disconnected) => return Err("a thread has died".to_owned()),
        }
    }
    let load = plan.load.then(|| start.elapsed());
    if !plan.run {
        return Ok(PhaseResults { load, run: None });
    }

    let started = Instant::now();
    let measured_from = started + plan.warmup;
    let until = measured_from + plan.duration;
    let window = Window { measured_from, until, give_up: until + plan.timeout };
    start_sender.send_replace(Some(window));
    let mut before = None;
    let mut unsent = 0;
    let mut done = 0;
    let (mut last_progress, mut next) = (started, started + PROGRESS_INTERVAL);
    while done < plan.threads {
        let wake = if before.is_none() { next.min(measured_from) } else { next };
        match events.recv_timeout(wake.saturating_duration_since(Instant::now())) {
            Ok(ThreadEvent::Failed(error)) => return Err(error),
            Ok(ThreadEvent::Ready) => {}
            Ok(ThreadEvent::Finished { unsent: more }) => {
                unsent += more;
                done += 1;
            }
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => return Err("a thread has died".to_owned()),
        }
        let now = Instant::now();
        if before.is_none() && now >= measured_from {
            before = Some((servers.sample(), Processes::current().sample()));
        }
        if now >= next && done < plan.threads {
            let mut interval_stats = IntervalStats::new();
            thread_stats.iter().for_each(|stats| interval_stats.drain_from(&mut stats.lock().interval_stats));
            let (interval, elapsed) = (now - last_progress, now - started);
            let warming_up = now < measured_from;
            on_progress(Progress::Running { interval_stats: &interval_stats, interval, warming_up, elapsed });
            last_progress = now;
            next += PROGRESS_INTERVAL;
        }
    }
    let after = (servers.sample(), Processes::current().sample());
    let (servers_before, own_before) = before.unwrap_or_default();
    let server_usage = ResourceUsage::between(servers_before, after.0);
    let client = ResourceUsage::between(own_before, after.1);
    Ok(PhaseResults { load, run: Some((window, unsent, server_usage, client)) })
}

/// Runs one thread's part of the load and returns the number of operations it could not start.
fn run_thread(
    plan: &BenchPlan,
    run_state: &RunState,
    stats: &Mutex<Stats>,
    key_chooser: &KeyChooser,
    thread: usize,
    mut started: watch::Receiver<Option<Window>>,
    event_sender: &mpsc::Sender<ThreadEvent>,
) -> Result<u64, String> {
    event_loop()?.block_on(async {
        let mut sessions = sessions(plan, run_state, stats, key_chooser, thread);
        let connected = try_join_all(sessions.iter_mut().map(Session::connect)).await;
        connected.map_err(|failure| failure.detail)?;
        if plan.load {
            let loaded = try_join_all(sessions.iter_mut().map(Session::load)).await;
            loaded.map_err(|failure: Failure| format!("the load makes no progress: {failure}"))?;
        }
        let _ = event_sender.send(ThreadEvent::Ready);
        let Ok(window) = started.wait_for(Option::is_some).await.map(|window| *window) else { return Ok(0) };
        let Some(window) = window else { return Ok(0) };
        let pacer = match plan.rate {
            None => Pacer::ClosedLoop,
            Some(rate) => Pacer::open_loop(rate, thread, plan.threads, sessions.len(), &window)
                .map_err(|error| format!("cannot set a timer: {error}"))?,
        };
        tokio::select! {
            _ = join_all(sessions.iter_mut().map(|session| session.run(&window, &pacer))) => {}
            Err(error) = pacer.release_due() => return Err(format!("the timer failed: {error}")),
        }
        // A run that ends because it completed its operations has left none unsent.
        Ok(if run_state.ops_left.load(Ordering::Relaxed) == 0 { 0 } else { pacer.unsent() })
    })
}

fn event_loop() -> Result<Runtime, String> {
    Builder::new_current_thread().enable_all().build().map_err(|error| format!("cannot start: {error}"))
}

/// Creates the sessions of one thread. Connections are spread over the threads and over the servers.
fn sessions<'c>(
    plan: &BenchPlan,
    run_state: &'c RunState,
    stats: &'c Mutex<Stats>,
    key_chooser: &KeyChooser,
    thread: usize,
) -> Vec<Session<'c>> {
    let (mut sessions, rust_clients) = (Vec::new(), RustClients::new(plan));
    for connection in (thread..plan.connections).step_by(plan.threads) {
        let generator = |session: usize| {
            let number = (connection * plan.multiplex + session) as u64;
            Generator::new(plan.workload.mix, *key_chooser, plan.seed, number).with_layout(plan.layout)
        };
        for (session, mut driver) in drivers(plan, connection).into_iter().enumerate() {
            driver.rust_client = rust_clients.of(connection);
            sessions.push(Session::new(run_state, stats, driver, generator(session)));
        }
    }
    sessions
}

/// Creates the drivers that share a connection; there is at least one.
fn drivers(plan: &BenchPlan, connection: usize) -> Vec<Driver> {
    let servers = plan.servers.clone();
    let mut drivers = match plan.target {
        Target::Quoring => {
            vec![Driver::quoring(
                servers,
                connection,
                plan.tls(),
                plan.token.clone(),
                plan.prefers_timing,
                plan.has_own_keys,
                plan.timeout,
            )]
        }
        Target::Etcd => Driver::etcd(servers, connection, plan.multiplex, plan.timeout),
        Target::ZooKeeper => vec![Driver::zookeeper(servers, connection, plan.timeout)],
        Target::Consul => vec![Driver::consul(servers, connection, plan.timeout)],
    };
    drivers.iter_mut().for_each(|driver| driver.set_layout(plan.layout));
    drivers
}
