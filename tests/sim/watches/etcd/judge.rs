//! Judges the journal of a keyspace. The shard's history supplies only the order: each revision must be what
//! one request, or the end of one lease, does to a plain map. All answers must then agree with those maps.

use std::collections::BTreeMap;

use bytes::Bytes;
use quoring_api::error;
use quoring_core::shard::{
    etcd::{
        Answer, Change, Entry, Event, Export, LeaseId, Op, Operand, Outcome, Place, Question, Record,
        Refusal, Revision, Span, Txn,
    },
    leases::MAX_DRIFT_MS,
};

use super::journal::{Call, Cases, Delivery, Journal, Request, TTL};

type Keys = BTreeMap<Bytes, Entry>;

fn select(keys: &Keys, span: &Span) -> Vec<Entry> {
    keys.values().filter(|entry| span.contains(&entry.key)).cloned().collect()
}

fn revision_of(event: &Event) -> Revision {
    event.entry.record.place.0
}

/// What a request does to the keys of the revision `before`.
#[derive(Default)]
struct Effect {
    before: Revision,
    keys: Keys,
    events: Vec<(Entry, Option<Entry>)>,
    succeeded: bool,
    outcomes: Vec<(Revision, Outcome)>,
}

impl Effect {
    /// Puts a value with its lease, or deletes the key. Returns the previous entry.
    fn change(&mut self, key: &Bytes, put: Option<(&Bytes, LeaseId)>) -> Option<Entry> {
        let (previous, mut entry) = (self.keys.remove(key), Entry::new(key.clone(), Record::default()));
        entry.record.place = (self.before + 1, self.events.len() as u32);
        if let Some((value, lease)) = put {
            let (old, new) = (previous.as_ref().map(|it| it.record), &mut entry.record);
            new.create_revision = old.map_or(self.before + 1, |old| old.create_revision);
            new.version = old.map_or(1, |old| old.version + 1);
            (new.lease, new.value_bytes) = (lease, value.len() as u32);
            entry.value = Some(value.clone());
            self.keys.insert(key.clone(), entry.clone());
        }
        self.events.push((entry, previous.clone()));
        previous
    }
}

struct Judge<'a> {
    journal: &'a Journal,
    states: BTreeMap<Revision, Keys>,
    /// The revision of each call that has changed keys, by the call's index.
    applied: BTreeMap<usize, Revision>,
    /// The revision that has deleted the keys of a lease.
    ended: BTreeMap<LeaseId, Revision>,
}

/// Judges a journal that began with these entries at the revision `first`.
pub(super) fn judge(journal: &Journal, first: Revision, entries: Vec<Entry>) -> Result<Cases, String> {
    let states = [(first, entries.into_iter().map(|entry| (entry.key.clone(), entry)).collect())].into();
    let mut judge = Judge { journal, states, applied: BTreeMap::new(), ended: BTreeMap::new() };
    let mut cases = journal.cases.clone();
    for revision in first + 1..=journal.copied {
        let events = judge.events(revision - 1, revision);
        let case = judge.replay(revision, events);
        let case = case.map_err(|why| format!("revision {revision} {why}: {events:?}"))?;
        *cases.entry(case).or_default() += 1;
    }
    for (index, call) in journal.calls.iter().enumerate() {
        let case = judge.explain(index, call).ok_or_else(|| format!("the history contradicts {call:?}"))?;
        *cases.entry(case).or_default() += 1;
    }
    for delivery @ Delivery { span, after, reached, events } in &journal.deliveries {
        let due = judge.events(*after, *reached).iter().filter(|event| span.contains(&event.entry.key));
        if *reached > journal.copied || !due.clone().eq(events.iter().map(|event| &**event)) {
            return Err(format!("a watch has got {delivery:?} instead of {:?}", Vec::from_iter(due)));
        }
    }
    Ok(cases)
}

impl<'a> Judge<'a> {
    fn events(&self, after: Revision, until: Revision) -> &'a [Event] {
        let events = &self.journal.events;
        let [from, to] = [after, until].map(|at| events.partition_point(|event| revision_of(event) <= at));
        &events[from..to]
    }

    fn begin(&self, before: Revision) -> Option<Effect> {
        Some(Effect { before, keys: self.states.get(&before)?.clone(), ..Effect::default() })
    }

    /// Runs a transaction of the kinds that the clients send; `None` if it needs a revision that never was.
    fn run(&self, txn: &Txn, before: Revision) -> Option<Effect> {
        let mut effect = self.begin(before)?;
        effect.succeeded = txn.compare.iter().all(|(span, _, operand)| {
            *operand == Operand::ModRevision(effect.keys.get(&span.key).map_or(0, |it| it.record.place.0))
        });
        for op in if effect.succeeded { &txn.success } else { &txn.failure } {
            let outcome = match op {
                Op::Put(put) => {
                    Outcome::Put { previous: effect.change(&put.key, Some((&put.value, put.lease))) }
                }
                Op::Delete { span, .. } => {
                    let previous = select(&effect.keys, span);
                    previous.iter().for_each(|entry| drop(effect.change(&entry.key, None)));
                    Outcome::Delete { deleted: previous.len() as i64, previous }
                }
                Op::Range(range) => {
                    let keys =
                        if range.revision == 0 { &effect.keys } else { self.states.get(&range.revision)? };
                    let mut entries = select(keys, &range.span);
                    let count = entries.len() as i64;
                    let has_more = (1..count).contains(&range.limit);
                    entries.truncate(if has_more { range.limit } else { count } as usize);
                    Outcome::Range { entries, count, has_more }
                }
                other => unreachable!("no client sends {other:?}"),
            };
            effect.outcomes.push((before + Revision::from(!effect.events.is_empty()), outcome));
        }
        Some(effect)
    }

    /// Finds the cause of the next revision, and returns its case.
    fn replay(&mut self, revision: Revision, events: &[Event]) -> Result<&'static str, String> {
        let (effect, case) = match (events.iter().find(|it| it.entry.record.is_live()), events.first()) {
            (Some(put), _) => self.replay_write(revision, &put.entry)?,
            (_, Some(Event { previous: Some(old), .. })) => self.replay_end(revision, old.record.lease)?,
            _ => return Err("changes nothing".into()),
        };
        if effect.events != Vec::from_iter(events.iter().map(|it| (it.entry.clone(), it.previous.clone()))) {
            return Err(format!("should be {:?}", effect.events));
        }
        self.states.insert(revision, effect.keys);
        Ok(case)
    }

    fn replay_write(&mut self, revision: Revision, entry: &Entry) -> Result<(Effect, &'static str), String> {
        let puts_it = |op: &Op| matches!(op, Op::Put(put) if Some(&put.value) == entry.value.as_ref());
        let found = self.journal.calls.iter().enumerate().find_map(|(index, call)| match &call.request {
            Request::Txn(txn, _) if txn.success.iter().any(puts_it) => Some((index, call, txn)),
            _ => None,
        });
        let (index, call, txn) = found.ok_or("was written by no client of this keyspace")?;
        if let Some(earlier) = self.applied.insert(index, revision) {
            return Err(format!("repeats the write of revision {earlier}"));
        }
        let case = match &call.answer {
            _ if revision <= call.floor => return Err(format!("was seen before {call:?}")),
            Ok(Ok(_)) if call.revision() == Some(revision) => "acknowledged writes",
            Err(error) if error.outcome() == error::Outcome::Unknown => "unacknowledged writes",
            _ => return Err(format!("contradicts the answer of {call:?}")),
        };
        Ok((self.run(txn, revision - 1).unwrap(), case))
    }

    fn replay_end(&mut self, revision: Revision, lease: LeaseId) -> Result<(Effect, &'static str), String> {
        let (_, &seen_at) = self.journal.seen_at.range(revision..).next().ok_or("was never reached")?;
        let is_revoked = self.journal.calls.iter().any(|call| {
            let is_void = matches!(&call.answer, Err(error) if error.outcome() == error::Outcome::None);
            matches!(call.request, Request::Write(Change::Revoke(id)) if id == lease)
                && call.floor < revision
                && !is_void
        });
        if self.ended.insert(lease, revision).is_some() || !(is_revoked || self.is_over(lease, seen_at)) {
            return Err(format!("ends a lease without a cause, by {seen_at} ms"));
        }
        let mut effect = self.begin(revision - 1).unwrap();
        for entry in self.states[&(revision - 1)].values().filter(|entry| entry.record.lease == lease) {
            effect.change(&entry.key, None);
        }
        Ok((effect, if is_revoked { "revoked leases" } else { "expired leases" }))
    }

    /// Returns whether a TTL has passed at a time, since the last acknowledged grant or renewal was sent.
    fn is_over(&self, lease: LeaseId, at: u64) -> bool {
        let renews =
            |call: &&Call| matches!(&call.answer, Ok(Ok(Answer::Lease(_, Some(it)))) if it.id == lease);
        let last = self.journal.calls.iter().rfind(renews);
        last.is_some_and(|call| at + MAX_DRIFT_MS >= call.sent_at + TTL as u64 * 1_000)
    }

    fn value(&self, place: &Place) -> Option<&Bytes> {
        let (_, keys) = self.states.range(place.0..).next()?;
        keys.values().find(|entry| entry.record.place == *place)?.value.as_ref()
    }

    /// Returns the case of a call, unless its answer is wrong.
    fn explain(&self, index: usize, call: &Call) -> Option<&'static str> {
        let answer = match &call.answer {
            Ok(Ok(answer)) => answer,
            Ok(Err(refusal)) => return self.explain_refusal(call, *refusal),
            Err(_) => return Some("failed requests"),
        };
        let (is_right, case) = match (&call.request, answer) {
            // A stale read may find a state from before the journal.
            (_, Answer::Txn(at, _)) if at < self.states.keys().next()? => (true, "other answers"),
            (Request::Txn(txn, _), Answer::Txn(at, done)) => {
                let has_written = self.applied.contains_key(&index);
                let effect = self.run(txn, at - Revision::from(has_written))?;
                let is_same = (effect.succeeded, &effect.outcomes) == (done.succeeded, &done.outcomes)
                    && has_written != effect.events.is_empty();
                match &txn.success[..] {
                    [Op::Range(range)] if (1..*at).contains(&range.revision) => {
                        (is_same && range.revision >= call.compacted, "reads of the past")
                    }
                    _ => (is_same, if done.succeeded { "other answers" } else { "conflicts" }),
                }
            }
            (Request::Read(Question::Values(places)), Answer::Values(values)) => {
                (places.iter().map(|place| self.value(place)).eq(values.iter().map(Some)), "fetched values")
            }
            (
                Request::Read(Question::Export(_, Export::Records { revision, .. })),
                Answer::Records(got, next),
            ) => {
                let wanted = self
                    .states
                    .get(revision)?
                    .values()
                    .filter(|it| next.as_ref().is_none_or(|next| it.key < next));
                (
                    wanted.map(|it| (&it.key, it.record)).eq(got.iter().map(|it| (&it.key, it.record))),
                    "exports",
                )
            }
            (Request::Write(Change::Renew(id)), Answer::Lease(at, Some(_))) => {
                (self.ended.get(id).is_none_or(|end| at < end), "renewals")
            }
            (Request::Write(Change::Renew(id)), _) => (self.is_over(*id, call.answered_at), "ended leases"),
            (Request::Write(Change::Revoke(id)), Answer::Done(at)) => {
                (self.states.get(at)?.values().all(|entry| entry.record.lease != *id), "other answers")
            }
            (_, Answer::Status(status)) => {
                let keys = self.states.get(&status.revision)?.len() as u64;
                (status.keys == keys && status.compacted >= call.compacted, "other answers")
            }
            (Request::Write(Change::Compact(_)), _) => (true, "compactions"),
            _ => (true, "other answers"),
        };
        (is_right && call.revision().is_none_or(|revision| revision >= call.floor)).then_some(case)
    }

    fn explain_refusal(&self, call: &Call, refusal: Refusal) -> Option<&'static str> {
        let lacks_lease = |id| {
            (refusal == Refusal::LeaseNotFound && self.is_over(id, call.answered_at))
                .then_some("ended leases")
        };
        let compacted = match refusal {
            Refusal::Compacted(to) if to <= self.journal.maybe_compacted => to,
            _ => 0,
        };
        match &call.request {
            Request::Txn(txn, _) => match &txn.success[0] {
                Op::Range(range) => (1..compacted).contains(&range.revision).then_some("compacted reads"),
                Op::Put(put) => lacks_lease(put.lease),
                _ => None,
            },
            Request::Write(Change::Revoke(id)) => lacks_lease(*id),
            Request::Read(Question::Export(_, Export::Records { revision, .. })) => {
                (*revision < compacted).then_some("other answers")
            }
            Request::Write(Change::Compact(at)) => (*at <= compacted).then_some("other answers"),
            Request::Read(Question::Values(places)) => {
                let kept = self.states.get(&compacted)?;
                let is_gone = |at: &Place| at.0 < compacted && kept.values().all(|it| it.record.place != *at);
                places.iter().any(is_gone).then_some("swept values")
            }
            _ => None,
        }
    }
}
