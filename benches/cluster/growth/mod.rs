//! The cost of growth: `cargo bench --bench cluster -- --growth`. Prints tables over the number of shards,
//! the size of values and the number of keys, with recovery and a joining node at the largest, and compares
//! memory with its limits. `--soak` shows whether throughput and memory change with time.

mod backup;
mod beside;
mod cache;
mod large;
mod merge;
pub(crate) mod nodes;
mod reads;
mod sizes;
mod soak;
pub(crate) mod table;
mod upkeep;

use std::{fs, path::PathBuf, time::Duration};

use clap::ValueEnum;
use serde::Serialize;
use serde_json::{Value, json};

use self::table::{Column, Table};
use crate::{
    Error,
    summary::machine,
    systems::{Quoring, Shape},
};

/// A part of the whole, which takes minutes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Part {
    /// Puts over 1, 3, 16 and 64 shards, and the processor time of idle nodes
    Shards,
    /// Values of 16 bytes to 1 MiB
    Values,
    /// A few and many keys; with the many, recovery after SIGKILL and a node that joins
    Keys,
    /// Only if named: gets among many keys over gets among few, in turns, without the rest of keys
    Reads,
    /// Memory of the nodes, against what they may take
    Memory,
    /// Backup and restore of the many keys
    Backup,
    /// How long requests wait for a merge of two shards
    Merge,
    /// Only if named: puts while an incremental backup of the many keys runs, over puts without one
    Incremental,
    /// Only if named: puts beside one full disk, over puts on three healthy disks
    FullDisk,
}

/// The sizes and durations of a run.
pub(crate) struct Sizes {
    pub(crate) parts: Vec<Part>,
    /// Keys of all rows but the large ones.
    pub(crate) few_keys: u64,
    /// Keys of the large rows.
    pub(crate) many_keys: u64,
    /// Measured time of each load; `warmup` runs before it.
    pub(crate) duration: String,
    pub(crate) warmup: String,
    /// Turns of each cluster, where two are compared.
    pub(crate) rounds: u32,
    /// Puts per second while a node joins or a backup runs.
    pub(crate) rate: u32,
    pub(crate) dir: PathBuf,
    pub(crate) json: PathBuf,
}

/// The results so far.
#[derive(Default)]
struct Report(Vec<Table>);

impl Report {
    /// Adds a table, and writes all results to the file, so that an interrupted run leaves some, too.
    fn add(&mut self, sizes: &Sizes, table: Table) -> Result<(), Error> {
        println!("{}", table.text());
        self.0.push(table);
        let all = json!({
            "machine": machine(),
            "few_keys": sizes.few_keys,
            "many_keys": sizes.many_keys,
            "duration": sizes.duration,
            "tables": self.0,
        });
        Ok(fs::write(&sizes.json, serde_json::to_vec_pretty(&all)?)?)
    }
}

pub(crate) fn measure(sizes: &Sizes) -> Result<(), Error> {
    let mut report = Report::default();
    for part in &sizes.parts {
        eprintln!("{}", part.to_possible_value().map(|part| part.get_name().to_owned()).unwrap_or_default());
        match part {
            Part::Shards => sizes::shards(sizes, &mut report)?,
            Part::Values => sizes::values(sizes, &mut report)?,
            Part::Keys => large::keys(sizes, &mut report)?,
            Part::Reads => reads::measure(sizes, &mut report)?,
            Part::Backup => backup::measure(sizes, &mut report)?,
            Part::Memory => sizes::memory(sizes, &mut report)?,
            Part::Incremental => upkeep::incremental(sizes, &mut report)?,
            Part::FullDisk => upkeep::full_disk(sizes, &mut report)?,
            Part::Merge => merge::measure(sizes, &mut report)?,
        }
    }
    println!("All of it is in {}.", sizes.json.display());
    Ok(())
}

pub(crate) fn soak(sizes: &Sizes, duration: Duration) -> Result<(), Error> {
    soak::measure(sizes, duration, &mut Report::default())?;
    println!("All of it is in {}.", sizes.json.display());
    Ok(())
}

impl Sizes {
    /// Starts a cluster in a new directory, which must be dropped last.
    fn start(&self, shards: u32, settings: &str) -> Result<(tempfile::TempDir, Quoring), Error> {
        let dir = tempfile::TempDir::new_in(&self.dir)?;
        let quoring = Quoring::start(
            dir.path(),
            Shape { both_roles: true, shards, workers_only: false, secure: false, settings },
        )?;
        Ok((dir, quoring))
    }

    /// Writes all keys, and returns the keys written per second.
    fn load(&self, quoring: &Quoring, keys: u64, value_bytes: usize) -> Result<f64, Error> {
        let (keys, bytes) = (keys.to_string(), value_bytes.to_string());
        // Large values are sent in batches of some MiB: fewer connections keep fewer batches in memory.
        let connections = if value_bytes > 64 << 10 { "2" } else { "16" };
        let words = ["--load", "--keys", &keys, "--value-bytes", &bytes, "--connections", connections];
        let result = crate::bench(quoring, &words)?;
        Ok(result["load"]["keys_per_s"].as_f64().unwrap_or_default())
    }

    /// Works as [`Sizes::load`] for values of 256 bytes, in batches that give each shard large entries.
    fn load_quickly(&self, quoring: &Quoring, keys: u64) -> Result<f64, Error> {
        let words = ["--load", &format!("--keys={keys}"), "--connections=8", "--batch-ops=2000"];
        Ok(crate::bench(quoring, &words)?["load"]["keys_per_s"].as_f64().unwrap_or_default())
    }

    /// Runs a load, and returns the figures of its measured part.
    fn run(
        &self,
        quoring: &Quoring,
        what: &str,
        keys: u64,
        value_bytes: usize,
        connections: u32,
    ) -> Result<Value, Error> {
        let numbers = [keys.to_string(), value_bytes.to_string(), connections.to_string()];
        let [keys, bytes, connections] = numbers.each_ref().map(String::as_str);
        let words = [what, "--keys", keys, "--value-bytes", bytes, "--connections", connections];
        let times = ["--duration", &self.duration, "--warmup", &self.warmup];
        let mut result = crate::bench(quoring, &[words.as_slice(), &times].concat())?;
        Ok(result["run"].take())
    }
}

/// Returns the figures of a load that a row shows.
fn figures(run: &Value) -> Value {
    let of = |pointer: &str| run.pointer(pointer).cloned().unwrap_or_default();
    json!({
        "ops_per_s": of("/total/ops_per_s"),
        "p50_ms": of("/total/p50_ms"),
        "p99_ms": of("/total/p99_ms"),
        "cpu_us_per_op": of("/server_cpu_us_per_op"),
        "failed": of("/failed"),
    })
}

/// Merges several objects into one.
fn merged<const N: usize>(parts: [Value; N]) -> Value {
    let fields = parts.into_iter().filter_map(|part| match part {
        Value::Object(fields) => Some(fields),
        _ => None,
    });
    Value::Object(fields.flatten().collect())
}

/// The columns of [`figures`].
const OPS: Column = Column("ops_per_s", "ops/s", 0);
const P50: Column = Column("p50_ms", "p50, ms", 2);
const P99: Column = Column("p99_ms", "p99, ms", 2);
const CPU: Column = Column("cpu_us_per_op", "server CPU, µs per op", 0);
const FAILED: Column = Column("failed", "failed", 0);

/// The columns of the spread of a ratio over turns.
const RATIO: &[Column] =
    &[Column("median", "median of the turns", 2), Column("least", "least", 2), Column("most", "most", 2)];

/// Bytes in a MiB.
const MIB: f64 = 1_048_576.0;
