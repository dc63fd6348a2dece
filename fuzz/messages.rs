//! The fuzz target for the bodies of frames: Raft's messages, and forwarded requests.

use bytes::Bytes;
use openraft::{EntryPayload, raft::TransferLeaderRequest};
use quoring_api::{
    command::{Query, QueryResult, Reply, Timestamp},
    error::Error,
    ids::GroupId,
};
use raft_store::{
    SnapshotContents,
    types::{Command, TypeConfig},
};

use super::{
    entry,
    forms::Form,
    types::{AppendRequest, AppendResult, Entry, LogId, Vote, VoteRequest, VoteResponse},
    wire::{self, Answer, Gap, LeaderDownHint},
};
use crate::{
    cluster::rpc::{self, shard},
    fuzz::{
        Target,
        codec::{self, Parser, message},
    },
};

pub(crate) const TARGET: Target =
    ("messages", |input| codec::check(PARSERS, input), || codec::seeds(PARSERS));

const PARSERS: &[Parser] = &[
    (append, append_seeds),
    message::<<Answer<AppendResult> as Form>::Sent>(),
    message::<<(VoteRequest, LeaderDownHint) as Form>::Sent>(),
    message::<<Answer<VoteResponse> as Form>::Sent>(),
    message::<<TransferLeaderRequest<TypeConfig> as Form>::Sent>(),
    message::<<SnapshotContents as Form>::Sent>(),
    (forwarded, codec::samples::<([u8; 4], GroupId, shard::ShardQuery<Query>)>),
    (result, codec::samples::<Result<u8, Error>>),
    message::<Reply>(),
    message::<crate::cluster::rpc::restore::Upload>(),
    message::<QueryResult>(),
    message::<Vec<Gap>>(),
];

fn append_seeds() -> Vec<Vec<u8>> {
    let vote = Vote::new_committed(3, 1);
    let log_id = LogId::new(vote.leader_id, 9);
    let batch = entry::encode(Timestamp(5), [Bytes::from_static(b"one"), Bytes::new()].iter());
    let entries =
        [EntryPayload::Blank, EntryPayload::Normal(Command(batch))].map(|payload| Entry { log_id, payload });
    let request =
        AppendRequest { vote, prev_log_id: Some(log_id), entries: entries.into(), leader_commit: None };
    vec![wire::append(GroupId(1), 2, 3, &request).into()]
}

/// An append, and the batches in its entries, mean the same when they are sent on.
fn append(input: &[u8]) -> bool {
    let read = |mut body: Bytes| Some((wire::group(&mut body).ok()?, wire::read_append(body).ok()?));
    let Some((group, (session, index, request))) = read(Bytes::copy_from_slice(input)) else { return false };
    let (_, (_, _, again)) = read(wire::append(group, session, index, &request)).expect("its own encoding");
    assert_eq!(codec::encode(&again), codec::encode(&request));
    for entry in &request.entries {
        if let EntryPayload::Normal(Command(batch)) = &entry.payload
            && let Ok((time, commands)) = entry::decode(batch)
        {
            let again = entry::encode(time, commands.iter());
            assert_eq!((again.len(), entry::decode(&again)), (batch.len(), Ok((time, commands))));
        }
    }
    true
}

/// So do a forwarded write and a forwarded query, but for the time that they have left.
fn forwarded(input: &[u8]) -> bool {
    let body = Bytes::copy_from_slice(input);
    if let Ok((group, deadline, command)) = shard::decode_write(body.clone()) {
        assert_eq!(shard::encode_write(group, deadline, &command)[4..], input[4..]);
    }
    let Ok((group, _, query)) = shard::ShardQuery::decode(body) else { return false };
    let again = shard::ShardQuery::decode(rpc::encode(&([0_u8; 4], group, &query)));
    assert_eq!(again.map(|(group, _, query)| (group, query)), Ok((group, query)));
    true
}

/// So does the result of a call.
fn result(input: &[u8]) -> bool {
    let _ = shard::take_phases(&mut Bytes::copy_from_slice(input));
    let result = rpc::decode_result(Bytes::copy_from_slice(input));
    assert_eq!(rpc::decode_result(rpc::encode_result(result.clone())), result);
    result != Err(rpc::unreadable())
}
