//! Growth of data: few keys against many, and with many keys the cost of a crash and of a new node.

use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::{
    CPU, Column, FAILED, MIB, OPS, P50, P99, Report, Sizes, Table,
    beside::{latency, puts_at_rate},
    cache::Cache,
    figures, merged, nodes,
};
use crate::{
    Error,
    systems::{Quoring, Running, System as _},
};

pub(super) const SHARDS: u32 = 16;

const VALUE_BYTES: usize = 256;

/// Timeout for one or all nodes to return with all data.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(600);

/// Duration of the puts right before a crash: their data is in no file yet.
const RECOVERY_PUTS: &str = "2s";

/// Timeout for a new node to get its share.
const JOIN_TIMEOUT: Duration = Duration::from_secs(1800);

/// Without moves in the map for this long, the new node has all its replicas.
const SETTLED_FOR: Duration = Duration::from_secs(2);

const LOADS: &[Column] = &[
    Column("keys", "keys", 0),
    Column("load", "load", 0),
    OPS,
    P50,
    P99,
    CPU,
    Column("hit_ratio", "block cache hits", 3),
    FAILED,
];

const HELD: &[Column] = &[
    Column("keys", "keys", 0),
    Column("loaded_per_s", "loaded, keys/s", 0),
    Column("node_mib", "largest node, MiB", 0),
    Column("disk_mib", "files of a node, MiB", 0),
    Column("disk_loaded_mib", "right after the load, MiB", 0),
];

const RECOVERED: &[Column] = &[
    Column("killed", "killed (SIGKILL)", 0),
    Column("keys", "keys", 0),
    Column("what", "until", 0),
    Column("elapsed_s", "s after the start", 2),
];

const JOINED: &[Column] = &[
    Column("keys", "keys", 0),
    Column("replicas", "replicas taken in", 0),
    Column("taken_mib", "MiB", 0),
    Column("elapsed_s", "s from its start to the last move", 1),
    Column("transfer_s", "s of them moving", 1),
    Column("mb_per_s", "MB/s", 1),
    Column("rate", "puts/s", 0),
    Column("p99_before_ms", "p99 before, ms", 2),
    Column("p99_ms", "during: median", 2),
    Column("p99_worst_ms", "worst", 2),
    Column("failed", "failed", 0),
];

pub(super) fn keys(sizes: &Sizes, report: &mut Report) -> Result<(), Error> {
    let mut loads = Table::new("Keys: 16 shards, 256 bytes, uniform, 64 connections", LOADS);
    let mut held = Table::new("Keys: what nodes hold", HELD);
    let mut recovered = Table::new("Recovery", RECOVERED);
    let mut joined = Table::new("A fourth node joins", JOINED);
    for keys in [sizes.few_keys, sizes.many_keys] {
        let (_dir, quoring) = sizes.start(SHARDS, "")?;
        let loaded_per_s = sizes.load(&quoring, keys, VALUE_BYTES)?;
        let running = quoring.nodes()?;
        let disk_loaded = disk(&quoring, &running[0]);
        nodes::until_at_rest(&running);
        for load in ["get", "put"] {
            let before = Cache::of(&running)?;
            let run = sizes.run(&quoring, load, keys, VALUE_BYTES, 64)?;
            let hit_ratio = Cache::of(&running)?.hit_ratio_since(&before);
            let what = json!({ "keys": keys, "load": load, "hit_ratio": hit_ratio });
            loads.add(merged([what, figures(&run)]));
        }
        held.add(json!({
            "keys": keys,
            "loaded_per_s": loaded_per_s,
            "node_mib": nodes::largest(&running)? / MIB,
            "disk_mib": disk(&quoring, &running[0]) / MIB,
            "disk_loaded_mib": disk_loaded / MIB,
        }));
        if keys == sizes.many_keys {
            recover(&quoring, keys, &mut recovered)?;
            join(sizes, &quoring, keys, &mut joined)?;
        }
    }
    for table in [loads, held, recovered, joined] {
        report.add(sizes, table)?;
    }
    Ok(())
}

fn disk(quoring: &Quoring, node: &Running) -> f64 {
    nodes::files(&quoring.dir().join("data").join(format!("node-{}", node.port)))
}

/// Kills one node right after puts, lets it miss some more, and starts it again; then kills and restarts all
/// nodes.
fn recover(quoring: &Quoring, keys: u64, table: &mut Table) -> Result<(), Error> {
    let running = quoring.nodes()?;
    let (one, survivor) = (&running[..1], running[1].port);
    let of_shards = nodes::key_of_each_shard(survivor, SHARDS as usize)?;
    let put_all = || -> Result<(), Error> {
        for key in &of_shards {
            nodes::ask(survivor, "PUT", &format!("/kv/{key}"), "x")?;
        }
        Ok(())
    };
    let number = keys.to_string();
    let puts = ["put", "--keys", &number, "--warmup", "0s", "--duration", RECOVERY_PUTS];
    crate::bench(quoring, &puts)?;
    nodes::kill(one)?;
    put_all()?;
    let mut add = |killed: &str, what: &str, elapsed: Duration| {
        table
            .add(json!({ "killed": killed, "keys": keys, "what": what, "elapsed_s": elapsed.as_secs_f64() }));
    };
    let mut ready = None;
    let (ready_after, follows_after) = nodes::start_until(quoring, RECOVERY_TIMEOUT, |begun| {
        let port = one[0].port;
        if ready.is_none() {
            ready = is_ready(port).then(|| begun.elapsed());
        }
        let Some(ready_after) = ready else { return Ok(None) };
        let follows = follows_all(&one[0], &of_shards, begun.elapsed() - ready_after);
        Ok(follows.then_some(ready_after))
    })?;
    add("one node", "/readyz is 200", ready_after);
    add("one node", "it follows all its shards, with nothing missing", follows_after);
    heal(quoring)?;

    crate::bench(quoring, &puts)?;
    nodes::kill(&quoring.nodes()?)?;
    let mut left: Vec<_> = of_shards.iter().rev().collect();
    let mut first = None;
    let ((), all_after) = nodes::start_until(quoring, RECOVERY_TIMEOUT, |begun| {
        while let Some(key) = left.last() {
            let target = format!("/kv/{key}");
            let answered = |method, body| {
                nodes::ask(survivor, method, &target, body).is_ok_and(|answer| answer.status == 200)
            };
            if !answered("PUT", "y") || !answered("GET", "") {
                return Ok(None);
            }
            first.get_or_insert(begun.elapsed());
            left.pop();
        }
        Ok(Some(()))
    })?;
    add("all three nodes", "the first shard is written and read", first.unwrap_or_default());
    add("all three nodes", "every shard is written and read", all_after);
    heal(quoring)
}

fn heal(quoring: &Quoring) -> Result<(), Error> {
    quoring.command(&["up", "--detach", "--wait"]).map(drop)
}

fn is_ready(port: u16) -> bool {
    nodes::ask(port, "GET", "/readyz", "").is_ok_and(|answer| answer.status == 200)
}

/// Returns whether a node has all its groups and, by its own stale answers, every write acknowledged up to
/// some moment after it was ready.
fn follows_all(node: &Running, of_shards: &[String], ready_for: Duration) -> bool {
    let is = |name, wanted: f64| nodes::metric(std::slice::from_ref(node), name).is_ok_and(|is| is == wanted);
    if !is("quoring_raft_groups", f64::from(SHARDS + 1)) || !is("quoring_raft_unapplied_entries", 0.0) {
        return false;
    }
    of_shards.iter().all(|key| {
        let answer = nodes::ask(node.port, "GET", &format!("/kv/{key}?consistency=stale"), "");
        let age = answer.ok().and_then(|answer| answer.header("quoring-staleness-ms")?.parse().ok());
        age.is_some_and(|age: u64| Duration::from_millis(age) < ready_for)
    })
}

/// Adds a node under puts at a fixed rate, and waits until it has its share.
fn join(sizes: &Sizes, quoring: &Quoring, keys: u64, table: &mut Table) -> Result<(), Error> {
    nodes::until_at_rest(&quoring.nodes()?);
    let before = puts_at_rate(sizes, quoring, keys)?.wait()?;
    let ports: Vec<_> = quoring.nodes()?.iter().map(|node| node.port).collect();
    let mut load = puts_at_rate(sizes, quoring, keys)?;
    let port = quoring.add_node()?;
    let mut during = Vec::new();
    let mut moved: Option<Instant> = None;
    let mut last_move = Instant::now();
    let (transfer, _) = nodes::start_until(quoring, JOIN_TIMEOUT, |begun| {
        if let Some(run) = load.ended()? {
            during.push(run);
            load = puts_at_rate(sizes, quoring, keys)?;
        }
        let Ok(status) = nodes::cluster(&ports) else { return Ok(None) };
        let is_new = |worker: &&Value| worker["addr"] == format!("127.0.0.1:{port}");
        let newcomer = status["workers"].as_array().and_then(|workers| workers.iter().find(is_new));
        let holds = newcomer.and_then(|worker| worker["holds"].as_u64()).unwrap_or(0);
        let now = Instant::now();
        if status["moves"].as_array().is_some_and(|moves| !moves.is_empty()) {
            moved.get_or_insert(now);
            last_move = now;
        }
        let Some(moved) = moved.filter(|_| holds > 0 && last_move.elapsed() >= SETTLED_FOR) else {
            return Ok(None);
        };
        Ok(Some((moved, last_move, begun, holds)))
    })?;
    let (moved, last_move, begun, holds) = transfer;
    during.push(load.wait()?);
    let newcomer = quoring.nodes()?.into_iter().find(|node| node.port == port);
    let newcomer = newcomer.ok_or("the newcomer is gone")?;
    // Replicas with a short history arrive as log entries, not as files.
    let of_newcomer = |name| nodes::metric(std::slice::from_ref(&newcomer), name);
    let taken = of_newcomer("quoring_store_data_file_bytes")? + of_newcomer("quoring_store_memtable_bytes")?;
    let transfer_s = (last_move - moved).as_secs_f64();
    let join = json!({
        "keys": keys,
        "replicas": holds,
        "taken_mib": taken / MIB,
        "elapsed_s": (last_move - begun).as_secs_f64(),
        "transfer_s": transfer_s,
        "mb_per_s": taken / 1e6 / transfer_s.max(nodes::LOOK_INTERVAL.as_secs_f64()),
        "rate": sizes.rate,
        "p99_before_ms": before["total"]["p99_ms"],
        "runs_during": during.len(),
    });
    table.add(merged([join, latency(&during)?]));
    Ok(())
}
