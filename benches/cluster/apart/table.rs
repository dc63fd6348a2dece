//! The table of `--apart`, with a line for each row and system.

use serde::Serialize;
use serde_json::Value;

use crate::summary::Spread;

/// The member of a run that has its operations per second.
pub(super) const RATE: &str = "completed_per_s";

/// The runs of one system on one row, in the order of the turns.
#[derive(Debug, Serialize)]
pub(super) struct Side {
    pub(super) system: String,
    pub(super) runs: Vec<Value>,
}

/// A measured row. Its sides are etcd, the measured build of Quoring, and any further builds.
#[derive(Debug, Serialize)]
pub(super) struct Measured {
    pub(super) row: &'static str,
    pub(super) sides: Vec<Side>,
}

impl Side {
    fn median(&self, pointer: &str, decimals: usize) -> String {
        let figures = self.runs.iter().filter_map(|run| run.pointer(pointer)?.as_f64());
        Spread::of(figures.collect()).map_or("-".to_owned(), |of| format!("{:.decimals$}", of.median))
    }

    /// Returns the median and the range of the ratios within each turn.
    fn over(&self, other: &Side) -> String {
        let ratio = |(own, other): (&Value, &Value)| Some(own[RATE].as_f64()? / other[RATE].as_f64()?);
        let ratios = Spread::of(self.runs.iter().zip(&other.runs).filter_map(ratio).collect());
        ratios.map_or("-".to_owned(), |of| format!("{:.2} ({:.2} to {:.2})", of.median, of.least, of.most))
    }
}

impl Measured {
    fn has_further_builds(&self) -> bool {
        self.sides.len() > 2
    }

    pub(super) fn lines(&self) -> String {
        let line = |(index, side): (usize, &Side)| {
            let failed: u64 = side.runs.iter().filter_map(|run| run["failed"].as_u64()).sum();
            let mut cells = vec![
                self.row.to_owned(),
                side.system.clone(),
                side.median(&format!("/{RATE}"), 0),
                side.median("/total/p99_ms", 1),
                side.median("/server_cpu_us_per_op", 0),
                failed.to_string(),
                if index > 0 { side.over(&self.sides[0]) } else { "-".to_owned() },
            ];
            if self.has_further_builds() {
                cells.push(if index > 1 { self.sides[1].over(side) } else { "-".to_owned() });
            }
            format!("| {} |\n", cells.join(" | "))
        };
        self.sides.iter().enumerate().map(line).collect()
    }
}

/// Returns the table in Markdown.
pub(super) fn text(all: &[Measured]) -> String {
    let mut headings = vec!["row", "system", "ops/s", "p99, ms", "CPU, µs", "failed", "over etcd (range)"];
    if all.iter().any(Measured::has_further_builds) {
        headings.push("Quoring over it (range)");
    }
    let lines: String = all.iter().map(Measured::lines).collect();
    format!("| {} |\n|{}\n{lines}", headings.join(" | "), "---|".repeat(headings.len()))
}
