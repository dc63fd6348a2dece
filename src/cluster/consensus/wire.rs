//! Encoding of Raft messages. Entries keep the format that the log has on disk; everything else is small and
//! encoded with postcard, in its [form](super::forms).

use std::time::Duration;

use bytes::{Buf, BufMut, Bytes};
use openraft::EntryPayload;
use quoring_api::ids::{GroupId, NodeId};
use serde::{Deserialize, Serialize};

use super::{
    forms::Form,
    types::{AppendRequest, LogId, Vote},
};

/// Method numbers of calls between members. The body starts with the group's id.
pub(super) mod method {
    /// Entries in a session ([`append`](super::append)); answered with an `AppendResult`.
    pub(crate) const APPEND: u8 = 1;
    /// Entries or a Raft heartbeat outside of any session; answered with an `AppendResponse`.
    pub(crate) const APPEND_ONE: u8 = 2;
    /// A vote request and the leader known to be down, if any; answered with a `VoteResponse`.
    pub(crate) const VOTE: u8 = 3;
    /// A pre-vote request; answered with a `VoteResponse`.
    pub(crate) const PRE_VOTE: u8 = 4;
    /// A transfer of leadership.
    pub(crate) const TRANSFER: u8 = 5;
    /// The beginning of a snapshot; answered with the position to resume from.
    pub(crate) const SNAPSHOT_BEGIN: u8 = 6;
    /// A chunk of a snapshot.
    pub(crate) const SNAPSHOT_CHUNK: u8 = 7;
    /// The end of a snapshot; answered with a `SnapshotResponse` when it is installed.
    pub(crate) const SNAPSHOT_END: u8 = 8;
    /// Leadership checks of several groups; the body does not start with a group's id.
    pub(crate) const CONFIRM_LEADERS: u8 = 9;
    /// Asks for an index at or above every acknowledged write; answered by the leader, once a majority has
    /// confirmed that it leads.
    pub(crate) const READ_INDEX: u8 = 10;

    /// The groups that the sender leads ([`super::super::election::heartbeat`]); the body does not start with
    /// a group's id.
    pub(crate) const HEARTBEAT: u8 = 11;

    /// Asks what the other node has of a group's state ([`super::super::rebuild`]).
    pub(crate) const STATE_REPORT: u8 = 12;
    /// Opens a group's state for reading; answered with its id and contents.
    pub(crate) const STATE_OPEN: u8 = 13;
    /// Reads a chunk of an opened state at a position; answered with the chunk.
    pub(crate) const STATE_CHUNK: u8 = 14;

    /// Asks whether a follower of this leader, named by its vote, could take over
    /// (`consensus::election::leadership_transfer`).
    pub(crate) const TRANSFER_CHECK: u8 = 15;

    /// The end of this layer's first methods. Those between it and [`COMMAND_AHEAD`] belong to the layers
    /// above.
    pub(crate) const LAST: u8 = 15;

    /// A large command, before its append ([`command_ahead`](super::command_ahead)).
    pub(crate) const COMMAND_AHEAD: u8 = 254;
    /// An [`APPEND`] without the commands that were sent ahead ([`with_gaps`](super::with_gaps)).
    pub(crate) const APPEND_WITH_GAPS: u8 = 255;
}

/// Room in an append for its head, and for that of each entry, bytes. A buffer that grows is copied.
const APPEND_HEAD_BYTES: usize = 128;

/// The bytes are not a message of this version.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("malformed Raft message")]
pub(crate) struct Malformed;

impl From<Malformed> for String {
    fn from(malformed: Malformed) -> Self {
        malformed.to_string()
    }
}

/// The response to a call: the result, or a sentence that says why this node cannot give it.
pub(super) type Answer<T> = Result<T, String>;

/// Splits the group's id off the front of a body.
pub(super) fn group(body: &mut Bytes) -> Result<GroupId, Malformed> {
    if body.len() < 8 { Err(Malformed) } else { Ok(GroupId(body.get_u64_le())) }
}

/// Encodes a message of a group with postcard, after the group's id.
pub(super) fn message<T: Form>(group: GroupId, message: &T) -> Bytes {
    let mut out = group.0.to_le_bytes().to_vec();
    out =
        postcard::to_extend(&message.to_sent(), out).expect("these types serialize and memory does not fail");
    out.into()
}

/// Encodes a response with postcard.
pub(super) fn answer<T: Form>(answer: &Answer<T>) -> Bytes {
    postcard::to_stdvec(&answer.to_sent()).expect("these types serialize and memory does not fail").into()
}

/// Decodes what [`message`] (after the group's id) or [`answer`] encoded.
pub(super) fn read<T: Form>(body: &[u8]) -> Result<T, Malformed> {
    postcard::from_bytes(body).ok().and_then(T::from_sent).ok_or(Malformed)
}

/// Encodes an append: the group, its session (0: none), the replicated index, and the request.
pub(super) fn append(group: GroupId, session: u64, replicated_index: u64, request: &AppendRequest) -> Bytes {
    let rooms = request.entries.iter().map(|entry| match &entry.payload {
        EntryPayload::Normal(command) => APPEND_HEAD_BYTES + command.0.len(),
        _ => APPEND_HEAD_BYTES,
    });
    let mut out = Vec::with_capacity(APPEND_HEAD_BYTES + rooms.sum::<usize>());
    out.put_u64_le(group.0);
    out.put_u64_le(session);
    out.put_u64_le(replicated_index);
    let head = (request.vote, request.prev_log_id, request.leader_commit).to_sent();
    put_sized(&mut out, |out| {
        *out = postcard::to_extend(&head, std::mem::take(out))
            .expect("these types serialize and memory does not fail");
    });
    for entry in &request.entries {
        put_sized(&mut out, |out| raft_store::entry::encode(entry, out));
    }
    out.into()
}

/// Writes the output of `put`, prefixed with its length.
fn put_sized(out: &mut Vec<u8>, put: impl FnOnce(&mut Vec<u8>)) {
    let at = out.len();
    out.put_u32_le(0);
    put(out);
    let length = u32::try_from(out.len() - at - 4).expect("an entry fits a frame, far below 4 GiB");
    out[at..at + 4].copy_from_slice(&length.to_le_bytes());
}

fn take_sized(body: &mut Bytes) -> Result<Bytes, Malformed> {
    if body.len() < 4 {
        return Err(Malformed);
    }
    let length = body.get_u32_le() as usize;
    if body.len() < length { Err(Malformed) } else { Ok(body.split_to(length)) }
}

/// Decodes what [`append`] encoded after the group's id. Entries share the body's memory.
pub(super) fn read_append(mut body: Bytes) -> Result<(u64, u64, AppendRequest), Malformed> {
    if body.len() < 16 {
        return Err(Malformed);
    }
    let (session, replicated_index) = (body.get_u64_le(), body.get_u64_le());
    let (vote, prev_log_id, leader_commit): (Vote, Option<LogId>, Option<LogId>) =
        read(&take_sized(&mut body)?)?;
    let mut entries = Vec::new();
    while body.has_remaining() {
        let entry = take_sized(&mut body)?;
        entries.push(raft_store::entry::decode(&entry).map_err(|_| Malformed)?);
    }
    Ok((session, replicated_index, AppendRequest { vote, prev_log_id, entries, leader_commit }))
}

/// Encodes a command that is sent ahead: the group, the command's number, how long to keep it, and the
/// command.
pub(super) fn command_ahead(group: GroupId, number: u64, keep: Duration, command: &[u8]) -> Bytes {
    let keep_ms = u64::try_from(keep.as_millis()).unwrap_or(u64::MAX);
    [&group.0.to_le_bytes(), &number.to_le_bytes(), &keep_ms.to_le_bytes(), command].concat().into()
}

/// Decodes what [`command_ahead`] encoded after the group's id.
pub(super) fn read_command_ahead(mut body: Bytes) -> Result<(u64, Duration, Bytes), Malformed> {
    if body.len() < 16 {
        return Err(Malformed);
    }
    Ok((body.get_u64_le(), Duration::from_millis(body.get_u64_le()), body))
}

/// The place of a command that an append leaves out.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Gap {
    /// The place of its entry in the append.
    pub(crate) entry: usize,
    /// Its offset in the whole entry, bytes.
    pub(crate) offset: usize,
    /// The number under which it was sent.
    pub(crate) number: u64,
}

/// Puts a list of gaps into what [`append`] encoded, after the group's id.
pub(super) fn with_gaps(append: &[u8], gaps: &[Gap]) -> Bytes {
    let (group, rest) = append.split_at(8);
    let gaps = postcard::to_stdvec(gaps).expect("these types serialize and memory does not fail");
    [group, &gaps, rest].concat().into()
}

/// Splits the gaps off the front of a body, which leaves what [`read_append`] decodes.
pub(super) fn gaps(body: &mut Bytes) -> Result<Vec<Gap>, Malformed> {
    let (gaps, rest) = postcard::take_from_bytes(body).map_err(|_| Malformed)?;
    body.advance(body.len() - rest.len());
    Ok(gaps)
}

/// Sent with a vote request in addition to openraft's fields: the leader whose process the candidate knows to
/// be gone, if that is why it campaigns.
pub(super) type LeaderDownHint = Option<NodeId>;

#[cfg(test)]
mod tests {
    //! These are the bytes that the release 0.3.0 sends.

    use openraft::{
        EntryPayload,
        raft::{StreamAppendError, TransferLeaderError, TransferLeaderRequest, TransferLeaderResponse},
    };
    use raft_store::types::{TypeConfig, leader_vote};

    use super::*;
    use crate::{
        cluster::consensus::forms::check_message,
        cluster::consensus::types::{
            AppendResponse, AppendResult, Entry, SnapshotResponse, VoteRequest, VoteResponse,
        },
        fixed_bytes::{check, parse},
    };

    const GROUP: GroupId = GroupId(0x0102_0304_0506_0708);

    fn check_variants<T: Form + PartialEq + std::fmt::Debug>(rows: &[(T, &str)]) {
        rows.iter().for_each(|(value, text)| check_message(value, text));
    }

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
        assert_eq!([method::COMMAND_AHEAD, method::APPEND_WITH_GAPS], [254, 255]);
    }

    #[test]
    fn commands_ahead_and_gaps_have_fixed_bytes() {
        let keep = Duration::from_millis(300);
        let mut body = command_ahead(GROUP, 258, keep, b"abc");
        check(&body, "0807060504030201 | 0201 00*6 | 2c01 00*6 | 'abc'");
        assert_eq!(group(&mut body), Ok(GROUP));
        assert_eq!(read_command_ahead(body.slice(..15)), Err(Malformed));
        assert_eq!(read_command_ahead(body), Ok((258, keep, "abc".into())));

        let all = [Gap { entry: 1, offset: 300, number: 2 }];
        let mut body = with_gaps(&parse("0807060504030201 | 'rest'"), &all);
        check(&body, "0807060504030201 | 01 | 01 ac02 02 | 'rest'");
        assert_eq!(group(&mut body), Ok(GROUP));
        assert_eq!(gaps(&mut body.slice(..3)), Err(Malformed));
        assert_eq!((gaps(&mut body), body), (Ok(all.into()), "rest".into()));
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
        let request = raft_store::version::as_transfer(VoteRequest::new(vote, Some(id(4))), vote);
        let gone: LeaderDownHint = Some(NodeId(7));
        let text = "ac02 02 00 | 01 ac02 02 04 | 01 | 01 07";
        check(&message(GROUP, &(request.clone(), gone)), &format!("0807060504030201 | {text}"));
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
}
