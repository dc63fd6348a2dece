//! Growth of shards and values, and the memory use of nodes.

use std::time::Duration;

use serde_json::json;

use super::{CPU, Column, FAILED, MIB, OPS, P50, P99, Report, Sizes, Table, figures, merged, nodes};
use crate::{Error, systems::Quoring};

/// The measured numbers of shards.
const SHARDS: [u32; 4] = [1, 3, 16, 64];

/// The measured sizes of values, bytes, with their names.
const VALUES: [(usize, &str); 5] =
    [(16, "16 B"), (256, "256 B"), (4 << 10, "4 KiB"), (64 << 10, "64 KiB"), (1 << 20, "1 MiB")];

/// Maximum size of all values together, bytes: the disk is not what is measured.
const VALUES_TOTAL_BYTES: usize = 512 << 20;

/// Memory settings: the name, the sum of the limits in MiB, and the lines for `[cluster]`.
const MEMORY: [(&str, u32, &str); 2] = [
    ("cache 256, memtables 96, queues 128 MiB", 480, "cache = \"256MiB\""),
    (
        "small: cache 16, memtables 16, queues 8 MiB",
        40,
        "cache = \"16MiB\"\nmemtables = \"16MiB\"\nqueues = \"8MiB\"",
    ),
];

/// How long idle nodes are watched.
const IDLE_TIME: Duration = Duration::from_secs(10);

pub(super) fn shards(sizes: &Sizes, report: &mut Report) -> Result<(), Error> {
    const COLUMNS: &[Column] = &[
        Column("shards", "shards", 0),
        OPS,
        P50,
        P99,
        CPU,
        FAILED,
        Column("empty_mib", "largest node, empty, MiB", 0),
        Column("node_mib", "afterwards", 0),
        Column("idle_percent", "idle node, % of a core", 2),
    ];
    let keys = sizes.few_keys;
    let title = format!("Shards: put, 64 connections, {keys} keys of 256 bytes");
    let mut table = Table::new(title, COLUMNS);
    for shards in SHARDS {
        let (_dir, quoring) = sizes.start(shards, "")?;
        let running = quoring.nodes()?;
        let empty_mib = nodes::largest(&running)? / MIB;
        sizes.load(&quoring, keys, 256)?;
        nodes::until_at_rest(&running);
        let run = sizes.run(&quoring, "put", keys, 256, 64)?;
        let node_mib = nodes::largest(&running)? / MIB;
        nodes::until_at_rest(&running);
        let idle_percent = 100.0 * nodes::busy_share(&running, IDLE_TIME) / running.len() as f64;
        let what = json!({
            "shards": shards, "empty_mib": empty_mib, "node_mib": node_mib, "idle_percent": idle_percent,
        });
        table.add(merged([what, figures(&run)]));
    }
    report.add(sizes, table)
}

pub(super) fn values(sizes: &Sizes, report: &mut Report) -> Result<(), Error> {
    const COLUMNS: &[Column] = &[
        Column("value", "value", 0),
        Column("keys", "keys", 0),
        Column("load", "load", 0),
        OPS,
        Column("mb_per_s", "MB/s", 2),
        P50,
        P99,
        CPU,
        FAILED,
    ];
    let mut table = Table::new("Values: 3 shards, 16 connections", COLUMNS);
    for (bytes, name) in VALUES {
        let keys = sizes.few_keys.min((VALUES_TOTAL_BYTES / bytes) as u64).max(1);
        let (_dir, quoring) = sizes.start(3, "")?;
        sizes.load(&quoring, keys, bytes)?;
        // Otherwise the compactions after the load would distort the measurement of large values.
        nodes::until_at_rest(&quoring.nodes()?);
        for load in ["put", "get"] {
            let run = sizes.run(&quoring, load, keys, bytes, 16)?;
            let ops = run["total"]["ops_per_s"].as_f64().unwrap_or_default();
            let what = json!({
                "value": name, "value_bytes": bytes, "keys": keys, "load": load,
                "mb_per_s": ops * bytes as f64 / 1e6,
            });
            table.add(merged([what, figures(&run)]));
        }
    }
    report.add(sizes, table)
}

/// Measures memory when idle, with data, and under load, for each of the settings.
pub(super) fn memory(sizes: &Sizes, report: &mut Report) -> Result<(), Error> {
    const COLUMNS: &[Column] = &[
        Column("settings", "settings", 0),
        Column("bound_mib", "sum, MiB", 0),
        Column("when", "when", 0),
        Column("node_mib", "largest node, MiB", 0),
        Column("all_mib", "all three, MiB", 0),
        Column("cache_mib", "of a node: cache", 0),
        Column("memtables_mib", "memtables", 0),
        Column("tail_mib", "newest log entries", 0),
    ];
    let keys = sizes.few_keys;
    let title = format!("Memory: resident (VmRSS), 3 shards, {keys} keys of 256 bytes");
    let mut table = Table::new(title, COLUMNS);
    for (name, bound_mib, settings) in MEMORY {
        let (_dir, quoring) = sizes.start(3, settings)?;
        let mut look = |when: &str| -> Result<(), Error> {
            let what = json!({ "settings": name, "bound_mib": bound_mib, "when": when });
            table.add(merged([what, held(&quoring)?]));
            Ok(())
        };
        look("idle, empty")?;
        sizes.load(&quoring, keys, 256)?;
        look("loaded")?;
        for (load, connections) in [("get", 100), ("put", 100), ("batch", 256)] {
            sizes.run(&quoring, load, keys, 256, connections)?;
            look(&format!("{load}, {connections} connections"))?;
        }
    }
    report.add(sizes, table)
}

fn held(quoring: &Quoring) -> Result<serde_json::Value, Error> {
    let running = quoring.nodes()?;
    let mut all = 0.0;
    for node in &running {
        all += nodes::resident(node.pid)?;
    }
    let mean = |name: &str| -> Result<f64, Error> {
        Ok(nodes::metric(&running, name)? / MIB / running.len() as f64)
    };
    Ok(json!({
        "node_mib": nodes::largest(&running)? / MIB,
        "all_mib": all / MIB,
        "cache_mib": mean("quoring_store_block_cache_bytes")?,
        "memtables_mib": mean("quoring_store_memtable_bytes")?,
        "tail_mib": mean("quoring_store_log_tail_bytes")?,
    }))
}
