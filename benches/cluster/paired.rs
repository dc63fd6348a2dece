//! Measures small differences between systems. The speed of a shared machine drifts by more than those
//! within a minute. So all systems stay up, take turns on each load, and are compared within a turn.

use std::{collections::BTreeMap, fmt::Write as _};

use serde::Serialize;
use serde_json::Value;

use crate::{loads::LOADS, summary::Spread};

/// The compared figures: a heading, the place in a run's result, and the decimals shown.
const FIGURES: [(&str, &str, usize); 3] = [
    ("ops/s", "/total/ops_per_s", 0),
    ("CPU, µs", "/server_cpu_us_per_op", 1),
    ("p99, ms", "/total/p99_ms", 1),
];

/// The turns of each load. A turn has one run of each system, in the order of their names.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Turns(BTreeMap<&'static str, Vec<Vec<Value>>>);

impl Turns {
    pub(crate) fn add(&mut self, load: &'static str, turn: Vec<Value>) {
        self.0.entry(load).or_default().push(turn);
    }

    /// Returns a table in Markdown for each system but the first, to which it is compared.
    pub(crate) fn text(&self, names: &[String]) -> String {
        let mut text =
            "Medians of both systems; median of the turns' ratios (from six turns on, its 95 % interval)\n"
                .to_owned();
        let headings = FIGURES.map(|(heading, ..)| heading).join(" | ");
        // Writing to a String does not fail.
        for (system, name) in names.iter().enumerate().skip(1) {
            let _ =
                writeln!(text, "\n| {} → {name} | {headings} | failed |\n|---|---|---|---|---|", names[0]);
            for (load, turns) in LOADS.iter().filter_map(|load| self.0.get_key_value(load.name)) {
                let cells = FIGURES.map(|(_, pointer, decimals)| {
                    let figure = |run: &Value| run.pointer(pointer)?.as_f64();
                    let pairs = turns.iter().filter_map(|turn| figure(&turn[0]).zip(figure(&turn[system])));
                    compare(&pairs.collect::<Vec<_>>(), decimals).unwrap_or_else(|| "-".to_owned())
                });
                let runs = turns.iter().flat_map(|turn| [&turn[0], &turn[system]]);
                let failed: u64 = runs.filter_map(|run| run["failed"].as_u64()).sum();
                let _ = writeln!(text, "| {load} | {} | {failed} |", cells.join(" | "));
            }
        }
        text
    }
}

fn compare(pairs: &[(f64, f64)], decimals: usize) -> Option<String> {
    let (firsts, others) = pairs.iter().copied().unzip();
    let (first, other) = (Spread::of(firsts)?.median, Spread::of(others)?.median);
    let mut percents: Vec<_> = pairs.iter().map(|(first, other)| (other / first - 1.0) * 100.0).collect();
    percents.sort_by(f64::total_cmp);
    // The rank of the true median is binomial: two standard deviations are the root of the count.
    let count = percents.len() as f64;
    let outside = (count / 2.0 - count.sqrt()) as usize;
    let Spread { median, least, most } = Spread::of(percents[outside..percents.len() - outside].to_vec())?;
    Some(format!("{first:.decimals$} → {other:.decimals$}: {median:+.0} % ({least:+.0} to {most:+.0})"))
}
