//! Requests to the shard of a keyspace.

use std::sync::{
    Arc,
    atomic::{AtomicI64, Ordering::SeqCst},
};

use quoring_api::{
    error::Error,
    format::ClusterVersion,
    ids::{GroupId, KeyRange},
};
use quoring_core::{
    shard::etcd::{self, Answer, Change, Op, Question, Read, Refusal, Status, Txn, Write},
    shard::request::{self, EtcdRules, Query, Request, Response},
};
use tokio::time::Instant;

use crate::cluster::{
    router::{
        etcd_cache::feed::Failure,
        requests::{ShardRequest, Target},
        shard_ref::ShardRef,
        state::Router,
    },
    rpc::shard::{Consistency, UNEXPECTED_REPLY},
};
use crate::runtime::deadline::{Deadline as _, HALF};

/// A keyspace, as one node reaches it. It is cheap to clone.
#[derive(Clone)]
pub struct Keyspace {
    pub(super) router: Router,
    pub(super) name: Arc<str>,
    /// The highest revision in the answers to it and its clones.
    seen: Arc<AtomicI64>,
}

impl Keyspace {
    /// The name must be [valid](etcd::is_name).
    pub fn new(router: &Router, name: &str) -> Self {
        Self { router: router.clone(), name: name.into(), seen: Arc::default() }
    }

    /// Checks a transaction, and runs it. One that cannot write takes no log entry, and has this consistency.
    pub async fn transact(
        &self,
        mut txn: Txn,
        room_bytes: usize,
        consistency: Consistency,
        deadline: Instant,
    ) -> Result<Answer, Failure> {
        txn.check()?;
        if txn.writes() {
            return self.write(Change::Txn(txn), room_bytes, deadline).await;
        }
        let (counts, mut page) = (&self.router.0.list_counts, None);
        if let ([], [Op::Range(range)]) = (&txn.compare[..], &mut txn.success[..])
            && range.limit > 0
            && !range.span.end.is_empty()
        {
            range.counted = counts.find(&self.name, range);
            page = Some(Box::new(range.clone()));
        }
        let answer = match consistency {
            Consistency::Stale => Box::pin(self.read_monotonic(txn, room_bytes, deadline)).await?,
            Consistency::Linearizable => {
                self.read(Question::Txn(txn), room_bytes, consistency, deadline).await?
            }
        };
        if let (Some(range), Answer::Txn(revision, done)) = (page, &answer) {
            done.outcomes.iter().for_each(|(_, outcome)| counts.note(&self.name, &range, *revision, outcome));
        }
        Ok(answer)
    }

    /// Reads any replica, unless that is behind an earlier answer and the leader can be reached. A member of
    /// etcd has applied all that it has answered, so its clients expect a serializable read to show their
    /// last put.
    async fn read_monotonic(
        &self,
        txn: Txn,
        room_bytes: usize,
        deadline: Instant,
    ) -> Result<Answer, Failure> {
        let seen = self.seen.load(SeqCst);
        let halfway = deadline.keeping(HALF);
        let read =
            |consistency, deadline| self.read(Question::Txn(txn.clone()), room_bytes, consistency, deadline);
        match read(Consistency::Stale, deadline).await {
            Ok(Answer::Txn(revision, _)) if revision < seen => {}
            Err(Failure::Refused(Refusal::FutureRevision)) => {}
            answer => return answer,
        }
        match read(Consistency::Linearizable, halfway).await {
            Err(Failure::Failed(_)) => read(Consistency::Stale, deadline).await,
            answer => answer,
        }
    }

    /// Notes the revision of an answer.
    fn note(&self, answer: Answer) -> Answer {
        let revision = match &answer {
            Answer::Done(at) | Answer::Txn(at, _) | Answer::Lease(at, _) | Answer::Leases(at, _) => *at,
            Answer::History(page) => page.reached,
            Answer::Status(status) => status.revision,
            _ => 0,
        };
        self.seen.fetch_max(revision, SeqCst);
        answer
    }

    /// Changes the keyspace. A change that has to wait for the sweep helps it along.
    pub async fn write(
        &self,
        change: Change,
        room_bytes: usize,
        deadline: Instant,
    ) -> Result<Answer, Failure> {
        let request = self.encode(change, room_bytes);
        // An attempt that the deadline cuts off would have an unknown outcome.
        let last_attempt = deadline.keeping(HALF);
        loop {
            match self.propose(&request, deadline).await {
                Err(Failure::Refused(Refusal::Sweeping)) if Instant::now() < last_attempt => {
                    Box::pin(self.sweep(deadline)).await.map_err(|_| Refusal::Sweeping)?;
                }
                answer => return answer,
            }
        }
    }

    /// Takes one step of the sweep, and returns whether a further one is needed.
    pub(crate) async fn sweep(&self, deadline: Instant) -> Result<bool, Failure> {
        let answer = self.propose(&self.encode(Change::Sweep, 0), deadline).await?;
        Ok(matches!(answer, Answer::Status(status) if status.is_sweeping))
    }

    /// Only a write whose repeat does no harm is sent again after an unknown outcome.
    fn encode(&self, change: Change, room_bytes: usize) -> ShardRequest {
        let kind: fn(_) -> _ = match change {
            Change::Renew(_) | Change::Expire(_) | Change::Sweep | Change::SweepTo(_) | Change::Age => {
                ShardRequest::Ending
            }
            Change::BeginRestore { .. }
            | Change::BeginKeeping { .. }
            | Change::Load { .. }
            | Change::LoadKept { .. }
            | Change::FinishRestore { .. } => |body| ShardRequest::Write(body, true),
            _ => |body| ShardRequest::Write(body, false),
        };
        let write = Write::new(&self.name, room_bytes, change);
        let is_wide = self.router.0.links.cluster_version() >= Some(ClusterVersion::TENANTS);
        kind(
            Request::Etcd { write, rules: if is_wide { EtcdRules::Wide } else { EtcdRules::First } }.encode(),
        )
    }

    async fn propose(&self, request: &ShardRequest, deadline: Instant) -> Result<Answer, Failure> {
        let row = etcd::row(&self.name);
        let last_attempt = deadline.keeping(HALF);
        while let (Response::Etcd(answer), _) =
            self.router.attempt(ShardRef::Row(&row), request, deadline).await?.into_response()?
        {
            if !matches!(answer, Err(Refusal::EntryFull)) {
                return Ok(self.note(answer?));
            }
            if Instant::now() >= last_attempt {
                return Err(Error::Busy("the shard has too many large writes".into()).into());
            }
        }
        Err(Error::Unknown(UNEXPECTED_REPLY.into()).into())
    }

    pub async fn read(
        &self,
        question: Question,
        room_bytes: usize,
        consistency: Consistency,
        deadline: Instant,
    ) -> Result<Answer, Failure> {
        let query = Query::Etcd(Read::new(&self.name, room_bytes, question));
        let row = etcd::row(&self.name);
        match self.router.send_query(Target::Row(&row), query, consistency, deadline).await?.0.result {
            request::Answer::Etcd(answer) => Ok(self.note(answer?)),
            _ => Err(unexpected().into()),
        }
    }

    /// Returns the limit of requests of this keyspace, or those of its whole shard. Defaults are left out.
    pub(crate) async fn request_limits(
        &self,
        of_shard: bool,
        deadline: Instant,
    ) -> Result<Vec<(String, u32)>, Failure> {
        if self.router.0.links.cluster_version() < Some(ClusterVersion::KEPT_REVISIONS) {
            return Ok(Vec::new());
        }
        let question = Question::RequestLimits { of_shard };
        match Box::pin(self.read(question, 0, Consistency::Linearizable, deadline)).await? {
            Answer::RequestLimits(limits) => Ok(limits),
            _ => Err(unexpected().into()),
        }
    }

    /// Reads the status, linearizably.
    pub(crate) async fn status(&self, deadline: Instant) -> Result<Status, Failure> {
        match Box::pin(self.read(Question::Status, 0, Consistency::Linearizable, deadline)).await? {
            Answer::Status(status) => Ok(status),
            _ => Err(unexpected().into()),
        }
    }
}

impl Router {
    /// Lists the keyspaces of the shard with this number and arc, also the removed ones.
    pub(crate) async fn keyspaces_of(
        &self,
        (group, arc): (GroupId, KeyRange),
        consistency: Consistency,
        deadline: Instant,
    ) -> Result<Vec<Status>, Error> {
        let query = Query::Keyspaces;
        match self.send_query(Target::Shard(group, arc), query, consistency, deadline).await?.0.result {
            request::Answer::Keyspaces(all) => Ok(all),
            _ => Err(unexpected()),
        }
    }

    /// Returns the retention of each keyspace in a shard that compacts by itself, in milliseconds.
    pub(crate) async fn retentions_of(
        &self,
        shard: Target<'_>,
        deadline: Instant,
    ) -> Result<Vec<(String, u64)>, Error> {
        if self.0.links.cluster_version() < Some(ClusterVersion::TENANTS) {
            return Ok(Vec::new());
        }
        let query = Query::Retentions;
        match Box::pin(self.send_query(shard, query, Consistency::Linearizable, deadline)).await?.0.result {
            request::Answer::Retentions(all) => Ok(all),
            _ => Err(unexpected()),
        }
    }
}

pub(super) fn unexpected() -> Error {
    Error::Unavailable(UNEXPECTED_REPLY.into())
}
