//! Shards in memory that split and merge, for the tests of watches and leases.

use std::collections::BTreeMap;

use bytes::Bytes;
use quoring_api::{
    command::{
        Action, Command, Condition, MergeStep, Proposal, Query, QueryResult, Reply, RowOp, Split, Timestamp,
        Value, Write, WriteResult,
    },
    ids::{Epoch, GroupId, KeyRange, Position},
};

use crate::shard::{
    AnyShard, Effect,
    machine::{self, CommandRun},
    merge::{self, Contents},
    query,
    view::{Overlay, Writes},
};
use crate::{
    additions::{AnyProposal, AnyReply, apply_proposal},
    ring::partitioner::AnyPartitioner,
};

pub(in crate::shard) type Keys = BTreeMap<Vec<u8>, Bytes>;

pub(in crate::shard) struct Replica {
    pub(in crate::shard) shard: AnyShard,
    pub(in crate::shard) arc: KeyRange,
    pub(in crate::shard) keys: Keys,
}

impl Replica {
    fn new(group: u64, arc: KeyRange, keys: Keys) -> Self {
        Self { shard: AnyShard { group: GroupId(group), partitioner: AnyPartitioner::Xxh3 }, arc, keys }
    }

    /// Applies one entry.
    pub(in crate::shard) fn apply(&mut self, proposals: Vec<Proposal>, now: u64) -> Vec<Reply> {
        self.apply_any(proposals.into_iter().map(AnyProposal::Released).collect(), now)
    }

    pub(in crate::shard) fn apply_any(&mut self, proposals: Vec<AnyProposal>, now: u64) -> Vec<Reply> {
        self.apply_added(proposals, now).into_iter().map(|reply| reply.into_released().unwrap()).collect()
    }

    pub(in crate::shard) fn apply_added(&mut self, proposals: Vec<AnyProposal>, now: u64) -> Vec<AnyReply> {
        let (mut run, mut state) = (CommandRun::of(self.shard), Overlay::new(&self.keys));
        let mut replies = Vec::new();
        for proposal in proposals {
            let (reply, effects) =
                apply_proposal(&mut run, &mut state, proposal, Timestamp(now).into()).unwrap();
            for effect in effects {
                if let Effect::Fork(fork) = effect {
                    fork.write(&mut state, true);
                }
            }
            replies.push(reply);
        }
        run.finish(&mut state);
        let Writes(writes) = state.into_writes();
        for (key, value) in writes {
            match value {
                Some(value) => self.keys.insert(key, value),
                None => self.keys.remove(&key),
            };
        }
        replies
    }

    pub(in crate::shard) fn ask(&self, query: &Query) -> QueryResult {
        query::evaluate(&self.keys, self.shard, self.arc, query, Timestamp(0)).unwrap().unwrap()
    }
}

pub(in crate::shard) struct Ring {
    /// In ring order.
    pub(in crate::shard) replicas: Vec<Replica>,
    pub(in crate::shard) now: u64,
    last_group: u64,
}

pub(in crate::shard) fn position(row: &str) -> Position {
    AnyPartitioner::Xxh3.position(row)
}

pub(in crate::shard) fn op(table: &str, action: Action) -> RowOp {
    RowOp { table: table.into(), action, condition: Condition::Always }
}

pub(in crate::shard) fn put(column: &str, bytes: impl Into<Bytes>, ttl_ms: Option<u64>) -> Action {
    Action::Put { column: column.into(), value: Value { bytes: bytes.into(), content_type: None, ttl_ms } }
}

impl Ring {
    pub(in crate::shard) fn new() -> Self {
        Self { replicas: vec![Replica::new(1, KeyRange::FULL, Keys::new())], now: 1 << 20, last_group: 1 }
    }

    pub(in crate::shard) fn of(&mut self, row: &str) -> &mut Replica {
        self.replicas.iter_mut().find(|replica| replica.arc.contains(position(row))).unwrap()
    }

    pub(in crate::shard) fn propose(&mut self, row: &str, proposal: Proposal) -> Reply {
        let now = self.now;
        self.of(row).apply(vec![proposal], now).remove(0)
    }

    pub(in crate::shard) fn propose_everywhere(&mut self, proposal: &Proposal) -> Vec<Reply> {
        self.replicas.iter_mut().flat_map(|replica| replica.apply(vec![proposal.clone()], self.now)).collect()
    }

    /// Returns `None` if the row is locked.
    pub(in crate::shard) fn write(&mut self, row: &str, ops: Vec<RowOp>) -> Option<WriteResult> {
        let command = Command { writes: vec![Write { row: row.into(), ops }], idempotency_key: None };
        match self.propose(row, Proposal::Command(command)) {
            Reply::Done(mut results) => results.pop(),
            reply => (reply != Reply::Locked).then(|| panic!("{reply:?}")),
        }
    }

    /// Lets time pass, with maintenance whenever a leader would propose it.
    pub(in crate::shard) fn pass(&mut self, ms: u64) {
        let end = self.now + ms;
        while self.now < end {
            self.now = end.min(self.now + 2_000);
            self.maintain();
        }
    }

    pub(in crate::shard) fn maintain(&mut self) {
        for replica in &mut self.replicas {
            let needs = |replica: &Replica| {
                machine::needs_maintenance(&replica.keys, replica.shard, Timestamp(self.now))
            };
            for round in 0.. {
                if !needs(replica).unwrap() {
                    break;
                }
                assert!(round < 100, "maintenance makes no progress");
                replica.apply(vec![Proposal::Maintenance], self.now);
            }
        }
    }

    /// Splits a shard in its middle. Both halves keep all keys, as they would in one space.
    pub(in crate::shard) fn split(&mut self, index: usize) {
        self.last_group += 1;
        let parent = &mut self.replicas[index];
        let split = Split { child: GroupId(self.last_group), at: parent.arc.middle(), key_range: parent.arc };
        assert_eq!(parent.apply(vec![Proposal::Split(split)], self.now), [Reply::Split(true)]);
        let child =
            Replica::new(self.last_group, KeyRange { start: split.at, ..parent.arc }, parent.keys.clone());
        parent.arc.end = split.at;
        self.replicas.insert(index + 1, child);
    }

    /// Merges a shard with the next one.
    pub(in crate::shard) fn merge(&mut self, index: usize) {
        self.last_group += 1;
        let mut sources = [self.replicas.remove(index), self.replicas.remove(index)];
        let arc = KeyRange { start: sources[0].arc.start, end: sources[1].arc.end };
        let mut target = Replica::new(self.last_group, arc, Keys::new());
        target.apply(vec![merge::first_proposal()], self.now);
        let contents = sources.each_mut().map(|source| {
            source.apply(vec![Proposal::Merge(MergeStep::Freeze(Epoch(1)))], self.now);
            Contents::read(&source.keys, source.shard, source.arc).unwrap().unwrap()
        });
        for proposal in merge::proposals(contents, arc) {
            // The target's leader maintains it meanwhile, as it does any shard.
            let replies = target.apply(vec![proposal, Proposal::Maintenance], self.now);
            assert!(matches!(replies[0], Reply::Done(_) | Reply::Imported(true)), "{replies:?}");
        }
        self.replicas.insert(index, target);
    }
}
