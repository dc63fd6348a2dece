//! A replica of the coordinator group, which keeps the cluster map, and its state machine on top of the
//! store.

use std::{ops::Deref, sync::Arc};

use anyhow::Context as _;
use bytes::Bytes;
use parking_lot::{RwLock, RwLockReadGuard};
use quoring_api::{
    error::Error,
    format::{self, ClusterVersion},
    ids::{Epoch, GroupId, NodeId},
};
use quoring_core::{
    config::WithOptions,
    coordinator::logged::{AnyCommand, apply_logged},
    coordinator::{recovery::steps::Force, state::State},
    ring::map::ClusterMap,
};
use raft_store::{Fatal, Machine, Txn, View, types::Replies};
use tokio::sync::watch;

use super::{
    codec::{decode, encode, fatal},
    gate,
};
use crate::{
    cluster::consensus::{
        entry,
        group::{Group, recovery::Unapplied},
        host::Host,
        machine::Rules,
    },
    runtime::tasks::spawn_blocking,
};

/// This node's replica of the coordinator group; cheap to clone. `G` is a pointer to the group.
#[derive(Clone)]
pub struct CoordinatorReplica<G = Arc<Group>>(G);

impl CoordinatorReplica {
    /// Starts the replica, or returns it if it runs already. Its state can be read through `shared`.
    pub async fn start(host: &Host, me: NodeId, shared: Arc<Shared>) -> Result<Self, Error> {
        let machine = Box::new(CoordinatorMachine(shared));
        host.start_group(GroupId::COORDINATOR, me, machine, Box::new(CoordinatorRules)).await.map(Self)
    }

    /// Returns the replica if it runs.
    pub fn get(host: &Host) -> Option<Self> {
        host.get(GroupId::COORDINATOR).map(Self)
    }

    /// Returns whether both come from the same start: a node may leave the group and be added again.
    pub fn is_same(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl<G: Deref<Target = Group>> CoordinatorReplica<G> {
    /// Returns `None` if the group is a shard.
    pub fn of(group: G) -> Option<Self> {
        (group.id() == GroupId::COORDINATOR).then_some(Self(group))
    }

    /// Reads the state from the store; `None` until it has all that this replica knows to be committed.
    pub async fn committed_state(&self) -> anyhow::Result<Option<State>> {
        if !self.has_applied_committed().await? {
            return Ok(None);
        }
        let view = self.reader().view()?;
        let read = move || Ok(State::from_records(view.scan(&[], None).collect::<Result<Vec<_>, _>>()?)?);
        spawn_blocking(read).await?.map(Some)
    }

    /// Returns the index from which the log must be cut off, judged by the newest map.
    pub(super) async fn find_fork(&self, order: &Force, known: ClusterMap) -> anyhow::Result<Option<u64>> {
        // Judged by a newer map, a fork that ends below it would pass, and still outrank the surveyed one.
        let surveyed = order.surveyed().filter(|surveyed| surveyed.value == known.epoch);
        let surveyed = surveyed.context("its map has changed since the survey")?;
        // Without a leader nothing more is committed, so the state is that of the last applied entry.
        let state = self.committed_state().await?.context("it is still applying its log")?;
        let Unapplied { entries, own_from } = self.unapplied().await?;
        let mut decoded = Vec::new();
        for (index, at, commands) in entries {
            let commands = commands.iter().map(|command| format::decode_plain(command));
            decoded.push((index, at, commands.collect::<Result<_, _>>()?));
        }
        let apply = |state: &mut State, command: &_, at| drop(apply_logged(state, command, at));
        let find = move || state.first_forked_entry(decoded, own_from, surveyed.map(|_| &known), apply);
        Ok(spawn_blocking(find).await?)
    }
}

impl<G: Deref<Target = Group>> Deref for CoordinatorReplica<G> {
    type Target = Group;

    fn deref(&self) -> &Group {
        &self.0
    }
}

pub(crate) struct CoordinatorRules;

impl Rules for CoordinatorRules {
    fn admit(&self, command: &[u8], active: ClusterVersion) -> Result<(), Error> {
        gate::admit_command(command, active)
    }

    fn confirm_every_ms(&self) -> Option<u64> {
        None
    }
}

/// The coordinator group's state in memory, for the rest of the node to read.
#[derive(Debug)]
pub struct Shared {
    state: RwLock<State>,
    epoch: watch::Sender<Epoch>,
}

impl Shared {
    /// Creates the state of a cluster that is not initialized yet.
    pub fn new() -> Arc<Self> {
        Arc::new(Self { state: RwLock::default(), epoch: watch::Sender::new(Epoch(0)) })
    }

    /// Returns the applied state. Do not hold the guard across an await.
    pub fn state(&self) -> RwLockReadGuard<'_, State> {
        self.state.read()
    }

    /// Returns a receiver of the map's epoch that follows its changes.
    pub fn epochs(&self) -> watch::Receiver<Epoch> {
        self.epoch.subscribe()
    }

    fn publish(&self) {
        let epoch = self.state.read().map().map_or(Epoch(0), |map| map.epoch);
        self.epoch.send_if_modified(|current| std::mem::replace(current, epoch) != epoch);
    }
}

pub(crate) struct CoordinatorMachine(pub(crate) Arc<Shared>);

impl Machine for CoordinatorMachine {
    fn apply(&mut self, txn: &mut Txn<'_>, entry: &Bytes, want_replies: bool) -> Result<Replies, Fatal> {
        let (stamp, commands) = entry::decode(entry).map_err(fatal)?;
        let mut replies = Vec::with_capacity(if want_replies { commands.len() } else { 0 });
        let mut state = self.0.state.write();
        for command in &commands {
            let command: WithOptions<AnyCommand> = decode(command)?;
            let (reply, changed) = apply_logged(&mut state, &command, stamp.at);
            // Under a newer version, the commands that follow may mean something else.
            state.map().map_or(Ok(()), |map| format::SUPPORTED.check(map.settings.version)).map_err(fatal)?;
            for record in state.write_changed(&changed) {
                match record {
                    (key, Some(value)) => txn.put(key, value),
                    (key, None) => txn.delete(key),
                }
            }
            if want_replies {
                replies.push(encode(&reply));
            }
        }
        Ok(Replies(replies))
    }

    fn reload(&mut self, view: &View) -> Result<(), Fatal> {
        let records: Vec<_> = view.scan(&[], None).collect::<Result<_, _>>().map_err(fatal)?;
        *self.0.state.write() = State::from_records(records).map_err(fatal)?;
        self.0.publish();
        Ok(())
    }

    fn committed(&mut self) {
        self.0.publish();
    }
}
