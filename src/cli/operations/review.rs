//! Shows a plan, has it confirmed, and applies it.

use std::{
    io::{self, IsTerminal as _},
    time::Duration,
};

use clap::Args;
use quoring_api::{ids::WorkerId, units::display_size_bytes as size};
use quoring_client::{Client, Operation};
use quoring_core::coordinator::operations::preview::{ChangePlan, Move, Verdict, WorkerChange};
use serde_json::Value;

use crate::{
    cli::{
        data::{Connection, block_on},
        exit::{Failure, print_line, write_out},
        show::or_dash,
        table,
    },
    cluster::rpc::merge::MERGE_ROUND_TRIPS,
    runtime::distance::round_trips,
};

/// The most plans that one command makes while the map keeps changing.
const MAX_PLAN_ATTEMPTS: usize = 5;

/// The most moves that are shown.
const MAX_SHOWN_MOVES: usize = 20;

/// Introduces the plan that replaces an outdated one.
pub(in crate::cli) const OUTDATED: &str = "\nthe cluster has changed meanwhile; this is the plan now\n";

/// Whether an operation is only tried.
#[derive(Debug, Args)]
pub(in crate::cli) struct DryRun {
    /// Only show what would happen, and whether that is safe; exit with 1 if it would be refused
    #[arg(long = "dry-run", global = true)]
    pub(in crate::cli) is_set: bool,
}

impl DryRun {
    /// Runs an operation without asking, and returns its answer. A dry run shows its plan instead.
    pub(in crate::cli) async fn run<T>(&self, operation: Operation<'_, T>) -> Result<Option<T>, Failure> {
        if self.is_set {
            print_dry_run(&accepted(operation.dry_run().await?)?)
        } else {
            Ok(Some(operation.run().await?))
        }
    }
}

/// Whether to ask before a plan is applied.
#[derive(Debug, Args)]
pub(in crate::cli) struct Review {
    #[command(flatten)]
    pub(in crate::cli) dry_run: DryRun,
    /// Do not ask for confirmation, even if the plan is risky
    #[arg(long, short, global = true)]
    yes: bool,
}

// Each request has a connection of its own: the operator may think for a long time between them.
impl Review {
    /// Returns whether a flag or a terminal can decide about a plan.
    pub(in crate::cli) fn can_decide(&self) -> bool {
        self.dry_run.is_set || self.yes || io::stdin().is_terminal()
    }

    /// Plans the operations, which are the body of `POST /plan`. Returns whether they were applied.
    pub(in crate::cli) fn run(&self, connection: &Connection, operations: &Value) -> Result<bool, Failure> {
        let plan = || block_on(async { Ok(connection.client()?.plan(operations).await?) });
        // A merge between distant nodes answers later than any other request.
        let longer = round_trips(operations.get("merge").map_or(0, |_| MERGE_ROUND_TRIPS));
        let apply = |ChangePlan { id, etag, .. }: ChangePlan| match block_on(async {
            let client = connection.client()?.with_timeout(connection.timeout + longer);
            let id = id.unwrap_or_default();
            Ok(super::preparation::wait(async || client.apply_when_prepared(&id, &etag).await).await)
        })? {
            Err(error) if error.is_precondition_failed() => Ok(None),
            result => Ok(Some(result?)),
        };
        Ok(self.decide(plan, |plan| plan.id.is_some(), apply)?.is_some())
    }

    /// Works as [`Self::run`] for an operation that has only a dry run. That is repeated just before the
    /// operation is run. Returns the operation's answer.
    pub(in crate::cli) fn run_operation<T>(
        &self,
        connection: &Connection,
        operation: impl Fn(&Client) -> Operation<'_, T>,
    ) -> Result<Option<T>, Failure> {
        let run = || block_on(async { Ok(operation(&connection.client()?).run().await?) });
        self.approves(connection, &operation)?.then(run).transpose()
    }

    /// Returns whether to run such an operation now.
    pub(in crate::cli) fn approves<T>(
        &self,
        connection: &Connection,
        operation: impl Fn(&Client) -> Operation<'_, T>,
    ) -> Result<bool, Failure> {
        let plan = || block_on(async { Ok(operation(&connection.client()?).dry_run().await?) });
        let apply = |shown: ChangePlan| Ok(holds(&shown, &plan()?).then_some(()));
        Ok(self.decide(plan, |_| true, apply)?.is_some())
    }

    /// Shows plans until one is applied. `apply` returns `None` for a plan that is outdated.
    fn decide<T>(
        &self,
        plan: impl Fn() -> Result<ChangePlan, Failure>,
        can_apply: fn(&ChangePlan) -> bool,
        apply: impl Fn(ChangePlan) -> Result<Option<T>, Failure>,
    ) -> Result<Option<T>, Failure> {
        let mut first_risks = None;
        for _ in 0..MAX_PLAN_ATTEMPTS {
            let plan = accepted(plan()?)?;
            let known = first_risks.get_or_insert_with(|| plan.preview.risks.clone());
            if let Some(risk) = plan.preview.risks.iter().find(|risk| self.yes && !known.contains(risk)) {
                return Err(Failure::Failed(format!("nothing was changed, as there is a new risk: {risk}")));
            }
            if self.dry_run.is_set || !can_apply(&plan) {
                return print_dry_run(&plan);
            }
            print(&plan).and_then(|()| self.confirm()).map_err(unchanged)?;
            if let Some(answer) = apply(plan)? {
                return Ok(Some(answer));
            }
            print_line(OUTDATED).map_err(unchanged)?;
        }
        Err(Failure::Failed("the cluster keeps changing, and no plan was applied; try again".into()))
    }

    fn confirm(&self) -> Result<(), Failure> {
        if self.yes {
            return Ok(());
        }
        if !io::stdin().is_terminal() {
            return Err(Failure::Usage("nothing was changed; confirm this plan with --yes".into()));
        }
        write_out(b"Apply this plan? [y/N] ")?;
        match io::stdin().lines().next() {
            Some(Ok(answer)) if matches!(&*answer.trim().to_lowercase(), "y" | "yes") => Ok(()),
            _ => Err(Failure::Failed("not confirmed; nothing was changed".into())),
        }
    }
}

/// Returns whether the consent to a plan also covers a later one.
pub(in crate::cli) fn holds(
    ChangePlan { preview: shown, .. }: &ChangePlan,
    ChangePlan { preview: now, .. }: &ChangePlan,
) -> bool {
    now.epoch == shown.epoch && now.risks.iter().all(|risk| shown.risks.contains(risk))
}

/// Turns a refused plan into a failure.
pub(in crate::cli) fn accepted(plan: ChangePlan) -> Result<ChangePlan, Failure> {
    match plan.preview.verdict {
        Verdict::Refused => Err(Failure::Failed(format!("refused: {}", plan.preview.reason))),
        Verdict::Safe | Verdict::Risky => Ok(plan),
    }
}

pub(in crate::cli) fn print_dry_run<T>(plan: &ChangePlan) -> Result<Option<T>, Failure> {
    print(plan)?;
    print_line("dry run: nothing was changed").map(|()| None)
}

/// A closed output must not look like success while the operations are not run.
pub(in crate::cli) fn unchanged(failure: Failure) -> Failure {
    match failure {
        Failure::Closed => Failure::Failed(format!("nothing was changed: {failure}")),
        other => other,
    }
}

/// Prints the moves of a plan, their cost, and the verdict.
pub(in crate::cli) fn print(
    ChangePlan { orders: operations, preview, .. }: &ChangePlan,
) -> Result<(), Failure> {
    print_line(&format!("plan at epoch {}: {}\n", preview.epoch, operations.join(", ")))?;
    if preview.moves_total > 0 {
        let moves: Vec<_> = preview.moves.iter().take(MAX_SHOWN_MOVES).map(move_row).collect();
        table::print(&["SHARD", "FROM", "TO", "COPIED"], &moves)?;
        if preview.moves_total > moves.len() {
            print_line(&format!("and {} more", preview.moves_total - moves.len()))?;
        }
        print_line("")?;
    }
    let changed = preview.workers.iter().filter(|worker| worker.before != worker.after);
    let workers: Vec<_> = changed.map(worker_row).collect();
    if !workers.is_empty() {
        table::print(&["WORKER", "ZONE", "SHARDS", "DATA"], &workers)?;
        print_line("")?;
    }
    let [min, max] =
        [preview.seconds.min, preview.seconds.max].map(Duration::from_secs).map(humantime::format_duration);
    print_line(&format!(
        "moves: {}, to copy: {}, time: {min} to {max}",
        preview.moves_total,
        size(preview.bytes)
    ))?;
    if preview.verdict == Verdict::Safe {
        print_line(&format!("safe: {}", preview.reason))?;
    }
    preview.risks.iter().try_for_each(|risk| print_line(&format!("RISKY: {risk}")))
}

fn move_row(Move { shard, from, to, bytes }: &Move) -> Vec<String> {
    let names =
        |ids: &[WorkerId]| or_dash(ids.iter().map(WorkerId::to_string).reduce(|all, id| all + "," + &id));
    vec![shard.to_string(), names(from), names(to), size(*bytes)]
}

fn worker_row(WorkerChange { id, zone, before, after }: &WorkerChange) -> Vec<String> {
    let (holds, data) = (
        format!("{} -> {}", before.holds, after.holds),
        format!("{} -> {}", size(before.bytes), size(after.bytes)),
    );
    vec![id.to_string(), or_dash(zone.as_ref()), holds, data]
}
