//! Watches, locks and leases beside etcd: `cargo bench --bench cluster -- --watches`. With
//! `--consul`, the rows are those of Consul's API, beside Consul.
//!
//! Each row has new clusters, because subscriptions and freed memory outlast their watchers. Both systems
//! stay up during a row, and take short turns in rotating order. The load comes from this program, so it
//! must be optimised. It speaks HTTP/1.1 to Quoring and gRPC to etcd, and is otherwise the same for both.

mod client;
pub(crate) mod cluster;
mod consul;
mod crowd;
mod fan_out;
pub(crate) mod grpc;
mod http1;
mod idle;
mod idle_floor;
mod latency;
mod leases;
mod lock;
mod puts;
pub(crate) mod table;
pub(crate) mod turn;
mod watcher;

use std::{collections::BTreeMap, fs, path::Path, time::Duration};

use quoring_api::units::parse_duration_ms;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde_json::{Value, json};

use self::{cluster::Cluster, table::Table, turn::Plan};
use crate::{Error, Options, summary::machine};

/// The limit of open files that 10,000 watchers need, as a node keeps nearly half for other uses.
const OPEN_FILES: u64 = 20_000;

/// A row: its name for `--only`, and its measurement of the other system and Quoring.
pub(crate) type Row = (&'static str, fn(&Plan, &[Cluster; 2]) -> Result<Table, Error>);

const ROWS: [Row; 7] = [
    ("puts", puts::measure),
    ("latency", latency::measure),
    ("fan-out", fan_out::measure),
    ("idle", idle::measure),
    ("idle-minute", idle::measure_quiet),
    ("lock", lock::measure),
    ("leases", leases::measure),
];

const CONSUL_ROWS: [Row; 5] = [
    ("puts", consul::puts),
    ("gets", consul::gets),
    ("same-tree", consul::same_tree),
    ("own-trees", consul::own_trees),
    ("blocking", consul::blocking),
];

pub(crate) fn measure(options: &Options, etcd: &Path, versions: &Value) -> Result<(), Error> {
    let dir = &options.dir;
    measure_rows(options, &ROWS, |_| Ok([Cluster::etcd(etcd, dir)?, Cluster::quoring(dir)?]), versions)
}

pub(crate) fn measure_consul(options: &Options, versions: &Value) -> Result<(), Error> {
    let dir = &options.dir;
    measure_rows(options, &CONSUL_ROWS, |_| Ok([Cluster::consul(dir)?, Cluster::quoring(dir)?]), versions)
}

/// Prints a table for each row. A row that fails does not keep the others from running.
pub(crate) fn measure_rows(
    options: &Options,
    rows: &[Row],
    start: impl Fn(&str) -> Result<[Cluster; 2], Error>,
    versions: &Value,
) -> Result<(), Error> {
    options.check_only(&rows.iter().map(|(name, _)| *name).collect::<Vec<_>>())?;
    if cfg!(debug_assertions) {
        eprintln!("this program is not optimised, so its load takes processor time from the servers");
    }
    allow_open_files();
    let plan = Plan {
        rounds: options.rounds as usize,
        warmup: Duration::from_millis(parse_duration_ms(&options.warmup)?),
        duration: Duration::from_millis(parse_duration_ms(&options.duration)?),
        idle_time: options.idle_time,
        disk_time: options.disk_time,
        keys: options.few_keys,
        smoke: options.smoke,
    };
    let (mut all, mut failed) = (BTreeMap::new(), Vec::new());
    for &(name, row) in rows {
        if !options.selects(name) {
            continue;
        }
        eprintln!("{name}: starting both systems");
        match start(name).and_then(|clusters| row(&plan, &clusters)) {
            Ok(table) => {
                println!("{}", table.text());
                all.insert(name, table.json());
            }
            Err(error) => {
                eprintln!("{name}: {error}");
                failed.push(name);
            }
        }
        // Written after every table, so that an interrupted run leaves results, too.
        let results = json!({ "machine": machine(), "versions": versions, "runs": all });
        fs::write(options.results(), serde_json::to_vec_pretty(&results)?)?;
    }
    println!("Figures with a range are medians of {} turns; {versions}", options.rounds);
    println!("All runs are in {}.\n", options.results().display());
    if failed.is_empty() { Ok(()) } else { Err(format!("these rows failed: {}", failed.join(", ")).into()) }
}

/// Raises the limit of this process, which etcd inherits and does not raise itself.
fn allow_open_files() {
    let limit = getrlimit(Resource::Nofile);
    if limit.current.is_some_and(|current| current < OPEN_FILES)
        && setrlimit(Resource::Nofile, Rlimit { current: Some(OPEN_FILES), ..limit }).is_err()
    {
        eprintln!("the rows with many watchers may fail: they need ulimit -n {OPEN_FILES}");
    }
}
