//! Decides the next step of a recovery from a survey: abandon the dead, repair the map, force the groups.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quoring_api::{
    command::{Proposal, Split, Timestamp, Version},
    error::Error,
    format,
    ids::{Epoch, GroupId, KeyRange, NodeId, Position, StoreId},
};
use serde::{Deserialize, Serialize};

use super::{
    MAX_ABANDONED_NODES, NUMBER_JUMP,
    machine::highest_node,
    plan::{self, Losses, RecoveryPlan, Request},
    survey::{EntryId, Health, Members, ReplicaState, Source, Survey},
};
use crate::{
    config::WithOptions,
    coordinator::command::{Command, RepairMap},
    ring::map::{ClusterMap, Coordinator, Shard},
    version_epoch::{self, WrongClock},
};

/// The order to a replica to become the only voter of its group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Force {
    pub group: GroupId,
    /// Where the replica's log ended when it was chosen; rejected if it ends elsewhere now.
    pub last: Option<EntryId>,
    /// The new term.
    pub term: u64,
    /// Encoded commands, which the group applies before any other.
    pub commands: Vec<Bytes>,
}

impl Force {
    /// Returns the epoch and the options of the map that an order to a coordinator was decided on.
    pub fn surveyed(&self) -> Option<WithOptions<Epoch>> {
        match format::decode_plain(self.commands.first()?) {
            Ok(WithOptions { value: Command::Refound { base, .. }, options }) => {
                Some(WithOptions::new(base, options))
            }
            _ => None,
        }
    }
}

/// One step of a recovery. Each may be repeated.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    /// Have every survivor refuse these stores.
    GiveUp(BTreeSet<StoreId>),
    /// Send the newest map to these nodes.
    Install(Vec<NodeId>),
    /// Admit the empty coordinator at an address under a number, with a map that lists it.
    Admit(String, NodeId, Box<ClusterMap>),
    /// Have the coordinators commit a change of the map.
    Mend(RepairMap),
    /// Remove logs that have no state, and that no survivor's state reaches.
    Discard(Vec<(NodeId, GroupId)>),
    /// Force replicas.
    Force(Vec<(NodeId, Force)>),
    /// Every group has a leader.
    Done,
}

/// A recovery under way. Its errors are [`Error::Unavailable`] where a later survey may get further.
#[derive(Debug)]
pub struct Recovery {
    request: Request,
    /// The arcs to recover, by their starts. The shards in them may change meanwhile.
    arcs: BTreeMap<Position, KeyRange>,
    /// What it has found so far.
    pub plan: RecoveryPlan,
}

impl Recovery {
    /// Plans a recovery, unless the groups have a majority.
    pub fn new(request: Request, survey: &Survey) -> Result<Self, Error> {
        let groups = select(&request, survey)?;
        let arcs = groups.into_iter().filter_map(|group| survey.key_range(group));
        let arcs = arcs.map(|arc| (arc.start, arc)).collect();
        let mut recovery = Self { request, arcs, plan: RecoveryPlan::default() };
        let losses = recovery.losses(survey)?;
        recovery.plan = plan::plan(survey, &losses, &dead(survey, &losses));
        Ok(recovery)
    }

    /// Returns the plan of a dry run, with the refusal that confirming it would meet.
    pub fn preview(mut self, survey: &Survey, now: Timestamp) -> RecoveryPlan {
        self.request.give_up = Some(self.plan.give_up.keys().copied().collect());
        if let Err(Error::Refused(why)) = self.next(survey, now) {
            self.plan.refused = Some(why);
        }
        self.plan
    }

    /// Returns the next step. Whatever can refuse the recovery does so before the first one.
    pub fn next(&mut self, survey: &Survey, now: Timestamp) -> Result<Step, Error> {
        let losses = self.losses(survey)?;
        let dead = dead(survey, &losses);
        self.check(survey, &losses, &dead)?;
        plan::merge(&mut self.plan, plan::plan(survey, &losses, &dead));
        let version = next_version(survey, &losses, now)?;
        let hosts = losses.iter().map(|(group, source)| Ok((*group, host(survey, *group, *source)?)));
        let hosts = hosts.collect::<Result<BTreeMap<_, _>, Error>>()?;

        let stores = &survey.given_up | &dead.into_values().map(|(_, store)| store).collect();
        if survey.alive.values().any(|report| report.given_up != stores) {
            return Ok(Step::GiveUp(stores));
        }
        let behind = survey.alive.iter().filter(|(_, report)| report.map != *survey.map);
        if let Some(nodes) = non_empty(behind.map(|(node, _)| *node)) {
            return Ok(Step::Install(nodes));
        }
        match (hosts.get(&GroupId::COORDINATOR), survey.vacant.clone()) {
            (Some(node), Some((addr, store))) => {
                let mut map = rebootstrapped(survey, now);
                map.coordinators.insert(*node, Coordinator { addr: addr.clone(), store });
                return Ok(Step::Admit(addr, *node, Box::new(map)));
            }
            (Some(_), None) => {}
            (None, _) => {
                if let Some(repair_map) = repair_map(survey, &losses, &hosts) {
                    return Ok(Step::Mend(repair_map));
                }
            }
        }
        let stateless = losses.keys().flat_map(|group| {
            let held =
                survey.replicas(*group).filter(|(_, held)| matches!(held.state, ReplicaState::Stateless(_)));
            held.map(|(node, _)| (node, *group))
        });
        if let Some(replicas) = non_empty(stateless) {
            return Ok(Step::Discard(replicas));
        }
        let order = |(group, node)| Some((node, force(survey, &losses, group, node, version, now)?));
        if let Some(orders) = non_empty(hosts.into_iter().filter_map(order)) {
            return Ok(Step::Force(orders));
        }
        let waits =
            |group: &GroupId| losses.contains_key(group) || !survey.logs(*group).any(|(_, log)| log.leads);
        match self.groups(survey).find(waits) {
            Some(group) => Err(Error::Unavailable(format!("{} has no leader yet", name(group)))),
            None => Ok(Step::Done),
        }
    }

    fn groups(&self, survey: &Survey) -> impl Iterator<Item = GroupId> {
        survey.groups().filter(|group| match survey.map.shard(*group) {
            Some((at, _)) => self.arcs.range(..=at).next_back().is_some_and(|(_, arc)| arc.contains(at)),
            None => self.request.coordinators,
        })
    }

    fn losses(&self, survey: &Survey) -> Result<Losses, Error> {
        let loss = |group| match survey.health(group) {
            Health::Sound => None,
            Health::Lost(source) => Some(Ok((group, source))),
            Health::Unknown(node) => Some(Err(not_running(node, group))),
        };
        self.groups(survey).filter_map(loss).collect()
    }

    /// Checks that the recovery is possible, and that the operator has agreed to all that it loses.
    fn check(&self, survey: &Survey, losses: &Losses, dead: &Members) -> Result<(), Error> {
        let Request { coordinators, allow_empty, give_up, .. } = &self.request;
        let is_confirmed = |node| give_up.as_ref().is_some_and(|confirmed| confirmed.contains(node));
        // A node is abandoned with all its replicas, also those of shards that are not recovered now.
        let is_affected = |group: &GroupId| {
            losses.contains_key(group) || survey.members(*group).keys().any(|node| dead.contains_key(node))
        };
        let empty = survey.groups().skip(1).find(|group| survey.lacks_copy(*group) && is_affected(group));
        let at_risk = survey.groups().find_map(|group| {
            let (ancestor, why) = survey.split_risk(group)?;
            (is_affected(&group) || losses.contains_key(&ancestor)).then_some((group, why))
        });
        let lacks_coordinators = match survey.health(GroupId::COORDINATOR) {
            Health::Sound => false,
            Health::Lost(_) => !coordinators,
            // They may turn out to be lost, and by then nobody must have been abandoned.
            Health::Unknown(node) => return Err(not_running(node, GroupId::COORDINATOR)),
        };
        let why = if lacks_coordinators {
            "the coordinators have lost their majority, too, so recover coordinators first: run \
             `quoring recover coordinators`"
                .into()
        } else if let Some((node, (addr, _))) = dead.iter().find(|(node, _)| !is_confirmed(*node)) {
            format!(
                "node {node} at {addr} does not answer, and you have not given it up; start it, or plan again"
            )
        } else if let Some((group, why)) = at_risk.filter(|_| !allow_empty) {
            format!(
                "shard {group} may lose all its data: {why}; start a worker of it that is not given up, restore a \
                 backup, or accept that with --allow-empty"
            )
        } else if let Some(group) = empty.filter(|_| !allow_empty) {
            format!(
                "no survivor has a whole copy of shard {group}; start a worker of it that is not given up, restore \
                 a backup, or accept the loss of its data with --allow-empty"
            )
        } else if !allow_empty
            && losses.contains_key(&GroupId::COORDINATOR)
            && let Some((group, node)) = survey.merge_risk(dead)
        {
            format!(
                "node {node} does not answer, and may alone know whether shard {group} was merged with the next \
                 one; start it, or accept the loss of their writes since then with --allow-empty"
            )
        } else if survey.map.is_restoring() {
            "this cluster is still being restored, and would lack a part of the backup; restore into a new one".into()
        } else if survey.given_up.len() + dead.len() > MAX_ABANDONED_NODES {
            format!("a cluster gives up at most {MAX_ABANDONED_NODES} nodes; restore a backup into a new one")
        } else {
            return Ok(());
        };
        Err(Error::Refused(why))
    }
}

/// Returns the groups that a request means. A shard and those whose data it still has are recovered together.
fn select(request: &Request, survey: &Survey) -> Result<BTreeSet<GroupId>, Error> {
    let cut_short = survey.unmapped().filter_map(|(at, _)| survey.map.shard_at(at));
    let cut_short: BTreeSet<GroupId> = cut_short.map(|(_, shard)| shard.group).collect();
    let is_sound = |group: &GroupId| survey.health(*group) == Health::Sound && !cut_short.contains(group);
    if let Some(group) = request.shards.iter().find(|group| survey.map.shard(**group).is_none()) {
        return Err(Error::NotFound(format!(
            "there is no shard {group}; name none to mean all that are lost"
        )));
    }
    let mut named = match request.coordinators {
        true => BTreeSet::from([GroupId::COORDINATOR]),
        false if request.shards.is_empty() => survey.groups().skip(1).filter(|id| !is_sound(id)).collect(),
        false => request.shards.clone(),
    };
    // A run that was interrupted may have recovered some of them, or all but the parts split off them.
    if named.iter().all(is_sound) {
        let is_part = |group: &GroupId| survey.ancestors(*group).any(|id| request.shards.contains(&id));
        named.extend(survey.groups().filter(|group| is_part(group) && !is_sound(group)));
    }
    if named.iter().all(is_sound) {
        return Err(Error::Refused(format!(
            "a majority of {} is alive, so there is nothing to recover; remove or replace dead nodes instead",
            named.first().map_or("every shard".into(), |group| name(*group))
        )));
    }
    let root = |group| match survey.health(group) {
        Health::Lost(Source::Ancestor(ancestor, _)) => ancestor,
        _ => group,
    };
    let roots: BTreeSet<GroupId> = named.into_iter().map(root).collect();
    Ok(survey.groups().filter(|group| roots.contains(&root(*group))).collect())
}

/// Returns the nodes that are still to be abandoned: all that may have a copy of a lost group, and are
/// silent.
fn dead(survey: &Survey, losses: &Losses) -> Members {
    let members = losses.keys().flat_map(|group| survey.members(*group));
    members.filter(|(node, (_, store))| !survey.is_alive(node) && !survey.given_up.contains(store)).collect()
}

/// Returns the version from which the lost shards count on.
fn next_version(survey: &Survey, losses: &Losses, now: Timestamp) -> Result<Version, Error> {
    if losses.keys().all(|group| *group == GroupId::COORDINATOR) {
        return Ok(0);
    }
    let known = losses.keys().flat_map(|group| survey.replicas(*group)).map(|(_, held)| held.applied.version);
    version_epoch::jump_or_leap(known.max().unwrap_or(0), now).map_err(|wrong| match wrong {
        // A shard that was just split off has the epoch of this second.
        WrongClock::Behind(1) => Error::Unavailable(wrong.to_string()),
        _ => Error::Refused(wrong.to_string()),
    })
}

/// Returns the node on which a lost group goes on.
fn host(survey: &Survey, group: GroupId, source: Source) -> Result<NodeId, Error> {
    let map = &survey.map;
    if let Source::Replica(node) | Source::Ancestor(_, node) = source {
        if survey.alive[&node].diverged && group != GroupId::COORDINATOR {
            return Err(Error::Refused(format!(
                "the furthest copy of shard {group} is on node {node}, whose state has failed a verification; stop \
                 that node to give it up, or restore a backup"
            )));
        }
        return Ok(node);
    }
    if let Some((_, shard)) = map.shard(group) {
        let alive = shard.replicas.iter().chain(map.workers.keys()).find(|node| survey.is_alive(node));
        return alive
            .copied()
            .ok_or_else(|| Error::Refused("no worker is left; start a new one first".into()));
    }
    match (survey.surviving_coordinator(), &survey.vacant) {
        (Some(node), _) => Ok(node),
        (None, Some((_, store))) => {
            let worker = map.workers.iter().find(|(_, worker)| worker.store == *store);
            Ok(worker.map_or(NodeId(highest_node(map) + NUMBER_JUMP), |(node, _)| *node))
        }
        _ if map.coordinators.keys().any(|node| survey.is_alive(node)) => {
            Err(Error::Unavailable("the new coordinator has not started its replica yet".into()))
        }
        _ => Err(Error::Refused(
            "no coordinator is left; start one on an empty directory (quoring coordinator PORT --dir DIR --join), \
             and name it with --to HOST:PORT"
                .into(),
        )),
    }
}

/// Returns the map with which the coordinator group goes on.
fn rebootstrapped(survey: &Survey, now: Timestamp) -> ClusterMap {
    let mut map = ClusterMap::clone(&survey.map);
    // Only the clock outranks the map of an earlier recovery that no survivor has heard of.
    map.epoch.0 = (map.epoch.0 + NUMBER_JUMP).max(version_epoch::jump(0, now).unwrap_or(0));
    map.settings_revision += NUMBER_JUMP;
    map.auth.last_id += NUMBER_JUMP;
    map.given_up.clone_from(&survey.given_up);
    map.coordinators.retain(|node, _| survey.is_alive(node));
    map
}

/// Returns the change of the map that is due, if any.
fn repair_map(survey: &Survey, losses: &Losses, hosts: &BTreeMap<GroupId, NodeId>) -> Option<RepairMap> {
    let (map, given_up) = (&survey.map, survey.given_up.clone());
    let mut repair_map =
        RepairMap { epoch: map.epoch, given_up, shards: survey.unmapped().collect(), remove: [].into() };
    if !repair_map.shards.is_empty() {
        return Some(repair_map);
    }
    let dead = map.workers.iter().filter(|(_, worker)| repair_map.given_up.contains(&worker.store));
    let dead: BTreeSet<NodeId> = dead.map(|(node, _)| *node).collect();
    repair_map.remove.clone_from(&dead);
    for (start, shard) in &map.shards {
        let Some(host) = hosts.get(&shard.group) else {
            // A dead worker stays listed for as long as a shard cannot do without its name.
            let has_others = shard.replicas.iter().any(|node| !dead.contains(node));
            if !(shard.initialized && has_others && survey.health(shard.group) == Health::Sound) {
                repair_map.remove.retain(|node| !shard.replicas.contains(node));
            }
            continue;
        };
        let mut next = shard.clone();
        next.replicas.retain(|node| survey.is_alive(node));
        next.outgoing.retain(|node| survey.is_alive(node) && node != host);
        if !next.replicas.contains(host) {
            next.outgoing.append(&mut next.replicas);
            next.replicas.push(*host);
        }
        if losses[&shard.group] == Source::Nothing && shard.parent.is_some() {
            // Under the old number, a lagging replica of the parent could still fork it, with another state.
            next = Shard { initialized: true, ..Shard::unassigned(next.replicas) };
        }
        if matches!(losses[&shard.group], Source::Ancestor(..))
            && survey.replica(shard.group, *host).is_some()
        {
            // A store forks no group that it already knows, even as an empty one.
            next.group = Shard::UNASSIGNED;
        }
        if next != *shard {
            repair_map.shards.push((*start, next));
        }
    }
    (!repair_map.shards.is_empty() || !repair_map.remove.is_empty() || repair_map.given_up != map.given_up)
        .then_some(repair_map)
}

/// Returns the order for a group's replica on a node; `None` while that replica is still to come.
fn force(
    survey: &Survey,
    losses: &Losses,
    group: GroupId,
    node: NodeId,
    version: Version,
    now: Timestamp,
) -> Option<Force> {
    if let Source::Ancestor(..) = losses[&group] {
        return None;
    }
    let last = survey.replica(group, node)?.log()?.last();
    let term = survey.replicas(group).map(|(_, replica)| replica.term).max()? + NUMBER_JUMP;
    let Some(arc) = survey.key_range(group) else {
        let command = Command::Refound { base: survey.map.epoch, map: Box::new(rebootstrapped(survey, now)) };
        let command = WithOptions::new(command, survey.map.options().clone());
        return Some(Force { group, last, term, commands: vec![format::encode_plain(&command, &[]).into()] });
    };
    // The replica may lack splits that the map has. From the top of its arc down, it splits off the shards
    // that have no other copy, and drops the rest.
    let heirs = losses.iter().filter(|(_, source)| **source == Source::Ancestor(group, node));
    let mut heirs: Vec<_> =
        heirs.filter_map(|(child, _)| Some((*child, survey.key_range(*child)?))).collect();
    heirs.sort_by_key(|(_, arc)| arc.start);
    let mut proposals: Vec<Proposal> = Vec::new();
    for (child, KeyRange { start: at, end }) in heirs.into_iter().rev() {
        let key_range = KeyRange { start: arc.start, end };
        proposals.extend([
            Proposal::Recover { version, key_range },
            Proposal::Split(Split { child, at, key_range }),
        ]);
    }
    proposals.push(Proposal::Recover { version, key_range: arc });
    let commands = proposals.iter().map(|proposal| format::encode_plain(proposal, &[]).into()).collect();
    Some(Force { group, last, term, commands })
}

fn not_running(node: NodeId, group: GroupId) -> Error {
    Error::Unavailable(format!(
        "node {node} has a copy of {} that does not run, or is still applying its log; see its /readyz, or stop \
         it to give it up",
        name(group)
    ))
}

fn non_empty<T>(items: impl Iterator<Item = T>) -> Option<Vec<T>> {
    Some(Vec::from_iter(items)).filter(|items| !items.is_empty())
}

/// Returns the name of a group, for messages.
pub fn name(group: GroupId) -> String {
    if group == GroupId::COORDINATOR { "the coordinator group".into() } else { format!("shard {group}") }
}
