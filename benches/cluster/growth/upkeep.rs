//! What puts lose to an incremental backup, and to one full disk. Each is a ratio of alternating turns.

use std::{fs, path::Path, process::Command, thread};

use serde_json::{Value, json};

use super::{CPU, Column, FAILED, OPS, P99, RATIO, Report, Sizes, Table, figures, merged, nodes};
use crate::{
    Error, SHARDS, bench_at,
    members::{Kind, Members},
    quiet::until_quiet,
    summary::Spread,
    systems::{System, binary, free_ports, pause},
};

/// The size of the disk that is filled, MiB.
const SMALL_DISK_MIB: usize = 256;

/// The reserve of all nodes, MiB. The small disk is filled until half of that is free.
const RESERVE_MIB: usize = 128;

/// How often a cluster is asked whether it has reached a state.
const STATE_POLLS: usize = 600;

const TURNS: &[Column] = &[Column("turn", "turn", 0), Column("side", "side", 0), OPS, P99, CPU, FAILED];

pub(super) fn incremental(sizes: &Sizes, report: &mut Report) -> Result<(), Error> {
    let (dir, quoring) = sizes.start(SHARDS, "")?;
    sizes.load_quickly(&quoring, sizes.many_keys)?;
    let (port, servers) = (quoring.servers()[0], quoring.words());
    let place = |name: &str| format!("file://{}/{name}", dir.path().display());
    back_up(port, &json!({ "to": place("base") }), || false)?;
    let mut count = 0;
    let title = format!("Puts while an incremental backup of {} keys runs", sizes.many_keys);
    compare(sizes, report, &title, ["no backup", "backup"], |side, turn| {
        thread::scope(|scope| {
            let load =
                scope.spawn(|| puts(sizes, &servers, dir.path(), turn).map_err(|error| error.to_string()));
            // Backups follow each other without a gap, so a quick one cannot flatter the rate.
            while side == 1 && !load.is_finished() {
                count += 1;
                let request = json!({ "to": place(&count.to_string()), "incremental_of": place("base") });
                let job = back_up(port, &request, || load.is_finished())?;
                if job["state"] == "done" && job["base"].is_null() {
                    return Err(format!("the backup is not incremental: {job}").into());
                }
            }
            Ok(load.join().map_err(|_| "the load has panicked")??)
        })
    })
}

/// Runs a backup to its end, or cancels it once it `is_over`. Returns its job.
fn back_up(port: u16, request: &Value, is_over: impl Fn() -> bool) -> Result<Value, Error> {
    let accepted = nodes::ask(port, "POST", "/backups", &request.to_string())?;
    let path = accepted.header("location").ok_or(accepted.body.as_str())?;
    loop {
        let job: Value = serde_json::from_str(&nodes::ask(port, "GET", path, "")?.body)?;
        match job["state"].as_str() {
            Some("running") if is_over() => {
                nodes::ask(port, "DELETE", path, "")?;
                return Ok(job);
            }
            Some("running") => pause(),
            Some("done") => return Ok(job),
            _ => return Err(format!("the backup has failed: {job}").into()),
        }
    }
}

pub(super) fn full_disk(sizes: &Sizes, report: &mut Report) -> Result<(), Error> {
    let dir = tempfile::TempDir::new_in(&sizes.dir)?;
    let root = std::path::absolute(dir.path())?;
    let clusters = [start(&root.join("healthy"), false)?, start(&root.join("full"), true)?];
    // The small disk is mounted only for its node.
    let node = clusters[1].nodes().remove(0);
    let filler = format!("/proc/{}/root{}/0/filler", node.pid, clusters[1].dir().display());
    fs::write(filler, vec![1; (SMALL_DISK_MIB - RESERVE_MIB / 2) << 20])?;
    let is_full =
        || Ok(nodes::ask(node.port, "GET", "/cluster/diagnosis", "")?.body.contains("\"disk-full\""));
    until("the disk is full", is_full)?;
    compare(sizes, report, "Puts beside one full disk", ["healthy", "one full disk"], |side, turn| {
        let run = puts(sizes, &clusters[side].words(), &root, turn)?;
        if is_full()? { Ok(run) } else { Err("the disk is no longer full".into()) }
    })
}

/// Starts three nodes, of which the first may have a small disk.
fn start(dir: &Path, has_small_disk: bool) -> Result<Members, Error> {
    fs::create_dir_all(dir.join("0"))?;
    let settings = format!("shards = {SHARDS}\nauto_shards = false\ndisk_reserve = \"{RESERVE_MIB}MiB\"");
    fs::write(dir.join("cluster.toml"), format!("[cluster]\nsplit_size = \"0B\"\n{settings}\n"))?;
    let (ports, program) = (free_ports::<3>()?, std::path::absolute(binary())?);
    let peers = ports.map(|port| format!("127.0.0.1:{port}")).join(",");
    let threads = format!("--threads={}", (thread::available_parallelism()?.get() / ports.len()).max(1));
    let commands = ports.iter().enumerate().map(|(index, port)| {
        let mut command = Command::new(&program);
        if has_small_disk && index == 0 {
            let mount = format!("mount -t tmpfs -o size={SMALL_DISK_MIB}m tmpfs 0 && exec \"$0\" \"$@\"");
            command = Command::new("unshare");
            command.args(["--map-root-user", "--mount", "sh", "-c", &mount]).arg(&program);
        }
        command.args(["serve", &port.to_string(), &format!("{index}/node"), "--peers", &peers, &threads]);
        command.current_dir(dir);
        command
    });
    let kind = Kind {
        name: "quoring",
        target: "quoring",
        is_healthy: |port| nodes::ask(port, "GET", "/readyz", "").is_ok_and(|answer| answer.status == 200),
        leads: |_, _| Ok(true),
    };
    let members = Members::start(kind, dir, &ports, commands.collect())?;
    until("every shard has three voters", || {
        let cluster = nodes::cluster(&ports)?;
        let shards = cluster["shards"].as_array().into_iter().flatten();
        Ok(shards.filter(|shard| shard["voters"].get(2).is_some()).count() == SHARDS as usize)
    })?;
    Ok(members)
}

fn until(what: &str, holds: impl Fn() -> Result<bool, Error>) -> Result<(), Error> {
    for _ in 0..STATE_POLLS {
        if holds()? {
            return Ok(());
        }
        pause();
    }
    Err(format!("waited in vain until {what}").into())
}

/// Runs one turn of puts. Each turn draws other keys, as the same values again would need no space.
fn puts(sizes: &Sizes, servers: &[String], dir: &Path, seed: u32) -> Result<Value, Error> {
    let (keys, seed) = (format!("--keys={}", sizes.many_keys), format!("--seed={seed}"));
    let words = ["put", &keys, &seed, "--duration", &sizes.duration, "--warmup", &sizes.warmup];
    Ok(bench_at(None, servers, dir, &words)?["run"].take())
}

/// Lets two sides take turns, and reports the second side's rate over that of the first. `run` gets the index
/// of a side, and a seed.
fn compare(
    sizes: &Sizes,
    report: &mut Report,
    title: &str,
    sides: [&str; 2],
    mut run: impl FnMut(usize, u32) -> Result<Value, Error>,
) -> Result<(), Error> {
    let (mut turns, mut ratios) = (Table::new(title, TURNS), Vec::new());
    for turn in 1..=sizes.rounds {
        let mut rates = [0.0; 2];
        for side in if turn % 2 == 1 { [0, 1] } else { [1, 0] } {
            until_quiet()?;
            let result = run(side, 2 * turn + side as u32)?;
            rates[side] = result["total"]["ops_per_s"].as_f64().unwrap_or_default();
            turns.add(merged([json!({ "turn": turn, "side": sides[side] }), figures(&result)]));
        }
        ratios.push(rates[1] / rates[0]);
    }
    report.add(sizes, turns)?;
    let mut ratio = Table::new(format!("Rate of puts: {} over {}", sides[1], sides[0]), RATIO);
    ratio.add(serde_json::to_value(Spread::of(ratios))?);
    report.add(sizes, ratio)
}
