//! `quoring replace`: gives the roles of a dead node to a new one (docs/operations/changes.md).
//!
//! Every step is an ordinary operation, which the coordinators check as usual. The steps add before they
//! remove. If the new node dies halfway and the old one returns, the cluster thus has all that it had before.
//! The remaining steps follow from the cluster's state alone, so an interrupted command can be repeated.

mod members;

use std::{fmt, time::Duration};

use clap::Args;
use quoring_api::{
    bodies::{diagnosis::NodeState, status::Cluster},
    ids::{NodeId, WorkerId},
};
use quoring_client::{self as client, Client, Target};
use quoring_core::config::Address;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use self::members::Found;
use super::{
    data::{Connection, block_on},
    exit::{Failure, print_line},
    operations::{
        DRAIN_POLL_INTERVAL, DRAIN_STALL_TIMEOUT, held_shards,
        obstacles::Obstacles,
        review::{Review, accepted, unchanged},
    },
};

/// How long a step is repeated while the cluster refuses it, as it does during an election or a move.
const REFUSED_STEP_TIMEOUT: Duration = Duration::from_secs(60);

/// How long a node that has just stopped may still count as running, because a diagnosis is reused briefly.
const DEATH_NOTICE_TIME: Duration = Duration::from_secs(3);

/// The most events in which a former member is looked for.
const MAX_SEARCHED_DEPARTURES: u32 = 100;

/// Replace a dead node with a new one
///
/// First start the new node on an empty directory, with --join. This command then gives it the dead node's
/// place among the coordinators, waits until the shards have all their replicas again, and removes the dead
/// node permanently. It shows its plan, and asks for confirmation. If it is interrupted, run it again.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    quoring replace 10.0.0.3:8080 10.0.0.4:8080 --dry-run\n  \
    quoring replace 10.0.0.3:8080 --yes")]
pub(super) struct Replace {
    /// The dead node's HOST:PORT or worker id, as quoring status shows them
    #[arg(value_parser = |text: &str| without_scheme(text).parse::<String>())]
    old: String,
    /// The new node's HOST:PORT [default: the dead node's address if a new node runs there, or else the
    /// worker that joined last]
    #[arg(value_parser = |text: &str| without_scheme(text).parse::<Address>())]
    new: Option<Address>,
    #[command(flatten)]
    review: Review,
    #[command(flatten)]
    connection: Connection,
}

/// A dead member, and the address of its successor.
struct Replacement {
    old: NodeId,
    new: String,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Step {
    Drain(WorkerId),
    AddCoordinator(String),
    RemoveCoordinator(NodeId),
    RemoveWorker(WorkerId),
}

impl Replace {
    pub(super) fn run(self) -> Result<(), Failure> {
        let (server, prepared) = block_on(async {
            let target = self.connection.target().await?;
            let prepared = self.prepare(&target.client()).await?;
            Ok((target.client().server().clone(), prepared))
        })?;
        let Some((replacement, steps)) = prepared.filter(|(_, steps)| !steps.is_empty()) else {
            return print_line(&format!(
                "nothing to replace: all members run, and no dead node is known as {}",
                self.old
            ));
        };
        let Self { old, review, connection, .. } = self;
        // The dead node is often the first of --server.
        let connection = connection.starting_at(&server);
        let list: Vec<_> =
            steps.iter().zip(1..).map(|(step, number)| format!("  {number}. {step}\n")).collect();
        let new = &replacement.new;
        print_line(&format!("to replace {old} with the new node at {new}:\n{}", list.concat()))
            .map_err(unchanged)?;
        if !review.run(&connection, &steps[0].operation())? {
            return Ok(());
        }
        block_on(async { replacement.finish(&connection.target().await?).await })?;
        print_line(&format!("the new node at {new} has replaced {old}"))
    }

    /// Finds both nodes. A node that was started a moment ago has `--timeout` to join.
    async fn prepare(&self, client: &Client) -> Result<Option<(Replacement, Vec<Step>)>, Failure> {
        let (name, deadline) = (&self.old, Instant::now() + self.connection.timeout);
        let noticed_by = Instant::now() + DEATH_NOTICE_TIME;
        loop {
            let may_be_outdated = Instant::now() < noticed_by;
            // Without a majority, this fails and says why.
            let cluster = client.cluster().await?;
            let nodes = client.diagnosis().await?.nodes;
            let (old, joined) = match members::find(&nodes, name, self.new.as_ref().map(Address::as_str)) {
                Found::Both(old, new) => (old, Some(new)),
                Found::OnlyOld(old) => (old, None),
                Found::Running | Found::Nothing if may_be_outdated => {
                    sleep(DRAIN_POLL_INTERVAL).await;
                    continue;
                }
                Found::Nothing => {
                    let is_known =
                        nodes.iter().any(|node| node.addr == *name) || has_left(client, name).await?;
                    return if is_known { Ok(None) } else { Err(unknown(name, None)) };
                }
                Found::Running => {
                    return Err(Failure::Failed(format!(
                        "{name} still answers, and only a dead node is replaced; stop it first"
                    )));
                }
                Found::Unknown(dead) => return Err(unknown(name, dead)),
            };
            let live: Vec<_> =
                nodes.iter().filter(|node| !members::is_dead(node)).map(|it| it.node).collect();
            let joined = joined.filter(|_| has_room(&cluster, old.node, &live));
            let is_last_try = Instant::now() >= deadline;
            match self.successor(client, &cluster, old, joined, is_last_try).await {
                Ok(new) => {
                    let replacement = Replacement { old: old.node, new: new.to_owned() };
                    let steps = replacement.steps(&cluster);
                    return Ok(Some((replacement, steps)));
                }
                Err(obstacle) if is_last_try => return Err(obstacle),
                Err(_) => sleep(DRAIN_POLL_INTERVAL).await,
            }
        }
    }

    /// Returns the address of the new node, after checking that it can become a coordinator if it has to.
    /// `joined` is the choice among the members.
    async fn successor<'a>(
        &'a self,
        client: &Client,
        cluster: &Cluster,
        old: &'a NodeState,
        joined: Option<&'a str>,
        is_last_try: bool,
    ) -> Result<&'a str, Failure> {
        let plan = async |addr: &str| client.plan(&Step::AddCoordinator(addr.into()).operation()).await;
        // The first node of --peers joins as a worker only after it has become a coordinator. A node at
        // another address is more likely about to join, and its plan is clearer after that.
        let expected = self.new.as_ref().map_or(&*old.addr, Address::as_str);
        let may_be_waiting = joined != Some(expected) && (expected == old.addr || is_last_try);
        if old.coordinates && may_be_waiting && accepted(plan(expected).await?).is_ok() {
            return Ok(expected);
        }
        let new = joined.ok_or_else(|| self.no_successor())?;
        if old.coordinates && !has_other_coordinator(cluster, old.node, new) {
            accepted(plan(new).await?)?;
        }
        Ok(new)
    }

    fn no_successor(&self) -> Failure {
        let place = self.new.as_ref().map(|new| format!(" at {new}")).unwrap_or_default();
        Failure::Failed(format!(
            "no new node has joined{place}, so nothing was changed; start one on an empty directory with --join \
             and the old node's --zone, if it had one, or read in its log why it cannot join"
        ))
    }
}

impl Replacement {
    fn steps(&self, cluster: &Cluster) -> Vec<Step> {
        let mut steps = Vec::new();
        if let Some(addr) = cluster.coordinators.members.get(&self.old) {
            if !has_other_coordinator(cluster, self.old, &self.new) {
                steps.push(Step::AddCoordinator(self.new.clone()));
            }
            // At the same address, the addition removes the old coordinator.
            if *addr != self.new {
                steps.push(Step::RemoveCoordinator(self.old));
            }
        }
        if let Some(old) = cluster.workers.iter().find(|worker| worker.node == Some(self.old)) {
            // The first step's plan is shown, and that of the drain says most, if the new worker is there.
            let has_joined = cluster.workers.iter().any(|it| it.id != old.id && it.addr == self.new);
            steps.insert(if has_joined { 0 } else { steps.len() }, Step::Drain(old.id.clone()));
            steps.push(Step::RemoveWorker(old.id.clone()));
        }
        steps
    }

    /// Takes the steps after the first, each when the cluster is ready for it.
    async fn finish(&self, target: &Target) -> Result<(), Failure> {
        let (mut last, mut since) = ((String::new(), 0), Instant::now());
        let mut obstacles = Obstacles::default();
        loop {
            let cluster = target.clone().call(|client| async move { client.cluster().await }).await;
            let cluster = cluster.map_err(unfinished)?;
            let is_draining = cluster.workers.iter().any(|it| it.node == Some(self.old) && it.draining);
            let next = self
                .steps(&cluster)
                .into_iter()
                .find(|step| !(is_draining && matches!(step, Step::Drain(_))));
            let (doing, step) = match (next, cluster.coordinators.changes.is_empty()) {
                (_, false) => ("waiting for the coordinators to change".to_owned(), None),
                (None, true) => return Ok(()),
                (Some(Step::RemoveWorker(id)), true) if held_shards(&cluster, &id) > 0 => {
                    (format!("copying shards: {} left", held_shards(&cluster, &id)), None)
                }
                (Some(step), true) => (step.to_string(), Some(step)),
            };
            if doing != last.0 {
                print_line(&doing).map_err(unfinished)?;
            }
            let progress = (doing, cluster.moves.iter().filter_map(|it| it.sent_bytes).sum::<u64>());
            if progress != last {
                (last, since) = (progress, Instant::now());
            }
            if let Some(step) = step
                && let Err(error) = step.take(&target.client()).await
            {
                let may_pass = error.is_transient() || error.is_refused() || error.is_not_found();
                if !may_pass || since.elapsed() >= REFUSED_STEP_TIMEOUT {
                    return Err(unfinished(error));
                }
            }
            obstacles.explain(&target.client(), since).await;
            if since.elapsed() >= DRAIN_STALL_TIMEOUT {
                return Err(unfinished(format!(
                    "no progress for {} s ({})",
                    DRAIN_STALL_TIMEOUT.as_secs(),
                    last.0
                )));
            }
            sleep(DRAIN_POLL_INTERVAL).await;
        }
    }
}

impl Step {
    /// Returns the step as the body of `POST /plan`.
    fn operation(&self) -> Value {
        match self {
            Step::Drain(id) => json!({ "drain": [id] }),
            Step::AddCoordinator(addr) => json!({ "add_coordinators": [addr] }),
            Step::RemoveCoordinator(node) => json!({ "remove_coordinators": [node.to_string()] }),
            Step::RemoveWorker(id) => json!({ "remove": [id] }),
        }
    }

    async fn take(&self, client: &Client) -> Result<(), client::Error> {
        match self {
            Step::Drain(id) => client.drain(id, true).await,
            Step::AddCoordinator(addr) => client.add_coordinator(addr).await.map(drop),
            Step::RemoveCoordinator(node) => client.remove_coordinator(&node.to_string()).await.map(drop),
            Step::RemoveWorker(id) => client.remove(id).await,
        }
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Step::Drain(id) => {
                write!(f, "drain worker {id}, whose shards are copied from their other replicas")
            }
            Step::AddCoordinator(addr) => write!(f, "make the new node at {addr} a coordinator"),
            Step::RemoveCoordinator(node) => write!(f, "remove coordinator {node}"),
            Step::RemoveWorker(id) => write!(f, "remove worker {id}"),
        }
    }
}

/// Lets a node be named as in `--server`.
fn without_scheme(name: &str) -> &str {
    name.split_once("://").map_or(name, |(_, rest)| rest.trim_end_matches('/'))
}

/// Returns whether a former member had this address or id. The map forgets such members, so only the events
/// tell a repeated command from a mistyped name.
async fn has_left(client: &Client, name: &str) -> Result<bool, Failure> {
    let events = client.events(MAX_SEARCHED_DEPARTURES, Some("leave")).await?.events;
    let worker = format!("Worker {name} ");
    Ok(events.iter().any(|event| event.node.as_deref() == Some(name) || event.text.starts_with(&worker)))
}

fn unknown(name: &str, dead: Option<&NodeState>) -> Failure {
    let hint = dead.map(|dead| format!("; the member at {} does not answer", dead.addr));
    Failure::NotFound(format!("no member has the address or id {name}{}", hint.unwrap_or_default()))
}

fn has_other_coordinator(cluster: &Cluster, old: NodeId, addr: &str) -> bool {
    cluster.coordinators.members.iter().any(|(node, at)| *node != old && at == addr)
}

/// Returns whether each replica of the node `old` has a live worker to go to.
fn has_room(cluster: &Cluster, old: NodeId, live: &[NodeId]) -> bool {
    let Some(old) = cluster.workers.iter().find(|worker| worker.node == Some(old)) else { return true };
    let takers =
        cluster.workers.iter().filter(|it| !it.draining && it.node.is_some_and(|it| live.contains(&it)));
    let mut shards = cluster.shards.iter().filter(|shard| shard.replicas.contains(&old.id));
    shards.all(|shard| takers.clone().any(|worker| !shard.replicas.contains(&worker.id)))
}

fn unfinished(why: impl fmt::Display) -> Failure {
    Failure::Failed(format!("the replacement is not complete, and the same command continues it: {why}"))
}
