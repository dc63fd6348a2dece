//! What the leader knows about its deltas: the newest one that a restore can reach, and whether a gap lies
//! before the later ones. A gap makes an ordinary backup due, which the later deltas then follow.

use std::{convert::Infallible, time::Duration};

use quoring_api::{command::Timestamp, ids::ClusterId, time::rfc3339};
use quoring_core::{
    config::BackupPolicy,
    coordinator::backups::{Job, JobState, chains::Name},
};
use tokio::time::{Instant, sleep};

use super::{
    report::jobs,
    runs::{DESTINATION_SURVEY_INTERVAL, DESTINATION_TIMEOUT, SCHEDULE_INTERVAL},
};
use crate::{
    node::{
        backup::job::read_key,
        coordinator::{
            delta_report::{Gap, Verdict},
            state::Coordinator,
        },
    },
    runtime::backup::{
        Backup, Destination, Error,
        deltas::{Deltas, Origin},
    },
};

/// The pause before a destination that has failed is asked again.
const CONTINUITY_RETRY_PAUSE: Duration = Duration::from_secs(5);

/// Checks the way from the last good ordinary backup to the newest delta: after each ordinary backup, after
/// each delta while that way is not known to be whole, and with each survey.
pub(super) async fn watch(coordinator: &Coordinator, policy: &BackupPolicy) -> Infallible {
    let mut judged = None;
    let mut due = Instant::now();
    loop {
        sleep(SCHEDULE_INTERVAL).await;
        let known = coordinator.continuity.known();
        let Some(newest) = known.as_ref().and_then(|known| known.newest).map(|it| it.name) else { continue };
        let Ok(cluster) = coordinator.with_map(|map| map.cluster) else { continue };
        let is_here = |job: &Job| Name::parse(&job.to).is_some_and(|name| name.within(&policy.to) == job.to);
        let all: Vec<Job> =
            jobs(coordinator).into_iter().filter(|job| job.is_scheduled() && is_here(job)).collect();
        let good = all.iter().rfind(|job| job.state == JobState::Done);
        let last_ended = all.iter().rfind(|job| job.state != JobState::Running).map(|job| job.id.clone());
        let question =
            (good.map(|job| job.id.clone()), known.filter(|it| it.anchor.is_none()).map(|_| newest));
        if judged.as_ref() == Some(&question) && Instant::now() < due {
            continue;
        }
        let verdict = match good {
            Some(good) => {
                let check = Box::pin(reach(policy.clone(), good.to.clone(), cluster, newest.at));
                coordinator.destinations.step(&policy.to, Instant::now() + DESTINATION_TIMEOUT, check).await
            }
            None if coordinator.backup_knowledge.report().unrestorable.is_empty() => Ok(Verdict::Unknown),
            None => Err(Error::Invalid("no ordinary backup can be restored".into())),
        };
        let verdict = match verdict {
            Ok(verdict) => verdict,
            // The schedule reports a destination that fails, and backups that are lost.
            Err(Error::Storage(_)) => {
                sleep(CONTINUITY_RETRY_PAUSE).await;
                continue;
            }
            Err(error) => Verdict::Gap(Gap { after: None, why: error.to_string() }),
        };
        coordinator.continuity.judge(verdict, newest, last_ended);
        judged = Some(question);
        due = Instant::now() + DESTINATION_SURVEY_INTERVAL;
    }
}

/// Finds out whether the deltas lead from a backup to a time.
async fn reach(
    policy: BackupPolicy,
    backup: String,
    cluster: ClusterId,
    at: Timestamp,
) -> Result<Verdict, Error> {
    let key = read_key(policy.key_file).await.map_err(|error| Error::Storage(error.to_string()))?;
    let deltas = Deltas::of(&Destination::open(&policy.to.parse()?).await?, Name::tag(cluster));
    let origin = Origin::from(&Backup::open(&backup.parse()?, key.as_ref()).await?);
    if origin.at >= at {
        return Ok(Verdict::Unknown);
    }
    let mut route = deltas.route(origin, at, key.as_ref()).await?;
    deltas.end_at_missing_file(&mut route).await?;
    let last = route.names.pop();
    if last.is_some_and(|last| last.at == at) {
        return Ok(Verdict::Whole(backup));
    }
    let why = match route.is_forked {
        true => format!(
            "this cluster is a copy, or was booted from an older snapshot, and lacks writes that `quoring \
             restore --at {}` still finds",
            rfc3339(last.map_or(origin.at, |last| last.at))
        ),
        false => "a file of a delta is missing, or a shard has lost track of its changes".to_owned(),
    };
    Ok(Verdict::Gap(Gap { after: last, why }))
}
