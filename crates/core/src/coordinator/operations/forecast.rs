//! Predicts what a change would do to the cluster: which replicas move, how long that takes, and the risks.

use std::collections::{BTreeMap, BTreeSet};

#[doc(hidden)]
pub use quoring_api::limits::MAX_NEWCOMERS;
use quoring_api::{
    command::Timestamp,
    error::Error,
    ids::{GroupId, Incarnation, NodeId, StoreId, WorkerId},
};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::{
    model::{Model, VoterChange},
    preview::{Move, Preview, Seconds, Stored, WorkerChange},
    risks::risks,
    rules,
};
use crate::{
    config::{ClusterOptions, WithOptions},
    coordinator::{
        command::{Command, Operation},
        observed::{Observed, ObservedWorker},
        plan::Policy,
        state::State,
    },
    quorum::fitness::Lacks,
};

/// The most moves that a preview lists.
const MAX_LISTED_MOVES: usize = 1_000;

/// How many times slower than its limit a busy worker copies. A join under load runs 2 to 4 times slower than
/// the limit, as a sender pauses after each chunk. Twice that leaves a margin for slower machines.
const BUSY_SLOWDOWN: u64 = 8;

/// The time of one round of moves on busy machines, without the copying: to catch up, change the members,
/// and report that.
const BUSY_ROUND_SECONDS: u64 = 10;

/// A change of the cluster.
#[derive(Debug, Clone, Default)]
pub struct Scenario {
    /// Workers that join first.
    pub newcomers: Option<Newcomers>,
    /// Complete operations, in the sequence in which they are committed.
    pub orders: Vec<Operation>,
    /// Any other command.
    pub command: Option<Command>,
}

/// Workers that do not exist yet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Newcomers {
    /// Their zone.
    pub zone: Option<String>,
    /// Their number.
    pub workers: u8,
}

/// Returns the preview of a scenario, or the error that its first refused part would meet. A worker sends at
/// most `bytes_per_second`.
pub fn forecast(
    state: State,
    observed: Observed,
    scenario: &Scenario,
    now: Timestamp,
    bytes_per_second: u64,
) -> Result<Preview, Error> {
    Lacks::default().forecast(state, observed, scenario, now, bytes_per_second)
}

impl Lacks {
    /// Returns the [`forecast`] for a cluster whose replicas have these lacks.
    pub fn forecast(
        self,
        state: State,
        observed: Observed,
        scenario: &Scenario,
        now: Timestamp,
        bytes_per_second: u64,
    ) -> Result<Preview, Error> {
        let scenario = WithOptions::new(scenario, ClusterOptions::default());
        self.forecast_with_options(state, observed, scenario, now, bytes_per_second)
    }

    /// Like [`Self::forecast`], for a scenario whose command changes options of the settings.
    #[doc(hidden)]
    pub fn forecast_with_options(
        self,
        state: State,
        observed: Observed,
        WithOptions { value: scenario, options }: WithOptions<&Scenario>,
        now: Timestamp,
        bytes_per_second: u64,
    ) -> Result<Preview, Error> {
        let lacks = self.with_observed(&observed);
        let removed = rules::removed_workers(state.require_map()?, &scenario.orders);
        // By the real reports: the model assumes the voters that no leader has reported.
        rules::may_remove_all(state.require_map()?, &observed, &lacks, &removed)?;
        let before = Model::new(state, observed, now)?;
        let mut after = before.clone();
        scenario.newcomers.iter().try_for_each(|newcomers| join(&mut after, newcomers))?;
        for operation in &scenario.orders {
            let command = after.state.command_of(operation)?;
            rules::may_commit(&after.state, &after.observed, &command)?;
            after.commit(&command)?;
        }
        scenario.command.iter().try_for_each(|command| after.commit_with_options(command, &options))?;
        let is_at_rest = after.run()?;
        let mut preview = compare(&before, &after, bytes_per_second);
        if let [Operation::Merge(_)] = scenario.orders[..] {
            preview.reason = "both shards are small enough; their requests wait while they are copied".into();
        }
        risks(&before, &after, &lacks).into_iter().for_each(|risk| preview.add_risk(risk));
        if !is_at_rest {
            preview.add_risk("the forecast has reached its limit, and more replicas may move".into());
        }
        Ok(preview)
    }
}

/// Lets workers join, named `new-1`, `new-2`, and so on.
fn join(model: &mut Model, Newcomers { zone, workers }: &Newcomers) -> Result<(), Error> {
    let ids = (1_u32..).filter_map(|number| format!("new-{number}").parse::<WorkerId>().ok());
    let free: Vec<_> = ids.filter(|id| model.state.worker(id).is_none()).take((*workers).into()).collect();
    for (id, number) in free.into_iter().zip(0..) {
        model.commit(&Command::Join {
            id: id.clone(),
            store: StoreId(Uuid::from_u128(u128::MAX - number)),
            addr: String::new(),
            zone: zone.clone(),
            node: None,
            replace: None,
            incarnation: Incarnation { id: 0, durable_seq: 0 },
        })?;
        let alive = ObservedWorker { active: true, alive: true, ..ObservedWorker::default() };
        model.observed.workers.extend(model.state.worker(&id).map(|(node, _)| (node, alive)));
    }
    Ok(())
}

fn compare(before: &Model, after: &Model, bytes_per_second: u64) -> Preview {
    let mut preview = Preview::accepted(before.map().epoch);
    let workers: BTreeMap<_, _> = before.map().workers.iter().chain(&after.map().workers).collect();
    let name = |node: &NodeId| workers.get(node).map(|worker| &worker.id).or(before.state.removed.get(node));
    let names = |nodes: &BTreeSet<NodeId>| nodes.iter().filter_map(|node| name(node).cloned()).collect();
    let moves = net_moves(&after.changes);
    for (shard, NetMove { from, to, bytes }) in moves.iter().take(MAX_LISTED_MOVES) {
        preview.moves.push(Move { shard: *shard, from: names(from), to: names(to), bytes: *bytes });
    }
    (preview.moves_total, preview.bytes) = (moves.len(), moves.values().map(|net| net.bytes).sum());
    preview.seconds = estimate(&after.changes, bytes_per_second);
    let stored = [before, after].map(stored);
    for (node, worker) in &workers {
        let [before, after] = stored.each_ref().map(|all| all.get(node).copied().unwrap_or_default());
        preview.workers.push(WorkerChange {
            id: worker.id.clone(),
            zone: worker.zone.clone(),
            before,
            after,
        });
    }
    if !moves.is_empty() {
        preview.reason =
            "the shards that move keep their copies and zones, on workers that answer and have room".into();
    }
    preview
}

/// The sum of a shard's changes.
#[derive(Default)]
struct NetMove {
    from: BTreeSet<NodeId>,
    to: BTreeSet<NodeId>,
    bytes: u64,
}

fn net_moves(changes: &[VoterChange]) -> BTreeMap<GroupId, NetMove> {
    let mut moves = BTreeMap::<GroupId, NetMove>::new();
    for change in changes {
        let net = moves.entry(change.group).or_default();
        net.from.extend(change.dropped.iter().filter(|node| !net.to.remove(node)));
        net.to.extend(change.added.iter().filter(|node| !net.from.remove(node)));
        net.bytes += change.bytes * change.added.len() as u64;
    }
    moves
}

fn stored(model: &Model) -> BTreeMap<NodeId, Stored> {
    let mut all = BTreeMap::<NodeId, Stored>::new();
    for report in model.map().shards.values().map(|shard| model.report(shard.group)) {
        for voter in &report.voters {
            let stored = all.entry(*voter).or_default();
            stored.holds += 1;
            stored.bytes += report.bytes.unwrap_or(0);
        }
    }
    all
}

/// Estimates the time by the busiest worker, as all workers copy at once.
fn estimate(changes: &[VoterChange], bytes_per_second: u64) -> Seconds {
    let [mut sent, mut handled, mut moves] = [const { BTreeMap::<NodeId, u64>::new() }; 3];
    for VoterChange { leader, dropped, added, bytes, .. } in changes {
        for receiver in added {
            *sent.entry(*leader).or_default() += bytes;
            *handled.entry(*leader).or_default() += bytes;
            *handled.entry(*receiver).or_default() += bytes;
        }
        for node in added.iter().chain(dropped).chain([leader]).collect::<BTreeSet<_>>() {
            *moves.entry(*node).or_default() += 1;
        }
    }
    let [sent, handled, moves] = [sent, handled, moves].map(|all| all.into_values().max().unwrap_or(0));
    let Policy { moves_max, moves_per_worker_max, .. } = Policy::default();
    let rounds = moves.div_ceil(moves_per_worker_max as u64).max(changes.len().div_ceil(moves_max) as u64);
    Seconds {
        min: sent / bytes_per_second,
        max: (handled * BUSY_SLOWDOWN).div_ceil(bytes_per_second) + rounds.max(1) * BUSY_ROUND_SECONDS,
    }
}
