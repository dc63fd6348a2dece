//! Gets among many keys over gets among few, and nothing else.
//!
//! Both clusters stay up and take turns, so that a change in the machine's speed meets both.

use std::time::Instant;

use serde_json::json;

use super::{
    CPU, Column, FAILED, OPS, P50, P99, Report, Sizes, Table, cache::Cache, figures, large::SHARDS, merged,
    nodes,
};
use crate::{Error, bench, summary::Spread, systems::System as _};

/// The cache is warmed by one get for this many keys, which is about one for each block.
const KEYS_PER_WARMING_GET: u64 = 10;

/// The warming ends after this time in any case. The hits of each turn show whether it has sufficed.
const WARMING_LIMIT: &str = "--duration=20s";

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

const RATIO: &[Column] =
    &[Column("median", "median of the turns", 2), Column("least", "least", 2), Column("most", "most", 2)];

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
        let ops = format!("--ops={}", keys.div_ceil(KEYS_PER_WARMING_GET));
        bench(quoring, &["get", &format!("--keys={keys}"), &ops, WARMING_LIMIT, "--warmup=0s", "--seed=0"])?;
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
