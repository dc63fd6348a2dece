//! `quoring demo`: a throw-away cluster that keeps every write while its nodes are killed.

use std::{env, io, pin::pin, process::Stdio, time::Duration};

use clap::Args;
use quoring_client::Options;
use tokio::{
    process::Command,
    sync::watch,
    time::{Instant, MissedTickBehavior, interval, sleep},
};

use super::{
    check::{fault_interval, run_duration, timed_lines},
    data::block_on,
    exit::Failure,
    local,
    nodes::{Signals, shutdown_signal},
};
use crate::tools::{
    check::{FaultKind, Gateway, Ledger, LedgerError, Nemesis},
    launcher::{Launcher, Report, Temporary, UpOptions},
};

/// Rows that are written at once, in each [`ROUND_INTERVAL`].
const ROUND_ROWS: u64 = 10;

/// Interval between the rounds of writes.
const ROUND_INTERVAL: Duration = Duration::from_millis(100);

/// Interval at which the new rows are read back and the totals are shown.
const READ_BACK_INTERVAL: Duration = Duration::from_secs(2);

/// Watch a temporary cluster survive node failures
///
/// The demo starts three coordinators and three workers on free ports, opens the web console, and writes rows
/// continuously. Every ten seconds, it kills a node and restarts it. Each acknowledged write is read back
/// soon, and once more at the end. Ctrl-C ends the demo, and removes the nodes and their files.
#[derive(Debug, Args)]
#[command(after_help = "Exits with 3 if a write was lost.\n\n\
    Examples:\n  quoring demo\n  quoring demo --duration 30s --no-open")]
pub(super) struct Demo {
    /// How long the demo runs, 1s to 1h
    #[arg(long, default_value = "5m", value_parser = run_duration)]
    duration: Duration,
    /// The time from one kill to the next, 1s to 1m; the node is down for half of it
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = fault_interval)]
    kill_interval: Duration,
    /// Do not open the web console in a browser
    #[arg(long)]
    no_open: bool,
}

impl Demo {
    pub(super) fn run(self) -> Result<(), Failure> {
        let say = timed_lines(io::stdout())?;
        block_on(async {
            let shutdown = shutdown_signal(Signals::new(true)?);
            let cluster = Temporary::create(local::program()?)?;
            say(&format!("starting three coordinators and three workers in {}", cluster.dir().display()));
            let played = Box::pin(self.play(&cluster.launcher, shutdown, &say)).await;
            let removed = cluster.remove().await.map(|()| say("the nodes and their files are removed"));
            played.and(removed.map_err(Failure::from))
        })
    }

    async fn play(
        &self,
        launcher: &Launcher,
        shutdown: impl Future<Output = ()>,
        say: Report<'_>,
    ) -> Result<(), Failure> {
        let mut shutdown = pin!(shutdown);
        if launcher.start(UpOptions::default(), &mut shutdown, &|_| {}).await?.is_none() {
            return Ok(());
        }
        tokio::select! {
            led = launcher.wait_for_leaders() => led?,
            () = &mut shutdown => return Ok(()),
        }
        // The node that serves the page is spared.
        let mut victims = launcher.nodes();
        let page = format!("{}/", victims.remove(0).server());
        say(&format!("watch the cluster at {page}"));
        say(&format!("read a row yourself: curl {page}data/demo/row-000001/value"));
        let (interval, duration) = (self.kill_interval.as_secs_f64(), self.duration.as_secs_f64());
        say(&format!("a node is killed every {interval} s, for {duration} s or until ^C"));
        if !self.no_open
            && let Err(error) = open_browser(&page)
        {
            say(&format!("open the page yourself, as xdg-open cannot be started: {error}"));
        }

        let mut nemesis = Nemesis::new(launcher.clone(), victims, vec![FaultKind::Kill], self.kill_interval)?;
        let mut ledger = Ledger::new(Gateway::of_local_nodes(launcher, Options::DEFAULT_TIMEOUT, None));
        // The first of the three to end stops the others.
        let (stop, mut stopped) = watch::channel(false);
        let timer = async {
            tokio::select! {
                () = sleep(self.duration) => {}
                () = shutdown => {}
                _ = stopped.changed() => {}
            }
        };
        let ((), written, repaired) = tokio::join!(
            then_stop(timer, &stop),
            then_stop(write(&mut ledger, stop.subscribe(), say), &stop),
            then_stop(nemesis.run(stop.subscribe(), || 0, say), &stop),
        );
        written?;
        repaired?;
        let (writes, kills) = (ledger.acknowledged(), nemesis.faults.len());
        say("reading everything once more");
        ledger.read_back(0).await?;
        say(&format!("nothing was lost: all {writes} acknowledged writes are there; nodes killed: {kills}"));
        Ok(())
    }
}

async fn then_stop<T>(work: impl Future<Output = T>, stop: &watch::Sender<bool>) -> T {
    let result = work.await;
    stop.send_replace(true);
    result
}

/// Writes rows, reads them back and shows the totals, until `stop` is true.
async fn write(ledger: &mut Ledger, stop: watch::Receiver<bool>, say: Report<'_>) -> Result<(), LedgerError> {
    let mut rounds = interval(ROUND_INTERVAL);
    rounds.set_missed_tick_behavior(MissedTickBehavior::Delay);
    while !*stop.borrow() {
        let (first, until) = (ledger.acknowledged(), Instant::now() + READ_BACK_INTERVAL);
        let mut slowest_ms = 0;
        while Instant::now() < until && !*stop.borrow() {
            rounds.tick().await;
            let began = Instant::now();
            ledger.append(ROUND_ROWS).await?;
            slowest_ms = slowest_ms.max(began.elapsed().as_millis());
        }
        ledger.read_back(first).await?;
        let writes = ledger.acknowledged();
        say(&format!("{writes:8} writes acknowledged and read back, none lost; slowest {slowest_ms:4} ms"));
    }
    Ok(())
}

/// Opens a page, if there is a display.
fn open_browser(url: &str) -> io::Result<()> {
    if !["DISPLAY", "WAYLAND_DISPLAY"]
        .iter()
        .any(|name| env::var_os(name).is_some_and(|value| !value.is_empty()))
    {
        return Ok(());
    }
    // A process group of its own keeps ^C away from the user's browser.
    let mut open = Command::new("xdg-open");
    open.arg(url).process_group(0).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    open.spawn().map(drop)
}

impl From<LedgerError> for Failure {
    fn from(error: LedgerError) -> Self {
        match error {
            LedgerError::Lost(_) => Failure::Violation(error.to_string()),
            LedgerError::Unavailable(_) => Failure::Failed(error.to_string()),
        }
    }
}
