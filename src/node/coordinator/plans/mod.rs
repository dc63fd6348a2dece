//! The leader's answers to the calls about plans and dry runs. It remembers no plan.

mod judge;

use futures_util::future::try_join_all;
use quoring_api::error::Error;
use quoring_core::{
    auth::Change,
    config::{ClusterOptions, WithOptions},
    coordinator::{
        command::{Command, Operation},
        operations::{
            forecast::{Newcomers, Scenario},
            preview::{Preview, fingerprint},
            rules,
        },
        settings::version::raise,
    },
};
use tokio::time::Instant;

use self::judge::{admit, judge};
use super::{
    group::propose,
    leave::{self, LATE},
    merges,
    settings::{tokens, version},
    state::Coordinator,
};
use crate::cluster::{
    replica::CoordinatorReplica,
    rpc::{
        Rpc,
        merge::MergeShards,
        node::GetMap,
        plans::{Applied, ApplyPlan, Approval, DryRun, MakePlan},
    },
};
use crate::runtime::distance::FIRST_CALL_TIMEOUT;

/// Returns what operations would do.
pub(super) async fn make(
    coordinator: &Coordinator,
    group: &CoordinatorReplica,
    MakePlan { orders: operations, newcomers }: MakePlan,
    deadline: Instant,
) -> Result<<MakePlan as Rpc>::Reply, Error> {
    group.read_barrier(deadline).await?;
    let mut scenario = Scenario { orders: operations, newcomers, command: None };
    let judged = judge(
        coordinator,
        group,
        &coordinator.forecasts,
        &mut scenario,
        &ClusterOptions::default(),
        deadline,
    )
    .await;
    Ok((verdict(coordinator, judged.map(|(preview, _)| preview))?, scenario.orders))
}

/// Commits a plan if the map is still the one that it was made on, and it has no new risk.
pub(super) async fn apply(
    coordinator: &Coordinator,
    group: &CoordinatorReplica,
    request: ApplyPlan,
    deadline: Instant,
) -> Result<Applied, Error> {
    group.read_barrier(deadline).await?;
    let planned = request.approval.epoch;
    let outdated =
        || coordinator.with_map(|map| (map.epoch != planned).then_some(Applied::Outdated(map.epoch)));
    if let Some(outdated) = outdated()? {
        return Ok(outdated);
    }
    // A merge that fails raises the epoch itself, which must not hide the reason.
    let is_merge = matches!(request.approval.orders[..], [Operation::Merge(_)]);
    match commit(coordinator, group, request, deadline).await {
        // The state machine compares the epochs, too. Only its check is atomic with the commit.
        Err(error @ (Error::Refused(_) | Error::NotFound(_))) if !is_merge => outdated()?.ok_or(error),
        result => result,
    }
}

async fn commit(
    coordinator: &Coordinator,
    group: &CoordinatorReplica,
    ApplyPlan { approval: Approval { epoch, orders: operations, risks }, is_dry_run }: ApplyPlan,
    deadline: Instant,
) -> Result<Applied, Error> {
    let mut leaving = coordinator.with_map(|map| rules::removed_workers(map, &operations))?;
    let mut scenario = Scenario { orders: operations, ..Scenario::default() };
    loop {
        let (preview, command) = judge(
            coordinator,
            group,
            &coordinator.applying,
            &mut scenario,
            &ClusterOptions::default(),
            deadline,
        )
        .await?;
        if preview.epoch != epoch {
            return Ok(Applied::Outdated(preview.epoch));
        }
        if let Some(risk) = preview.risks.iter().find(|risk| !risks.contains(&fingerprint(risk))) {
            return Ok(Applied::Riskier(risk.clone()));
        }
        let Some(command) = command.filter(|_| !is_dry_run) else { return Ok(Applied::Done(preview)) };
        if leave::is_late(deadline) {
            return Err(Error::Unavailable(LATE.into()));
        }
        if let [Operation::Merge(shard)] = scenario.orders[..] {
            merges::merge(coordinator, group, MergeShards { group: shard, epoch: Some(epoch) }, deadline)
                .await?;
            return Ok(Applied::Done(preview));
        }
        if leaving.is_empty() {
            propose(group, &command, deadline).await?.into_result()?;
            return Ok(Applied::Done(preview));
        }
        // This takes time, so the plan is judged once more.
        try_join_all(leaving.drain(..).map(|worker| leave::hand_over(coordinator, group, worker, deadline)))
            .await?;
    }
}

/// Returns what an operation would do that is no part of plans.
pub(super) async fn dry_run(
    coordinator: &Coordinator,
    group: &CoordinatorReplica,
    WithOptions { value: operation, options, .. }: WithOptions<DryRun>,
    deadline: Instant,
) -> Result<Preview, Error> {
    group.read_barrier(deadline).await?;
    let judged = async {
        let command = match operation {
            DryRun::Command(command) => *command,
            DryRun::RaiseVersion(to) => raise(&version::survey(coordinator, group, deadline).await?, to)?.1,
            DryRun::Join(addr) => return try_join(coordinator, group, addr, deadline).await,
            DryRun::ResetTime(shard) => {
                let state = coordinator.shared.state();
                state.require_shard(shard)?;
                return Ok(Preview::accepted(state.require_map()?.epoch));
            }
        };
        try_command(coordinator, group, WithOptions::new(command, options), deadline).await
    };
    verdict(coordinator, judged.await)
}

async fn try_join(
    coordinator: &Coordinator,
    group: &CoordinatorReplica,
    addr: String,
    deadline: Instant,
) -> Result<Preview, Error> {
    match coordinator
        .node
        .router
        .call_new_node(addr, &GetMap, leave::within(FIRST_CALL_TIMEOUT, deadline))
        .await
    {
        Ok(None) => {}
        Ok(Some(map)) => {
            return Err(Error::Refused(format!("that node is already a member of cluster {}", map.cluster)));
        }
        Err(error) => return Err(Error::Refused(format!("no worker can be invited there: {error}"))),
    }
    let mut scenario =
        Scenario { newcomers: Some(Newcomers { zone: None, workers: 1 }), ..Scenario::default() };
    Ok(judge(coordinator, group, &coordinator.forecasts, &mut scenario, &ClusterOptions::default(), deadline)
        .await?
        .0)
}

async fn try_command(
    coordinator: &Coordinator,
    group: &CoordinatorReplica,
    WithOptions { value: command, options, .. }: WithOptions<Command>,
    deadline: Instant,
) -> Result<Preview, Error> {
    let mut state = coordinator.shared.state().clone();
    admit(&state, &command)?;
    let map = state.require_map()?;
    let (auth, moves_data) = match &command {
        Command::Auth { change, .. } => (Some(change), false),
        Command::ChangeSettings(next) => (
            next.auth.as_ref().map(|(_, change)| change),
            next.settings.replication != map.settings.replication || options.changes_home(),
        ),
        _ => (None, false),
    };
    if let Some(Change::Enable { .. }) = auth {
        tokens::prepare(coordinator, deadline).await?;
    }
    if moves_data {
        let mut scenario = Scenario { command: Some(command), ..Scenario::default() };
        let permits = &coordinator.forecasts;
        return Ok(judge(coordinator, group, permits, &mut scenario, &options, deadline).await?.0);
    }
    let accepted = Preview::accepted(map.epoch);
    state.apply(&command, coordinator.node.host.clock().now()).0.into_result()?;
    Ok(accepted)
}

/// Turns a refusal into a verdict: it is the answer that the operator has asked for.
fn verdict(coordinator: &Coordinator, judged: Result<Preview, Error>) -> Result<Preview, Error> {
    match judged {
        Err(Error::Refused(why)) => coordinator.with_map(|map| Preview::refused(map.epoch, why)),
        other => other,
    }
}
