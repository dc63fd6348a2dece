//! Shows a plan, has it confirmed, and applies it.

use std::{
    io::{self, IsTerminal as _},
    time::Duration,
};

use clap::Args;
use serde_json::Value;

use crate::{
    cli::{
        data::{Connection, block_on},
        exit::{Failure, print_line, write_out},
        show::or_dash,
        table,
    },
    coordinator::orders::preview::{Move, Plan, Verdict, WorkerChange},
    ids::WorkerId,
    units::display_size_bytes as size,
};

/// The most plans that one command makes while the map keeps changing.
const MAX_PLAN_ATTEMPTS: usize = 5;

/// The most moves that are shown.
const MAX_SHOWN_MOVES: usize = 20;

/// Whether to ask before a plan is applied.
#[derive(Debug, Args)]
pub(in crate::cli) struct Review {
    /// Only show what would move, and whether that is safe; exit with 1 if it would be refused
    #[arg(long, global = true)]
    dry_run: bool,
    /// Do not ask for confirmation, even if the plan is risky
    #[arg(long, short, global = true)]
    yes: bool,
}

impl Review {
    /// Returns whether a flag or a terminal can decide about a plan.
    pub(in crate::cli) fn can_decide(&self) -> bool {
        self.dry_run || self.yes || io::stdin().is_terminal()
    }

    /// Plans the orders, which are the body of `POST /plan`. Returns whether they were applied.
    pub(in crate::cli) fn run(&self, connection: &Connection, orders: &Value) -> Result<bool, Failure> {
        let mut first_risks = None;
        for _ in 0..MAX_PLAN_ATTEMPTS {
            // Each request has a connection of its own: the operator may think for a long time between them.
            let plan = block_on(async { Ok(connection.client()?.plan(orders).await?) })?;
            if plan.preview.verdict == Verdict::Refused {
                return Err(Failure::Failed(format!("refused: {}", plan.preview.reason)));
            }
            let known = first_risks.get_or_insert_with(|| plan.preview.risks.clone());
            if let Some(risk) = plan.preview.risks.iter().find(|risk| self.yes && !known.contains(risk)) {
                return Err(Failure::Failed(format!("nothing was changed, as there is a new risk: {risk}")));
            }
            let shown = print(&plan);
            let Some(id) = plan.id.filter(|_| !self.dry_run) else {
                return shown.and_then(|()| print_line("dry run: nothing was changed")).map(|()| false);
            };
            shown.and_then(|()| self.confirm()).map_err(unchanged)?;
            match block_on(async { Ok(connection.client()?.apply(&id, &plan.etag).await) })? {
                Ok(()) => return Ok(true),
                Err(error) if error.is_precondition_failed() => {
                    print_line("\nthe cluster has changed meanwhile; this is the plan now\n")
                        .map_err(unchanged)?;
                }
                Err(error) => return Err(error.into()),
            }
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

/// A closed output must not look like success while the orders are not given.
fn unchanged(failure: Failure) -> Failure {
    match failure {
        Failure::Closed => Failure::Failed(format!("nothing was changed: {failure}")),
        other => other,
    }
}

fn print(Plan { orders, preview, .. }: &Plan) -> Result<(), Failure> {
    print_line(&format!("plan at epoch {}: {}\n", preview.epoch, orders.join(", ")))?;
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
