//! Tells the operator what a command that makes no progress is waiting for.

use std::{collections::BTreeSet, time::Duration};

use quoring_api::{bodies::diagnosis::Severity, text::printable};
use quoring_client::Client;
use tokio::time::{Instant, timeout};

use crate::cluster::diagnosis::kinds::{DISK_FULL, NETWORK_CUT, NODE_NOT_READY};

/// After this time without progress, a command asks for the cluster's findings, and then at this interval.
const OBSTACLE_INTERVAL: Duration = Duration::from_secs(5);

/// The findings that a command has shown.
#[derive(Default)]
pub(in crate::cli) struct Obstacles {
    asked: Option<Instant>,
    shown: BTreeSet<(String, Vec<String>)>,
}

impl Obstacles {
    /// Shows each finding that may hold up a change once, if nothing has moved `since`.
    pub(in crate::cli) async fn explain(&mut self, client: &Client, since: Instant) {
        if self.asked.map_or(since, |asked| asked.max(since)).elapsed() < OBSTACLE_INTERVAL {
            return;
        }
        let diagnosis = timeout(OBSTACLE_INTERVAL, client.diagnosis()).await;
        self.asked = Some(Instant::now());
        let Ok(Ok(diagnosis)) = diagnosis else { return };
        for finding in diagnosis.findings {
            let may_hold_up = finding.severity == Severity::Critical
                || [DISK_FULL, NETWORK_CUT, NODE_NOT_READY].iter().any(|kind| kind.is(&finding));
            if may_hold_up && self.shown.insert((finding.kind, finding.nodes)) {
                let (detail, remedy) = (printable::line(&finding.detail), printable::line(&finding.remedy));
                tracing::warn!("the change is waiting while {detail}; {remedy}");
            }
        }
    }
}
