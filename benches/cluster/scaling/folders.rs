//! Whether load spreads one folder over nine nodes: `cargo bench --bench cluster -- --scaling --folders`.
//!
//! All keys are under `users/`. With `xxh3` they are spread from the start, which sets the rate to reach.
//! With `folders` they begin in one shard, which only load makes the cluster cut and move. So short runs of
//! puts follow each other without a pause, and show the progress. Puts of a single key come last: it cannot
//! be cut, and the number of shards must stop growing.

use std::{
    fs,
    time::{Duration, Instant},
};

use serde_json::{Value, json};
use tempfile::TempDir;

use super::{NODE_CONNECTIONS, NODES, quota::Quotas, spread};
use crate::{
    Error, Options, SHARDS, bench, duration,
    growth::{
        nodes,
        table::{Column, Table},
    },
    summary::{Spread, machine},
    systems::{FOLDERS, Quoring, Shape},
};

const LAYOUT: &str = "--layout=one-folder";

/// How long all keys are written under `folders`, and then a single one.
const PHASES: [Duration; 2] = [Duration::from_secs(120), Duration::from_secs(30)];

const RUNS: &[Column] = &[
    Column("phase", "phase", 0),
    Column("elapsed_s", "ended after, s", 0),
    Column("ops_per_s", "puts/s", 0),
    Column("p99_ms", "p99, ms", 0),
    Column("failed", "failed", 0),
    Column("shards", "shards", 0),
    Column("leading", "nodes that lead", 0),
];

const RESULTS: &[Column] = &[
    Column("phase", "phase", 0),
    Column("ops_per_s", "puts/s, median of the last runs", 0),
    Column("ratio", "over xxh3", 2),
    Column("failed", "failed in all runs", 0),
    Column("shards", "shards at the end", 0),
];

/// What the phases share.
struct Phases<'o> {
    options: &'o Options,
    runs: Table,
    results: Table,
    /// The rate of the first phase, with which all are compared.
    hashed_rate: Option<f64>,
}

pub(crate) fn measure(options: &Options, versions: &Value) -> Result<(), Error> {
    let quotas = super::quotas(options)?;
    let mut phases = Phases {
        options,
        runs: Table::new(format!("Puts under users/ on nine nodes of {} cores", options.quota), RUNS),
        results: Table::new("The end of each phase", RESULTS),
        hashed_rate: None,
    };
    phases.hashed(&quotas)?;
    phases.in_folders(&quotas)?;
    let tables = [phases.runs, phases.results];
    tables.iter().for_each(|table| println!("{}", table.text()));
    let json = options.json.clone().unwrap_or_else(|| "folders-bench.json".into());
    let all =
        json!({ "machine": machine(), "versions": versions, "keys": options.few_keys, "tables": tables });
    fs::write(&json, serde_json::to_vec_pretty(&all)?)?;
    println!("All runs are in {}.", json.display());
    Ok(())
}

impl Phases<'_> {
    fn hashed(&mut self, quotas: &Quotas) -> Result<(), Error> {
        let dir = TempDir::new_in(&self.options.dir)?;
        let quoring = self.start(&dir, "")?;
        spread::until_spread(quoring.servers())?;
        let running = quoring.nodes()?;
        nodes::until_at_rest(&running);
        quotas.limit(&running, self.options.quota)?;
        // An additional first run warms the nodes up. Only the last ones count.
        let time = duration(&self.options.duration)? * (self.options.rounds + 1);
        let done = self.phase("xxh3", &quoring, self.options.few_keys, time);
        // Nodes stop sooner without their quotas.
        quotas.lift().and(done)
    }

    fn in_folders(&mut self, quotas: &Quotas) -> Result<(), Error> {
        let dir = TempDir::new_in(&self.options.dir)?;
        let quoring = self.start(&dir, FOLDERS)?;
        quotas.limit(&quoring.nodes()?, self.options.quota)?;
        let [all, hot] = if self.options.smoke { [Duration::ZERO; 2] } else { PHASES };
        let done = self
            .phase("folders", &quoring, self.options.few_keys, all)
            .and_then(|()| self.phase("folders, one hot key", &quoring, 1, hot));
        quotas.lift().and(done)
    }

    /// Starts nine nodes, and loads the keys.
    fn start(&self, dir: &TempDir, settings: &str) -> Result<Quoring, Error> {
        let shape = Shape { both_roles: true, shards: SHARDS, workers_only: false, secure: false, settings };
        let mut quoring = Quoring::start_resharding(dir.path(), shape)?;
        quoring.grow(NODES[1] - NODES[0])?;
        bench(
            &quoring,
            &["--load", "--connections=16", LAYOUT, &format!("--keys={}", self.options.few_keys)],
        )?;
        Ok(quoring)
    }

    /// Runs puts of this many keys in short runs, at least one, until the time is over.
    fn phase(&mut self, phase: &str, quoring: &Quoring, keys: u64, time: Duration) -> Result<(), Error> {
        let begun = Instant::now();
        let (mut rates, mut failed) = (Vec::new(), 0);
        let shards = loop {
            let (rate, run) = self.run(quoring, keys, rates.len())?;
            rates.push(rate);
            failed += run["failed"].as_u64().unwrap_or_default();
            let elapsed = begun.elapsed();
            // A missing answer only leaves two cells empty.
            let cluster = nodes::cluster(quoring.servers()).ok();
            let shards = cluster.as_ref().map(|cluster| spread::list(cluster, "shards").len());
            self.runs.add(json!({
                "phase": phase,
                "elapsed_s": elapsed.as_secs_f64(),
                "ops_per_s": rate,
                "p99_ms": run["total"]["p99_ms"],
                "failed": run["failed"],
                "shards": shards,
                "leading": cluster.as_ref().map(spread::leading_workers),
                "run": run,
            }));
            if elapsed >= time {
                break shards;
            }
        };
        let last = rates.into_iter().rev().take(self.options.rounds as usize).collect();
        let rate = Spread::of(last).ok_or("nothing was measured")?.median;
        let ratio = rate / *self.hashed_rate.get_or_insert(rate);
        self.results.add(
            json!({ "phase": phase, "ops_per_s": rate, "ratio": ratio, "failed": failed, "shards": shards }),
        );
        Ok(())
    }

    /// Returns the rate of one run, and its result. It has no warm-up, as that would hide failures.
    fn run(&self, quoring: &Quoring, keys: u64, seed: usize) -> Result<(f64, Value), Error> {
        let time = &self.options.duration;
        let connections = self.options.connections.map_or(NODE_CONNECTIONS * NODES[1], usize::from);
        let load = format!("put {LAYOUT} --connections={connections} --keys={keys} --seed={seed}");
        let words = format!("{load} --duration={time} --warmup=0s");
        let run = bench(quoring, &words.split(' ').collect::<Vec<_>>())?["run"].take();
        // The last put of each connection ends after the time. Counting it would flatter a slow cluster.
        let in_time = run["total"]["ops"].as_u64().unwrap_or_default().saturating_sub(connections as u64);
        Ok((in_time as f64 / duration(time)?.as_secs_f64(), run))
    }
}
