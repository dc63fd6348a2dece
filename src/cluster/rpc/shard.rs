//! Calls to the replicas of a shard: forwarded writes and queries, and requests to the shard's leader.
//!
//! Forwarded writes and queries have an encoding of their own: a write is not copied, and a query is encoded
//! by reference. Like a call, each query is a type with a reply of its own ([`TypedQuery`]).

use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
pub use quoring_api::command::encode_command;
use quoring_api::{
    command::{
        Cell, Columns, Missing, Query, QueryResult, Reply, RowSet, Scan, ScannedRow, Usage, Version,
        WriteResult,
    },
    error::Error,
    ids::{Epoch, GroupId, KeyRange, NodeId, Position},
};
use quoring_core::shard::request::{self, Answer, Response};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::{calls, decode, encode, encode_result_after, malformed, remaining_ms, take_deadline, unreadable};
use crate::{
    cluster::{consensus::Confirmation, error_text},
    runtime::{
        clock::{Clock, Moment},
        read_cell::WithoutLeases,
        trace::Phase,
    },
};

/// Method number of a write, forwarded to the shard's leader.
pub const WRITE: u8 = 16;

/// Method number of a query, forwarded to a replica.
pub const QUERY: u8 = 17;

/// Method number of a write whose reply begins with its phases ([`encode_timed`]).
pub const TIMED_WRITE: u8 = 212;

/// Method number of a query whose reply begins with its phases.
pub const TIMED_QUERY: u8 = 213;

/// Method numbers of a write that a replica passes on to the leader, from cluster version 14.
pub(crate) const RELAYED_WRITE: u8 = 214;
pub(crate) const TIMED_RELAYED_WRITE: u8 = 215;

calls! {
    80 TransferLeadership => ();
    81 NeedsReplica => bool;
    82 ResetTime => u64;
    83 FindSplitPoint => Option<Position>;
    84 ReportFullReplicas => ();
    85 MeasureShard => u64;
}

/// Asks a replica how many bytes it takes on its disk. A node of 0.3.0 refuses this.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MeasureShard(pub(crate) GroupId);

/// Tells a leader how much space the replicas on a full disk take. It needs cluster version 12.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ReportFullReplicas {
    pub(crate) node: NodeId,
    /// The bytes of missed entries that each replica has space for.
    pub(crate) backlog_bytes: u64,
    /// The bytes of each replica.
    pub(crate) sizes: Vec<(GroupId, u64)>,
}

/// Tells a shard's leader to transfer its leadership to another voter.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TransferLeadership {
    pub group: GroupId,
    /// The new leader.
    pub to: NodeId,
}

/// Asks a shard's leader whether the shard needs the replica of a node. The leader confirms its leadership
/// after the call arrives, and then answers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NeedsReplica {
    pub group: GroupId,
    /// The node with the replica.
    pub node: NodeId,
    /// The epoch of the caller's map. A leader with an older one may still have a change before it.
    pub epoch: Epoch,
}

/// Tells a shard's leader to set the shard's time back to the time that the clocks agree on. Returns by how
/// many milliseconds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResetTime {
    pub group: GroupId,
}

/// Asks a shard's leader for the position that divides the shard's data into halves; `None` if all data has
/// one position.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FindSplitPoint {
    pub group: GroupId,
    pub key_range: KeyRange,
}

/// How fresh the result of a query must be.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Consistency {
    /// The result reflects every write acknowledged before the request arrived.
    Linearizable,
    /// Any replica may answer from its current state.
    Stale,
}

/// A query as a replica gets it. `Q` is [`Query`], or a reference to one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardQuery<Q> {
    pub consistency: Consistency,
    /// The shard's key range in the gateway's map.
    pub key_range: KeyRange,
    pub query: Q,
    /// The vote of the gateway, if that is another replica of the shard.
    pub confirmation: Option<Confirmation>,
}

/// The result of a query and how old it may be.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QueryResponse<R = QueryResult> {
    pub result: R,
    /// For stale reads, if known: the result reflects every write acknowledged by this moment.
    pub as_of: Option<Moment>,
}

/// The writes that a shard's reply is known to follow.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Covered {
    /// The shard's arc in the gateway's map.
    pub key_range: KeyRange,
    /// The shard's version counter. It only rises at any point of the ring, across splits and merges, too.
    pub version: Version,
    /// Whether a query has met no intent, and so shows every write up to `version`.
    pub is_settled: bool,
}

impl QueryResponse {
    /// Returns the response as that to a query of type `Q`. Fails if it has the result of another query.
    pub fn typed<Q: TypedQuery>(self) -> Result<QueryResponse<Q::Reply>, Error> {
        let result = Q::reply(self.result).ok_or_else(|| Error::Unavailable(UNEXPECTED_REPLY.into()))?;
        Ok(QueryResponse { result, as_of: self.as_of })
    }
}

impl QueryResponse<Answer> {
    /// Returns the response as that to a [`Query`]. Fails if it has the answer to another query.
    pub(crate) fn plain(self) -> Result<QueryResponse, Error> {
        let Answer::Plain(result) = self.result else {
            return Err(Error::Unavailable(UNEXPECTED_REPLY.into()));
        };
        Ok(QueryResponse { result, as_of: self.as_of })
    }
}

impl WithoutLeases for QueryResponse {
    fn without_leases(self) -> Self {
        Self { result: self.result.without_leases(), ..self }
    }
}

/// The text of the error for a shard's reply that does not fit the request.
pub(crate) const UNEXPECTED_REPLY: &str =
    "unexpected reply from the shard; do all nodes run the same version?";

/// A query with the type of its reply. On the wire, the two are a [`Query`] and a [`QueryResult`].
pub trait TypedQuery {
    type Reply;

    fn into_query(self) -> Query;

    /// Returns `None` for the result of another kind of query.
    fn reply(result: QueryResult) -> Option<Self::Reply>;
}

/// See [`Query::Cell`].
#[derive(Debug, Clone)]
pub struct GetCell {
    pub table: String,
    pub row: String,
    pub column: String,
}

impl TypedQuery for GetCell {
    type Reply = Result<Cell, Missing>;

    fn into_query(self) -> Query {
        Query::Cell { table: self.table, row: self.row, column: self.column }
    }

    fn reply(result: QueryResult) -> Option<Self::Reply> {
        match result {
            QueryResult::Cell(cell) => Some(Ok(cell)),
            QueryResult::Missing(missing) => Some(Err(missing)),
            _ => None,
        }
    }
}

/// See [`Query::Row`].
#[derive(Debug, Clone)]
pub struct GetRow {
    pub table: String,
    pub row: String,
}

/// The reply to [`GetRow`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RowReply {
    Found(Vec<(String, Cell)>),
    Missing(Missing),
    /// The row can be read only in pages of [`Columns`].
    TooLarge,
}

impl TypedQuery for GetRow {
    type Reply = RowReply;

    fn into_query(self) -> Query {
        Query::Row { table: self.table, row: self.row }
    }

    fn reply(result: QueryResult) -> Option<Self::Reply> {
        match result {
            QueryResult::Row(columns) => Some(RowReply::Found(columns)),
            QueryResult::Missing(missing) => Some(RowReply::Missing(missing)),
            QueryResult::TooLarge => Some(RowReply::TooLarge),
            _ => None,
        }
    }
}

/// See [`Query::HasTable`].
#[derive(Debug, Clone)]
pub struct HasTable {
    pub table: String,
}

impl TypedQuery for HasTable {
    type Reply = bool;

    fn into_query(self) -> Query {
        Query::HasTable { table: self.table }
    }

    fn reply(result: QueryResult) -> Option<Self::Reply> {
        if let QueryResult::HasTable(has) = result { Some(has) } else { None }
    }
}

/// See [`Query::Tables`].
#[derive(Debug, Clone)]
pub struct ListTables {
    pub after: Option<String>,
    pub limit: u32,
}

impl TypedQuery for ListTables {
    type Reply = Vec<String>;

    fn into_query(self) -> Query {
        Query::Tables { after: self.after, limit: self.limit }
    }

    fn reply(result: QueryResult) -> Option<Self::Reply> {
        if let QueryResult::Tables(tables) = result { Some(tables) } else { None }
    }
}

/// See [`Query::Usage`].
#[derive(Debug, Clone)]
pub struct CountUsage {
    pub rows: Vec<RowSet>,
    pub from: Vec<u8>,
}

impl TypedQuery for CountUsage {
    type Reply = Usage;

    fn into_query(self) -> Query {
        Query::Usage { rows: self.rows, from: self.from }
    }

    fn reply(result: QueryResult) -> Option<Self::Reply> {
        if let QueryResult::Usage(usage) = result { Some(usage) } else { None }
    }
}

/// Rows or columns from one shard. A page may have few items, or none, although more follow.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShardPage<T, P> {
    pub items: Vec<T>,
    /// The place after which to continue; `None` if the shard has no more.
    pub next: Option<P>,
}

impl TypedQuery for Scan {
    type Reply = ShardPage<ScannedRow, (u64, String)>;

    fn into_query(self) -> Query {
        Query::Scan(self)
    }

    fn reply(result: QueryResult) -> Option<Self::Reply> {
        match result {
            QueryResult::Rows { rows, next } => Some(ShardPage { items: rows, next }),
            _ => None,
        }
    }
}

impl TypedQuery for Columns {
    type Reply = Result<ShardPage<(String, Cell), String>, Missing>;

    fn into_query(self) -> Query {
        Query::Columns(self)
    }

    fn reply(result: QueryResult) -> Option<Self::Reply> {
        match result {
            QueryResult::Columns { columns, next } => Some(Ok(ShardPage { items: columns, next })),
            QueryResult::Missing(missing) => Some(Err(missing)),
            _ => None,
        }
    }
}

/// Encodes a write: `left u32 | group u64 | command`.
pub fn encode_write(group: GroupId, deadline: Instant, command: &Bytes) -> Bytes {
    let mut out = BytesMut::with_capacity(12 + command.len());
    out.put_u32_le(remaining_ms(deadline));
    out.put_u64_le(group.0);
    out.extend_from_slice(command);
    out.freeze()
}

/// Decodes the output of [`encode_write`].
pub fn decode_write(mut body: Bytes) -> Result<(GroupId, Instant, Bytes), Error> {
    let deadline = take_deadline(&mut body)?;
    if body.len() < 8 {
        return Err(malformed());
    }
    let group = GroupId(body.get_u64_le());
    Ok((group, deadline, body))
}

/// Encodes a write that a replica is to pass on: `leader u64 | write`. Such a write may be repeated.
pub(crate) fn encode_relayed(leader: NodeId, write: &[u8]) -> Bytes {
    [&leader.0.to_le_bytes(), write].concat().into()
}

/// Decodes the output of [`encode_relayed`].
pub(crate) fn decode_relayed(mut body: Bytes) -> Result<(NodeId, Bytes), Error> {
    Ok((NodeId(body.try_get_u64_le().map_err(|_| malformed())?), body))
}

/// Encodes a shard's reply as its leader would for a call of this method; `None` if the call is no write.
pub(crate) fn encode_write_answer(method: u8, reply: Bytes) -> Option<Bytes> {
    match method {
        WRITE => Some(encode_result_after(&[], Ok(reply))),
        TIMED_WRITE => Some(encode_timed(std::iter::empty(), Ok(reply))),
        _ => None,
    }
}

impl<Q: Serialize> ShardQuery<Q> {
    /// Encodes the query: `left u32 | (group, query)`.
    pub(crate) fn encode(&self, group: GroupId, deadline: Instant) -> Bytes {
        encode(&(remaining_ms(deadline).to_le_bytes(), group, self))
    }
}

impl ShardQuery<request::Query> {
    /// Decodes the output of [`Self::encode`].
    pub(crate) fn decode(mut body: Bytes) -> Result<(GroupId, Instant, Self), Error> {
        let deadline = take_deadline(&mut body)?;
        let ((group, consistency, key_range), mut rest) =
            postcard::take_from_bytes(&body).map_err(|_| malformed())?;
        let query = request::Query::take(&mut rest).map_err(|_| malformed())?;
        Ok((group, deadline, Self { consistency, key_range, query, confirmation: decode(rest)? }))
    }
}

impl<R: Serialize> QueryResponse<R> {
    /// Encodes the response and what it covers. Clocks differ, so a moment is sent as its age.
    pub(crate) fn encode(&self, covered: Covered, clock: &Clock) -> Bytes {
        let age_ms = self.as_of.and_then(|as_of| clock.age_ms(as_of));
        encode(&(&self.result, age_ms, covered.version, covered.is_settled))
    }
}

impl QueryResponse<Answer> {
    /// Decodes the response to a query that was sent at `sent_at` to the shard with this arc. The age was
    /// measured after that moment, so counting it back from there never makes the data look newer than it is.
    /// An older binary does not say what its response covers.
    pub(crate) fn decode(
        mut bytes: &[u8],
        sent_at: Moment,
        key_range: KeyRange,
    ) -> Result<(Self, Option<Covered>), Error> {
        // A read has no effect, so another replica may be tried.
        let unreadable = || Error::Unavailable(unreadable().to_string());
        let result = Answer::take(&mut bytes).map_err(|_| unreadable())?;
        let (age_ms, rest): (Option<u64>, _) = postcard::take_from_bytes(bytes).map_err(|_| unreadable())?;
        let as_of = age_ms.and_then(|age_ms| sent_at.before(age_ms));
        let covered = postcard::from_bytes(rest).ok().map(|(version, is_settled)| Covered {
            key_range,
            version,
            is_settled,
        });
        Ok((QueryResponse { result, as_of }, covered))
    }
}

/// Encodes the result of a timed call: `list of (phase, nanoseconds) | result`.
pub fn encode_timed(phases: impl Iterator<Item = (Phase, Duration)>, result: Result<Bytes, Error>) -> Bytes {
    let phases: Vec<_> = phases.map(|(phase, took)| (phase.name(), took.as_nanos() as u64)).collect();
    encode_result_after(&encode(&phases), result)
}

/// Takes the phases off the output of [`encode_timed`]. Those that only a newer binary knows are left out.
pub fn take_phases(reply: &mut Bytes) -> Result<Vec<(Phase, Duration)>, Error> {
    let (phases, result) = postcard::take_from_bytes::<Vec<(&str, u64)>>(reply).map_err(|_| unreadable())?;
    let known = phases.into_iter().filter_map(|(name, nanos)| {
        Some((*Phase::ALL.iter().find(|phase| phase.name() == name)?, Duration::from_nanos(nanos)))
    });
    let phases = known.collect();
    *reply = reply.slice_ref(result);
    Ok(phases)
}

/// Decodes a shard machine's reply to a proposal, and the shard's version counter after the proposal. An
/// older binary does not send the counter.
pub(crate) fn decode_write_reply(bytes: &[u8]) -> Result<(Reply, Option<Version>), Error> {
    match decode_shard_response(bytes)? {
        (Response::Plain(reply), version) => Ok((reply, version)),
        _ => Err(unreadable()),
    }
}

/// Works as [`decode_write_reply`], for any response.
///
/// Every response passes here, so this is the one place where `Forgotten` becomes its error. A caller that
/// took it for an unexpected response would repeat the write until its deadline.
pub(crate) fn decode_shard_response(bytes: &[u8]) -> Result<(Response, Option<Version>), Error> {
    match Response::decode(bytes).map_err(|_| unreadable())? {
        (Response::Forgotten, _) => Err(error_text::forgotten()),
        decoded => Ok(decoded),
    }
}

/// Returns whether a quota or a lock has refused a row. No idempotency record keeps that refusal, so it does
/// not stop an earlier attempt that is still on its way.
pub(crate) fn is_provisional(reply: &[u8]) -> bool {
    match decode_write_reply(reply).map(|(reply, _)| reply) {
        Ok(Reply::Done(results)) => results.contains(&WriteResult::OverQuota),
        reply => matches!(reply, Ok(Reply::Locked)),
    }
}

/// Returns whether a shard machine's reply says that a row is locked.
pub fn is_locked(reply: &[u8]) -> bool {
    reply.len() == 1 && postcard::from_bytes(reply) == Ok(Reply::Locked)
}

/// Returns whether a shard machine's reply says that the command belongs to another shard.
pub fn is_wrong_shard(reply: &[u8]) -> bool {
    // Nearly all other replies are longer, so this check is cheap.
    reply.len() == 1 && postcard::from_bytes(reply) == Ok(Reply::WrongShard)
}

#[cfg(not(test))]
#[doc(hidden)]
pub use crate::released::wire::{
    decode_command_reply, decode_covered_reply, decode_covered_response, decode_query, decode_response,
    encode_covered_response, encode_query, encode_response,
};

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixed_bytes::{check, parse};

    #[test]
    fn the_result_of_another_query_is_an_error_without_effect() {
        let response = QueryResponse { result: QueryResult::Missing(Missing::Row), as_of: None };
        assert_eq!(response.clone().typed::<GetCell>().unwrap().result, Err(Missing::Row));
        assert_eq!(response.typed::<HasTable>(), Err(Error::Unavailable(UNEXPECTED_REPLY.into())));
    }

    #[test]
    fn what_a_reply_covers_follows_it_and_may_be_absent() {
        let (clock, key_range) = (Clock::system(), KeyRange::FULL);
        let covered = Covered { key_range, version: 300, is_settled: true };
        let response = QueryResponse { result: Answer::Plain(QueryResult::HasTable(true)), as_of: None };
        let bytes = response.encode(covered, &clock);
        check(&bytes, "04 01 | 00 | ac02 01");
        let decode = |bytes| QueryResponse::decode(bytes, clock.moment(), key_range);
        assert_eq!(decode(&bytes), Ok((response.clone(), Some(covered))));
        assert_eq!(decode(&bytes[..3]), Ok((response, None)));
        let reply = Reply::Done(Vec::new());
        assert_eq!(decode_write_reply(&parse("00 00 | ac02")), Ok((reply.clone(), Some(300))));
        assert_eq!(decode_write_reply(&parse("00 00")), Ok((reply, None)));
    }

    #[test]
    fn a_forgotten_answer_is_an_error() {
        assert_eq!(decode_write_reply(&parse("7f 03")), Err(error_text::forgotten()));
        assert_eq!(decode_shard_response(&parse("7f 03")), Err(error_text::forgotten()));
    }

    #[test]
    fn a_relayed_write_has_fixed_bytes() {
        assert_eq!((RELAYED_WRITE, TIMED_RELAYED_WRITE), (214, 215));
        let body = encode_relayed(NodeId(7), b"w");
        check(&body, "0700000000000000 | 'w'");
        assert_eq!(decode_relayed(body.slice(..7)), Err(malformed()));
        assert_eq!(decode_relayed(body), Ok((NodeId(7), "w".into())));
    }

    #[test]
    fn a_timed_reply_has_fixed_bytes() {
        let phases = [(Phase::Read, Duration::from_nanos(300))];
        assert_eq!((TIMED_WRITE, TIMED_QUERY), (212, 213));
        check(&encode_timed(phases.into_iter(), Ok("x".into())), "01 | 04 'read' ac02 | 00 'x'");
        let mut newer = Bytes::from(parse("02 | 03 'new' 07 | 04 'read' ac02 | 00 'x'"));
        assert_eq!(take_phases(&mut newer.slice(..9)), Err(unreadable()));
        assert_eq!(take_phases(&mut newer), Ok(phases.to_vec()));
        check(&newer, "00 'x'");
    }
}
