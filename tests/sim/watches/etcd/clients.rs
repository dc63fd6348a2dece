//! The clients that write, list, hold leases and compact. They judge nothing themselves.

use bytes::Bytes;
use quoring::cluster::router::Consistency::{self, Linearizable, Stale};
use quoring_api::{error::Error, ids::PinId};
use quoring_core::shard::etcd::{
    Answer, Change, Entry, Export, History, LeaseId, Op, Operand, Outcome, Put, Question, Range, Relation,
    Revision, Span, Status, Txn,
};
use rand::{RngExt as _, rngs::StdRng};

use super::journal::{Request, TTL, Tenant};

/// Returns one of the few keys of a prefix.
fn key(rng: &mut StdRng, prefix: &str) -> String {
    format!("{prefix}/{}", rng.random_range(0..5))
}

pub(super) fn span(rng: &mut StdRng) -> Span {
    match rng.random_range(0..4) {
        0 => Span::new(key(rng, "a"), ""),
        1 => Span::new(key(rng, "a"), "c"),
        _ => Span::all(),
    }
}

/// No two puts have the same value, so a value in the history names its request.
pub(super) fn put(rng: &mut StdRng, key: String, lease: LeaseId) -> Op {
    let mut put = Put::default();
    (put.key, put.value) = (key.into(), format!("{:x}", rng.random::<u64>()).into());
    (put.lease, put.wants_previous) = (lease, true);
    Op::Put(put)
}

fn range(span: Span, revision: Revision, limit: i64) -> Op {
    let mut range = Range::default();
    (range.span, range.revision, range.limit) = (span, revision, limit);
    Op::Range(range)
}

impl Tenant<'_> {
    /// Returns the keyspace's revision, the entries of a range, and whether more follow.
    async fn read(&self, range: Op, how: Consistency) -> Result<(Revision, Vec<Entry>, bool), Error> {
        if let Answer::Txn(revision, mut done) = self.ask(Request::Txn(Txn::of(range), how)).await?
            && let Some((_, Outcome::Range { entries, has_more, .. })) = done.outcomes.pop()
        {
            return Ok((revision, entries, has_more));
        }
        panic!("a range has got another kind of answer")
    }

    pub(super) async fn read_all(&self) -> Result<(Revision, Vec<Entry>, bool), Error> {
        self.read(range(Span::all(), 0, 0), Linearizable).await
    }

    pub(super) async fn status(&self) -> Result<Status, Error> {
        match self.ask(Request::Read(Question::Status)).await? {
            Answer::Status(status) => Ok(status),
            other => panic!("a status is {other:?}"),
        }
    }

    /// Changes several keys at once. Half of the writes have no condition, which would hide a repeat.
    pub(super) async fn write(&self, rng: &mut StdRng) -> Result<(), Error> {
        let (first, second) = (key(rng, "a"), key(rng, "b"));
        let (guard, mut compare) = (Span::new(first.clone(), ""), Vec::new());
        if rng.random() {
            let (_, found, _) = self.read(range(guard.clone(), 0, 0), Stale).await?;
            let read = found.first().map_or(0, |entry| entry.record.place.0);
            compare.push((guard.clone(), Relation::Equal, Operand::ModRevision(read)));
            self.caller.rest(rng.random_range(0..100)).await;
        }
        let other = match rng.random_range(0..5) {
            0 => Op::Delete { span: Span::new(second, "c"), wants_previous: true },
            _ => put(rng, second, 0),
        };
        let success = vec![other, put(rng, first, 0), range(span(rng), 0, 2)];
        let txn = Txn::new(compare, success, vec![range(guard, 0, 0)]);
        self.ask(Request::Txn(txn, Linearizable)).await.map(drop)
    }

    /// Lists a span in pages, at the present revision or a past one. Each page may pass another node.
    pub(super) async fn list(&self, rng: &mut StdRng) -> Result<(), Error> {
        let mut span = span(rng);
        let mut at = if rng.random() { 0 } else { (self.floor() - rng.random_range(0..40)).max(1) };
        loop {
            let page = range(span.clone(), at, rng.random_range(1..5));
            let (revision, entries, has_more) = self.read(page, Linearizable).await?;
            let Some(last) = entries.last() else { return Ok(()) };
            if !has_more {
                let places = entries.iter().map(|entry| entry.record.place).collect();
                return self.ask(Request::Read(Question::Values(places))).await.map(drop);
            }
            span.key = Bytes::from([&last.key[..], &[0]].concat());
            at = if at == 0 { revision } else { at };
            self.count("further pages");
        }
    }

    /// Reads the keys for a snapshot, while compactions go on and leaders change.
    pub(super) async fn export(&self, rng: &mut StdRng) -> Result<(), Error> {
        let id = PinId(rng.random());
        let read = |part| self.ask(Request::Read(Question::Export(id, part)));
        let Answer::Origin(revision, _) = read(Export::Origin).await? else {
            panic!("an export has no origin")
        };
        self.caller.rest(rng.random_range(0..3_000)).await;
        read(Export::Records { revision, from: Bytes::new(), after: (0, 0), until: (Revision::MAX, 0) })
            .await
            .map(drop)
    }

    /// Attaches keys to a new lease and renews it, sometimes too late. Then revokes it, or lets it expire.
    pub(super) async fn hold(&self, rng: &mut StdRng) -> Result<(), Error> {
        let id = rng.random_range(1..LeaseId::MAX);
        self.ask(Request::Write(Change::Grant { id, ttl: TTL })).await?;
        // The writers may take the second key from the lease.
        let puts = [format!("l/{id:x}"), key(rng, "b")].map(|key| put(rng, key, id));
        let _ = self.ask(Request::Txn(Txn::new(Vec::new(), puts.into(), Vec::new()), Linearizable)).await;
        while rng.random_bool(0.6) && self.caller.next_turn(rng.random_range(0..TTL as u64 * 1_100)).await {
            if let Ok(Answer::Lease(_, None)) = self.ask(Request::Write(Change::Renew(id))).await {
                break;
            }
        }
        if rng.random_bool(0.4) {
            self.ask(Request::Write(Change::Revoke(id))).await?;
        }
        Ok(())
    }

    /// Copies the history into the journal, and then compacts all but its last `kept` revisions.
    pub(super) async fn compact(&self, kept: Revision) -> Result<(), Error> {
        let Status { revision, compacted, .. } = self.status().await?;
        while self.journal.borrow().copied < revision {
            let history = History::new(Span::all(), self.journal.borrow().copied, revision, None);
            let answer = self.ask(Request::Read(Question::History(history))).await?;
            let mut journal = self.journal.borrow_mut();
            match answer {
                Answer::History(page) if page.reached > journal.copied => {
                    journal.copied = page.reached;
                    journal.events.extend(page.events);
                }
                other => return Err(Error::Unavailable(format!("the history ends with {other:?}"))),
            }
        }
        if revision - kept > compacted {
            let highest = self.journal.borrow().maybe_compacted.max(revision - kept);
            self.journal.borrow_mut().maybe_compacted = highest;
            self.ask(Request::Write(Change::Compact(revision - kept))).await?;
            // A physical compaction does not wait for the leader's sweep.
            if kept % 2 == 1 {
                self.caller.rest(kept as u64 * 100).await;
                self.ask(Request::Write(Change::Sweep)).await?;
            }
        }
        Ok(())
    }
}
