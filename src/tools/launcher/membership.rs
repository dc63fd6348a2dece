//! Adds the coordinators that `cluster.toml` has gained since the cluster was bootstrapped: they start empty
//! and are then admitted to the group.

use quoring_client::{self as client, Client};
use tokio::time::{Instant, sleep};

use super::{Error, Launcher, NodeRole, POLL_INTERVAL, Report, start::READY_TIMEOUT};

impl Launcher {
    /// Adds every coordinator in the file that is neither an initial one nor a member yet. Reports each
    /// addition, and each one that could not be done in time.
    pub(super) async fn add_new_coordinators(&self, report: Report<'_>) -> Result<(), Error> {
        let (new_coordinators, others): (Vec<_>, Vec<_>) = self.nodes().into_iter().partition(|spec| {
            spec.role == NodeRole::Coordinator && !self.initial_coordinators.contains(&spec.port)
        });
        if new_coordinators.is_empty() {
            return Ok(());
        }
        // A new coordinator knows no cluster yet, so another node must be asked.
        let mut members = others.iter().cycle();
        let deadline = Instant::now() + READY_TIMEOUT;
        for spec in new_coordinators {
            let addr = spec.address().to_string();
            let added = loop {
                let Some(member) = members.next() else { return Ok(()) };
                let client = self.client(member, client::Options::DEFAULT_TIMEOUT);
                let added = match self.probe(&spec).healthy().await {
                    Ok(()) => add_coordinator(&client, &addr).await,
                    Err(error) => Err(AddError::Retryable(error.to_string())),
                };
                match added {
                    Err(AddError::Retryable(_)) if Instant::now() < deadline => sleep(POLL_INTERVAL).await,
                    result => break result,
                }
            };
            match added {
                Ok(false) => {}
                Ok(true) => report(&format!("{spec} was added to the coordinator group")),
                Err(AddError::Retryable(why) | AddError::Refused(why)) => report(&format!(
                    "{spec} could not be added to the coordinator group: {why}; try `quoring coordinators add {addr}`"
                )),
            }
        }
        Ok(())
    }
}

/// Why a coordinator was not added.
enum AddError {
    /// Another attempt may succeed.
    Retryable(String),
    /// The cluster refused it; another attempt would fail too.
    Refused(String),
}

/// Adds a running coordinator unless it is a member. Returns whether it was added.
async fn add_coordinator(client: &Client, addr: &str) -> Result<bool, AddError> {
    let group = client.coordinators().await.map_err(|error| AddError::Retryable(error.to_string()))?;
    if !group.settled {
        return Err(AddError::Retryable("another change of the group is in progress".to_owned()));
    }
    if group.members.values().any(|member| member == addr) {
        return Ok(false);
    }
    // If the answer is lost, the next attempt finds the coordinator in the group.
    client.add_coordinator(addr).await.map(|_| true).map_err(|error| {
        match error.status().map(|status| status.as_u16()) {
            Some(409) => AddError::Refused(error.to_string()),
            _ => AddError::Retryable(error.to_string()),
        }
    })
}
