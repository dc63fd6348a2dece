//! The released codecs of forwarded queries and of the replies of shards.

use bytes::Bytes;
use quoring_api::{
    command::{Query, Reply},
    error::Error,
    ids::{GroupId, KeyRange},
};
use tokio::time::Instant;

use crate::{
    cluster::rpc::{
        decode, encode,
        shard::{Covered, QueryResponse, ShardQuery, decode_write_reply},
        take_deadline,
    },
    runtime::{
        clock::{Clock, Moment},
        read_cell::WithoutLeases as _,
    },
};

pub fn encode_query(group: GroupId, deadline: Instant, query: &ShardQuery<&Query>) -> Bytes {
    query.encode(group, deadline)
}

pub fn decode_query(mut body: Bytes) -> Result<(GroupId, Instant, ShardQuery<Query>), Error> {
    let deadline = take_deadline(&mut body)?;
    let (group, query) = decode(&body)?;
    Ok((group, deadline, query))
}

pub fn encode_response(response: &QueryResponse, clock: &Clock) -> Bytes {
    encode(&(&response.result, response.as_of.and_then(|as_of| clock.age_ms(as_of))))
}

pub fn encode_covered_response(response: &QueryResponse, covered: Covered, clock: &Clock) -> Bytes {
    response.encode(covered, clock)
}

pub fn decode_response(bytes: &[u8], sent_at: Moment) -> Result<QueryResponse, Error> {
    Ok(decode_covered_response(bytes, sent_at, KeyRange::FULL)?.0)
}

pub fn decode_covered_response(
    bytes: &[u8],
    sent_at: Moment,
    key_range: KeyRange,
) -> Result<(QueryResponse, Option<Covered>), Error> {
    let (response, covered) = QueryResponse::decode(bytes, sent_at, key_range)?;
    Ok((response.plain()?.without_leases(), covered))
}

pub fn decode_command_reply(bytes: &[u8]) -> Result<Reply, Error> {
    Ok(decode_covered_reply(bytes, KeyRange::FULL)?.0)
}

pub fn decode_covered_reply(bytes: &[u8], key_range: KeyRange) -> Result<(Reply, Option<Covered>), Error> {
    let (reply, version) = decode_write_reply(bytes)?;
    Ok((reply.without_leases(), version.map(|version| Covered { key_range, version, is_settled: true })))
}
