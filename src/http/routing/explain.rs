//! Puts the cause of an outage, and its remedy, before the detail of a problem. The layers below know only
//! their last attempt, such as one refused connection.

use std::time::Duration;

use quoring_api::{
    bodies::diagnosis::{Diagnosis, Finding, Severity},
    ids::GroupId,
};
use tokio::time::{Instant, timeout};

use crate::{
    cluster::diagnosis::{
        kinds::{DISK_FULL, NO_COORDINATOR_LEADER, SHARDS_UNAVAILABLE},
        survey::REPORT_CALL_TIMEOUT,
    },
    http::{
        context::Gateway,
        error::{Kind, Problem},
    },
};

/// A problem waits for the diagnosis for as long as its request has taken, within these bounds. A quick
/// refusal thus stays quick, and a request that has used up its time outwaits a node that hangs.
const SHORTEST_EXPLANATION_WAIT: Duration = Duration::from_millis(250);
const LONGEST_EXPLANATION_WAIT: Duration = REPORT_CALL_TIMEOUT.saturating_add(Duration::from_millis(100));

/// What a request has needed.
#[derive(Clone, Copy)]
pub(crate) enum Needed {
    Coordinators,
    /// This shard, or any.
    Shard(Option<GroupId>),
}

/// Returns whether the diagnosis may know the cause of a problem.
pub(crate) fn has_cause(problem: &Problem) -> bool {
    matches!(problem.kind, Kind::Unavailable | Kind::Unknown | Kind::DiskFull)
}

/// Explains the problems of a request that has begun at this time.
pub(crate) async fn explain(gateway: &Gateway, began: Instant, problems: Vec<(Needed, &mut Problem)>) {
    let wait = began.elapsed().clamp(SHORTEST_EXPLANATION_WAIT, LONGEST_EXPLANATION_WAIT);
    let Ok(Ok(diagnosis)) = timeout(wait, gateway.diagnose()).await else { return };
    for (needed, problem) in problems {
        if let Some(cause) = cause(&diagnosis, needed, problem.kind) {
            problem.detail = format!("{cause} ({})", problem.detail).into();
        }
    }
}

fn cause(diagnosis: &Diagnosis, needed: Needed, problem: Kind) -> Option<&Finding> {
    let (kind, shard) = match (needed, problem) {
        (Needed::Coordinators, _) => (NO_COORDINATOR_LEADER, None),
        (Needed::Shard(shard), Kind::DiskFull) => (DISK_FULL, shard),
        (Needed::Shard(shard), _) => (SHARDS_UNAVAILABLE, shard),
    };
    let mut findings =
        diagnosis.findings.iter().filter(|it| kind.is(it) && it.severity == Severity::Critical);
    findings.find(|finding| match needed {
        Needed::Coordinators => true,
        Needed::Shard(_) => shard.map_or(!finding.shards.is_empty(), |shard| finding.shards.contains(&shard)),
    })
}
