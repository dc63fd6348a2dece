//! Backup and restore of many keys: their speed, and what a backup costs the clients.

use std::{fs, time::Instant};

use serde_json::{Value, json};

use super::{
    Column, FAILED, Report, Sizes, Table,
    beside::{latency, puts_at_rate},
    merged, nodes,
};
use crate::{
    Error, SHARDS,
    summary::Spread,
    systems::{Quoring, System as _, pause},
};

const VALUE_BYTES: usize = 256;

/// Backups of the empty cluster, which measure the cut alone.
const CUTS: u32 = 21;

/// Runs of puts that those during the backup are compared with.
const RUNS_BEFORE: u32 = 5;

const STEPS: &[Column] = &[
    Column("what", "step", 0),
    Column("elapsed_s", "s", 1),
    Column("mb_per_s", "MB/s of values", 0),
    Column("stored_mb", "stored, MB", 0),
    Column("held_ms", "answers held, ms", 1),
    Column("p99_ms", "p99 of puts, ms: median", 1),
    Column("p99_worst_ms", "worst", 1),
    FAILED,
];

pub(super) fn measure(sizes: &Sizes, report: &mut Report) -> Result<(), Error> {
    let keys = sizes.many_keys;
    let mut table = Table::new(format!("Backup: {keys} keys of 256 bytes, {} puts/s", sizes.rate), STEPS);
    let speed = |what: &str, begun: Instant| {
        let seconds = begun.elapsed().as_secs_f64();
        json!({ "what": what, "elapsed_s": seconds, "mb_per_s": keys as f64 * VALUE_BYTES as f64 / 1e6 / seconds })
    };
    let (dir, quoring) = sizes.start(SHARDS, "")?;
    table.add(cuts(sizes, &quoring)?);
    sizes.load(&quoring, keys, VALUE_BYTES)?;
    nodes::until_at_rest(&quoring.nodes()?);
    let before = (0..RUNS_BEFORE).map(|_| puts_at_rate(sizes, &quoring, keys)?.wait());
    table.add(merged([json!({ "what": "no backup" }), latency(&before.collect::<Result<Vec<_>, _>>()?)?]));

    let begun = Instant::now();
    let (mut load, mut during) = (puts_at_rate(sizes, &quoring, keys)?, Vec::new());
    let held_ms = back_up(&quoring, "full", || {
        if let Some(run) = load.ended()? {
            during.push(run);
            load = puts_at_rate(sizes, &quoring, keys)?;
        }
        Ok(())
    })?;
    let backup = speed("backup", begun);
    during.push(load.wait()?);
    let place = dir.path().join("full");
    let stored = json!({ "held_ms": held_ms, "stored_mb": nodes::files(&place) / 1e6 });
    table.add(merged([backup, stored, latency(&during)?]));

    quoring.command(&["down"])?;
    fs::remove_dir_all(dir.path().join("data"))?;
    let begun = Instant::now();
    quoring.command(&["restore", &place.to_string_lossy()])?;
    table.add(speed("restore", begun));
    report.add(sizes, table)
}

/// Measures for how long a cut holds answers back, under puts.
fn cuts(sizes: &Sizes, quoring: &Quoring) -> Result<Value, Error> {
    let held = (0..CUTS).map(|number| {
        let _load = puts_at_rate(sizes, quoring, sizes.few_keys)?;
        pause();
        back_up(quoring, &format!("cut-{number}"), || Ok(()))
    });
    let held = Spread::of(held.collect::<Result<_, _>>()?).ok_or("nothing was measured")?;
    Ok(
        json!({ "what": format!("cut, median of {CUTS}"), "held_ms": held.median, "held_worst_ms": held.most }),
    )
}

/// Makes a backup into the cluster's directory, and returns for how long it held answers back, milliseconds.
fn back_up(
    quoring: &Quoring,
    name: &str,
    mut meanwhile: impl FnMut() -> Result<(), Error>,
) -> Result<f64, Error> {
    let port = quoring.nodes()?[0].port;
    let request = json!({ "to": format!("file://{}/{name}", quoring.dir().display()) });
    let accepted = nodes::ask(port, "POST", "/backups", &request.to_string())?;
    let path = accepted.header("location").ok_or(accepted.body.as_str())?;
    loop {
        let job: Value = serde_json::from_str(&nodes::ask(port, "GET", path, "")?.body)?;
        match (job["state"].as_str(), job["held_ms"].as_f64()) {
            (Some("running"), _) => meanwhile()?,
            (Some("done"), Some(held_ms)) => return Ok(held_ms),
            _ => return Err(format!("the backup has failed: {job}").into()),
        }
        pause();
    }
}
