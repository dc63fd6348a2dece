//! `quoring check`: a drill on a running cluster, with a verdict on its linearizability.

use std::{
    fs, io,
    ops::RangeInclusive,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use clap::{Args, value_parser};
use quoring_api::{
    text::printable,
    units::{format_duration_ms, parse_duration_ms},
};
use quoring_core::config::Config;
use tokio::sync::watch;

use super::{
    data::{Connection, block_on},
    exit::{Failure, print_line},
    local,
    log::lines::LineWriter,
    nodes::Signals,
};
use crate::{
    runtime::tasks::spawn,
    tools::{
        check::{
            Drill, FaultKind, FullReport, Gateway, Nemesis, Report, Ruling, Verdict, Violation, check_outage,
            timeline,
        },
        launcher::Launcher,
    },
};

/// Test that a running cluster is linearizable
///
/// Concurrent clients read, write, delete and compare-and-swap a few new rows of the table quoring-check.
/// These rows are removed at the end. The clients use the nodes of --server, or otherwise the nodes of
/// cluster.toml.
///
/// Further clients run transactions on lists, bank accounts and ranges of rows, which must be strictly
/// serializable, without phantoms. Others compare watch events with the writes, and update a value under a
/// lock. A workload is skipped if the cluster version is too low for it.
///
/// No node is disturbed without --faults or --outage. With --faults, one node of cluster.toml fails at a
/// time, and never a node that a majority needs. The node is brought back afterwards, even after Ctrl-C.
#[derive(Debug, Args)]
#[command(
    // A client that waits for a paused node must get on while the pause lasts.
    mut_arg("timeout", |timeout| timeout.default_value("3s")),
    after_help = "Exit codes: 0 linearizable, 3 not linearizable, 5 inconclusive, 1 failed, 2 wrong usage.\n\n\
    Examples:\n  \
    quoring check\n  \
    quoring check --faults kill,pause,restart\n  \
    quoring check --server 10.0.0.1:8080,10.0.0.2:8080,10.0.0.3:8080 --duration 10m --json\n  \
    quoring check --stale --duration 5s    # see what a violation looks like"
)]
pub(super) struct Check {
    /// How long the clients run, from 1s to 1h
    #[arg(long, default_value = "60s", value_parser = run_duration)]
    duration: Duration,
    /// The number of concurrent clients, 1 to 64
    #[arg(long, value_name = "N", default_value_t = 10, value_parser = value_parser!(u32).range(1..=64))]
    clients: u32,
    /// The number of rows, 1 to 256; fewer rows cause more contention, and more rows reach more shards
    #[arg(long, value_name = "N", default_value_t = 16, value_parser = value_parser!(u32).range(1..=256))]
    rows: u32,
    /// Faults to inject, in turn, into nodes that quoring up has started
    #[arg(long, value_name = "KIND,…", value_delimiter = ',')]
    faults: Vec<FaultKind>,
    /// The time from one fault to the next, 1s to 1m; a fault lasts for half of it
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = fault_interval, requires = "faults")]
    fault_interval: Duration,
    /// Run another test: pause all nodes of cluster.toml for 15 s, and check that live services keep their
    /// leases
    #[arg(long, conflicts_with_all = ["faults", "stale", "duration", "clients", "rows"])]
    outage: bool,
    /// Read with consistency=stale, which is not linearizable
    #[arg(long)]
    stale: bool,
    /// Print the result as JSON
    #[arg(long)]
    json: bool,
    /// The directory for the JSON report and the SVG diagram of a violation
    #[arg(long, value_name = "DIR", default_value = ".")]
    out: PathBuf,
    /// The file that describes the cluster on this machine [default: cluster.toml]
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    #[command(flatten)]
    connection: Connection,
}

pub(super) fn run_duration(text: &str) -> Result<Duration, String> {
    duration_within(text, 1_000..=3_600_000)
}

pub(super) fn fault_interval(text: &str) -> Result<Duration, String> {
    duration_within(text, 1_000..=60_000)
}

fn duration_within(text: &str, range_ms: RangeInclusive<u64>) -> Result<Duration, String> {
    match parse_duration_ms(text).map_err(|error| error.to_string())? {
        ms if range_ms.contains(&ms) => Ok(Duration::from_millis(ms)),
        _ => Err(format!(
            "must be {} to {}",
            format_duration_ms(*range_ms.start()),
            format_duration_ms(*range_ms.end())
        )),
    }
}

/// Returns a function that shows a line with the time since now. It never blocks: a slow reader must not
/// prolong a fault.
pub(super) fn timed_lines(out: impl io::Write + Send + 'static) -> Result<impl Fn(&str) + Sync, Failure> {
    let writer =
        LineWriter::start(out).map_err(|error| Failure::Failed(format!("cannot start a thread: {error}")))?;
    let began = Instant::now();
    Ok(move |line: &str| {
        writer.write_line(&format!("{:5.1} s  {}", began.elapsed().as_secs_f64(), printable::line(line)));
    })
}

impl Check {
    pub(super) fn run(self) -> Result<(), Failure> {
        if !self.out.is_dir() {
            return Err(Failure::Usage(format!(
                "--out: {} is not a directory; create it",
                self.out.display()
            )));
        }
        if self.outage {
            return block_on(Box::pin(self.run_outage()));
        }
        let full = block_on(self.drill())?;
        let json = serde_json::to_string_pretty(&full).expect("texts and numbers");
        let printed = if self.json { print_line(&json) } else { print_line(&full.to_string()) };
        let report = &full.report;
        // The exit code carries the verdict, even if the output is closed.
        match (&report.verdict, &report.error) {
            (Verdict::Violation(violation), error) => {
                let saved = self.save(report, violation, &json);
                let error = error.as_ref().map(|error| format!("; {error}")).unwrap_or_default();
                Err(Failure::Violation(format!("not linearizable; {saved}{error}")))
            }
            (_, Some(error)) => Err(Failure::Failed(error.clone())),
            (Verdict::Inconclusive { reason }, None) => {
                Err(Failure::Inconclusive(format!("inconclusive: {reason}")))
            }
            (Verdict::Linearizable, None) => printed,
        }
    }

    /// Returns the local cluster, if that is the one to check.
    fn launcher(&self) -> Result<Option<Launcher>, Failure> {
        let is_wanted = self.config.is_some() || !self.faults.is_empty() || self.outage;
        let path = self.config.as_deref().unwrap_or(Path::new(Config::DEFAULT_PATH));
        if !self.connection.names_server() {
            return (is_wanted || path.exists()).then(|| local::open(path)).transpose();
        }
        if !is_wanted {
            return Ok(None);
        }
        // The user could take the verdict on one cluster for that on the other.
        Err(Failure::Usage(
            "--faults, --outage and --config are for a cluster.toml; leave out --server, and unset QUORING_SERVER"
                .into(),
        ))
    }

    /// Returns the nodes of `--server`.
    fn named_gateways(&self) -> Result<Vec<Gateway>, Failure> {
        let (client, credentials) = self.connection.client_and_credentials()?;
        let (tls, token) = (credentials.tls.as_ref(), credentials.token.as_ref());
        Ok(Gateway::of_servers(&client).into_iter().map(|gateway| gateway.with_streams(tls, token)).collect())
    }

    async fn run_outage(&self) -> Result<(), Failure> {
        let launcher =
            self.launcher()?.ok_or_else(|| Failure::Usage("--outage needs a cluster.toml".into()))?;
        let token = self.connection.token.secret()?;
        let gateways = Gateway::of_local_nodes(&launcher, self.connection.timeout, token.as_ref());
        let findings = check_outage(&launcher, &gateways, &timed_lines(io::stderr())?).await;
        let findings =
            findings.map_err(|error| Failure::Failed(printable::line(&error.to_string()).into_owned()))?;
        let json = serde_json::to_string_pretty(&findings).expect("texts and numbers");
        let printed = print_line(&if self.json { json } else { findings.to_string() });
        if findings.verdict == Ruling::Violation {
            Err(Failure::Violation(findings.to_string()))
        } else {
            printed
        }
    }

    async fn drill(&self) -> Result<FullReport, Failure> {
        let launcher = self.launcher()?;
        let gateways = match &launcher {
            Some(launcher) => Gateway::of_local_nodes(
                launcher,
                self.connection.timeout,
                self.connection.token.secret()?.as_ref(),
            ),
            None => self.named_gateways()?,
        };
        let nemesis = launcher.filter(|_| !self.faults.is_empty()).map(|launcher| {
            let victims = launcher.nodes();
            Nemesis::new(launcher, victims, self.faults.clone(), self.fault_interval)
        });
        let Self { duration, clients, rows, stale, .. } = *self;
        let drill = Drill { gateways, duration, clients, rows, stale, nemesis: nemesis.transpose()? };

        // Unlike in other commands, a second signal does not end the process: a node may be down.
        let (mut signals, (interrupt, interrupted)) = (Signals::new(true)?, watch::channel(()));
        spawn(async move {
            loop {
                signals.next().await;
                interrupt.send_replace(());
            }
        });
        drill.run_with_transactions(interrupted, &timed_lines(io::stderr())?).await.map_err(|error| {
            let hint =
                if error.is_transient() { "; start the cluster, or name it with --server" } else { "" };
            Failure::Failed(format!("{}{hint}", Failure::from(error)))
        })
    }

    /// Writes the files about a violation. Returns where they are, or why they are not.
    fn save(&self, report: &Report, violation: &Violation, json: &str) -> String {
        let [data, picture] =
            ["json", "svg"].map(|kind| self.out.join(format!("quoring-check-{}.{kind}", report.run)));
        let saved = fs::write(&data, json).and_then(|()| {
            // A violation that only the further clients show has no timeline.
            if violation.offending.is_empty() {
                return Ok(format!("see {}", data.display()));
            }
            fs::write(&picture, timeline(report, violation))?;
            Ok(format!("see {} and {}", picture.display(), data.display()))
        });
        saved.unwrap_or_else(|error| format!("cannot write to {} (--out): {error}", self.out.display()))
    }
}
