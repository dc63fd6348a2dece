//! The result of a drill, as JSON and as text. docs/operations/checking.md describes the fields.

use std::fmt;

use serde::Serialize;

use super::{
    history::{Entry, seconds},
    nemesis::Fault,
    recorder::{Counts, Verdict, Violation},
    transactions::{Findings, Judgement},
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

/// The result of a drill with transactions.
#[derive(Debug, Serialize)]
#[non_exhaustive]
pub struct FullReport {
    /// The report on single cells, with the verdict on the whole run. A violation that only transactions show
    /// has no row and no offending operations.
    #[serde(flatten)]
    pub report: Report,
    /// The findings about transactions.
    pub transactions: Findings,
}

impl FullReport {
    /// Gives the report the worse of the two verdicts.
    pub(super) fn new(mut report: Report, transactions: Findings) -> Self {
        match (&report.verdict, &transactions.verdict) {
            (Verdict::Violation(_), _) => {}
            (_, Judgement::Violation) => {
                let named = transactions.anomalies.iter().flat_map(|anomaly| anomaly.transactions.values());
                let audited = transactions.wrong_audit.as_ref().map(|audit| audit.returned);
                let wrong_at = named.map(|named| named.returned).chain(audited).max().unwrap_or_default();
                let violation =
                    Violation { row: String::new(), offending: Vec::new(), wrong_at, minimal: false };
                report.verdict = Verdict::Violation(violation);
            }
            (Verdict::Linearizable, Judgement::Inconclusive { reason }) => {
                report.verdict = Verdict::Inconclusive { reason: reason.clone() };
            }
            _ => {}
        }
        report.warnings.extend(transactions.warning.clone());
        Self { report, transactions }
    }
}

impl fmt::Display for FullReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let gap = if self.report.history.is_empty() { "" } else { "\n" };
        write!(f, "{}\n{gap}{}", self.report, self.transactions)
    }
}
