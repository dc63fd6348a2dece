//! `quoring recover`: plans a recovery from a lost majority, shows it, has it confirmed, and runs it.

use std::{
    collections::BTreeMap,
    fs::File,
    io::{self, IsTerminal as _, Write as _},
    path::{Path, PathBuf},
    time::{Duration, UNIX_EPOCH},
};

use clap::{Args, Subcommand};
use quoring_api::ids::{GroupId, NodeId};
use quoring_core::{
    config::Address,
    coordinator::recovery::{
        plan::{CopyStatus, LostGroup, RECOVERY_TIMEOUT, RecoveryPlan, Request},
        steps::name,
    },
};

use super::{
    data::{Connection, block_on},
    exit::{Failure, print_line, write_out},
    hints,
    show::or_dash,
    table,
};
use crate::runtime::{clock, key_files};

/// Recover from the permanent loss of a majority
///
/// This is the last resort. Acknowledged writes may be lost, and the group's nodes that do not answer can
/// never return. First start every node that can still run, and switch off the others. Then name any
/// surviving node with --server. If both shards and coordinators have lost their majority, recover the
/// coordinators first. You can run an interrupted recovery again.
///
/// Without coordinators, no node accepts tokens. If the cluster requires tokens, run this command on a
/// surviving node's machine, with --token-file DIR/local.token.
#[derive(Debug, Args)]
#[command(
    arg_required_else_help = false,
    after_help = "Examples:\n  \
    quoring recover shard --dry-run\n  \
    quoring recover shard 3 --yes\n  \
    quoring recover coordinators --server http://10.0.0.1:8080\n  \
    quoring recover coordinators --server http://10.0.0.5:8001 --to 10.0.0.9:7001"
)]
pub(super) struct Recover {
    #[command(subcommand)]
    what: What,
    /// Only show how up to date each replica is, and what may be lost
    #[arg(long, global = true)]
    dry_run: bool,
    /// Accept the loss of shards that have no complete replica left, or of a merge that no survivor knows
    #[arg(long, global = true)]
    allow_empty: bool,
    /// Do not ask for confirmation
    #[arg(long, short, global = true)]
    yes: bool,
    /// Append a JSON report of the possible losses to this file [default: recovery-TIME.json]
    #[arg(long, global = true, value_name = "FILE")]
    report: Option<PathBuf>,
    #[command(flatten)]
    connection: Connection,
}

#[derive(Debug, Subcommand)]
enum What {
    /// Recover shards from their best surviving replicas
    #[command(alias = "shards")]
    Shard {
        /// The shards [default: all that have lost their majority]
        #[arg(value_name = "ID", value_delimiter = ',')]
        ids: Vec<u64>,
    },
    /// Recover the coordinator group from the newest cluster map that any node has
    Coordinators {
        /// The new coordinator, if none has survived. Start it with --join on an empty directory [default: a
        /// coordinator at the address of a lost one, or a surviving node of quoring serve]
        #[arg(long, value_name = "HOST:PORT")]
        to: Option<Address>,
    },
}

impl Recover {
    pub(super) fn run(self) -> Result<(), Failure> {
        let mut request = match self.what {
            What::Shard { ids } => {
                Request { shards: ids.into_iter().map(GroupId).collect(), ..Request::default() }
            }
            What::Coordinators { to } => {
                Request { coordinators: true, to: to.map(|addr| addr.to_string()), ..Request::default() }
            }
        };
        request.allow_empty = self.allow_empty;
        let connection = self.connection.with_more_time(RECOVERY_TIMEOUT);
        // Each has a connection of its own: the operator may think for a long time between them.
        let send = |request: &Request| block_on(async { Ok(connection.client()?.recover(request).await?) });
        let plan = send(&request)?;
        let shown = print_line(format!("{}\n{}", show(&plan), also_lost(&plan)).trim_end());
        if self.dry_run {
            let refused =
                plan.refused.map(|why| format!("this would be refused: {why}\n")).unwrap_or_default();
            return shown.and_then(|()| hints::print(&format!("{refused}dry run: nothing was changed")));
        }
        if let Some(why) = plan.refused {
            return Err(Failure::Failed(why));
        }
        shown.map_err(|why| Failure::Failed(format!("nothing was changed: {why}")))?;
        if !self.yes {
            confirm()?;
        }
        let now = humantime::format_rfc3339_millis(clock::machine_time()).to_string().replace(['-', ':'], "");
        let path = self.report.unwrap_or_else(|| format!("recovery-{now}.json").into());
        // Before anything is done: afterwards no node can tell how far the copies were.
        append(&path, &plan)?;
        request.give_up = Some(plan.give_up.keys().copied().collect());
        let done = send(&request)?;
        if done.groups != plan.groups {
            append(&path, &done)?;
        }
        print_line(&format!("recovered; {} says what may be lost", path.display()))?;
        next_steps(&request, &done).into_iter().try_for_each(hints::print)
    }
}

/// Returns what is left to do, in the order of docs/operations/recovery.md.
fn next_steps(request: &Request, done: &RecoveryPlan) -> Vec<&'static str> {
    let next = match done.also_lost.is_empty() {
        true => {
            "start new nodes on empty directories at once; for the commands that add them, run `quoring status`"
        }
        false => "some shards still have no majority; if it is lost for good, run `quoring recover shard`",
    };
    let tokens = "if the cluster has tokens, a revoked one may be valid again; to check, run `quoring auth token list`";
    let mut steps = vec!["keep the nodes that were given up switched off", next];
    steps.extend(request.coordinators.then_some(tokens));
    steps
}

fn confirm() -> Result<(), Failure> {
    if !io::stdin().is_terminal() {
        return Err(Failure::Usage("nothing was changed; confirm this plan with --yes".into()));
    }
    write_out(b"This cannot be undone. Type yes to go on: ")?;
    match io::stdin().lines().next() {
        Some(Ok(answer)) if answer.trim().eq_ignore_ascii_case("yes") => Ok(()),
        _ => Err(Failure::Failed("not confirmed; nothing was changed".into())),
    }
}

fn append(path: &Path, plan: &RecoveryPlan) -> Result<(), Failure> {
    let write = || {
        key_files::refuse(path)?;
        let mut file = File::options().create(true).append(true).open(path)?;
        writeln!(file, "{}", serde_json::to_string_pretty(plan)?)?;
        file.sync_all()
    };
    write()
        .map_err(|error| Failure::Failed(format!("cannot write {}: {error}; see --report", path.display())))
}

fn show(plan: &RecoveryPlan) -> String {
    let list = |what: &str, nodes: &BTreeMap<NodeId, String>| {
        let named: Vec<_> = nodes.iter().map(|(node, addr)| format!("node {node} at {addr}")).collect();
        (!named.is_empty()).then(|| format!("{what}: {}", named.join(", ")))
    };
    let give_up = list("to be given up for good, with their copies of all shards", &plan.give_up);
    let silent = list("also silent, and may know more; start them first if you can", &plan.silent);
    plan.groups.iter().map(show_group).chain(give_up).chain(silent).collect::<Vec<_>>().join("\n")
}

fn show_group(group: &LostGroup) -> String {
    let row = |copy: &CopyStatus| {
        let time = copy.time_ms.map(|at| UNIX_EPOCH + Duration::from_millis(at.0));
        let kept = if group.keep == Some(copy.node) { ", kept" } else { "" };
        let mut row = vec![copy.node.to_string(), or_dash(copy.worker.as_ref()), copy.addr.clone()];
        row.push(format!("{}{kept}", copy.state));
        row.extend([copy.term, copy.last, copy.commit, copy.version].map(or_dash));
        row.push(or_dash(time.map(humantime::format_rfc3339_millis)));
        row
    };
    let head = ["NODE", "WORKER", "ADDR", "COPY", "TERM", "LAST", "COMMIT", "VERSION", "AS OF"];
    let copies = table::plain(&head, &group.copies.iter().map(row).collect::<Vec<_>>());
    let range = group.range.map(|arc| format!(" ({} to {})", arc.start, arc.last())).unwrap_or_default();
    format!("{}{range} has lost its majority\n{copies}may be lost: {}\n", name(group.id), group.may_be_lost)
}

/// Returns a line about the groups that need another recovery, if there are any.
fn also_lost(plan: &RecoveryPlan) -> String {
    let groups: Vec<_> = plan.also_lost.iter().copied().map(name).collect();
    if groups.is_empty() { String::new() } else { format!("also without a majority: {}", groups.join(", ")) }
}
