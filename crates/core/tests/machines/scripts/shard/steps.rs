//! The commands of scripts that play the gateway of a transaction.

use quoring_api::{
    command::{Action, QueryResult, Reply, Write},
    transaction::{Step, StepReply, TxnId},
};
use quoring_core::{
    ring::partitioner,
    shard::{intent, txn},
};

use super::{Shard, Words, idempotency_key, show::show_query_result, writes};

fn is_changing(write: &&Write) -> bool {
    write.ops.iter().any(|op| !matches!(op.action, Action::Get { .. } | Action::Check { .. }))
}

impl Shard {
    fn id(&self, text: &str) -> TxnId {
        let (home, stamp) = text.split_once('/').unwrap();
        TxnId { home: partitioner::position(self.partitioner, home), stamp: stamp.parse().unwrap(), nonce: 0 }
    }

    fn step(&mut self, step: Step) -> String {
        self.apply_step(step).1
    }

    pub(super) fn prepare(&mut self, line: &str) -> String {
        let (id, line) = line.split_once(' ').unwrap();
        let (id, writes) = (self.id(id), writes(line));
        let step = Step::Prepare { id, writes: writes.clone(), age_ms: None };
        let (reply, shown) = self.apply_step(step);
        if let Reply::Step(StepReply::Prepared(evaluated)) = &reply {
            let others = self.prepared.entry(id).or_default();
            others.is_locked |= !evaluated.results.iter().any(txn::is_failed_condition);
            others.changed_rows.extend(writes.iter().filter(is_changing).map(|write| write.row.clone()));
            others.results.extend_from_slice(&evaluated.results);
            others.size = others.size.plus(evaluated.size);
        }
        shown
    }

    pub(super) fn decide(&mut self, line: &str) -> String {
        let (idempotency_key, line) = idempotency_key(line);
        let (id, line) = line.split_once(' ').unwrap();
        let id = self.id(id);
        let others = self.prepared.get(&id).cloned().unwrap_or_default();
        self.step(Step::Commit { id, writes: writes(line), others, idempotency_key })
    }

    pub(super) fn resolve(&mut self, words: &mut Words<'_>) -> String {
        let id = self.id(words.next());
        let is_committed = match words.next() {
            "commit" => true,
            "abort" => false,
            other => panic!("no such outcome: {other}"),
        };
        self.step(Step::Resolve {
            id,
            rows: words.rest().into_iter().map(str::to_owned).collect(),
            is_committed,
        })
    }

    pub(super) fn settle(&mut self, id: &str) -> String {
        self.step(Step::Settle(self.id(id)))
    }

    pub(super) fn forget(&mut self, id: &str) -> String {
        self.step(Step::Forget(vec![self.id(id)]))
    }

    pub(super) fn open(&self) -> String {
        let (locks, records) = intent::open_transactions(&self.keys, self.shard()).unwrap();
        let locks: Vec<_> = locks.iter().map(|lock| format!("{} by {}", lock.row, lock.id.stamp)).collect();
        let records: Vec<_> = records.iter().map(|id| id.stamp).collect();
        format!("locked [{}], records {records:?}", locks.join(", "))
    }

    pub(super) fn snapshot(&mut self, line: &str) -> String {
        let Some((result, found)) = self.read_snapshot(writes(line)) else { return "not here".to_owned() };
        let QueryResult::Snapshot(Some(snapshot)) = &result else { return show_query_result(&result) };
        let is_same = self.fingerprint.replace(snapshot.fingerprint) == Some(snapshot.fingerprint);
        format!(
            "{}\n{found}{} fingerprint",
            show_query_result(&result).trim_end(),
            if is_same { "the same" } else { "a new" }
        )
    }
}
