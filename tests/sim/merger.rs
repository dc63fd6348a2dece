//! An operator who merges and splits shards all the time.

use std::{collections::BTreeSet, sync::Arc};

use quoring::cluster::{
    consensus::group::Group,
    replica::ShardReplica,
    rpc::{
        self,
        coordinator::SplitShard,
        merge::{MergeShards, Merged},
    },
};
use quoring_api::{
    command::{MergeStep, Proposal},
    error::Error,
    ids::{Epoch, GroupId},
};
use rand::{RngExt as _, rngs::StdRng, seq::IndexedRandom as _};
use tokio::sync::oneshot::Receiver;

use super::{faults::Faults, net::NodeIndex, requests::spawn_on, world::World};

/// Interval between requests, ms.
const REQUEST_INTERVAL_MS: u64 = 200;

/// About as long as shards are frozen, ms.
const FROZEN_MS: u64 = 60;

pub(crate) struct Merger {
    rng: StdRng,
    /// The injected bug: a frozen shard does not wait for the map.
    thaws_early: bool,
    /// The merges that have frozen a shard.
    frozen: BTreeSet<Epoch>,
    answers: Vec<Receiver<Result<Merged, Error>>>,
}

impl Merger {
    pub(crate) fn new(seed: u64, thaws_early: bool) -> Self {
        Self { rng: super::rng(seed, "merger", 0), thaws_early, frozen: BTreeSet::new(), answers: Vec::new() }
    }

    pub(crate) fn step(&mut self, world: &World, faults: &mut Faults) {
        for (place, group, epoch) in frozen(world) {
            // Few faults would hit so short a time by chance.
            if self.frozen.insert(epoch) && self.rng.random_bool(0.5) {
                faults.next_at = world.now + self.rng.random_range(0..FROZEN_MS);
            }
            if self.thaws_early && group.is_leader() {
                propose(world, place, group, MergeStep::Thaw { epoch, version: 0 });
            }
        }
        if !world.now.is_multiple_of(REQUEST_INTERVAL_MS) {
            return;
        }
        let (Some(at), Some(map)) = (world.any_up(&mut self.rng), world.map()) else { return };
        let shards: Vec<GroupId> = map.shards.values().map(|shard| shard.group).collect();
        let Some(&group) = shards.choose(&mut self.rng) else { return };
        if shards.len() < self.rng.random_range(2..=4) {
            drop(spawn_on(world, at, move |node, deadline| async move {
                node.router().coordinate(SplitShard { group, at: None }, deadline).await
            }));
        } else {
            self.answers.push(request_merge(world, at, group));
        }
    }

    /// Returns how many merges have frozen a shard, and how many were acknowledged.
    pub(crate) fn counts(self) -> (usize, usize) {
        let merged = self.answers.into_iter().filter_map(|mut answer| answer.try_recv().ok()?.ok());
        (self.frozen.len(), merged.count())
    }
}

pub(crate) fn request_merge(world: &World, at: NodeIndex, group: GroupId) -> Receiver<Result<Merged, Error>> {
    spawn_on(world, at, move |node, deadline| async move {
        node.router().coordinate(MergeShards { group, epoch: None }, deadline).await
    })
}

/// Proposes a step at a replica, behind the coordinators' back.
pub(crate) fn propose(world: &World, at: NodeIndex, group: Arc<Group>, step: MergeStep) {
    let proposal = rpc::encode::<Proposal>(&Proposal::Merge(step));
    drop(spawn_on(world, at, |_, deadline| async move { group.propose(proposal, deadline).await }));
}

/// Returns the frozen replicas.
pub(crate) fn frozen(world: &World) -> Vec<(NodeIndex, Arc<Group>, Epoch)> {
    let hosts = world.nodes.iter().filter_map(|node| Some((node.place, node.headless()?.host())));
    let replicas =
        hosts.flat_map(|(place, host)| ShardReplica::all(host).into_iter().map(move |group| (place, group)));
    replicas
        .filter_map(|(place, group)| {
            group.holds().frozen().map(|epoch| (place, group.group().clone(), epoch))
        })
        .collect()
}

/// Fails while a replica is frozen, or a disk has a group that the map lacks.
pub(crate) fn nothing_is_left(world: &World) -> Result<(), String> {
    let map = world.map().ok_or("no node has a map")?;
    let mut stored =
        world.nodes.iter().filter_map(|node| node.headless()).flat_map(|node| node.host().store().groups());
    match (stored.find(|id| *id != 0 && map.shard(GroupId(*id)).is_none()), frozen(world).first()) {
        (Some(id), _) => Err(format!("group {id} is not wiped")),
        (_, Some((_, group, _))) => Err(format!("shard {} is frozen", group.id())),
        _ => world.is_healthy(),
    }
}
