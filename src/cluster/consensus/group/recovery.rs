//! A replica whose group has lost its majority: what it has, and how it becomes the only voter.
//! [`quoring_core::coordinator::recovery`] says when that is safe.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Context as _;
use openraft::{EntryPayload, RaftLogReader as _};
use quoring_api::{
    command::{EntryTime, Timestamp},
    error::Error,
    format,
    ids::{GroupId, NodeId, StoreId},
};
use quoring_core::{
    coordinator::{
        recovery::{
            steps::Force,
            survey::{EntryId, Log},
        },
        state::State,
    },
    ring::map::ClusterMap,
};
use raft_store::types::{Command, Membership, Node, leader_vote};
use tokio::task::spawn_blocking;

use super::Group;
use crate::cluster::consensus::{
    machine::entry,
    types::{AppendRequest, AppendResponse, Entry, LogId},
};

/// Returns a log id as a survey of replicas reports it.
pub(crate) fn entry_id(id: LogId) -> EntryId {
    EntryId { term: id.leader_id.term, leader: NodeId(id.leader_id.node_id), index: id.index }
}

impl Group {
    /// Describes this replica's log; `None` if the replica has stopped.
    pub async fn describe_log(&self) -> Option<Log> {
        let applied = self.reader.applied();
        let leads =
            self.leader_term().is_some_and(|term| applied.is_some_and(|id| id.leader_id.term == term));
        let described = self.raft.with_raft_state(move |state| {
            let committed = state.local_committed().copied();
            let next = |id: Option<&LogId>| id.map_or(0, |id| id.index + 1);
            let after =
                (next(committed.as_ref())..next(state.log_ids.last())).filter_map(|at| state.log_ids.get(at));
            let ends: BTreeMap<_, _> = after.map(|id| (id.leader_id, entry_id(id))).collect();
            let membership = state.membership_state.effective().membership();
            let voters = membership.get_joint_config().iter();
            let member = |(id, node): (&u64, &Node)| (NodeId(*id), (node.addr.clone(), StoreId(node.store)));
            Log {
                committed: committed.map(entry_id),
                tail: ends.into_values().collect(),
                voters: voters.map(|set| set.iter().copied().map(NodeId).collect()).collect(),
                members: membership.nodes().map(member).collect(),
                leads,
            }
        });
        described.await.ok()
    }

    /// Makes this replica, whose node is at `addr`, the only voter, and commits all of its log that
    /// agrees with `known`, the newest map. Durable on return.
    ///
    /// The entries arrive as an ordinary append from node 0, which does not exist, as the leader of the new
    /// term. The membership comes last, so the group serves nothing before it has applied the commands.
    pub async fn force(&self, order: &Force, addr: String, known: ClusterMap) -> Result<(), Error> {
        let failed =
            |why: &dyn std::fmt::Display| Error::Unavailable(format!("force group {}: {why}", self.id));
        // An order that is late or repeated must not cut off what the group has written since.
        let _vote_lock = self.vote_lock.lock().await;
        let last = self.raft.with_raft_state(|state| state.log_ids.last().copied()).await;
        let last = last.map_err(|error| failed(&error))?;
        if last.map(entry_id) != order.last {
            return Err(failed(&"its log has changed"));
        }
        let last = match self.find_fork(order, known).await.map_err(|error| failed(&error))? {
            Some(fork) => {
                tracing::warn!(from = fork, "recovery: cut off entries that may be a deposed leader's");
                let before = self.raft.with_raft_state(move |state| state.log_ids.get(fork.checked_sub(1)?));
                before.await.map_err(|error| failed(&error))?
            }
            None => last,
        };
        let me = BTreeMap::from([(self.me.0, Node { addr, store: self.store.id() })]);
        let alone = Membership::new(vec![BTreeSet::from([self.me.0])], me).map_err(|error| failed(&error))?;
        // No majority has agreed on the time, so a shard keeps its own.
        let commands = entry::encode(EntryTime { at: Timestamp(0), confirmed: false }, order.commands.iter());
        let (vote, first) = (leader_vote(order.term, 0), last.map_or(0, |id| id.index + 1));
        let id = |index| LogId::new(vote.leader_id, index);
        let entries = vec![
            Entry { log_id: id(first), payload: EntryPayload::Normal(Command(commands)) },
            Entry { log_id: id(first + 1), payload: EntryPayload::Membership(alone) },
        ];
        // The replica commits them as leader, when they are on its disk.
        let append = AppendRequest { vote, prev_log_id: last, entries, leader_commit: last };
        match self.raft.append_entries(append).await.map_err(|error| failed(&error))? {
            AppendResponse::Success => Ok(()),
            other => Err(failed(&other)),
        }
    }

    /// Returns the index from which a coordinator's log must be cut off, judged by the newest map.
    async fn find_fork(&self, order: &Force, known: ClusterMap) -> anyhow::Result<Option<u64>> {
        if self.id != GroupId::COORDINATOR {
            return Ok(None);
        }
        // Judged by a newer map, a fork that ends below it would pass, and still outrank the surveyed one.
        anyhow::ensure!(order.surveyed_epoch() == Some(known.epoch), "its map has changed since the survey");
        // Without a leader nothing more is committed, so the state is that of the last applied entry.
        let state = self.committed_state().await?.context("it is still applying its log")?;
        let first = self.reader.applied().map_or(0, |id| id.index + 1);
        let (mut entries, mut own_from) = (Vec::new(), first);
        for Entry { log_id, payload } in self.store.log(self.id.0).try_get_log_entries(first..).await? {
            if log_id.leader_id.node_id != self.me.0 {
                own_from = log_id.index + 1;
            }
            if let EntryPayload::Normal(Command(batch)) = payload {
                let (time, commands) = entry::decode(&batch)?;
                let commands = commands.iter().map(|command| format::decode_plain(command));
                entries.push((log_id.index, time.at, commands.collect::<Result<_, _>>()?));
            }
        }
        Ok(spawn_blocking(move || state.find_fork(entries, own_from, &known)).await?)
    }

    /// Reads a coordinator's state; `None` until it has all that this replica knows to be committed.
    pub async fn committed_state(&self) -> anyhow::Result<Option<State>> {
        let committed = self.raft.with_raft_state(|state| state.local_committed().copied()).await?;
        if self.reader.applied() < committed {
            return Ok(None);
        }
        let view = self.reader.view()?;
        let read = move || Ok(State::from_records(view.scan(&[], None).collect::<Result<Vec<_>, _>>()?)?);
        spawn_blocking(read).await?.map(Some)
    }
}
