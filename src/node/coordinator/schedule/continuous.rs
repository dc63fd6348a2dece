//! Writes the [deltas](crate::runtime::backup::deltas) of a continuous schedule on the coordinators' leader,
//! beside the ordinary backups. The coordinators record nothing of them: a new leader goes on from the newest
//! delta in the destination.

use std::{convert::Infallible, mem, sync::Arc, time::Duration};

use quoring_api::error::Error;
use quoring_core::{
    auth::Auth,
    config::{BackupPolicy, SettingsDocument},
};
use tokio::time::{Instant, sleep, sleep_until};

use super::{
    continuity,
    runs::{DESTINATION_TIMEOUT, SCHEDULE_INTERVAL, logging, soon},
};
use crate::{
    cluster::replica::CoordinatorReplica,
    node::{
        backup::{
            cut::Cut,
            delta::{DeltaJob, Failure, Written},
            job::read_key,
        },
        coordinator::state::Coordinator,
    },
    runtime::backup::{
        Destination, Head, Key,
        deltas::{DeltaName, Deltas},
    },
};

/// For how long one attempt tries to take a cut, and the longest pause after a failure in the cluster.
const DELTA_CUT_TIMEOUT: Duration = Duration::from_secs(5);
const DELTA_RETRY_PAUSE: Duration = Duration::from_millis(500);

/// Returns the policy of a continuous schedule, while this node has to run it.
fn wanted(coordinator: &Coordinator, group: &CoordinatorReplica) -> Option<(BackupPolicy, u64)> {
    let term =
        group.leader_term().filter(|_| group.leads_with_whole_state() && !coordinator.node.is_stopping())?;
    let state = coordinator.shared.state();
    let map = state.map().filter(|map| !map.shards.is_empty() && !map.is_restoring())?;
    let schedule = state.backup_schedule().filter(|schedule| schedule.since.is_some())?;
    schedule.policy.is_continuous(map.settings.version).then_some((schedule.policy, term))
}

/// Runs as long as this node is a member of the coordinator group, and writes deltas while it leads.
pub(in crate::node::coordinator) async fn write_deltas(
    coordinator: Arc<Coordinator>,
    group: CoordinatorReplica,
) {
    let node = &coordinator.node;
    while !node.is_stopping() && node.runs(&group) {
        let Some(task) = wanted(&coordinator, &group) else {
            sleep(SCHEDULE_INTERVAL).await;
            continue;
        };
        let policy = &task.0;
        coordinator.continuity.begin(node.host.clock().now());
        let ended = async {
            while wanted(&coordinator, &group).as_ref() == Some(&task) {
                sleep(SCHEDULE_INTERVAL).await;
            }
        };
        let mut series = Series {
            coordinator: &coordinator,
            group: &group,
            policy,
            deltas: None,
            last: None,
            facts: None,
            key: None,
            has_new_key: false,
        };
        tokio::select! {
            biased;
            () = ended => {}
            never = Box::pin(series.run()) => match never {},
            never = Box::pin(continuity::watch(&coordinator, policy)) => match never {},
        }
        coordinator.continuity.end();
    }
}

/// The deltas of one leader under one policy.
struct Series<'s> {
    coordinator: &'s Coordinator,
    group: &'s CoordinatorReplica,
    policy: &'s BackupPolicy,
    /// It is opened anew after a failure, so a destination that is away costs the cluster no cut.
    deltas: Option<Deltas>,
    last: Option<DeltaName>,
    /// The tokens and the settings at `last`, if this leader has written that.
    facts: Option<(Auth, SettingsDocument)>,
    /// The check value of the key that was read last, and whether it has changed since `last`.
    key: Option<[u8; 32]>,
    has_new_key: bool,
}

impl Series<'_> {
    async fn run(&mut self) -> Infallible {
        let every = Duration::from_millis(self.policy.every_ms);
        loop {
            let began = Instant::now();
            let result = Box::pin(self.write()).await;
            let next = match &result {
                Err(Failure::Cluster(_)) => Instant::now() + DELTA_RETRY_PAUSE,
                // The first ordinary backup prepares a new directory.
                Err(Failure::Place(_)) if self.last.is_none() => Instant::now() + DELTA_RETRY_PAUSE,
                _ => began + every,
            };
            self.deltas.take_if(|_| matches!(result, Err(Failure::Place(_))));
            match result {
                Ok(written) => self.coordinator.continuity.note(written, mem::take(&mut self.has_new_key)),
                Err(failure) => self.coordinator.continuity.note_failure(failure.to_string()),
            }
            sleep_until(next).await;
        }
    }

    async fn write(&mut self) -> Result<Written, Failure> {
        let Self { coordinator, policy, .. } = *self;
        let router = &coordinator.node.router;
        let cluster = coordinator.with_map(|map| map.cluster)?;
        let known = (self.deltas.clone(), self.last);
        let own = policy.clone();
        let open = async move {
            let deltas = match known.0 {
                Some(deltas) => deltas,
                None => Deltas::create(&Destination::open(&own.to.parse()?).await?, cluster).await?,
            };
            let last = if known.1.is_some() { known.1 } else { deltas.newest().await? };
            Ok((deltas, last, read_key(own.key_file).await?))
        };
        let deadline = Instant::now() + DESTINATION_TIMEOUT;
        let opened = coordinator.destinations.step(&policy.to, deadline, Box::pin(open)).await?;
        let deltas = &*self.deltas.insert(opened.0);
        self.last = opened.1;
        let key = opened.2.as_ref().map(Key::check_value);
        self.has_new_key |= mem::replace(&mut self.key, key) != key;

        let ended = || Error::Unavailable("the schedule has ended".into());
        let logging = logging(coordinator, self.last).ok_or_else(ended)?;
        let cut = Cut::take_with(router, Some(&logging), Instant::now() + DELTA_CUT_TIMEOUT).await?;
        // A deposed leader must write no delta: its next mark would trim the logs past its successor's.
        self.group.read_barrier(soon()).await?;
        let mut head = Head::new(String::new(), cut.at, &cut.map);
        head.auth = coordinator.with_map(|map| map.auth.clone())?;
        let facts = (head.auth.clone(), cut.map.all_settings().for_backup());
        let job = DeltaJob {
            destinations: &coordinator.destinations,
            policy,
            deltas,
            key: opened.2,
            last: self.last,
            facts: (head, serde_json::json!(facts.1).to_string()),
            has_new_facts: self.facts.as_ref() != Some(&facts),
        };
        let written = Box::pin(job.write(cut)).await?;
        self.last = Some(written.name);
        self.facts = Some(facts);
        Ok(written)
    }
}
