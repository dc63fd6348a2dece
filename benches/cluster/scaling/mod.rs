//! What more nodes gain: `cargo bench --bench cluster -- --scaling`.
//!
//! Each node has the same small quota of the processors, as if it had a machine of its own. Three nodes of
//! Quoring are measured, six more join, and all nine are measured once the cluster has spread its shards by
//! itself. etcd is measured with three members, and with nine. The quotas hold only during measurements.

pub(crate) mod folders;
mod plot;
mod quota;
mod spread;

use std::{
    fs,
    path::Path,
    time::{Duration, Instant},
};

use quoring_api::units::parse_duration_ms;
use serde_json::{Value, json};

use self::{plot::Panel, quota::Quotas};
use crate::{
    Error, Options, SHARDS, bench, etcd,
    growth::{
        nodes,
        table::{Column, Table},
    },
    summary::{Spread, machine},
    systems::{Quoring, Running, Shape, System},
};

/// The sizes of the clusters.
const NODES: [usize; 2] = [3, 9];

/// The connections for each node, unless `--connections` gives their total.
const NODE_CONNECTIONS: usize = 64;

/// The loads. Gets come first, so that they do not pay for the compactions that follow puts.
const LOADS: [&str; 2] = ["get", "put"];

const RUNS: &[Column] = &[
    Column("system", "system", 0),
    Column("nodes", "nodes", 0),
    Column("load", "load", 0),
    Column("connections", "connections", 0),
    Column("ops_per_s", "ops/s", 0),
    Column("least", "least", 0),
    Column("most", "most", 0),
    Column("p99_ms", "p99, ms", 0),
    Column("quota_percent", "% of the quotas used", 0),
    Column("failed", "failed", 0),
];

const JOINED: &[Column] = &[
    Column("elapsed_s", "s until it had spread, with the wait to be sure", 0),
    Column("shards", "shards", 0),
    Column("largest_percent", "most of the ring that a node leads, %", 1),
];

const RATIOS: &[Column] = &[
    Column("system", "system", 0),
    Column("load", "load", 0),
    Column("few", "3 nodes, ops/s", 0),
    Column("many", "9 nodes, ops/s", 0),
    Column("ratio", "ratio", 2),
];

/// The operations per second of one cluster, in the order of [`LOADS`].
type Rates = [f64; 2];

/// What all measurements of a run share.
struct Scaling<'o> {
    options: &'o Options,
    quotas: Quotas,
    runs: Table,
}

pub(crate) fn measure(options: &Options, etcd: &Path, versions: &Value) -> Result<(), Error> {
    let runs = Table::new(format!("Scaling: {} cores a node, medians", options.quota), RUNS);
    let mut scaling = Scaling { options, quotas: quotas(options)?, runs };
    let mut joined = Table::new("Six nodes join", JOINED);
    let systems = [
        ("Quoring", scaling.quoring(&mut joined)?),
        ("etcd", [scaling.etcd(etcd, NODES[0])?, scaling.etcd(etcd, NODES[1])?]),
    ];

    let mut ratios = Table::new("Nine nodes over three", RATIOS);
    for (system, [few, many]) in systems {
        for (load, (few, many)) in LOADS.into_iter().zip(few.into_iter().zip(many)) {
            ratios.add(
                json!({ "system": system, "load": load, "few": few, "many": many, "ratio": many / few }),
            );
        }
    }
    let tables = [scaling.runs, joined, ratios];
    tables.iter().for_each(|table| println!("{}", table.text()));
    let json = options.json.clone().unwrap_or_else(|| "scaling-bench.json".into());
    let all =
        json!({ "machine": machine(), "versions": versions, "keys": options.few_keys, "tables": tables });
    fs::write(&json, serde_json::to_vec_pretty(&all)?)?;

    let panel = |title, load: usize| Panel {
        title,
        systems: systems.map(|(name, rates)| (name, rates.map(|rates| rates[load]))),
    };
    let panels = [panel("Puts per second", 1), panel("Gets per second", 0)];
    let caption = format!(
        "Each node is limited to {} cores. Writes are synced, and reads are linearizable.",
        options.quota
    );
    let svg = options.plot.clone().unwrap_or_else(|| json.with_extension("svg"));
    fs::write(&svg, plot::svg(&panels, NODES, &caption)?)?;
    println!("All runs are in {}, and the plot is {}.", json.display(), svg.display());
    Ok(())
}

/// Makes the cgroups of nine nodes, if the machine has room for their quotas.
fn quotas(options: &Options) -> Result<Quotas, Error> {
    let needed = options.quota * NODES[1] as f64;
    let cpus = std::thread::available_parallelism()?.get() as f64;
    if !(options.quota >= 0.05 && needed < cpus) {
        return Err(format!("--quota must be at least 0.05, and nine must be less than {cpus} cores").into());
    }
    Quotas::new(NODES[1])
}

impl Scaling<'_> {
    /// Measures one cluster before and after it grows.
    fn quoring(&mut self, joined: &mut Table) -> Result<[Rates; 2], Error> {
        let dir = tempfile::TempDir::new_in(&self.options.dir)?;
        let shape =
            Shape { both_roles: true, shards: SHARDS, workers_only: false, secure: false, settings: "" };
        let mut quoring = Quoring::start_resharding(dir.path(), shape)?;
        self.load(&quoring)?;
        spread::until_spread(quoring.servers())?;
        let few = self.rates(&quoring, &quoring.nodes()?)?;

        let begun = Instant::now();
        quoring.grow(NODES[1] - NODES[0])?;
        let cluster = spread::until_spread(quoring.servers())?;
        joined.add(json!({
            "elapsed_s": begun.elapsed().as_secs_f64(),
            "shards": spread::list(&cluster, "shards").len(),
            "largest_percent": 100.0 * spread::largest_share(&cluster),
        }));
        let many = self.rates(&quoring, &quoring.nodes()?)?;
        if nodes::cluster(quoring.servers())?["epoch"] != cluster["epoch"] {
            eprintln!("the map has changed during the measurement, which may have slowed it down");
        }
        Ok([few, many])
    }

    /// Measures a new cluster of etcd. Every member holds all keys, so one that has grown would be the same.
    fn etcd(&mut self, binary: &Path, count: usize) -> Result<Rates, Error> {
        let dir = tempfile::TempDir::new_in(&self.options.dir)?;
        let members = etcd::start_members(binary, dir.path(), count)?;
        self.load(&members)?;
        self.rates(&members, &members.nodes())
    }

    fn load(&self, system: &dyn System) -> Result<(), Error> {
        bench(system, &["--load", "--connections=16", &format!("--keys={}", self.options.few_keys)]).map(drop)
    }

    /// Runs the loads under the quotas.
    fn rates(&mut self, system: &dyn System, running: &[Running]) -> Result<Rates, Error> {
        nodes::until_at_rest(running);
        self.quotas.limit(running, self.options.quota)?;
        let rates = LOADS.map(|load| self.rate(system, running.len(), load));
        // Nodes also stop sooner without their quotas.
        self.quotas.lift()?;
        let [gets, puts] = rates;
        Ok([gets?, puts?])
    }

    /// Returns the median rate of a load over the rounds.
    fn rate(&mut self, system: &dyn System, count: usize, load: &str) -> Result<f64, Error> {
        let Options { duration, warmup, few_keys, quota, rounds, connections, .. } = self.options;
        let connections = connections.map_or(NODE_CONNECTIONS * count, usize::from);
        let words = format!(
            "{load} --connections={connections} --keys={few_keys} --duration={duration} --warmup={warmup}"
        );
        let run = |round: u32| {
            let words = format!("{words} --seed={round}");
            Ok(bench(system, &words.split(' ').collect::<Vec<_>>())?["run"].take())
        };
        let runs = (1..=*rounds).map(run).collect::<Result<Vec<Value>, Error>>()?;
        let over_runs =
            |figure: &dyn Fn(&Value) -> Option<f64>| Spread::of(runs.iter().filter_map(figure).collect());
        // A run counts the operations that begin within its duration, but its own rate also counts the wait
        // for the last of them. Under quotas that wait is long, and it would make a slow system seem slower.
        let seconds = Duration::from_millis(parse_duration_ms(duration)?).as_secs_f64();
        let rate =
            over_runs(&|run| Some(run["total"]["ops"].as_f64()? / seconds)).ok_or("nothing was measured")?;
        let cores = over_runs(&|run| Some(run["server_cpu_s"].as_f64()? / run["elapsed_s"].as_f64()?));
        self.runs.add(json!({
            "system": system.name(),
            "nodes": count,
            "load": load,
            "connections": connections,
            "ops_per_s": rate.median,
            "least": rate.least,
            "most": rate.most,
            "p99_ms": over_runs(&|run| run["total"]["p99_ms"].as_f64()).map(|p99| p99.median),
            "quota_percent": cores.map(|cores| 100.0 * cores.median / (quota * count as f64)),
            "failed": runs.iter().filter_map(|run| run["failed"].as_u64()).sum::<u64>(),
            "runs": runs,
        }));
        Ok(rate.median)
    }
}
