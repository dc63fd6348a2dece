//! For how long requests wait while two shards are merged, up to the largest that can be.

use serde_json::{Value, json};

use super::{Column, Report, Sizes, Table, nodes};
use crate::{Error, summary::Spread};

/// Numbers of keys, and the bytes of each value. The last two come close to the limit of a merge.
const CONTENTS: [(u64, usize); 3] = [(1_000, 1 << 10), (480, 64 << 10), (120_000, 16)];

/// Merges of each kind, each in a new cluster.
const RUNS: u32 = 3;

const COLUMNS: &[Column] = &[
    Column("keys", "keys", 0),
    Column("value_bytes", "value, bytes", 0),
    Column("frozen_ms", "frozen, ms: median", 0),
    Column("worst_ms", "worst", 0),
];

pub(super) fn measure(sizes: &Sizes, report: &mut Report) -> Result<(), Error> {
    let mut table = Table::new("Merging two shards", COLUMNS);
    for (keys, bytes) in CONTENTS {
        let runs = (0..RUNS).map(|_| frozen_ms(sizes, keys, bytes)).collect::<Result<_, _>>()?;
        let Spread { median, most, .. } = Spread::of(runs).ok_or("nothing was measured")?;
        table.add(json!({ "keys": keys, "value_bytes": bytes, "frozen_ms": median, "worst_ms": most }));
    }
    report.add(sizes, table)
}

fn frozen_ms(sizes: &Sizes, keys: u64, value_bytes: usize) -> Result<f64, Error> {
    let (_dir, quoring) = sizes.start(2, "")?;
    sizes.load(&quoring, keys, value_bytes)?;
    let answer = nodes::ask(quoring.nodes()?[0].port, "POST", "/cluster/shards/1/merge", "")?;
    let merged: Value = serde_json::from_str(&answer.body)?;
    Ok(merged["frozen_ms"].as_f64().ok_or(answer.body)?)
}
