//! A replica whose group has lost its majority: what it has, and how it becomes the only voter.
//! The layer above says when that is safe.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use openraft::{EntryPayload, RaftLogReader as _};
use quoring_api::{
    command::{EntryTime, Timestamp},
    error::Error,
    ids::NodeId,
};
use raft_store::{
    types::{Command, Membership, Node, leader_vote},
    version::append_response,
};

use super::Group;
use crate::cluster::consensus::{
    entry,
    types::{AppendRequest, AppendResponse, Entry, LogId},
};

/// A replica's log at one moment.
pub(crate) struct LogOutline {
    pub(crate) committed: Option<LogId>,
    /// The last entry of each leader after `committed`, in order.
    pub(crate) tail: Vec<LogId>,
    pub(crate) voters: Vec<BTreeSet<NodeId>>,
    pub(crate) members: BTreeMap<NodeId, Node>,
    /// Whether the replica leads, and has applied an entry of its term.
    pub(crate) leads: bool,
}

/// The entries that a replica has not applied.
pub(crate) struct Unapplied {
    /// The index, the time and the commands of each entry that has any.
    pub(crate) entries: Vec<(u64, Timestamp, Vec<Bytes>)>,
    /// From this index on, all entries are those of this node as leader.
    pub(crate) own_from: u64,
}

impl Group {
    /// Describes this replica's log; `None` if the replica has stopped.
    pub(crate) async fn outline_log(&self) -> Option<LogOutline> {
        let applied = self.reader.applied();
        let leads =
            self.leader_term().is_some_and(|term| applied.is_some_and(|id| id.leader_id.term == term));
        let described = self.read_raft_state(move |state| {
            let committed = state.local_committed().copied();
            let next = |id: Option<&LogId>| id.map_or(0, |id| id.index + 1);
            let after =
                (next(committed.as_ref())..next(state.log_ids.last())).filter_map(|at| state.log_ids.get(at));
            let ends: BTreeMap<_, _> = after.map(|id| (id.leader_id, id)).collect();
            let membership = state.membership_state.effective().membership();
            let voters = membership.get_joint_config().iter();
            LogOutline {
                committed,
                tail: ends.into_values().collect(),
                voters: voters.map(|set| set.iter().copied().map(NodeId).collect()).collect(),
                members: membership.nodes().map(|(id, node)| (NodeId(*id), node.clone())).collect(),
                leads,
            }
        });
        described.await.ok()
    }

    /// Makes this replica, whose node is at `addr`, the only voter, and commits its log and then
    /// `commands` in `term`. Durable on return. It fails unless the last entry `is_expected`. Only then is
    /// `fork` awaited, which gives the index from which the log is cut off, if there is one.
    ///
    /// The entries arrive as an ordinary append from node 0, which does not exist, as the leader of the new
    /// term. The membership comes last, so the group serves nothing before it has applied the commands.
    pub(crate) async fn become_only_voter(
        &self,
        addr: String,
        term: u64,
        commands: &[Bytes],
        is_expected: impl FnOnce(Option<LogId>) -> bool,
        fork: impl Future<Output = anyhow::Result<Option<u64>>>,
    ) -> Result<(), Error> {
        let failed =
            |why: &dyn std::fmt::Display| Error::Unavailable(format!("force group {}: {why}", self.id));
        // An order that is late or repeated must not cut off what the group has written since.
        let _vote_lock = self.vote_lock.lock().await;
        let last = self.read_raft_state(|state| state.log_ids.last().copied()).await;
        let last = last.map_err(|error| failed(&error))?;
        if !is_expected(last) {
            return Err(failed(&"its log has changed"));
        }
        let last = match fork.await.map_err(|error| failed(&error))? {
            Some(fork) => {
                tracing::warn!(from = fork, "recovery: cut off entries that may be a deposed leader's");
                let before = self.read_raft_state(move |state| state.log_ids.get(fork.checked_sub(1)?));
                before.await.map_err(|error| failed(&error))?
            }
            None => last,
        };
        let me = BTreeMap::from([(self.me.0, Node { addr, store: self.store.id() })]);
        let alone = Membership::new(vec![BTreeSet::from([self.me.0])], me).map_err(|error| failed(&error))?;
        // No majority has agreed on the time, so a shard keeps its own.
        let commands = entry::encode(EntryTime { at: Timestamp(0), confirmed: false }, commands.iter());
        let (vote, first) = (leader_vote(term, 0), last.map_or(0, |id| id.index + 1));
        let id = |index| LogId::new(vote.leader_id, index);
        let entries = vec![
            Entry { log_id: id(first), payload: EntryPayload::Normal(Command(commands)) },
            Entry { log_id: id(first + 1), payload: EntryPayload::Membership(alone) },
        ];
        // The replica commits them as leader, when they are on its disk.
        let append = AppendRequest { vote, prev_log_id: last, entries, leader_commit: last };
        match append_response(self.raft.append_entries(append).await.map_err(|error| failed(&error))?) {
            AppendResponse::Success => Ok(()),
            other => Err(failed(&other)),
        }
    }

    /// Reads the entries after the last applied one.
    pub(crate) async fn unapplied(&self) -> anyhow::Result<Unapplied> {
        let first = self.reader.applied().map_or(0, |id| id.index + 1);
        let (mut entries, mut own_from) = (Vec::new(), first);
        for Entry { log_id, payload } in self.store.log(self.id.0).try_get_log_entries(first..).await? {
            if log_id.leader_id.node_id != self.me.0 {
                own_from = log_id.index + 1;
            }
            if let EntryPayload::Normal(Command(batch)) = payload {
                let (time, commands) = entry::decode(&batch)?;
                entries.push((log_id.index, time.at, commands));
            }
        }
        Ok(Unapplied { entries, own_from })
    }

    /// Returns whether the state has all that this replica knows to be committed.
    pub(crate) async fn has_applied_committed(&self) -> anyhow::Result<bool> {
        let committed = self.read_raft_state(|state| state.local_committed().copied()).await?;
        Ok(self.reader.applied() >= committed)
    }
}
