//! Workers that join the cluster, or rejoin it after a restart.

use std::collections::BTreeMap;

use quoring_api::ids::{Epoch, GroupId, Incarnation, NodeId, Position, WorkerId};

use super::{
    command::Reply,
    state::{
        Changed, MAX_WORKERS, Record, Refusal, State, bootstrapped, bump_epoch, may_also_work,
        record_removed, refuse, refuse_stale, remove_replicas, take_number,
    },
};
use crate::ring::map::{ClusterMap, Worker};

impl State {
    pub(super) fn join(
        &mut self,
        worker: Worker,
        incarnation: Incarnation,
        number: Option<NodeId>,
        replace: Option<Epoch>,
        changed: &mut Changed,
    ) -> Result<Reply, Refusal> {
        let present = self.by_id.get(&worker.id).copied();
        let map = bootstrapped(&mut self.map)?;
        let cluster = map.cluster;
        if let Some(number) = number {
            check_identity(map, &self.removed, number, &worker)?;
        }
        if let Some(node) = present
            && let Some(known) = map.workers.get(&node)
        {
            if known.store == worker.store {
                return self.rejoin(node, worker, incarnation, changed);
            }
            if let Some(judged) = replace.filter(|judged| *judged != map.epoch) {
                return refuse_stale(map.epoch, judged, "replacement", &worker.id);
            }
            if replace.is_none() {
                return refuse(format!(
                    "a worker with the id {} is already active at {} with another directory; stop that one, \
                     or start this one on an empty directory",
                    worker.id, known.addr
                ));
            }
        }
        let retired = present.filter(|node| map.workers.contains_key(node));
        if retired.is_none() && map.workers.len() >= MAX_WORKERS {
            return refuse(format!(
                "the cluster already has the maximum of {MAX_WORKERS} workers; remove one \
                first"
            ));
        }
        // A coordinator that becomes a worker, too, keeps its number.
        let coordinator = map.coordinators.iter().find(|(_, known)| known.store == worker.store);
        let (node, next_node) = match coordinator {
            Some((node, _)) => {
                check_identity(map, &self.removed, *node, &worker)?;
                (*node, self.next_node)
            }
            None => take_number(self.next_node)?,
        };
        if let Some(retired) = retired {
            check_replaceable(map, retired, &worker.id)?;
            self.hand_over(retired, node, changed)?;
        }
        let map = bootstrapped(&mut self.map)?;
        map.workers.insert(node, worker.clone());
        bump_epoch(map, changed);
        let epoch = map.epoch;
        self.next_node = next_node;
        self.by_id.insert(worker.id.clone(), node);
        self.incarnations.insert(node, incarnation);
        changed.add(Record::Worker(node));
        changed.add(Record::Incarnation(node));
        if self.pinged.remove(&worker.id).is_some() {
            changed.add(Record::Pinged(worker.id));
        }
        Ok(Reply::Joined { node, cluster, epoch })
    }

    /// Renews the membership of a worker that has the store it joined with.
    fn rejoin(
        &mut self,
        node: NodeId,
        worker: Worker,
        incarnation: Incarnation,
        changed: &mut Changed,
    ) -> Result<Reply, Refusal> {
        if let Some(last) = self.incarnations.get(&node)
            && incarnation.is_rolled_back_from(last)
        {
            return Err(Refusal::RolledBack(last.durable_seq));
        }
        if self.incarnations.insert(node, incarnation) != Some(incarnation) {
            changed.add(Record::Incarnation(node));
        }
        let map = bootstrapped(&mut self.map)?;
        if let Some(known) = map.workers.get_mut(&node)
            && (&known.addr, &known.zone) != (&worker.addr, &worker.zone)
        {
            (known.addr, known.zone) = (worker.addr, worker.zone);
            bump_epoch(map, changed);
            changed.add(Record::Worker(node));
        }
        Ok(Reply::Joined { node, cluster: map.cluster, epoch: map.epoch })
    }

    /// Removes a worker whose id came back with another store, as node `successor`. Initialized shards lose
    /// that replica; `successor` takes its place in the others.
    fn hand_over(
        &mut self,
        retired: NodeId,
        successor: NodeId,
        changed: &mut Changed,
    ) -> Result<(), Refusal> {
        let map = bootstrapped(&mut self.map)?;
        let uninitialized = map.shards_of(retired).filter(|(_, shard)| !shard.initialized);
        let uninitialized: Vec<Position> = uninitialized.map(|(start, _)| start).collect();
        let Some(next_group) = self.next_group.checked_add(uninitialized.len() as u64) else {
            return refuse("all group numbers have been used");
        };
        // The old directory may have started these groups, alone or with others. They are therefore recreated
        // with new group numbers: the old groups served nothing, and never will ([`ClusterMap::may_serve`]).
        for (start, group) in uninitialized.into_iter().zip((self.next_group..).map(GroupId)) {
            let Some(shard) = map.shards.get_mut(&start) else { continue };
            self.by_group.remove(&shard.group);
            self.by_group.insert(group, start);
            shard.group = group;
            for replica in shard.replicas.iter_mut().filter(|replica| **replica == retired) {
                *replica = successor;
            }
            changed.add(Record::Shard(start));
        }
        self.next_group = next_group;
        remove_replicas(map, retired, changed);
        if let Some(old) = map.workers.remove(&retired) {
            record_removed(&mut self.removed, &map.coordinators, retired, old.id, changed);
        }
        self.incarnations.remove(&retired);
        changed.add(Record::Worker(retired));
        changed.add(Record::Incarnation(retired));
        Ok(())
    }
}

/// Checks that a worker that joins with this number is the node that it was assigned to.
fn check_identity(
    map: &ClusterMap,
    removed: &BTreeMap<NodeId, WorkerId>,
    number: NodeId,
    worker: &Worker,
) -> Result<(), Refusal> {
    let coordinator = map.coordinators.get(&number).filter(|known| known.store == worker.store);
    match map.workers.get(&number) {
        Some(known) if known.id == worker.id && known.store == worker.store => Ok(()),
        None if coordinator.is_some() && may_also_work(map, removed, number) => Ok(()),
        Some(known) => refuse(format!(
            "node {number} is worker {} with another id or directory; start this one on an empty directory",
            known.id
        )),
        None => refuse(format!(
            "worker {} was removed from this cluster; to join again, start it on an empty directory, as a new \
             worker",
            worker.id
        )),
    }
}

/// Checks that a worker's directory is no longer needed. A shard that is being split off has the members of
/// its parent, and only they can tell whether it has started. To give up an only copy, an operator must know
/// that it is lost, as the directory is never accepted again.
fn check_replaceable(map: &ClusterMap, node: NodeId, id: &WorkerId) -> Result<(), Refusal> {
    for (_, shard) in map.shards_of(node) {
        let group = shard.group;
        if shard.initialized && shard.replicas.len() == 1 {
            return refuse(format!(
                "the previous directory of worker {id} has the only copy of shard {group}: start the worker \
                 with that directory; if it is lost for good, so is the shard's data, and this worker can \
                 join under a new id: remove the file `id` from its directory"
            ));
        }
        if !shard.initialized && shard.parent.is_some() {
            return refuse(format!(
                "shard {group} is still being created with the previous directory of worker {id}; try again \
                 when it has a leader"
            ));
        }
    }
    Ok(())
}
