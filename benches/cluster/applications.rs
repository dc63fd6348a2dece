//! Lists, transactions, functions, a counter, and puts and gets among many keys, beside etcd:
//! `cargo bench --bench cluster -- --applications`.
//!
//! The systems of a table are up together and take short turns, in rotating order, because the speed of a
//! shared machine drifts. The load always comes from `quoring bench`, so this program need not be optimised.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    fs,
    path::Path,
    time::{Duration, Instant},
};

use quoring_api::units::parse_duration_ms;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::{
    Error, Options, bench,
    quiet::until_quiet,
    start,
    summary::{Spread, machine},
    systems::System,
};

/// Number of keys that a list of `quoring bench` selects.
const LISTED_KEYS: u64 = 10;

/// Connections of a smoke run. The last operations of many contending clients take seconds to finish.
const SMOKE_CONNECTIONS: u32 = 4;

/// Warming makes one get for this many keys. A block of 4 KiB holds about 13, so about 1 % stay unread.
const KEYS_PER_WARMING_GET: u64 = 3;

/// A restart takes etcd long, so a table of restarts has one turn for this many rounds.
const ROUNDS_PER_RESTART: u32 = 3;

/// A column: its heading, its place in a run's result, the decimals shown, and which of the turns is shown.
type Figure = (&'static str, &'static str, usize, fn(&Spread) -> f64);

/// The columns. A median would hide a client that starves in only one turn.
const FIGURES: [Figure; 7] = [
    ("ops/s", RATE, 0, |turns| turns.median),
    ("p50, ms", LATENCY, 3, |turns| turns.median),
    ("p99, ms", "/total/p99_ms", 1, |turns| turns.median),
    ("CPU, µs", "/server_cpu_us_per_op", 0, |turns| turns.median),
    ("fewest of a client", "/fewest_session_ops", 0, |turns| turns.least),
    ("most of a client", "/most_session_ops", 0, |turns| turns.most),
    ("longest wait, ms", "/longest_wait_ms", 0, |turns| turns.most),
];
const RATE: &str = "/completed_per_s";
const LATENCY: &str = "/total/p50_ms";

/// A system, and the keys that it is loaded with.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Setup {
    /// Its name in `--systems`.
    name: &'static str,
    keys: u64,
    /// The flag that names the keys. The flat names need none, which older builds would refuse.
    layout: Option<&'static str>,
}

/// The systems that are up, each with its directory.
type Systems = BTreeMap<Setup, (Box<dyn System>, TempDir)>;

/// The state of the caches in a table's turns.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Caches {
    /// As loading and the earlier tables have left them.
    AsFound,
    /// Gets have read nearly every block before the first turn.
    Warm,
    /// Each turn begins as soon as all nodes have restarted. The kernel's page cache is left alone.
    Restarted,
}

/// One line of a table.
struct Side {
    name: &'static str,
    system: Setup,
    workload: &'static str,
    /// The load chooses among this many keys.
    keys: u64,
    /// The flag that names another client than the load's own.
    client: Option<&'static str>,
}

/// Sides that take turns, and are compared with the first.
struct Comparison {
    title: &'static str,
    connections: u32,
    duration: Duration,
    /// The figure whose ratios are shown.
    compared: &'static str,
    caches: Caches,
    sides: Vec<Side>,
}

/// Prints a table for each comparison.
pub(crate) fn measure(options: &Options, etcd: &Path, versions: &Value) -> Result<(), Error> {
    let keys = options.keys;
    if !keys.is_multiple_of(LISTED_KEYS) {
        return Err(format!("--keys must be a multiple of {LISTED_KEYS}, so that all lists are alike").into());
    }
    let duration = Duration::from_millis(parse_duration_ms(&options.duration)?);
    let mut comparisons = Vec::from(comparisons(keys, duration));
    options.check_only(&comparisons.iter().map(|comparison| comparison.title).collect::<Vec<_>>())?;
    comparisons.retain(|comparison| options.selects(comparison.title));
    if options.smoke {
        for comparison in &mut comparisons {
            comparison.connections = comparison.connections.min(SMOKE_CONNECTIONS);
        }
    }
    let (mut systems, mut all) = (Systems::new(), BTreeMap::new());
    for (index, comparison) in comparisons.iter().enumerate() {
        // A system runs from its first table to its last one.
        let later = &comparisons[index..];
        systems
            .retain(|setup, _| later.iter().flat_map(|later| &later.sides).any(|side| side.system == *setup));
        for side in &comparison.sides {
            if let Entry::Vacant(place) = systems.entry(side.system) {
                place.insert(side.system.start(options, etcd)?);
            }
        }
        if comparison.caches == Caches::Warm && (index == 0 || comparisons[index - 1].caches != Caches::Warm)
        {
            comparison.warm(options, &systems)?;
        }
        let runs = comparison.run(options, &mut systems)?;
        println!("{}", comparison.text(&runs));
        let names = comparison.sides.iter().map(|side| side.name);
        all.insert(comparison.title, names.zip(runs).collect::<BTreeMap<_, _>>());
        // Written after every table, so that an interrupted run leaves results, too.
        let results = json!({ "machine": machine(), "versions": versions, "keys": keys, "runs": all });
        fs::write(options.results(), serde_json::to_vec_pretty(&results)?)?;
    }
    println!("Medians of {} turns, or their extremes, with {keys} keys; {versions}", options.rounds);
    if comparisons.iter().any(|comparison| comparison.caches == Caches::Restarted) {
        println!("Turns after a restart: {}", options.rounds.div_ceil(ROUNDS_PER_RESTART));
    }
    println!("All runs are in {}.\n", options.results().display());
    Ok(())
}

impl Setup {
    /// Starts the system, and loads its keys.
    fn start(self, options: &Options, etcd: &Path) -> Result<(Box<dyn System>, TempDir), Error> {
        eprintln!("{}: loading {} keys", self.name, self.keys);
        let dir = TempDir::new_in(&options.dir)?;
        let system = start(options, self.name, Some(etcd), dir.path())?;
        let keys = format!("--keys={}", self.keys);
        let words: Vec<_> = ["--load", "--connections=16", &keys].into_iter().chain(self.layout).collect();
        if self.keys > 0 {
            bench(&*system, &words)?;
        }
        Ok((system, dir))
    }
}

/// Returns the comparisons. Reads come first: after writes, a system that wrote more has more to read.
fn comparisons(keys: u64, duration: Duration) -> [Comparison; 15] {
    let full = Setup { name: "serve", keys, layout: None };
    let (alone, empty) = (Setup { keys: LISTED_KEYS, ..full }, Setup { keys: 0, ..full });
    let folders = Setup { name: "folders", keys, layout: Some("--layout=folders") };
    let side = |name, system, workload| Side { name, system, workload, keys, client: None };
    let latency = |title, workload| Comparison {
        title,
        connections: 1,
        duration: duration / 2,
        compared: LATENCY,
        caches: Caches::AsFound,
        sides: vec![
            Side { keys: LISTED_KEYS, ..side("alone", alone, workload) },
            Side { keys: LISTED_KEYS, ..side("the same among all", full, workload) },
            side("random ones among all", full, workload),
        ],
    };
    let rate = |title, system: Setup, workload, duration| Comparison {
        title,
        connections: 64,
        duration,
        compared: RATE,
        caches: Caches::AsFound,
        sides: vec![
            side("etcd", Setup { name: "etcd", ..system }, workload),
            side(if system == folders { "Quoring, under folders" } else { "Quoring" }, system, workload),
        ],
    };
    let plain =
        |title, workload, caches, duration| Comparison { caches, ..rate(title, full, workload, duration) };
    let functions = |title, system, workload| {
        let mut comparison = rate(title, system, workload, duration * 2);
        let rust = side("Quoring, Rust client to leaders", system, workload);
        comparison.sides.push(Side { client: Some("--client=leaders"), ..rust });
        comparison
    };
    let mut lists = rate("10 keys by a random prefix", full, "list", duration);
    lists.sides.push(side("Quoring, in ring order", full, "ring-list"));
    [
        latency("latency of 10 keys by prefix, by name", "list"),
        latency("latency of 10 keys by prefix, in ring order", "ring-list"),
        lists,
        plain("warm gets", "get", Caches::Warm, duration * 2),
        // A longer turn includes the flushes that its writes cause.
        plain("warm puts", "put", Caches::Warm, duration * 4),
        rate("transactions of two random keys", full, "txn", duration * 4),
        plain("gets after a restart", "get", Caches::Restarted, duration * 4),
        plain("puts after a restart", "put", Caches::Restarted, duration * 4),
        // Under contention, a client needs longer to complete several operations.
        rate("transfers among 10 accounts", empty, "transfer", duration * 2),
        rate("one hot counter", empty, "counter", duration * 2),
        functions("functions that transfer among 1,000 accounts", empty, "transfer-function"),
        rate("10 keys of a random folder", folders, "list", duration),
        rate("a folder's range and a write, in one request", folders, "range-txn", duration * 2),
        functions("a folder's range and a write, as a function", folders, "range-function"),
        rate("transactions within a random folder", folders, "txn", duration * 4),
    ]
}

impl Comparison {
    /// Fills the caches. etcd comes last, because its cache is the kernel's, which may reclaim idle pages.
    fn warm(&self, options: &Options, systems: &Systems) -> Result<(), Error> {
        // A compaction would replace the blocks that were read.
        if !options.smoke {
            until_quiet()?;
        }
        for side in self.sides.iter().rev() {
            eprintln!("{}: warming the caches", side.name);
            let gets = side.keys.div_ceil(KEYS_PER_WARMING_GET);
            // No turn has this seed.
            let own =
                [format!("--keys={}", side.keys), format!("--ops={gets}"), format!("--seed={}", u32::MAX)];
            let words = ["get", &own[0], &own[1], &own[2], "--duration=1h", "--warmup=0s"];
            bench(&*systems[&side.system].0, &words)?;
        }
        Ok(())
    }

    /// Returns the runs of each side.
    fn run(&self, options: &Options, systems: &mut Systems) -> Result<Vec<Vec<Value>>, Error> {
        let (count, restarts) = (self.sides.len(), self.caches == Caches::Restarted);
        let (rounds, warmup) = if restarts {
            (options.rounds.div_ceil(ROUNDS_PER_RESTART), "0s")
        } else {
            (options.rounds, options.warmup.as_str())
        };
        let mut runs = vec![Vec::new(); count];
        for round in 0..rounds as usize {
            for index in (0..count).cycle().skip(round).take(count) {
                let side = &self.sides[index];
                let (system, _) = systems.get_mut(&side.system).ok_or("a system of the table is not up")?;
                if !options.smoke {
                    until_quiet()?;
                }
                if restarts {
                    system.stop()?;
                    let begun = Instant::now();
                    system.heal()?;
                    eprintln!("{}: healthy {:.1?} after its start", side.name, begun.elapsed());
                }
                // Another seed in each turn, or later turns would find their keys in the caches.
                let run = self.turn(side, &**system, warmup, round * count + index);
                runs[index].push(run.map_err(|error| format!("{}, {}: {error}", self.title, side.name))?);
            }
        }
        Ok(runs)
    }

    /// Runs one load. `quoring bench` fails if the balances or the counter are wrong afterwards.
    fn turn(&self, side: &Side, system: &dyn System, warmup: &str, seed: usize) -> Result<Value, Error> {
        let words = [
            side.workload.to_owned(),
            format!("--keys={}", side.keys),
            format!("--connections={}", self.connections),
            format!("--duration={}ms", self.duration.as_millis()),
            format!("--warmup={warmup}"),
            format!("--seed={seed}"),
        ];
        let words: Vec<_> =
            words.iter().map(String::as_str).chain(side.system.layout).chain(side.client).collect();
        let mut run = bench(system, &words)?["run"].take();
        let (ops, cells) = (run["total"]["ops"].as_u64().unwrap_or_default(), &run["cells"]);
        if run["total"]["absent"] != 0 {
            return Err("gets have not found keys that were loaded".into());
        }
        let lists = side.workload.ends_with("list") || side.workload.starts_with("range");
        if lists && *cells != ops * LISTED_KEYS {
            return Err(format!("{ops} lists found {cells} keys, instead of {LISTED_KEYS} each").into());
        }
        // A client begins an operation whenever it completes one. The time in which the last ones finish
        // is left out: it is long for etcd's loops, and would count against them.
        run[&RATE[1..]] = (ops as f64 / self.duration.as_secs_f64()).into();
        Ok(run)
    }

    fn text(&self, runs: &[Vec<Value>]) -> String {
        let figures = |runs: &[Value], pointer: &str| -> Vec<f64> {
            runs.iter().filter_map(|run| run.pointer(pointer)?.as_f64()).collect()
        };
        let headings = FIGURES.map(|(heading, ..)| heading).join(" | ");
        let (title, connections) = (self.title, self.connections);
        let mut text = format!("| {title}, {connections} | ratio (range) | {headings} | failed |\n|");
        text += &"---|".repeat(FIGURES.len() + 3);
        let firsts = figures(&runs[0], self.compared);
        for (side, runs) in self.sides.iter().zip(runs) {
            let ratios =
                figures(runs, self.compared).into_iter().zip(&firsts).map(|(own, first)| own / first);
            let ratio = Spread::of(ratios.collect())
                .map_or("-".to_owned(), |of| format!("{:.2} ({:.2} to {:.2})", of.median, of.least, of.most));
            let cells = FIGURES.map(|(_, pointer, decimals, pick)| {
                let spread = Spread::of(figures(runs, pointer));
                spread.map_or("-".to_owned(), |spread| format!("{:.decimals$}", pick(&spread)))
            });
            let failed: u64 = runs.iter().filter_map(|run| run["failed"].as_u64()).sum();
            text += &format!("\n| {} | {ratio} | {} | {failed} |", side.name, cells.join(" | "));
        }
        text + "\n"
    }
}
