//! All that the clients of one keyspace have asked and were told.

use std::{cell::RefCell, collections::BTreeMap, sync::Arc};

use quoring::cluster::router::{
    Consistency,
    etcd::{Failure, Keyspace},
};
use quoring_api::error::Error;
use quoring_core::shard::etcd::{Answer, Change, Event, Question, Refusal, Revision, Span, Txn};

use crate::watches::script::Caller;

/// The TTL of every lease, seconds.
pub(super) const TTL: i64 = 2;
/// The room of an answer. All keys fit, but only a few revisions of the history.
const ROOM_BYTES: usize = 8 << 10;

/// How often the clients have met each case.
pub(crate) type Cases = BTreeMap<&'static str, u64>;

#[derive(Debug, Clone)]
pub(super) enum Request {
    Txn(Txn, Consistency),
    Write(Change),
    Read(Question),
}

#[derive(Debug)]
pub(super) struct Call {
    pub(super) request: Request,
    pub(super) sent_at: u64,
    /// The highest revision that any client had seen by then. A stale read is not bound by it, and has zero.
    pub(super) floor: Revision,
    /// The same for the acknowledged compactions.
    pub(super) compacted: Revision,
    pub(super) answered_at: u64,
    pub(super) answer: Result<Result<Answer, Refusal>, Error>,
}

impl Call {
    /// Returns the keyspace's revision, if the answer has it.
    pub(super) fn revision(&self) -> Option<Revision> {
        match &self.answer {
            Ok(Ok(Answer::Done(at) | Answer::Txn(at, _) | Answer::Lease(at, _))) => Some(*at),
            Ok(Ok(Answer::Status(status))) => Some(status.revision),
            _ => None,
        }
    }
}

/// A notice, which claims that these are all events of the span behind `after`, up to `reached`.
#[derive(Debug)]
pub(super) struct Delivery {
    pub(super) span: Span,
    pub(super) after: Revision,
    pub(super) reached: Revision,
    pub(super) events: Vec<Arc<Event>>,
}

#[derive(Default)]
pub(super) struct Journal {
    pub(super) calls: Vec<Call>,
    pub(super) deliveries: Vec<Delivery>,
    /// The history as the shard tells it, up to `copied`. Nobody compacts beyond that.
    pub(super) events: Vec<Event>,
    pub(super) copied: Revision,
    /// When a client first saw each revision, ms.
    pub(super) seen_at: BTreeMap<Revision, u64>,
    /// The highest compaction that was acknowledged.
    compacted: Revision,
    /// The highest compaction that may have been applied.
    pub(super) maybe_compacted: Revision,
    pub(super) cases: Cases,
}

/// The clients' way to a keyspace.
pub(super) struct Tenant<'a> {
    pub(super) caller: &'a Caller,
    pub(super) name: &'static str,
    pub(super) journal: RefCell<Journal>,
}

impl Tenant<'_> {
    /// Returns the highest revision that a client has seen.
    pub(super) fn floor(&self) -> Revision {
        self.journal.borrow().seen_at.last_key_value().map_or(0, |(revision, _)| *revision)
    }

    pub(super) fn see(&self, revision: Revision) {
        if revision > self.floor() {
            self.journal.borrow_mut().seen_at.insert(revision, self.caller.now());
        }
    }

    pub(super) fn count(&self, case: &'static str) {
        *self.journal.borrow_mut().cases.entry(case).or_default() += 1;
    }

    /// Sends a request to any node, and records it. A refusal is an error here.
    pub(super) async fn ask(&self, request: Request) -> Result<Answer, Error> {
        let is_stale = matches!(request, Request::Txn(_, Consistency::Stale));
        let (floor, compacted) =
            if is_stale { (0, 0) } else { (self.floor(), self.journal.borrow().compacted) };
        let (name, sent, sent_at) = (self.name, request.clone(), self.caller.now());
        let asked = self.caller.call(move |router, deadline| async move {
            let keyspace = Keyspace::new(&router, name);
            let answer = match sent {
                Request::Txn(txn, how) => Box::pin(keyspace.transact(txn, ROOM_BYTES, how, deadline)).await,
                Request::Write(change) => Box::pin(keyspace.write(change, ROOM_BYTES, deadline)).await,
                Request::Read(question) => {
                    Box::pin(keyspace.read(question, ROOM_BYTES, Consistency::Linearizable, deadline)).await
                }
            };
            match answer {
                Err(Failure::Failed(error)) => Err(error),
                Err(Failure::Refused(refusal)) => Ok(Err(refusal)),
                answer => Ok(Ok(answer.unwrap())),
            }
        });
        let (answer, answered_at) = (asked.await, self.caller.now());
        let call = Call { request, sent_at, floor, compacted, answered_at, answer: answer.clone() };
        self.see(call.revision().filter(|_| !is_stale).unwrap_or(0));
        let mut journal = self.journal.borrow_mut();
        if let (Request::Write(Change::Compact(revision)), Ok(Ok(_))) = (&call.request, &answer) {
            journal.compacted = *revision;
        }
        journal.calls.push(call);
        answer?.map_err(|refusal| Error::Unavailable(format!("{refusal:?}")))
    }
}
