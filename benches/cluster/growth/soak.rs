//! Whether throughput and memory stay level under a long load on more data than the cache holds.
//!
//! A shared machine's speed can drift as much as a store ages. So the soaked cluster at last takes turns with
//! a control: a new cluster that has had only the first tenth of the load.

use std::{
    sync::mpsc::{self, RecvTimeoutError},
    thread,
    time::Duration,
};

use serde_json::{Value, json};

use super::{
    CPU, Column, FAILED, MIB, OPS, P99, RATIO, Report, Sizes, Table, cache::Cache, figures, merged, nodes,
};
use crate::{
    Error,
    quiet::until_quiet,
    summary::Spread,
    systems::{Quoring, Running, System as _},
};

const SHARDS: u32 = 3;

/// The cache is small, so that several times its size is loaded within seconds.
const CACHE: &str = "32MiB";

/// Interval between readings of the memory.
const MEMORY_INTERVAL: Duration = Duration::from_millis(250);

/// Number of turns beside the control.
const CONTROL_TURNS: u32 = 9;

/// The soak lasts this many times as long as a turn, so the control's turns lie within its second tenth.
const TURNS_PER_SOAK: u32 = 150;

const TENTHS: &[Column] = &[
    Column("tenth", "tenth", 0),
    OPS,
    P99,
    CPU,
    Column("node_mib", "largest node at its peak, MiB", 0),
    Column("hit_ratio", "block cache hits", 3),
    FAILED,
];

const DRIFT: &[Column] = &[Column("ops_per_s", "throughput", 2), Column("node_mib", "memory", 2)];

const TURNS: &[Column] = &[Column("turn", "turn", 0), Column("cluster", "cluster", 0), OPS, P99, CPU, FAILED];

pub(super) fn measure(sizes: &Sizes, total: Duration, report: &mut Report) -> Result<(), Error> {
    let keys = sizes.many_keys;
    let (_dir, quoring) = start_loaded(sizes)?;
    let running = quoring.nodes()?;
    let title =
        format!("Soak of {total:?}: half puts, half gets, {keys} keys of 256 bytes, a cache of {CACHE}");
    let mut table = Table::new(title, TENTHS);
    let mut rows = Vec::new();
    for tenth in 1..=10 {
        let before = Cache::of(&running)?;
        let (run, peak) = with_peak_memory(&running, || mix(&quoring, keys, total / 10, tenth));
        let hit_ratio = Cache::of(&running)?.hit_ratio_since(&before);
        let what = json!({ "tenth": tenth, "node_mib": peak / MIB, "hit_ratio": hit_ratio });
        let row = merged([what, figures(&run?)]);
        table.add(row.clone());
        rows.push(row);
    }
    report.add(sizes, table)?;
    // The first tenth fills the caches.
    let ratio = |name: &str| Some(rows[9][name].as_f64()? / rows[1][name].as_f64()?);
    let mut drift = Table::new("The last tenth over the second", DRIFT);
    drift.add(json!({ "ops_per_s": ratio("ops_per_s"), "node_mib": ratio("node_mib") }));
    report.add(sizes, drift)?;
    compare_with_control(sizes, &quoring, total, report)
}

/// Starts a cluster with all keys in a new directory, which must be dropped last.
fn start_loaded(sizes: &Sizes) -> Result<(tempfile::TempDir, Quoring), Error> {
    let (dir, quoring) = sizes.start(SHARDS, &format!("cache = \"{CACHE}\""))?;
    sizes.load_quickly(&quoring, sizes.many_keys)?;
    Ok((dir, quoring))
}

fn compare_with_control(
    sizes: &Sizes,
    soaked: &Quoring,
    total: Duration,
    report: &mut Report,
) -> Result<(), Error> {
    let (_dir, control) = start_loaded(sizes)?;
    mix(&control, sizes.many_keys, total / 10, 1)?;
    let mut turns = Table::new("The soaked cluster and the control, in turns", TURNS);
    let mut ratios = Vec::new();
    for turn in 1..=CONTROL_TURNS {
        let mut rate = |name: &str, quoring: &Quoring| -> Result<f64, Error> {
            until_quiet()?;
            let run = mix(quoring, sizes.many_keys, total / TURNS_PER_SOAK, 10 + turn)?;
            turns.add(merged([json!({ "turn": turn, "cluster": name }), figures(&run)]));
            quoring.check()?;
            Ok(run["total"]["ops_per_s"].as_f64().ok_or("the load reported no throughput")?)
        };
        ratios.push(rate("soaked", soaked)? / rate("control", &control)?);
    }
    report.add(sizes, turns)?;
    let mut ratio = Table::new("Throughput of the soaked cluster over that of the control", RATIO);
    ratio.add(serde_json::to_value(Spread::of(ratios))?);
    report.add(sizes, ratio)
}

/// Runs the load. Each tenth has a seed of its own, or it would repeat the keys of the last.
fn mix(quoring: &Quoring, keys: u64, time: Duration, seed: u32) -> Result<Value, Error> {
    let ms = time.as_millis();
    let words = format!("--read=50 --update=50 --keys={keys} --duration={ms}ms --warmup=0s --seed={seed}");
    Ok(crate::bench(quoring, &words.split(' ').collect::<Vec<_>>())?["run"].take())
}

/// Returns the result of some work, and the most memory that one of the nodes had meanwhile, in bytes.
fn with_peak_memory<T>(running: &[Running], work: impl FnOnce() -> T) -> (T, f64) {
    let (working, ended) = mpsc::channel::<()>();
    let mut peak = 0.0_f64;
    let result = thread::scope(|scope| {
        let peak = &mut peak;
        scope.spawn(move || {
            loop {
                // A node that has ended fails the next reading of its metrics.
                *peak = peak.max(nodes::largest(running).unwrap_or_default());
                if ended.recv_timeout(MEMORY_INTERVAL) != Err(RecvTimeoutError::Timeout) {
                    break;
                }
            }
        });
        let result = work();
        drop(working);
        result
    });
    (result, peak)
}
