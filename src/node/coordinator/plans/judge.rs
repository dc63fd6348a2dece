//! Gathers what a forecast needs from the running cluster, and runs it.

use std::{sync::Arc, time::Duration};

use futures_util::future::{join_all, try_join_all};
use quoring_api::{error::Error, format::ClusterVersion, ids::GroupId};
use quoring_core::{
    config::{ClusterOptions, WithOptions},
    coordinator::{
        command::{Command, Operation},
        merges::Source,
        observed::Observed,
        operations::{forecast::Scenario, preview::Preview, rules},
        state::State,
    },
    ring::map::ClusterMap,
};
use tokio::{
    sync::Semaphore,
    time::{Instant, sleep, timeout_at},
};

use crate::runtime::deadline::{Deadline as _, THIRD};
use crate::{
    cluster::{
        peer::Peer,
        replica::{CoordinatorReplica, gate},
        rpc::{self, merge::WeighSource},
    },
    node::coordinator::{
        group::observed,
        leave::{self, LATE, PROBE_TIMEOUT, RETRY_INTERVAL},
        membership, merges,
        splits::{self, SplitPosition},
        state::Coordinator,
    },
    node::peers::fitness::Knowledge,
    runtime::tasks::spawn_blocking,
};

/// The most shards that are measured for one plan.
const MAX_MEASURED_SHARDS: usize = 64;

/// Time limit for measuring them.
const MEASURE_TIMEOUT: Duration = Duration::from_millis(500);

/// Completes the operations of a scenario, and returns its preview and the command that commits those
/// operations. What may soon be allowed is tried for a third of the time, and then refused.
/// `options` are those that the scenario's command changes in the settings.
pub(super) async fn judge(
    coordinator: &Coordinator,
    group: &CoordinatorReplica,
    permits: &Arc<Semaphore>,
    scenario: &mut Scenario,
    options: &ClusterOptions,
    deadline: Instant,
) -> Result<(Preview, Option<Command>), Error> {
    rules::check_combination(&scenario.orders)?;
    let left = deadline.saturating_duration_since(Instant::now());
    let (retry_until, latest) = (deadline.keeping(2.0 * THIRD), leave::within(left, deadline));
    loop {
        let permit = timeout_at(latest, permits.clone().acquire_owned()).await;
        let permit = permit.map_err(|_| Error::Busy("plans".into()))?;
        let (state, observed) = survey(coordinator, group, &scenario.orders, deadline).await?;
        let operations = scenario.orders.iter_mut();
        try_join_all(operations.map(|operation| complete(coordinator, group, operation, deadline))).await?;
        let command =
            (!scenario.orders.is_empty()).then(|| state.command_of_plan(&scenario.orders)).transpose()?;
        command.iter().try_for_each(|command| admit(&state, command))?;
        let (scenario, now) = (scenario.clone(), coordinator.node.host.clock().now());
        let bytes_per_second = coordinator.node.host.throttle.rate();
        let lacks = Knowledge::of(&coordinator.node).lacks;
        let options = options.clone();
        let task = spawn_blocking(move || {
            let _held = permit;
            lacks.forecast_with_options(
                state,
                observed,
                WithOptions::new(&scenario, options),
                now,
                bytes_per_second,
            )
        });
        let Ok(Ok(result)) = timeout_at(latest, task).await else {
            return Err(Error::Unavailable(
                "the forecast took too long; try again, or raise request_timeout".into(),
            ));
        };
        match result {
            Err(Error::Unavailable(_)) if Instant::now() < retry_until => sleep(RETRY_INTERVAL).await,
            Err(Error::Unavailable(why)) => return Err(Error::Refused(why)),
            result => return Ok((result?, command)),
        }
    }
}

/// Checks that the cluster's version has a command.
pub(super) fn admit(state: &State, command: &Command) -> Result<(), Error> {
    gate::admit_command(&rpc::encode(command), state.require_map()?.settings.version)
}

/// Adds to an operation what only other nodes know, or has them check it.
async fn complete(
    coordinator: &Coordinator,
    group: &CoordinatorReplica,
    operation: &mut Operation,
    deadline: Instant,
) -> Result<(), Error> {
    match operation {
        Operation::Split(shard, at) if at.is_none() => {
            *at =
                Some(splits::position(coordinator, group, *shard, SplitPosition::Middle, deadline).await?.1);
        }
        // Asked each time, as it may have stopped since the plan was made.
        Operation::AddCoordinator(addr, _) => {
            let (addr, store) = membership::newcomer(coordinator, addr).await?;
            *operation = Operation::AddCoordinator(addr, Some(store));
        }
        Operation::Merge(shard) => drop(merges::check(coordinator, group, *shard, deadline).await?),
        _ => {}
    }
    Ok(())
}

/// Returns the state and the observations, after asking the nodes whether they are alive now: by heartbeats
/// alone, a worker counts as alive for a while after its death.
async fn survey(
    coordinator: &Coordinator,
    group: &CoordinatorReplica,
    operations: &[Operation],
    deadline: Instant,
) -> Result<(State, Observed), Error> {
    let copy = || {
        let state = coordinator.shared.state().clone();
        let observed = observed(coordinator, &state, state.require_map()?, group, Instant::now());
        Ok::<_, Error>((state, observed))
    };
    let changes_group = operations.iter().any(|operation| {
        matches!(operation, Operation::AddCoordinator(..) | Operation::RemoveCoordinator(_))
    });
    loop {
        let (asked, seen) = copy()?;
        let (map, soon) = (asked.require_map()?, leave::within(PROBE_TIMEOUT, deadline));
        let may_live = seen.workers.iter().filter(|(_, worker)| worker.alive || worker.unknown);
        let may_live = may_live.map(|(node, _)| *node).collect();
        let removed = rules::removed_workers(map, operations).into_iter();
        let outgoing = removed.flat_map(|worker| leave::unreleased(map, &seen, worker)).collect();
        let (sizes, silent, released, members) = tokio::join!(
            measure(coordinator, map, &seen, leave::within(MEASURE_TIMEOUT, deadline)),
            leave::probe(coordinator, may_live, soon),
            leave::release(coordinator, outgoing, map.epoch, soon),
            async { if changes_group { Some(membership::probe(coordinator, group).await) } else { None } },
        );
        // Without time to answer, a worker's silence proves nothing.
        if leave::is_late(deadline) {
            return Err(Error::Unavailable(LATE.into()));
        }
        let (state, mut observed) = copy()?;
        for node in silent {
            observed.workers.entry(node).and_modify(|worker| (worker.alive, worker.unknown) = (false, false));
        }
        if state.require_map()?.epoch == map.epoch {
            observed.released = released;
            for (shard, bytes) in sizes {
                observed.shards.entry(shard).or_default().bytes = Some(bytes);
            }
        }
        observed.membership = members.unwrap_or(observed.membership);
        coordinator.led_group()?;
        // A new leader waits for the reports of the workers that answer.
        if observed.workers.values().all(|worker| !worker.unknown) {
            return Ok((state, observed));
        }
        sleep(RETRY_INTERVAL).await;
    }
}

/// Returns the sizes of shards that are reported as empty, as far as their leaders answer. Reports count only
/// files, and a young cluster has all its data in memory.
async fn measure(
    coordinator: &Coordinator,
    map: &ClusterMap,
    observed: &Observed,
    deadline: Instant,
) -> Vec<(GroupId, u64)> {
    if map.settings.version < ClusterVersion::PLANS_AND_MERGES {
        return Vec::new();
    }
    let sources: Vec<Source> = map
        .arcs()
        .filter_map(|(key_range, shard)| {
            let report = observed.shards.get(&shard.group).filter(|report| report.bytes == Some(0))?;
            Some(Source { group: shard.group, key_range, leader: report.leader? })
        })
        .take(MAX_MEASURED_SHARDS)
        .collect();
    let router = &coordinator.node.router;
    let asked = sources.into_iter().map(|source| async move {
        let bytes = router.call_node(&Peer::Node(source.leader), &WeighSource(source), deadline).await;
        bytes.ok().map(|bytes| (source.group, bytes))
    });
    join_all(asked).await.into_iter().flatten().collect()
}
