//! The encoded bytes of Raft messages, including openraft's own types: an openraft upgrade must not change
//! them unnoticed.

use openraft::{
    EntryPayload,
    raft::{StreamAppendError, TransferLeaderError, TransferLeaderRequest, TransferLeaderResponse},
};
use raft_store::types::{TypeConfig, leader_vote};

use super::*;
use crate::{
    cluster::consensus::types::{
        AppendResponse, AppendResult, Entry, SnapshotResponse, VoteRequest, VoteResponse,
    },
    fixed_bytes::{check, check_message, check_variants, parse},
};

const GROUP: GroupId = GroupId(0x0102_0304_0506_0708);

fn id(index: u64) -> LogId {
    LogId::new(leader_vote(300, 2).leader_id, index)
}

#[test]
fn methods_have_fixed_numbers() {
    let raft = [method::APPEND, method::APPEND_ONE, method::VOTE, method::PRE_VOTE, method::TRANSFER];
    let snapshot = [method::SNAPSHOT_BEGIN, method::SNAPSHOT_CHUNK, method::SNAPSHOT_END];
    let questions = [method::CONFIRM_LEADERS, method::READ_INDEX, method::HEARTBEAT];
    let state = [method::STATE_REPORT, method::STATE_OPEN, method::STATE_CHUNK, method::TRANSFER_CHECK];
    let all = [&raft[..], &snapshot, &questions, &state].concat();
    assert_eq!(all, (1..=method::LAST).collect::<Vec<_>>());
}

#[test]
fn appends_have_fixed_bytes() {
    let request = AppendRequest {
        vote: leader_vote(300, 2),
        prev_log_id: Some(id(4)),
        entries: vec![Entry { log_id: id(5), payload: EntryPayload::Blank }],
        leader_commit: Some(id(3)),
    };
    let text = "0807060504030201 | 0201 00*6 | 09 00*7 \
                | 0e 00*3 | ac02 02 01 | 01 ac02 02 04 | 01 ac02 02 03 | 05 00*3 | 00 ac02 02 05";
    check(&append(GROUP, 258, 9, &request), text);
    let mut body = parse(text).into();
    assert_eq!(group(&mut body), Ok(GROUP));
    let (session, shared, read) = read_append(body).unwrap();
    assert_eq!((session, shared, format!("{read:?}")), (258, 9, format!("{request:?}")));

    check_variants::<AppendResult>(&[
        (Ok(Some(id(5))), "00 | 01 ac02 02 05"),
        (Err(StreamAppendError::Conflict(id(4))), "01 | 00 ac02 02 04"),
    ]);
    check_variants::<StreamAppendError<TypeConfig>>(&[
        (StreamAppendError::Conflict(id(4)), "00 | ac02 02 04"),
        (StreamAppendError::HigherVote(leader_vote(300, 2)), "01 | ac02 02 01"),
    ]);
    check_variants(&[
        (AppendResponse::Success, "00"),
        (AppendResponse::PartialSuccess(Some(id(4))), "01 | 01 ac02 02 04"),
        (AppendResponse::Conflict, "02"),
        (AppendResponse::HigherVote(leader_vote(300, 2)), "03 | ac02 02 01"),
    ]);
}

#[test]
fn votes_have_fixed_bytes() {
    let vote = Vote { committed: false, ..leader_vote(300, 2) };
    let request = VoteRequest { vote, last_log_id: Some(id(4)), leadership_transfer: true };
    let gone: LeaderDownHint = Some(NodeId(7));
    let text = "ac02 02 00 | 01 ac02 02 04 | 01 | 01 07";
    check(&message(GROUP, &(&request, gone)), &format!("0807060504030201 | {text}"));
    check_message(&(request, gone), text);
    let response = VoteResponse::new(vote, Some(id(4)), true);
    check_message(&Answer::Ok(response), "00 | ac02 02 00 | 01 | 01 ac02 02 04");
}

#[test]
fn transfers_have_fixed_bytes() {
    let vote = leader_vote(300, 2);
    let request = TransferLeaderRequest::<TypeConfig>::new(vote, 7, Some(id(4)));
    check_message(&request, "ac02 02 01 | 07 | 01 ac02 02 04");
    check_message::<Answer<TransferLeaderResponse<TypeConfig>>>(&Ok(Ok(())), "00 | 00");
    check_variants::<TransferLeaderError<TypeConfig>>(&[
        (
            TransferLeaderError::VoteChanged { expected: vote, actual: leader_vote(301, 3) },
            "00 | ac02 02 01 | ad02 03 01",
        ),
        (
            TransferLeaderError::LogNotFlushed { expected: Some(id(4)), actual: Some(id(3)) },
            "01 | 01 ac02 02 04 | 01 ac02 02 03",
        ),
    ]);
    check(&message(GROUP, &vote), "0807060504030201 | ac02 02 01");
}

#[test]
fn answers_have_fixed_bytes() {
    check(&answer(&Ok(SnapshotResponse::new(leader_vote(300, 2)))), "00 | ac02 02 01");
    check(&answer(&Ok(300u64)), "00 | ac02");
    check(&answer(&Ok(())), "00");
    check(&answer::<()>(&Err("x".into())), "01 | 01 'x'");
}
