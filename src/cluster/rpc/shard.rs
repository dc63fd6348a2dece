//! Calls to the replicas of a shard: forwarded writes and queries, and requests to the shard's leader.
//!
//! Forwarded writes and queries have an encoding of their own: a write is not copied, and a query is encoded
//! by reference.

use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
pub use quoring_api::command::encode_command;
use quoring_api::{
    command::{Query, QueryResult, Reply},
    error::Error,
    ids::{Epoch, GroupId, KeyRange, NodeId, Position},
};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::{calls, decode, encode, encode_result_after, malformed, remaining_ms, take_deadline, unreadable};
use crate::{
    cluster::consensus::Confirmation,
    runtime::{
        clock::{Clock, Moment},
        trace::Phase,
    },
};

/// Method number of a write, forwarded to the shard's leader.
pub const WRITE: u8 = 16;

/// Method number of a query, forwarded to a replica.
pub const QUERY: u8 = 17;

/// Works as [`WRITE`], and the reply begins with its phases ([`encode_timed`]).
pub const TIMED_WRITE: u8 = 212;

/// Works as [`QUERY`], and the reply begins with its phases.
pub const TIMED_QUERY: u8 = 213;

calls! {
    80 TransferLeadership => ();
    81 NeedsReplica => bool;
    82 ResetTime => u64;
    83 FindSplitPoint => Option<Position>;
}

/// Tells a shard's leader to transfer its leadership to another voter.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TransferLeadership {
    /// The shard.
    pub group: GroupId,
    /// The new leader.
    pub to: NodeId,
}

/// Asks a shard's leader whether the shard needs the replica of a node. The leader confirms its leadership
/// after the call arrives, and then answers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NeedsReplica {
    /// The shard.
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
    /// The shard.
    pub group: GroupId,
}

/// Asks a shard's leader for the position that divides the shard's data into halves; `None` if all data has
/// one position.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FindSplitPoint {
    /// The shard.
    pub group: GroupId,
    /// The shard's key range.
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
    /// How fresh the result must be.
    pub consistency: Consistency,
    /// The shard's key range in the gateway's map.
    pub key_range: KeyRange,
    /// The query itself.
    pub query: Q,
    /// The vote of the gateway, if that is another replica of the shard.
    pub confirmation: Option<Confirmation>,
}

/// The result of a query and how old it may be.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QueryResponse {
    /// The result itself.
    pub result: QueryResult,
    /// For stale reads, if known: the result reflects every write acknowledged by this moment.
    pub as_of: Option<Moment>,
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

/// Encodes a query: `left u32 | (group, query)`.
pub fn encode_query(group: GroupId, deadline: Instant, query: &ShardQuery<&Query>) -> Bytes {
    encode(&(remaining_ms(deadline).to_le_bytes(), group, query))
}

/// Decodes the output of [`encode_query`].
pub fn decode_query(mut body: Bytes) -> Result<(GroupId, Instant, ShardQuery<Query>), Error> {
    let deadline = take_deadline(&mut body)?;
    let (group, query) = decode(&body)?;
    Ok((group, deadline, query))
}

/// Encodes the response to a query. Clocks differ, so a moment is sent as its age.
pub fn encode_response(response: &QueryResponse, clock: &Clock) -> Bytes {
    encode(&(&response.result, response.as_of.and_then(|as_of| clock.age_ms(as_of))))
}

/// Decodes the output of [`encode_response`] for a query sent at `sent_at`. The age was measured after that
/// moment, so counting it back from there never makes the data look newer than it is.
pub fn decode_response(bytes: &[u8], sent_at: Moment) -> Result<QueryResponse, Error> {
    // A read has no effect, so another replica may be tried.
    let unreadable = |_| Error::Unavailable(unreadable().to_string());
    let (result, age_ms): (QueryResult, Option<u64>) = postcard::from_bytes(bytes).map_err(unreadable)?;
    let as_of = age_ms.and_then(|age_ms| sent_at.before(age_ms));
    Ok(QueryResponse { result, as_of })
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

/// Decodes a shard machine's reply to a command.
pub fn decode_command_reply(bytes: &[u8]) -> Result<Reply, Error> {
    postcard::from_bytes(bytes).map_err(|_| unreadable())
}

/// Returns whether a shard machine's reply says that the command belongs to another shard.
pub fn is_wrong_shard(reply: &[u8]) -> bool {
    // Nearly all other replies are longer, so this check is cheap.
    reply.len() == 1 && postcard::from_bytes(reply) == Ok(Reply::WrongShard)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixed_bytes::{check, parse};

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
