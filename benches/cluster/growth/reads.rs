//! Gets among many keys over gets among few, and nothing else.
//!
//! Both clusters stay up and take turns, so that a change in the machine's speed meets both.

use std::time::Instant;

use serde_json::json;

use super::{
    CPU, Column, FAILED, OPS, P50, P99, RATIO, Report, Sizes, Table, cache::Cache, figures, large::SHARDS,
    merged, nodes,
};
use crate::{
    Error, bench,
    summary::Spread,
    systems::{Running, System},
};

/// A step of the warming makes one get for this many keys, so it reads a good share of the blocks.
const KEYS_PER_WARMING_GET: u64 = 40;

/// The caches are warm once a step grows them by no more than this factor.
const STEADY_GROWTH: f64 = 1.01;

/// These steps make about one get for each block, as a cache may be full of other blocks from the start.
const MIN_WARMING_STEPS: u64 = 4;

/// These steps make as many gets as there are keys, which reads nearly every block.
const MAX_WARMING_STEPS: u64 = KEYS_PER_WARMING_GET;

const TURNS: &[Column] = &[
    Column("turn", "turn", 0),
    Column("keys", "keys", 0),
    OPS,
    P50,
    P99,
    CPU,
    Column("hit_ratio", "block cache hits", 3),
    FAILED,
];

pub(super) fn measure(sizes: &Sizes, report: &mut Report) -> Result<(), Error> {
    let mut clusters = Vec::new();
    for keys in [sizes.few_keys, sizes.many_keys] {
        let (dir, quoring) = sizes.start(SHARDS, "")?;
        eprintln!("  {keys} keys are loaded, {:.0} a second", sizes.load_quickly(&quoring, keys)?);
        // A tuple drops its parts in order, and the directory must outlast the cluster.
        clusters.push((quoring.nodes()?, keys, quoring, dir));
    }
    for (running, keys, quoring, _) in &clusters {
        let begun = Instant::now();
        nodes::until_at_rest(running);
        eprintln!("  {keys} keys: at rest after {:.0?}", begun.elapsed());
        let gets = warm(quoring, running, *keys)?;
        eprintln!("  {keys} keys: the caches are warm after {gets} gets");
    }
    let mut turns = Table::new(format!("Gets: {SHARDS} shards, 256 bytes, uniform, 64 connections"), TURNS);
    let mut ratios = Vec::new();
    for turn in 1..=sizes.rounds {
        let mut rates = Vec::new();
        for (running, keys, quoring, _) in &clusters {
            // With the same seed, a turn would find the keys of the last one in the cache.
            let own = [format!("--keys={keys}"), format!("--seed={turn}")];
            let words = ["get", &own[0], &own[1], "--duration", &sizes.duration, "--warmup", &sizes.warmup];
            let before = Cache::of(running)?;
            let run = bench(quoring, &words)?["run"].take();
            if run["total"]["absent"] != 0 {
                return Err("gets have not found keys that were loaded".into());
            }
            let hit_ratio = Cache::of(running)?.hit_ratio_since(&before);
            turns.add(merged([json!({ "turn": turn, "keys": keys, "hit_ratio": hit_ratio }), figures(&run)]));
            rates.push(run["total"]["ops_per_s"].as_f64().unwrap_or_default());
            quoring.check()?;
        }
        ratios.push(rates[1] / rates[0]);
    }
    report.add(sizes, turns)?;
    let mut ratio =
        Table::new(format!("Gets at {} keys over gets at {}", sizes.many_keys, sizes.few_keys), RATIO);
    ratio.add(serde_json::to_value(Spread::of(ratios))?);
    report.add(sizes, ratio)
}

/// Reads until the block caches stop growing, and returns the number of gets. A fixed time would leave the
/// caches of a slow machine half empty.
fn warm(system: &dyn System, running: &[Running], keys: u64) -> Result<u64, Error> {
    let gets = keys.div_ceil(KEYS_PER_WARMING_GET);
    let cached = || nodes::metric(running, "quoring_store_block_cache_bytes");
    for step in 1..=MAX_WARMING_STEPS {
        // No turn has these seeds.
        let own = [format!("--keys={keys}"), format!("--ops={gets}"), format!("--seed={}", step << 32)];
        let before = cached()?;
        bench(system, &["get", &own[0], &own[1], &own[2], "--duration=10m", "--warmup=0s"])?;
        if step >= MIN_WARMING_STEPS && cached()? <= before * STEADY_GROWTH {
            return Ok(step * gets);
        }
    }
    Err(format!("the block caches still grow after {} gets", MAX_WARMING_STEPS * gets).into())
}
