//! The verdict on the transactions of a run, as JSON and as text.

use std::fmt;

use serde::Serialize;

use super::{bank::Audit, ranges::RangeFindings};
use crate::tools::check::{appends::Anomaly, recorder::Counts};

/// The judgement of transactions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase", tag = "verdict")]
#[non_exhaustive]
pub enum Judgement {
    /// One order that respects real time explains all answers.
    Serializable,
    /// There is an anomaly, a wrong audit or a wrong answer.
    Violation,
    /// No violation was found, but that proves too little.
    Inconclusive {
        /// The cause, as a sentence.
        reason: String,
    },
    /// The cluster, or a proxy before it, offers no transactions.
    Unchecked {
        /// Its answer.
        reason: String,
    },
}

/// What the transaction clients have found.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Findings {
    /// The judgement.
    #[serde(flatten)]
    pub verdict: Judgement,
    /// The numbers of requests; a keyed one counts once with its repeats.
    pub operations: Counts,
    /// The number of acknowledged transfers.
    pub transfers: u64,
    /// The number of answered reads of all accounts.
    pub audits: u64,
    /// What is wrong with the history of the lists.
    pub anomalies: Vec<Anomaly>,
    /// The first read of all accounts that was wrong.
    pub wrong_audit: Option<Audit>,
    /// The first torn row of a batch, or wrong cause of a 412, as a sentence.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub wrong_answer: Option<String>,
    /// The findings about ranges, which the judgement includes.
    pub(crate) ranges: RangeFindings,
    /// The first error that neither a fault nor a node explains, such as a proxy's.
    #[serde(skip)]
    pub warning: Option<String>,
}

impl fmt::Display for Findings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let word = match &self.verdict {
            Judgement::Serializable => "strictly serializable",
            Judgement::Violation => "NOT STRICTLY SERIALIZABLE",
            Judgement::Inconclusive { .. } => "inconclusive",
            Judgement::Unchecked { reason } => return write!(f, "transactions were not checked: {reason}"),
        };
        let Self { operations, transfers, audits, .. } = self;
        write!(f, "transactions are {word}: {operations}; {transfers} transfers, {audits} audits")?;
        self.anomalies.iter().try_for_each(|anomaly| write!(f, "\n\n{anomaly}"))?;
        self.wrong_answer.iter().try_for_each(|why| write!(f, "\n\n{why}"))?;
        self.wrong_audit.iter().try_for_each(|audit| write!(f, "\n\n{audit}"))?;
        write!(f, "\n{}", self.ranges)
    }
}
