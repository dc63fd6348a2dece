//! The result of a drill, as JSON and as text. docs/operations/checking.md describes the fields.

use std::fmt;

use serde::Serialize;

use super::{
    history::{Entry, seconds},
    locks,
    nemesis::Fault,
    recorder::{Counts, Verdict, Violation},
    ruling::Ruling,
    transactions::{Findings, Judgement},
    watches,
};

/// The result of a drill. Moments are microseconds since its first request.
#[derive(Debug, Serialize)]
pub struct Report {
    /// The verdict.
    #[serde(flatten)]
    pub verdict: Verdict,
    /// The random name of the run, with which its rows begin.
    pub run: String,
    /// `host:port` of the nodes that were asked.
    pub servers: Vec<String>,
    /// The numbers of operations.
    pub operations: Counts,
    /// The injected faults.
    pub faults: Vec<Fault>,
    /// Problems that do not change the verdict.
    pub warnings: Vec<String>,
    /// Why a node did not come back from its fault.
    pub error: Option<String>,
    /// All operations on the row with the violation.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub history: Vec<Entry>,
}

impl Report {
    /// Takes the verdict on a further workload, if that is worse.
    fn include(&mut self, ruling: &Ruling, wrong_at: Option<u64>) {
        self.verdict = match (&self.verdict, ruling) {
            (Verdict::Violation(_), _) => return,
            (_, Ruling::Violation) => Verdict::Violation(Violation {
                row: String::new(),
                offending: Vec::new(),
                wrong_at: wrong_at.unwrap_or_default(),
                minimal: false,
            }),
            (Verdict::Linearizable, Ruling::Inconclusive { reason }) => {
                Verdict::Inconclusive { reason: reason.clone() }
            }
            _ => return,
        };
    }

    /// Names the client and the node of an operation.
    pub(super) fn origin(&self, entry: &Entry) -> String {
        let server = &self.servers[entry.origin.server];
        match entry.origin.client {
            0 => format!("last read at {server}"),
            client => format!("client {client} at {server}"),
        }
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.warnings.iter().try_for_each(|warning| writeln!(f, "warning: {warning}"))?;
        let word = match self.verdict {
            Verdict::Linearizable => "linearizable",
            Verdict::Violation(_) => "NOT LINEARIZABLE",
            Verdict::Inconclusive { .. } => "inconclusive",
        };
        write!(f, "{word}: {}; faults: {}", self.operations, self.faults.len())?;
        let Verdict::Violation(violation) = &self.verdict else { return Ok(()) };
        if violation.offending.is_empty() {
            return Ok(());
        }
        let (shown, all) = (violation.offending.len(), self.history.len());
        writeln!(f, "\n\n{shown} of the {all} operations on row {}:", violation.row)?;
        let width =
            violation.offending.iter().map(|entry| self.origin(entry).len()).max().unwrap_or_default();
        for entry in &violation.offending {
            let mark = if violation.blames(entry) { '>' } else { ' ' };
            let (called, returned, origin) =
                (seconds(entry.called), seconds(entry.returned), self.origin(entry));
            writeln!(f, "{mark} {called:>10} s to {returned:>10} s  {origin:width$}  {entry}")?;
        }
        f.write_str(&violation.explanation())
    }
}

/// The result of a drill with transactions, watches and locks.
#[derive(Debug, Serialize)]
#[non_exhaustive]
pub struct FullReport {
    /// The report on single cells, with the verdict on the whole run. A violation that only further clients
    /// show has no row and no offending operations.
    #[serde(flatten)]
    pub report: Report,
    /// The findings about transactions.
    pub transactions: Findings,
    /// The findings about watches.
    pub watches: watches::Findings,
    /// The findings about locks.
    pub locks: locks::Findings,
}

impl FullReport {
    /// Gives the report the worst of the verdicts.
    pub(super) fn new(
        mut report: Report,
        transactions: Findings,
        watches: watches::Findings,
        locks: locks::Findings,
    ) -> Self {
        let anomalies = transactions.anomalies.iter().chain(&transactions.ranges.anomalies);
        let named = anomalies.flat_map(|anomaly| anomaly.transactions.values());
        let audited = transactions.wrong_audit.as_ref().map(|audit| audit.returned);
        let ruling = match &transactions.verdict {
            Judgement::Violation => Ruling::Violation,
            Judgement::Inconclusive { reason } => Ruling::Inconclusive { reason: reason.clone() },
            Judgement::Serializable | Judgement::Unchecked { .. } => Ruling::Correct,
        };
        report.include(&ruling, named.map(|named| named.returned).chain(audited).max());
        report.include(&watches.verdict, watches.anomalies.iter().map(|anomaly| anomaly.at).min());
        report.include(&locks.verdict, locks.anomalies.iter().map(|anomaly| anomaly.at).min());
        let warnings = [&transactions.warning, &watches.warning, &locks.warning];
        report.warnings.extend(warnings.into_iter().flatten().cloned());
        Self { report, transactions, watches, locks }
    }
}

impl fmt::Display for FullReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let gap = if self.report.history.is_empty() { "" } else { "\n" };
        write!(f, "{}\n{gap}{}\n{}\n{}", self.report, self.transactions, self.watches, self.locks)
    }
}
