//! The coordinator group's state machine: applies commands to the [`State`].
//!
//! It is total: every command has a reply, and a rejected one changes nothing. The cost follows what a
//! command touches, never the number of shards. Exceptions are [`Command::Remove`] and a [`Command::Join`]
//! that retires a worker, which read every shard once, and [`Command::Batch`], which copies the state.

use std::collections::{BTreeMap, BTreeSet};

use quoring_api::{
    command::Timestamp,
    error::Error,
    ids::{ClusterId, Epoch, GroupId, NodeId, Position, WorkerId},
};

use super::{
    backups,
    command::{Command, MergeEvent, Reply, Scaling},
    state::{
        Changed, MAX_PINGED, MAX_SHARDS, Pinged, Record, Refusal, State, TOO_MANY_PINGED, bootstrapped,
        bump_epoch, record_removed, refuse, refuse_stale, remove_replicas,
    },
    status::rfc3339,
    verification::runs::Event,
};
use crate::{
    auth::Auth,
    config::{ClusterOptions, Settings},
    quorum::is_majority,
    ring::{
        map::{ClusterMap, Coordinator, Shard, Worker},
        restore::{Refused, Restore, Step},
    },
};

impl State {
    /// Applies a command that has no options.
    pub fn apply(&mut self, command: &Command, at: Timestamp) -> (Reply, Changed) {
        self.execute(command, &ClusterOptions::default(), at)
    }

    /// Applies a command; `Changed` lists the records to write again ([`State::write`]). The options belong
    /// to the command's settings or map.
    pub(crate) fn execute(
        &mut self,
        command: &Command,
        options: &ClusterOptions,
        at: Timestamp,
    ) -> (Reply, Changed) {
        let mut changed = Changed::default();
        let outcome = match command {
            Command::Bootstrap { cluster, settings, coordinators, restore } => {
                self.bootstrap(*cluster, settings, options, coordinators, *restore, &mut changed)
            }
            Command::Join { id, store, addr, zone, node, replace, incarnation } => {
                let worker = Worker {
                    id: id.clone(),
                    addr: addr.clone(),
                    store: *store,
                    zone: zone.clone(),
                    draining: false,
                };
                self.join(worker, *incarnation, *node, *replace, &mut changed)
            }
            Command::Restore { backup, step } => self.restore(*backup, step, &mut changed),
            Command::Ping { id, addr, forget } => self.ping(id, addr, forget, at, &mut changed),
            Command::Place { epoch, shards } => self.place(*epoch, shards, &mut changed),
            Command::MarkInitialized { groups } => self.mark_initialized(groups, &mut changed),
            Command::Drain { worker, draining, epoch } => self.drain(worker, *draining, *epoch, &mut changed),
            Command::Remove { worker, epoch } => self.remove(worker, *epoch, &mut changed),
            Command::AddCoordinator { addr, store, expected_members } => {
                self.add_coordinator(addr, *store, expected_members, &mut changed)
            }
            Command::RemoveCoordinator { node, expected_members } => {
                self.remove_coordinator(*node, expected_members, &mut changed)
            }
            Command::MoveCoordinator { node, store, addr } => {
                self.move_coordinator(*node, *store, addr, &mut changed)
            }
            Command::Verify(event) => self.verify(event, at, &mut changed),
            Command::Split { epoch, group, at } => self
                .split(*epoch, *group, *at, &mut changed)
                .inspect(|_| self.record_manual_split(*at, &mut changed)),
            Command::Merge(event @ MergeEvent::Begin { .. }) => {
                self.change_merge(*event, &mut changed).inspect(|_| self.record_manual_merge(&mut changed))
            }
            Command::Scale(Scaling::Split { epoch, group, at }) => {
                self.split(*epoch, *group, *at, &mut changed)
            }
            Command::Scale(Scaling::BeginMerge { epoch, group }) => {
                self.change_merge(MergeEvent::Begin { epoch: *epoch, group: *group }, &mut changed)
            }
            Command::Merge(event) => self.change_merge(*event, &mut changed),
            Command::Auth { by, change } => self.change_auth(*by, change, at, &mut changed),
            Command::RecordUses { uses } => self.record_uses(uses, &mut changed),
            Command::Backup(change) => self.change_backup(change, at, &mut changed),
            Command::Refound { base, map } => self.rebootstrap(*base, map, options, &mut changed),
            Command::Batch { epoch, orders: operations } => self.batch(*epoch, operations, at, &mut changed),
            Command::Mend(repair_map) => self.repair_map(repair_map, &mut changed),
            Command::ChangeSettings(change) => self.change_settings(change, options, at, &mut changed),
            Command::RaiseVersion { to, supported_by } => self.raise_version(*to, supported_by, &mut changed),
        };
        match outcome {
            Ok(reply) => (reply, changed),
            Err(refusal) => {
                debug_assert!(changed.is_empty(), "a refused command changes nothing: {command:?}");
                (refusal.into(), Changed::default())
            }
        }
    }

    fn verify(&mut self, event: &Event, at: Timestamp, changed: &mut Changed) -> Result<Reply, Refusal> {
        let map = bootstrapped(&mut self.map)?;
        let epoch = map.epoch;
        // No later comparison would replace the verdict on a shard that was merged or replaced meanwhile.
        if !(self.merges.is_empty() && self.replaced_groups.is_empty())
            && matches!(event, Event::Judge(start, _) if !map.shards.contains_key(start))
        {
            return Ok(Reply::Done { epoch });
        }
        self.verification.apply(event, at);
        changed.add(if let Event::Judge(start, _) = event { Record::Verdict(*start) } else { Record::Run });
        Ok(Reply::Done { epoch })
    }

    fn bootstrap(
        &mut self,
        cluster: ClusterId,
        settings: &Settings,
        options: &ClusterOptions,
        coordinators: &BTreeMap<NodeId, Coordinator>,
        restore: bool,
        changed: &mut Changed,
    ) -> Result<Reply, Refusal> {
        if let Some(map) = &self.map {
            let same =
                map.cluster == cluster && map.settings == *settings && map.coordinators == *coordinators;
            return if same {
                Ok(Reply::Done { epoch: map.epoch })
            } else {
                refuse(format!(
                    "these coordinators already belong to the cluster {} ({})",
                    map.settings.name, map.cluster
                ))
            };
        }
        if !(1..=Settings::MAX_REPLICATION).contains(&settings.replication) {
            return refuse(format!("replication must be 1 to {}", Settings::MAX_REPLICATION));
        }
        if !(1..=Settings::MAX_SHARDS).contains(&settings.shards) {
            return refuse(format!("shards must be 1 to {}", Settings::MAX_SHARDS));
        }
        let Some(last) = coordinators.keys().next_back() else {
            return refuse("a cluster needs a coordinator");
        };
        let Some(next_node) = last.0.checked_add(1) else {
            return refuse("the coordinators' node numbers leave none for workers");
        };
        self.next_node = next_node;
        self.next_group = GroupId::COORDINATOR.0 + 1;
        let map = ClusterMap::initial(cluster, settings.clone(), coordinators.clone());
        let epoch = map.epoch;
        self.options = options.clone();
        self.map = Some(ClusterMap { restore: restore.then(Restore::default), ..map });
        changed.add(Record::Header);
        Ok(Reply::Done { epoch })
    }

    /// Removes a backup job that has ended from the list.
    pub(crate) fn forget_backup(&mut self, id: &str) -> (Reply, Changed) {
        let mut changed = Changed::default();
        let reply = match self.backups.number_of_ended(id) {
            Ok(number) => {
                self.backups.0.remove(&number);
                changed.add(Record::Backup(number));
                Reply::Done { epoch: self.map.as_ref().map_or(Epoch(0), |map| map.epoch) }
            }
            Err(Error::NotFound(why)) => Reply::NotFound(why),
            Err(error) => Reply::Refused(error.to_string()),
        };
        (reply, changed)
    }

    /// Records a job of the schedule that was set at `since`, unless that schedule has been replaced.
    pub(crate) fn begin_scheduled_backup(
        &mut self,
        job: &backups::Job,
        after: Option<&str>,
        since: Timestamp,
        at: Timestamp,
    ) -> (Reply, Changed) {
        let mut changed = Changed::default();
        if self.backup_schedule().and_then(|schedule| schedule.since) != Some(since) {
            return (Reply::Refused("the schedule has changed meanwhile".into()), changed);
        }
        match self.backups.begin_scheduled(job, after, rfc3339(at)) {
            Ok(touched) => touched.into_iter().for_each(|number| changed.add(Record::Backup(number))),
            Err(error) => return (Reply::Refused(error.to_string()), changed),
        }
        (Reply::Done { epoch: self.map.as_ref().map_or(Epoch(0), |map| map.epoch) }, changed)
    }

    fn change_backup(
        &mut self,
        change: &backups::Change,
        at: Timestamp,
        changed: &mut Changed,
    ) -> Result<Reply, Refusal> {
        let epoch = bootstrapped(&mut self.map)?.epoch;
        match self.backups.apply(change, rfc3339(at)) {
            Ok(touched) => touched.into_iter().for_each(|number| changed.add(Record::Backup(number))),
            Err(Error::NotFound(why)) => return Err(Refusal::NotFound(why)),
            Err(error) => return refuse(error.to_string()),
        }
        Ok(Reply::Done { epoch })
    }

    fn restore(&mut self, backup: u128, step: &Step, changed: &mut Changed) -> Result<Reply, Refusal> {
        let map = bootstrapped(&mut self.map)?;
        let Some(before) = map.restore else { return refuse(Refused::NotAwaited.to_string()) };
        let after = before
            .after(backup, step, map.partitioner().stand_in())
            .or_else(|why| refuse(why.to_string()))?;
        if after != before {
            map.restore = Some(after);
            bump_epoch(map, changed);
            // The tokens come before any data. A backup without auth does not open a cluster that has it.
            if let Step::Begin { auth, .. } = step
                && (auth.enabled || !map.auth.enabled)
            {
                self.take_tokens(auth, changed)?;
            }
        }
        Ok(Reply::Done { epoch: bootstrapped(&mut self.map)?.epoch })
    }

    /// Replaces the tokens by those of a backup. The caller raises the epoch.
    pub(super) fn take_tokens(&mut self, auth: &Auth, changed: &mut Changed) -> Result<(), Refusal> {
        let map = bootstrapped(&mut self.map)?;
        for name in map.auth.tokens.keys().chain(auth.tokens.keys()) {
            changed.add(Record::Token(name.clone()));
        }
        map.settings_revision += u64::from(map.auth.enabled != auth.enabled);
        map.auth = auth.clone();
        self.last_used.clear();
        Ok(())
    }

    fn ping(
        &mut self,
        id: &WorkerId,
        addr: &str,
        forget: &[WorkerId],
        at: Timestamp,
        changed: &mut Changed,
    ) -> Result<Reply, Refusal> {
        let joined = self.worker(id).map(|(_, worker)| worker.addr.clone());
        let epoch = bootstrapped(&mut self.map)?.epoch;
        if let Some(joined_addr) = joined {
            // A ping does not prove its sender: it must not redirect requests for a worker.
            return if joined_addr == addr {
                Ok(Reply::Done { epoch })
            } else {
                refuse(format!(
                    "worker {id} has joined from {joined_addr}, and only its own process can change its \
                     address; ping with another id"
                ))
            };
        }
        let stay = |other: &&WorkerId| *other != id && self.pinged.contains_key(*other);
        let forgotten: BTreeSet<&WorkerId> = forget.iter().filter(stay).collect();
        let known = self.pinged.get(id);
        if known.is_none() && self.pinged.len() - forgotten.len() >= MAX_PINGED {
            return refuse(TOO_MANY_PINGED);
        }
        let is_news = known.is_none_or(|known| known.addr != addr);
        for other in forgotten {
            self.pinged.remove(other);
            changed.add(Record::Pinged(other.clone()));
        }
        if is_news {
            self.pinged.insert(id.clone(), Pinged { addr: addr.to_owned(), since: at });
            changed.add(Record::Pinged(id.clone()));
        }
        Ok(Reply::Done { epoch })
    }

    fn place(
        &mut self,
        epoch: Epoch,
        shards: &[(Position, Shard)],
        changed: &mut Changed,
    ) -> Result<Reply, Refusal> {
        let map = bootstrapped(&mut self.map)?;
        if map.epoch != epoch {
            return refuse(format!(
                "the plan is for epoch {epoch}, but the map is at epoch {}; plan again",
                map.epoch
            ));
        }
        let is_first = map.shards.is_empty();
        let mut placed = BTreeMap::new();
        let mut next_group = self.next_group;
        for (start, shard) in shards {
            let is_new = is_new_group(map, *start, shard, is_first)?;
            let mut shard = shard.clone();
            if is_new {
                shard.group = GroupId(next_group);
                next_group = match next_group.checked_add(1) {
                    Some(next) => next,
                    None => return refuse("all group numbers have been used"),
                };
            }
            if let Some(present) = map.shards.get(start).filter(|present| present.group == shard.group) {
                // Until the change has ended, the previous replicas may be needed.
                let outgoing: BTreeSet<NodeId> =
                    present.replicas.iter().chain(&shard.outgoing).copied().collect();
                shard.outgoing = outgoing.into_iter().filter(|node| !shard.replicas.contains(node)).collect();
            }
            let (count, replication) = (shard.replicas.len(), map.settings.replication);
            let grows = map.shards.get(start).is_none_or(|present| present.replicas.len() < count);
            if grows && count > replication as usize {
                return refuse(format!(
                    "shard {} has {count} replicas, more than the replication of {replication}",
                    shard.group
                ));
            }
            map.check_shard(*start, &shard).or_else(|error| refuse(error.to_string()))?;
            if placed.insert(*start, shard).is_some() {
                return refuse(format!("the plan names the shard at {start} twice"));
            }
        }
        if is_first && placed.keys().next().is_some_and(|start| *start != Position(0)) {
            return refuse("the plan assigns the start of the ring to no shard");
        }
        placed.retain(|start, shard| map.shards.get(start) != Some(shard));
        if !placed.is_empty() {
            bump_epoch(map, changed);
            self.next_group = next_group;
        }
        for (start, shard) in placed {
            if let Some(before) = map.shards.get(&start).filter(|before| before.group != shard.group) {
                self.by_group.remove(&before.group);
            }
            self.by_group.insert(shard.group, start);
            map.shards.insert(start, shard);
            changed.add(Record::Shard(start));
        }
        Ok(Reply::Done { epoch: map.epoch })
    }

    fn mark_initialized(&mut self, groups: &[GroupId], changed: &mut Changed) -> Result<Reply, Refusal> {
        let map = bootstrapped(&mut self.map)?;
        let mut starts = BTreeSet::new();
        for group in groups {
            match self.by_group.get(group) {
                Some(start) => starts.insert(*start),
                None => return refuse(format!("there is no shard {group}")),
            };
        }
        for start in starts {
            if let Some(shard) = map.shards.get_mut(&start)
                && !shard.initialized
            {
                shard.initialized = true;
                changed.add(Record::Shard(start));
            }
        }
        if !changed.is_empty() {
            bump_epoch(map, changed);
        }
        Ok(Reply::Done { epoch: map.epoch })
    }

    fn drain(
        &mut self,
        id: &WorkerId,
        draining: bool,
        judged: Epoch,
        changed: &mut Changed,
    ) -> Result<Reply, Refusal> {
        let node = self.by_id.get(id).copied();
        let map = bootstrapped(&mut self.map)?;
        let elsewhere = map.workers.iter().any(|(other, worker)| Some(*other) != node && !worker.draining);
        let Some((node, worker)) = node.and_then(|node| Some((node, map.workers.get_mut(&node)?))) else {
            return unknown(id);
        };
        if draining && !worker.draining && map.epoch != judged {
            return refuse_stale(map.epoch, judged, "drain", id);
        }
        if draining && !worker.draining && !elsewhere {
            return refuse(format!(
                "worker {id} is the only one that is not draining, so its data has nowhere to go; start \
                 another worker first"
            ));
        }
        if worker.draining != draining {
            worker.draining = draining;
            bump_epoch(map, changed);
            changed.add(Record::Worker(node));
        }
        Ok(Reply::Done { epoch: map.epoch })
    }

    fn remove(&mut self, id: &WorkerId, epoch: Epoch, changed: &mut Changed) -> Result<Reply, Refusal> {
        let node = self.by_id.get(id).copied();
        let map = bootstrapped(&mut self.map)?;
        let Some(node) = node else {
            if self.pinged.remove(id).is_none() {
                return unknown(id);
            }
            changed.add(Record::Pinged(id.clone()));
            return Ok(Reply::Done { epoch: map.epoch });
        };
        if map.epoch != epoch {
            return refuse_stale(map.epoch, epoch, "removal", id);
        }
        for (_, shard) in map.shards_of(node) {
            let left = shard.replicas.len() - 1;
            if !shard.initialized {
                return refuse(format!(
                    "shard {} is still being created on worker {id}; try again when it has a leader",
                    shard.group
                ));
            }
            if !is_majority(left, shard.replicas.len()) {
                return refuse(format!(
                    "removing worker {id} would lose the majority of shard {}: {left} of {} copies would \
                     remain; drain it first, or start more workers",
                    shard.group,
                    shard.replicas.len()
                ));
            }
        }
        remove_replicas(map, node, changed);
        bump_epoch(map, changed);
        let epoch = map.epoch;
        if let Some(worker) = map.workers.remove(&node) {
            record_removed(&mut self.removed, &map.coordinators, node, worker.id, changed);
        }
        self.by_id.remove(id);
        self.incarnations.remove(&node);
        changed.add(Record::Worker(node));
        changed.add(Record::Incarnation(node));
        Ok(Reply::Done { epoch })
    }

    /// Splits a shard in the map: a new shard on the same workers takes the upper part of the key range. The
    /// shard's leader then splits the data.
    fn split(
        &mut self,
        epoch: Epoch,
        group: GroupId,
        at: Position,
        changed: &mut Changed,
    ) -> Result<Reply, Refusal> {
        let start = self.by_group.get(&group).copied();
        let map = bootstrapped(&mut self.map)?;
        let Some((start, shard)) = start.and_then(|start| Some((start, map.shards.get(&start)?))) else {
            return Err(Refusal::NotFound(format!("there is no shard {group}; GET /cluster lists them")));
        };
        if map.epoch != epoch {
            return refuse(format!(
                "the split is for epoch {epoch}, but the map is at epoch {}; try again",
                map.epoch
            ));
        }
        let key_range = map.key_range(start);
        if !shard.initialized {
            return refuse(format!("shard {group} is still being created; try again when it has a leader"));
        }
        if let Some(child) = map.pending_split(start) {
            return refuse(format!(
                "shard {} is still being split off shard {group}; try again when the split is complete",
                child.group
            ));
        }
        if at == start || !key_range.contains(at) {
            return refuse(format!(
                "cannot split at {at}: the position must be after the start of the arc of shard {group}, \
                 which is {start} to {}",
                key_range.last()
            ));
        }
        if map.shards.len() >= MAX_SHARDS {
            return refuse(format!("the cluster already has the maximum of {MAX_SHARDS} shards"));
        }
        let Some(next_group) = self.next_group.checked_add(1) else {
            return refuse("all group numbers have been used");
        };
        let child = GroupId(self.next_group);
        let shard = Shard { group: child, initialized: false, parent: Some(group), ..shard.clone() };
        map.shards.insert(at, shard);
        bump_epoch(map, changed);
        self.next_group = next_group;
        self.by_group.insert(child, at);
        changed.add(Record::Shard(at));
        if self.verification.inherit_conflict(start, at) {
            changed.add(Record::Verdict(at));
        }
        Ok(Reply::Split { shard: child, epoch: map.epoch })
    }
}

/// Checks a planned shard against the present one, and returns whether it gets a group of its own: one of the
/// first shards does, and one that is recreated, as its previous group never served anything.
fn is_new_group(map: &ClusterMap, start: Position, shard: &Shard, is_first: bool) -> Result<bool, Refusal> {
    let is_new = shard.group == Shard::UNASSIGNED && !shard.initialized && shard.parent.is_none();
    match map.shards.get(&start) {
        Some(present) if is_new && !present.initialized && present.parent.is_none() => Ok(true),
        Some(present)
            if (present.group, present.initialized, present.parent)
                != (shard.group, shard.initialized, shard.parent) =>
        {
            refuse(format!("the plan does not match the shard at {start}"))
        }
        Some(present) if !present.initialized && present.replicas != shard.replicas => {
            refuse(format!("shard {} is not initialized yet and cannot be moved", shard.group))
        }
        Some(_) => Ok(false),
        None if is_first && is_new => Ok(true),
        None => refuse(format!("no shard begins at {start}, and a plan cannot create one")),
    }
}

fn unknown<T>(id: &WorkerId) -> Result<T, Refusal> {
    Err(Refusal::NotFound(format!("there is no worker {id}; GET /cluster lists them")))
}
