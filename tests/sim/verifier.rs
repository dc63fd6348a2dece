//! An operator who has the replicas compared all the time. They never differ here, so any alarm is false.

use quoring::cluster::rpc::verify::{GetVerification, StartVerification};
use quoring_api::error::Error;
use quoring_core::coordinator::verification::{report::Report, runs::Outcome};
use tokio::sync::oneshot::Receiver;

use super::{
    requests::{run_on, spawn_on},
    world::{Failure, World},
};

/// Interval between runs, ms.
const RUN_INTERVAL_MS: u64 = 200;

/// Time for a run to find all replicas equal once the faults have ended, ms.
const SETTLE_MS: u64 = 60_000;

/// The answers to all requests for a run. Each has the verdicts up to then.
#[derive(Default)]
pub(crate) struct Verifier(Vec<Receiver<Result<Report, Error>>>);

impl Verifier {
    pub(crate) fn step(&mut self, world: &World) -> Result<(), Failure> {
        let place = (world.now / RUN_INTERVAL_MS) as usize % world.nodes.len();
        if world.now.is_multiple_of(RUN_INTERVAL_MS) && world.nodes[place].is_up() {
            self.0.push(spawn_on(world, place, |node, deadline| async move {
                node.router().coordinate(StartVerification, deadline).await
            }));
        }
        check_unfenced(world)
    }

    /// Fails if there ever was a conflict, or if a last run does not find all replicas equal.
    pub(crate) fn finish(self, world: &mut World) -> Result<(), Failure> {
        let reports = self.0.into_iter().filter_map(|mut answer| answer.try_recv().ok()?.ok());
        let mut findings = reports.flat_map(|report| report.findings);
        if let Some(conflict) = findings.find(|finding| finding.result == Outcome::Conflict) {
            return Err(Failure::InvariantViolated(format!("{conflict:?}")));
        }
        let place = world.nodes.iter().position(|node| node.is_up()).expect("the cluster is whole");
        let deadline = world.now + SETTLE_MS;
        let mut has_begun = false;
        loop {
            let report = run_on(world, place, move |node, deadline| async move {
                match has_begun {
                    true => node.router().coordinate(GetVerification, deadline).await,
                    false => node.router().coordinate(StartVerification, deadline).await,
                }
            })?;
            check_unfenced(world)?;
            match report {
                Ok(report) if report.ok && report.bytes > 0 => return Ok(()),
                _ if world.now >= deadline => return Err(Failure::TimedOut(format!("{report:?}"))),
                _ => has_begun |= report.is_ok(),
            }
        }
    }
}

fn check_unfenced(world: &World) -> Result<(), Failure> {
    for node in &world.nodes {
        if let Some(fenced) = node.headless().filter(|node| node.host().store().is_diverged()) {
            return Err(Failure::InvariantViolated(format!("{}: {:?}", node.name, fenced.ready())));
        }
    }
    Ok(())
}
