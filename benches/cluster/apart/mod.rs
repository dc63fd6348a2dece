//! Quoring beside etcd when members are apart or syncs are slow: `cargo bench --bench cluster -- --apart`.
//!
//! All systems stay up for the rows of one network, and take short turns on each row, in rotating order,
//! because the speed of a shared machine drifts. The processor time is that of the members, without that of
//! the proxies and of strace.

mod network;
mod proxy;
mod rows;
mod table;

use std::{fs, iter, panic::resume_unwind, path::Path, process::Command, thread};

use serde_json::{Value, json};
use tempfile::TempDir;

use self::{
    network::Cluster,
    rows::{Clients, LEGEND, ROWS, Row},
    table::{Measured, RATE, Side},
};
use crate::{
    Error, Options, bench, bench_at, duration,
    quiet::until_quiet,
    summary::machine,
    systems::{FOLDERS, System as _, binary, version},
};

/// Prints the table of the selected rows.
pub(crate) fn measure(options: &Options, etcd: &Path, versions: &Value) -> Result<(), Error> {
    options.check_only(&ROWS.map(|row| row.name))?;
    let rows: Vec<_> = ROWS.into_iter().filter(|row| options.selects(row.name)).collect();
    if rows.iter().any(|row| !row.network.sync.is_zero()) {
        // Its absence should not show only after minutes.
        version(Command::new("strace").arg("-V"))
            .map_err(|error| format!("slow syncs need strace: {error}"))?;
    }
    let (keys, path) = (options.few_keys, options.json.clone().unwrap_or_else(|| "apart-bench.json".into()));
    let mut all = Vec::new();
    let shape = |row: &Row| (row.network, row.in_folders, row.shards);
    for rows in rows.chunk_by(|one, next| shape(one) == shape(next)) {
        let (network, settings) = (rows[0].network, if rows[0].in_folders { FOLDERS } else { "" });
        eprintln!("round trips of {:?}, syncs {:?} longer: starting", network.round_trip, network.sync);
        let mut clusters = vec![("etcd", network.etcd(etcd, &options.dir)?)];
        let others = options.against.iter().map(|other| (other.as_str(), other.into()));
        for (name, program) in iter::once(("Quoring", binary())).chain(others) {
            clusters.push((name, network.quoring(&program, &options.dir, rows[0].shards, settings)?));
        }
        let count = format!("--keys={keys}");
        let load: Vec<_> =
            ["--load", "--connections=16", &count].into_iter().chain(rows[0].layout()).collect();
        for (_, cluster) in &clusters {
            bench(&cluster.members, &load)?;
        }
        for row in rows {
            let measured = take_turns(options, row, &clusters)?;
            eprint!("{}", measured.lines());
            all.push(measured);
            // Written after every row, so that an interrupted run leaves results, too.
            let results = json!({ "machine": machine(), "versions": versions, "keys": keys, "rows": all });
            fs::write(&path, serde_json::to_vec_pretty(&results)?)?;
        }
    }
    println!("{}\n{LEGEND}", table::text(&all));
    println!("Medians of {} turns of {}, with {keys} keys; {versions}", options.rounds, options.duration);
    println!("All runs are in {}.", path.display());
    Ok(())
}

fn take_turns(options: &Options, row: &Row, clusters: &[(&str, Cluster)]) -> Result<Measured, Error> {
    let count = clusters.len();
    let mut sides: Vec<_> =
        clusters.iter().map(|(name, _)| Side { system: (*name).to_owned(), runs: Vec::new() }).collect();
    for round in 0..options.rounds as usize {
        for index in (0..count).cycle().skip(round).take(count) {
            let (name, cluster) = &clusters[index];
            let run = turn(options, row, cluster, round);
            sides[index].runs.push(run.map_err(|error| format!("{}, {name}: {error}", row.name))?);
        }
    }
    Ok(Measured { row: row.name, sides })
}

/// Runs the load of a row once.
fn turn(options: &Options, row: &Row, cluster: &Cluster, seed: usize) -> Result<Value, Error> {
    if !options.smoke {
        until_quiet()?;
    }
    let members = &cluster.members;
    let mut words = vec![
        row.workload.to_owned(),
        format!("--keys={}", options.few_keys),
        format!("--connections={}", row.connections),
        format!("--duration={}", options.duration),
        format!("--warmup={}", options.warmup),
        format!("--seed={seed}"),
    ];
    let is_etcd = members.name() == "etcd";
    if !is_etcd {
        // An earlier turn may have caused an election.
        cluster.until_each_leads()?;
        words.extend((row.clients != Clients::Spread).then(|| "--client=leaders".to_owned()));
    }
    let servers = if is_etcd && row.clients == Clients::BothAtLeaders {
        members.words_for(&[members.leader()?.port])
    } else {
        members.words()
    };
    let words: Vec<_> =
        words.iter().map(String::as_str).chain(row.layout()).chain(row.flags.iter().copied()).collect();
    let mut run = thread::scope(|scope| {
        let puts = row.is_beside_puts.then(|| scope.spawn(|| put_beside(options, &servers, &words)));
        let run = bench_at(None, &servers, members.dir(), &words)?["run"].take();
        puts.map_or(Ok(()), |puts| puts.join().unwrap_or_else(|panic| resume_unwind(panic)))?;
        Ok::<_, Error>(run)
    })?;
    // A client begins an operation whenever it completes one. A run's own rate also counts the time in which
    // the last ones finish, which would make the system with the longer latency seem slower than it is.
    let ops = run["total"]["ops"].as_f64().unwrap_or_default();
    run[RATE] = (ops / duration(&options.duration)?.as_secs_f64()).into();
    Ok(run)
}

/// Makes puts with the flags of another load. They get another seed, or both would draw the same keys in
/// step.
fn put_beside(options: &Options, servers: &[String], words: &[&str]) -> Result<(), String> {
    let flags = words.iter().copied().filter(|word| word.starts_with("--") && !word.starts_with("--seed="));
    let words: Vec<_> = ["put", "--seed=1000000"].into_iter().chain(flags).collect();
    let dir = TempDir::new_in(&options.dir).map_err(|error| error.to_string())?;
    bench_at(None, servers, dir.path(), &words).map(drop).map_err(|error| error.to_string())
}
