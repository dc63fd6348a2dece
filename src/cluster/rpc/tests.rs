//! The bytes of every call and reply, and the outcome of a call whose reply cannot be decoded.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Debug,
};

use quoring_api::{
    command::{Action, Command, Condition, Proposal, Query, QueryResult, RowOp, Timestamp, Write},
    error::Outcome,
    format::ClusterVersion,
    ids::{Epoch, GroupId, Incarnation, KeyRange, NodeId, Position, WorkerId},
};
use quoring_core::{
    auth::{
        Change, Credential, TokenId,
        sample::{TOKEN, token},
    },
    coordinator::{
        settings::Pending,
        status::{self, Cluster, CoordinatorChange, Coordinators, Move, Range, ShardStatus, WorkerStatus},
    },
    quorum::fitness::{Fitness, Lack},
    ring::map::sample::{self, CLUSTER, CLUSTER_ID},
    shard::request::Answer,
};

use super::{
    auth::{AuthChanged, ChangeAuth, ConfirmMap, GetTokens, PrepareAuth, ReportUses, TokenStatus},
    coordinator::{
        ActiveWorker, AddCoordinator, Admit, BootstrapState, DrainWorker, GetBootstrapState, GetCluster,
        GetCoordinators, GetStanding, Join, JoinReply, ListWorkers, MembershipChange, Ping, PromiseRefused,
        RemoveCoordinator, RemoveWorker, RequestPromise, SplitShard, Standing,
    },
    heartbeat::{ClockOffset, Heartbeat, HeartbeatAck, LeaderReport, ReplicaReport},
    node::{
        AnnounceUrl, ClockReading, FindOriginal, GetMap, InstallMap, Introduce, Introduction, ReadClock,
        ReadFitness, Relay, RequestJoin,
    },
    shard::{
        Consistency, Covered, FindSplitPoint, NeedsReplica, QueryResponse, ResetTime, ShardQuery,
        TransferLeadership, decode_write, decode_write_reply, encode_command, encode_write,
    },
    *,
};
use crate::{
    cluster::consensus::Confirmation,
    fixed_bytes::{check, check_message, check_variants, parse},
    runtime::clock::{Clock, Source},
};

/// Nodes of different versions may not understand each other's replies. The sender of a write then does not
/// know its outcome.
#[test]
fn unreadable_reply_leaves_the_outcome_unknown() {
    let nonsense: [&'static [u8]; 4] = [&[], &[7, 1, 2], &[FAILED], &[FAILED, 250, 250]];
    for answer in nonsense {
        assert_eq!(
            decode_result(Bytes::from_static(answer)).unwrap_err().outcome(),
            Outcome::Unknown,
            "{answer:?}"
        );
    }
    assert_eq!(decode_write_reply(&[250, 250]).unwrap_err().outcome(), Outcome::Unknown);
    assert_eq!(decode_reply::<Join>(&[250, 250]).unwrap_err().outcome(), Outcome::Unknown);
    // A read may be retried elsewhere.
    let reply = QueryResponse::decode(&[250, 250], Clock::system().moment(), KeyRange::FULL);
    assert!(matches!(reply, Err(Error::Unavailable(_))));
}

fn worker(id: &str) -> WorkerId {
    id.parse().unwrap()
}

#[tokio::test(start_paused = true)]
async fn forwarded_requests_have_fixed_bytes() {
    assert_eq!([shard::WRITE, shard::QUERY], [16, 17]);
    let deadline = Instant::now() + Duration::from_millis(300);
    let group = GroupId(0x0102_0304_0506_0708);

    let op = RowOp { table: "t".into(), action: Action::DeleteRow, condition: Condition::Always };
    let command = Command { writes: vec![Write { row: "r".into(), ops: vec![op] }], idempotency_key: None };
    let proposal = encode_command(&command);
    let text = "2c01 00*2 | 0807060504030201 | 00 | 01 | 01 'r' | 01 | 01 't' 03 00 | 00";
    check(&encode_write(group, deadline, &proposal), text);
    assert_eq!(decode_write(parse(text).into()), Ok((group, deadline, proposal.clone())));
    assert_eq!(decode(&proposal), Ok(Proposal::Command(command)));

    let key_range = KeyRange { start: Position(4), end: Position(5) };
    let request = Query::HasTable { table: "t".into() };
    let text = "2c01 00*2 | 03 | 01 | 04 05 | 02 01 't' | 01 06 07 08";
    let confirmation = Some(Confirmation { voter: NodeId(6), term: 7, leader: NodeId(8) });
    let consistency = Consistency::Stale;
    check(
        &ShardQuery { consistency, key_range, query: &request, confirmation }.encode(GroupId(3), deadline),
        text,
    );
    assert_eq!(
        ShardQuery::decode(parse(text).into()),
        Ok((
            GroupId(3),
            deadline,
            ShardQuery { consistency, key_range, query: request.into(), confirmation }
        ))
    );

    let call = EncodedCall::new(&GetStanding { node: NodeId(4) });
    check(&call.body(deadline), "2c01 00*2 | 04");
    assert_eq!(EncodedCall::receive(42, parse("2c01 00*2 | 04").into()), Ok((deadline, call.clone())));
    assert_eq!(call.decode(), Ok(GetStanding { node: NodeId(4) }));
}

/// Clocks whose time never advances.
struct Still;

impl Source for Still {
    fn wall(&self) -> Timestamp {
        Timestamp(5_000)
    }

    fn elapsed_ms(&self) -> u64 {
        5_000
    }
}

#[test]
fn results_have_fixed_bytes() {
    let refused = Error::Refused("x".into());
    check(&encode_result(Ok(Bytes::from_static(b"answer"))), "00 | 'answer'");
    check(&encode_result(Err(refused.clone())), "01 | 06 01 'x'");
    assert_eq!(decode_result(parse("00 | 'answer'").into()), Ok(Bytes::from_static(b"answer")));
    assert_eq!(decode_result(parse("01 | 06 01 'x'").into()), Err(refused));

    let clock = Clock::of(std::sync::Arc::new(Still));
    let result = QueryResult::HasTable(true);
    let covered = Covered { key_range: KeyRange::FULL, version: 7, is_settled: true };
    let as_of = clock.moment().before(299);
    check(
        &QueryResponse { result: result.clone(), as_of }.encode(covered, &clock),
        "04 01 | 01 ac02 | 07 01",
    );
    check(
        &QueryResponse { result: result.clone(), as_of: None }.encode(covered, &clock),
        "04 01 | 00 | 07 01",
    );
    let as_of = clock.moment().before(300);
    assert_eq!(
        QueryResponse::decode(&parse("04 01 | 01 ac02"), clock.moment(), KeyRange::FULL),
        Ok((QueryResponse { result: Answer::Plain(result), as_of }, None))
    );
}

fn heartbeat() -> Heartbeat {
    let leader = LeaderReport {
        term: 5,
        commit: 6,
        applied: 7,
        bytes: 8,
        key_range: Some(KeyRange { start: Position(9), end: Position(10) }),
        voters: BTreeSet::from([NodeId(11)]),
        learners: BTreeSet::from([NodeId(12)]),
        behind: 13,
        changing: true,
    };
    Heartbeat {
        node: NodeId(2),
        epoch: Epoch(3),
        replicas: vec![ReplicaReport { group: GroupId(4), leader: Some(leader) }],
        clock: Some(ClockOffset { of: NodeId(14), ahead_ms: -1 }),
        unfit_to_lead: true,
        incomplete: false,
        room_bytes: 15,
        contacts: BTreeMap::from([(NodeId(16), 17)]),
    }
}

/// Checks the bytes of a call's request and reply, and returns its method.
#[track_caller]
pub(super) fn row<R>(request: R, request_text: &str, reply: &R::Reply, reply_text: &str) -> u8
where
    R: Rpc + PartialEq + Debug,
    R::Reply: PartialEq + Debug,
{
    check_message(&request, request_text);
    check_message(reply, reply_text);
    R::METHOD
}

const COORDINATORS: &str =
    "01 01 | 02 | 01 01 03 'c:1' | 01 02 | 01 03 | 01 | 04 | 01 03 'c:4' | 01 | 01 05 | 01";

fn coordinators() -> Coordinators {
    let change = CoordinatorChange {
        node: NodeId(4),
        addr: Some("c:4".into()),
        change: status::CoordinatorChangeKind::Removing,
        behind: Some(5),
    };
    Coordinators {
        leader: Some(NodeId(1)),
        term: 2,
        members: BTreeMap::from([(NodeId(1), "c:1".to_owned())]),
        learners: BTreeSet::from([NodeId(2)]),
        silent: BTreeSet::from([NodeId(3)]),
        changes: vec![change],
        settled: true,
    }
}

fn cluster_status() -> (Cluster, String) {
    let workers = WorkerStatus {
        id: worker("a"),
        node: Some(NodeId(2)),
        addr: "w:2".into(),
        zone: Some("z".into()),
        active: true,
        joined: false,
        draining: true,
        last_ping: Some("l".into()),
        clock_off_ms: Some(-2),
        leads: 4,
        holds: 5,
        ranges: vec![Range { start: Position(6), end: Position(7) }],
    };
    let shards = ShardStatus {
        id: GroupId(3),
        start: Position(4),
        end: Position(5),
        replicas: vec![worker("b")],
        voters: Some(vec![worker("c")]),
        learners: Some(vec![worker("d")]),
        leaving: Some(vec![worker("e")]),
        spread: true,
        leader: Some(worker("f")),
        term: Some(6),
        commit: Some(7),
        applied: Some(8),
        bytes: Some(9),
        ..ShardStatus::default()
    };
    let moves = Move {
        shard: GroupId(3),
        adding: vec![worker("g")],
        removing: vec![worker("h")],
        behind: Some(4),
        into: Some(GroupId(5)),
        sent_bytes: None,
    };
    let workers_text =
        "01 | 01 'a' | 01 02 | 03 'w:2' | 01 01 'z' | 01 00 01 | 01 01 'l' | 01 03 | 04 | 05 | 01 06 07";
    let shards_text = "01 | 03 | 04 05 | 01 01 'b' | 01 01 01 'c' | 01 01 01 'd' | 01 01 01 'e' | 01 | 01 01 'f' \
                       | 01 06 | 01 07 | 01 08 | 01 09";
    let moves_text = "01 | 03 | 01 01 'g' | 01 01 'h' | 01 04 | 01 05";
    let text = format!(
        "03 | {CLUSTER} | 01 'q' | 02 | 04 05 | {COORDINATORS} | {workers_text} | {shards_text} | {moves_text} | 00"
    );
    let status = Cluster {
        epoch: Epoch(3),
        cluster: CLUSTER_ID,
        name: "q".into(),
        version: ClusterVersion(2),
        pending: Pending { shards: 4, workers: 5 },
        coordinators: coordinators(),
        workers: vec![workers],
        shards: vec![shards],
        moves: vec![moves],
        backups: Vec::new(),
    };
    (status, text)
}

#[test]
fn calls_to_coordinators_have_fixed_bytes() {
    let (id, map, map_text) = (|| worker("w2"), sample::map, sample::map_text());
    let (group, node) = (GroupId(3), NodeId(4));
    let join = Join {
        id: id(),
        store: sample::store(2),
        addr: "w:2".into(),
        zone: Some("z".into()),
        node: Some(NodeId(2)),
        incarnation: Incarnation { id: 4, durable_seq: 5 },
    };
    let joined = JoinReply::Joined { node: NodeId(2), map: Box::new(map()) };
    let ack = HeartbeatAck {
        map: Some(map()),
        wipe: vec![GroupId(3)],
        clock_off_ms: Some(-2),
        by: NodeId(1),
        at: Timestamp(300),
    };
    let active = ActiveWorker { id: id(), addr: "w:2".into() };
    let (cluster, cluster_text) = cluster_status();
    let change = MembershipChange { node: NodeId(1), addr: "c:1".into(), replaces: Some(NodeId(2)) };
    let state = BootstrapState {
        initialized: true,
        cluster: Some(CLUSTER_ID),
        store: sample::store(1),
        stores: vec![sample::store(2)],
        addr: "c:1".into(),
        free: false,
    };
    let promise = RequestPromise {
        founder: sample::store(1),
        addr: "c:1".into(),
        peers: vec!["c:1".into(), "c:2".into()],
        bind: true,
    };
    let rows = [
        row(
            join,
            "02 'w2' | 10 52*16 | 03 'w:2' | 01 01 'z' | 01 02 | 04 05",
            &joined,
            &format!("00 | 02 | {map_text}"),
        ),
        row(
            heartbeat(),
            "02 | 03 | 01 | 04 | 01 | 05 06 07 08 | 01 09 0a | 01 0b | 01 0c | 0d | 01 | 01 0e 01 | 01 | 00 | 0f | 01 10 11",
            &ack,
            &format!("01 {map_text} | 01 03 | 01 03 | 01 | ac02"),
        ),
        row(Ping { id: id(), addr: "w:2".into() }, "02 'w2' | 03 'w:2'", &(), ""),
        row(ListWorkers, "", &vec![active], "01 | 02 'w2' | 03 'w:2'"),
        row(GetCluster, "", &cluster, &cluster_text),
        row(DrainWorker { id: id(), draining: true }, "02 'w2' | 01", &(), ""),
        row(RemoveWorker { id: id() }, "02 'w2'", &(), ""),
        row(GetCoordinators, "", &coordinators(), COORDINATORS),
        row(AddCoordinator { addr: "c:1".into() }, "03 'c:1'", &change, "01 | 03 'c:1' | 01 02"),
        row(RemoveCoordinator { which: "c:1".into() }, "03 'c:1'", &change, "01 | 03 'c:1' | 01 02"),
        row(GetStanding { node }, "04", &Standing::Coordinator, "01"),
        row(
            SplitShard { group, at: Some(Position(300)) },
            "03 | 01 ac02",
            &(GroupId(3), Position(300)),
            "03 | ac02",
        ),
        row(
            GetBootstrapState,
            "",
            &state,
            &format!("01 | 01 {CLUSTER} | 10 51*16 | 01 10 52*16 | 03 'c:1' | 00"),
        ),
        row(
            promise,
            "10 51*16 | 03 'c:1' | 02 03 'c:1' 03 'c:2' | 01",
            &Err(PromiseRefused { why: "x".into(), begun: true }),
            "01 | 01 'x' | 01",
        ),
        row(Admit { node, map: map() }, &format!("04 | {map_text}"), &(), ""),
    ];
    assert_eq!(rows, [32, 33, 34, 35, 36, 37, 38, 39, 40, 41, 42, 43, 64, 65, 66]);
    assert_eq!(rows, coordinator::METHODS, "a call without a row");
    check_message(&Ok::<_, PromiseRefused>(sample::store(1)), "00 | 10 51*16");
    check_variants(&[
        (joined, &format!("00 | 02 | {map_text}")),
        (JoinReply::Decommissioned { coordinates: true }, "01 | 01"),
        (JoinReply::RolledBack { durable_seq: 300 }, "02 | ac02"),
    ]);
    check_variants(&[(Standing::Removed, "00"), (Standing::Coordinator, "01"), (Standing::Worker, "02")]);
    check_variants(&[
        (status::CoordinatorChangeKind::Adding, "00"),
        (status::CoordinatorChangeKind::Removing, "01"),
    ]);
}

#[test]
fn calls_to_nodes_and_shards_have_fixed_bytes() {
    let (group, node, map_text) = (GroupId(3), NodeId(4), sample::map_text());
    let call = EncodedCall { method: 35, request: Bytes::from_static(&[7, 8]) };
    let introduction =
        Introduction { addr: "c:1".into(), cluster: Some(CLUSTER_ID), bootstrap_expect: Some(3) };
    let reading = ClockReading { wall: Timestamp(1), stamp: Some(Timestamp(2)) };
    let fitness = Fitness {
        node: vec![Lack::Full],
        replicas: vec![(GroupId(3), Lack::Discarded)],
        behind: vec![(GroupId(5), node)],
        unproven: vec![(GroupId(6), node)],
    };
    check_variants(&[
        (Lack::Stalled, "00"),
        (Lack::Discarded, "01"),
        (Lack::Full, "02"),
        (Lack::Damaged, "03"),
        (Lack::Unopened, "04"),
        (Lack::BelowFloor, "05"),
        (Lack::Empty, "06"),
        (Lack::Behind, "07"),
        (Lack::Stopping, "08"),
    ]);
    let rows = [
        row(Relay { to: node, call }, "04 | 23 | 02 07 08", &Bytes::from_static(&[9]), "01 09"),
        row(GetMap, "", &Some(sample::map()), &format!("01 {map_text}")),
        row(InstallMap { map: sample::map() }, &map_text, &(), ""),
        row(ReadClock, "", &reading, "01 | 01 02"),
        row(RequestJoin { coordinators: vec!["c:1".into()] }, "01 03 'c:1'", &(), ""),
        row(ReadFitness, "", &fitness, "01 02 | 01 03 01 | 01 05 04 | 01 06 04"),
        row(Introduce, "", &introduction, &format!("03 'c:1' | 01 {CLUSTER} | 01 03")),
        row(AnnounceUrl { node, url: "u".into() }, "04 | 01 'u'", &(), ""),
        row(
            FindOriginal {
                store: sample::store(2),
                incarnation: Incarnation { id: 5, durable_seq: 6 },
                is_at_home: true,
            },
            "10 52*16 | 05 06 | 01",
            &true,
            "01",
        ),
    ];
    assert_eq!(rows, [19, 20, 21, 22, 23, 24, 232, 233, 234]);
    assert_eq!(rows, node::METHODS, "a call without a row");

    let key_range = KeyRange { start: Position(4), end: Position(5) };
    let rows = [
        row(TransferLeadership { group, to: node }, "03 | 04", &(), ""),
        row(NeedsReplica { group, node, epoch: Epoch(5) }, "03 | 04 | 05", &true, "01"),
        row(ResetTime { group }, "03", &300, "ac02"),
        row(FindSplitPoint { group, key_range }, "03 | 04 05", &Some(Position(300)), "01 ac02"),
        row(
            shard::ReportFullReplicas { node, backlog_bytes: 5, sizes: vec![(group, 300)] },
            "04 | 05 | 01 | 03 ac02",
            &(),
            "",
        ),
        row(shard::MeasureShard(group), "03", &300, "ac02"),
    ];
    assert_eq!(rows, [80, 81, 82, 83, 84, 85]);
    assert_eq!(rows, shard::METHODS, "a call without a row");
}

#[test]
fn calls_about_tokens_have_fixed_bytes() {
    let status = TokenStatus { token: token(), last_used: Some(Timestamp(8)) };
    let change =
        ChangeAuth { by: Some(Credential { id: TokenId(2), salt: Some([3; 16]) }), change: Change::Disable };
    let changed = AuthChanged { token: Some(status.clone()), unreached: vec!["w:2".into()] };
    let rows = [
        row(change, "01 02 01 03*16 | 01", &changed, &format!("01 {TOKEN} 01 08 | 01 03 'w:2'")),
        row(GetTokens { name: Some("t".into()) }, "01 01 't'", &vec![status], &format!("01 {TOKEN} 01 08")),
        row(
            ConfirmMap { epoch: Epoch(3) },
            "03",
            &Some(sample::map()),
            &format!("01 {}", sample::map_text()),
        ),
        row(ReportUses { uses: [(TokenId(2), Timestamp(3))].into() }, "01 02 03", &(), ""),
        row(PrepareAuth, "", &(), ""),
    ];
    assert_eq!(rows, [112, 113, 114, 115, 116]);
    assert_eq!(rows, auth::METHODS, "a call without a row");
}
