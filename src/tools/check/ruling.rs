//! The verdict on a further workload of a run, which the cluster may not offer.

use std::fmt;

use quoring_client as client;
use serde::Serialize;

use super::requests::{Sender, explain, is_unoffered, status};

/// The judgement of watches, or of locks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase", tag = "verdict")]
#[non_exhaustive]
pub enum Ruling {
    /// No rule was broken.
    Correct,
    /// There is an anomaly.
    Violation,
    /// No violation was found, but that proves too little.
    Inconclusive {
        /// The cause, as a sentence.
        reason: String,
    },
    /// The cluster, or a proxy before it, does not offer them to this caller.
    Unchecked {
        /// Its answer.
        reason: String,
    },
}

/// Whether a workload can run, or else why not.
pub(super) type Offer = Result<(), String>;

/// Returns why a workload is left out, if an error of its first requests says so. A token that suffices for
/// the rest of the check may lack its rights.
pub(super) fn withheld(error: &client::Error) -> Option<String> {
    (is_unoffered(error) || status(error) == 403).then(|| explain(error))
}

impl Ruling {
    /// Judges a workload. `offer` is `None` if no node has told it.
    pub(super) fn new(
        is_broken: bool,
        offer: Option<&Offer>,
        sender: &Sender,
        doubt: Option<String>,
    ) -> Self {
        let reason = match (offer, sender.refusal.get()) {
            _ if is_broken => return Self::Violation,
            (Some(Err(reason)), _) => return Self::Unchecked { reason: reason.clone() },
            (_, Some(refusal)) => Some(format!("a node refused a request: {refusal}")),
            (_, None) => doubt,
        };
        reason.map_or(Self::Correct, |reason| Self::Inconclusive { reason })
    }

    /// Returns the first error that neither a fault nor a node explains, such as a proxy's.
    pub(super) fn warning(&self, subject: &str, sender: &Sender) -> Option<String> {
        let error = sender.oddity.get().filter(|_| !matches!(self, Self::Unchecked { .. }))?;
        Some(format!("a request of the {subject} failed unexpectedly: {error}"))
    }

    /// Writes the part of a report about a subject in the plural.
    pub(super) fn describe(
        &self,
        f: &mut fmt::Formatter<'_>,
        subject: &str,
        numbers: &str,
        anomalies: &[impl fmt::Display],
    ) -> fmt::Result {
        let word = match self {
            Self::Correct => "correct",
            Self::Violation => "NOT CORRECT",
            Self::Inconclusive { .. } => "inconclusive",
            Self::Unchecked { reason } => return write!(f, "{subject} were not checked: {reason}"),
        };
        write!(f, "{subject} are {word}: {numbers}")?;
        anomalies.iter().try_for_each(|anomaly| write!(f, "\n  {anomaly}"))
    }
}
