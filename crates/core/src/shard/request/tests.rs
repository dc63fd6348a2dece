//! The codec against the bytes of the released types, and the facts that no cluster test shows alone.

use quoring_api::{
    changes::Scope,
    command::{self, Command, Import, MergeStep, Proposal, QueryResult, Reply, Split, Timestamp},
    format::{ClusterVersion, FormatError, encode_plain},
    ids::{Epoch, GroupId, KeyRange, PinId, Position},
    partitioner::AnyPartitioner,
    transaction::{Step, StepReply, TxnId},
};
use serde::Serialize;

use super::*;
use crate::{
    additions::{AddedProposal, AddedQuery, AnyProposal, AnyQuery, AnyReply, AnyResult},
    auth::TokenId,
    fixed_bytes::{check, parse},
    shard::{
        births::RecordLimits,
        consul, etcd,
        leases::{Pause, Resume},
        ranges::{Extension, Found, ReadStep},
        reads,
    },
};

const ID: TxnId = TxnId { home: Position(1), stamp: 2, nonce: 3 };
const ARC: KeyRange = KeyRange { start: Position(4), end: Position(5) };

fn bytes(value: &impl Serialize) -> Vec<u8> {
    encode_plain(value, &[])
}

fn nothing() -> Command {
    Command { writes: Vec::new(), idempotency_key: None }
}

fn extension() -> Extension {
    Extension { arc: Some(ARC), ..Extension::default() }
}

#[test]
fn a_read_waits_for_each_step_that_has_its_row() {
    let writes = || vec![command::Write { row: "ann".to_owned(), ops: Vec::new() }];
    let read = |row: &str| Query::Row { table: "t".into(), row: row.into() }.footprint();
    let footprint = |step: &Step, extension| {
        let request = Request::step(step.clone(), extension, None).encode();
        Borrowed::decode(&request).unwrap().footprint().unwrap()
    };
    for step in [
        Step::Prepare { id: ID, writes: writes(), age_ms: None },
        Step::Commit { id: ID, writes: writes(), others: Default::default(), idempotency_key: None },
        Step::Resolve { id: ID, rows: vec!["ann".into()], is_committed: true },
    ] {
        let plain = footprint(&step, Extension::default());
        assert!(read("ann").overlaps(&plain) && !read("bob").overlaps(&plain), "{step:?}");
        assert!(read("bob").overlaps(&footprint(&step, extension())), "{step:?} with a range");
    }
}

#[test]
fn every_request_has_the_bytes_of_its_released_form() {
    let scope = Scope { table: "t".into(), prefix: "p".into() };
    let pause = Pause::new(3, true, 4);
    let step = Box::new((Step::Settle(ID), extension()));
    let sweep = etcd::Write::new("k", 4, etcd::Change::Sweep);
    let first: [Proposal; 11] = [
        Proposal::Command(nothing()),
        Proposal::Split(Split { child: GroupId(2), at: Position(3), key_range: ARC }),
        Proposal::ResetTime,
        Proposal::Maintenance,
        Proposal::Pin(PinId(7)),
        Proposal::Recover { version: 6, key_range: ARC },
        Proposal::Import(ARC, Import::Cells("c".into())),
        Proposal::Merge(MergeStep::Freeze(Epoch(3))),
        Proposal::BuildIndex,
        Proposal::Step(Step::Settle(ID)),
        Proposal::Subscribe(scope.clone()),
    ];
    let later = [
        AddedProposal::Revise,
        AddedProposal::Subscribe { scope, owner: Some(TokenId(3)), instead_of: Some("u".into()) },
        AddedProposal::Pause(pause),
        AddedProposal::Consul(consul::Write::new("d", Default::default(), consul::Change::Renew("s".into()))),
        AddedProposal::Resume(Resume::new(pause, 5)),
        AddedProposal::ResumeSources([(ARC, Timestamp(7)), (KeyRange::FULL, Timestamp(8))]),
        AddedProposal::Step(step.clone()),
        AddedProposal::Etcd(sweep.clone()),
        AddedProposal::KeepBirths { floor: Some(Timestamp(3)), limits: Some(RecordLimits::new(4, 5)) },
        AddedProposal::PrepareSplit { at: Some(Position(3)), max_entries: 4 },
        AddedProposal::ReadStep(step, ReadStep::Lock { lapse_ms: 5 }),
        AddedProposal::WideEtcd(sweep),
        AddedProposal::ExactImports,
    ];
    let all = first.into_iter().map(AnyProposal::Released).chain(later.into_iter().map(AnyProposal::Added));
    for proposal in all {
        let released = bytes(&proposal);
        let request = proposal.clone().into_released().map_or_else(Request::from, Request::from);
        assert_eq!(request.encode(), released, "{request:?}");
        assert_eq!(Request::decode(&released), Ok(request));
        let facts = Borrowed::decode(&released).unwrap().facts(AnyPartitioner::Xxh3);
        if let Err(added) = proposal.released() {
            assert_eq!(facts.since.max(facts.known_version), added.since(), "{added:?}");
        }
        let longer = [&released[..], &[0]].concat();
        assert_eq!(Borrowed::decode(&longer), Err(FormatError::Trailing(1)));
        assert!(Borrowed::decode(&released[..released.len() - 1]).is_err());
    }
    for unknown in ["", "0b", "7f", "7f 7e"] {
        assert!(Borrowed::decode(&parse(unknown)).is_err(), "{unknown}");
    }
}

#[test]
fn every_query_has_the_bytes_of_its_released_form() {
    // The released decoder makes the samples, so their fields need no names here.
    let first = [
        "00 | 01 't' 01 'r' 01 'c'",
        "01 | 01 't' 01 'r'",
        "02 | 01 't'",
        "03 | 01 01 'a' 05",
        "04 | 01 't' 00*20",
        "05 | 01 't' 01 'r' 00*20",
        "06 | 00 01 07",
        "07 | 01 't' 00*20",
        "08 | 01 01 'r' 00",
        "09 | 01 't' 00*20",
        "0a | 01 'r' 01 01 'l'",
    ]
    .map(|text| postcard::from_bytes::<command::Query>(&parse(text)).expect(text));
    let later = [
        AddedQuery::Consul(consul::Read::new("d", Default::default(), consul::Question::Key("k".into()), 3)),
        AddedQuery::Snapshot(Vec::new(), extension().into()),
        AddedQuery::Etcd(etcd::Read::new("k", 4, etcd::Question::Leases)),
        AddedQuery::Keyspaces,
        AddedQuery::Read(Box::new(reads::Read {
            writes: Vec::new(),
            extension: extension(),
            max_bytes: 9,
            needs_ticket: true,
        })),
        AddedQuery::Confirm(reads::Confirm::new(Default::default(), &[], Vec::new()).into()),
        AddedQuery::Retentions,
    ];
    for any in first.into_iter().map(AnyQuery::Released).chain(later.into_iter().map(AnyQuery::Added)) {
        let released = bytes(&any);
        let query = any.into_released().map_or_else(Query::from, Query::from);
        assert_eq!(bytes(&query), released, "{query:?}");
        let mut rest = &released[..];
        assert_eq!(Query::take(&mut rest), Ok(query));
        assert!(rest.is_empty());
    }
}

#[test]
fn all_that_comes_back_has_the_bytes_of_its_released_form() {
    let of_consul: consul::Answer = postcard::from_bytes(&[0; 20]).unwrap();
    for response in [
        Response::Plain(Reply::Subscribed(true)),
        Response::Consul(of_consul.clone()),
        Response::Step(StepReply::Done, Found::default()),
        Response::Etcd(Ok(etcd::Answer::Done(5))),
        Response::Forgotten,
    ] {
        let released = bytes(&AnyReply::from(response.clone()));
        assert_eq!(bytes(&response), released);
        assert_eq!(Response::decode(&released), Ok((response, None)));
    }
    for answer in [
        Answer::Plain(QueryResult::HasTable(true)),
        Answer::Consul(of_consul),
        Answer::Snapshot(None),
        Answer::Etcd(Ok(etcd::Answer::Done(5))),
        Answer::Keyspaces(Vec::new()),
        Answer::Read(reads::Answer::Large.into()),
        Answer::Confirmed(true),
        Answer::Retentions(vec![("k".into(), 3)]),
    ] {
        let released = bytes(&AnyResult::from(answer.clone()));
        assert_eq!(bytes(&answer), released);
        assert_eq!(Answer::take(&mut &released[..]), Ok(answer));
    }
}

#[test]
fn a_birth_follows_its_request() {
    assert_eq!(encode_command(&nothing(), None), command::encode_command(&nothing()));
    let birth = Some(Timestamp(300));
    let born = encode_command(&nothing(), birth);
    check(&born, "00 | 00 00 | 00*6 012c");
    assert_eq!(Request::decode(&born), Ok(Request::Command { command: nothing(), birth }));
    assert_eq!(Borrowed::decode(&born[..5]), Err(FormatError::Trailing(2)));
    let facts = Borrowed::decode(&born).unwrap().facts(AnyPartitioner::Xxh3);
    assert_eq!((facts.since, facts.known_version), (ClusterVersion::FIRST, ClusterVersion::BIRTHS));
}

#[test]
fn an_extended_step_is_borrowed_from_the_same_bytes() {
    let birth = Some(Timestamp(4));
    let owned = Step::Resolve { id: ID, rows: vec!["r".into()], is_committed: true };
    let encoded = Request::step(owned, extension(), birth).encode();
    let step = Step::Resolve { id: ID, rows: vec!["r"], is_committed: true };
    let extras = Some(Extras { extension: extension().into(), read: None, claim: None });
    assert_eq!(Borrowed::decode(&encoded), Ok(Request::Step { step, extras, birth }));
}

#[test]
fn a_step_takes_the_oldest_form_that_holds_it() {
    let reading = Extension { read: Some(ReadStep::Release), ..Extension::default() };
    for (extension, number) in [(Extension::default(), "09"), (extension(), "7f 06"), (reading, "7f 0a")] {
        let encoded = Request::step(Step::Settle(ID), extension, None).encode();
        assert!(encoded.starts_with(&parse(number)), "{number}");
        assert_eq!(Borrowed::decode(&encoded).unwrap().facts(AnyPartitioner::Xxh3).class, Class::Step);
    }
}

#[test]
fn a_carried_claim_has_fixed_bytes_and_needs_its_version() {
    let claim =
        Some(Claim { row: "r".into(), key: command::IdempotencyKey { key: 1, fingerprint: 2 } }.into());
    let request =
        Request::step(Step::Settle(ID), Extension { claim, ..Extension::default() }, Some(Timestamp(4)));
    let encoded = request.encode();
    let step = bytes(&(Step::<String, bytes::Bytes>::Settle(ID), Extension::default()));
    assert_eq!(encoded, [parse("7f 0f"), step, parse("00 | 01 72 01 02 | 00*7 04")].concat());
    assert_eq!(Request::decode(&encoded), Ok(request));
    let facts = Borrowed::decode(&encoded).unwrap().facts(AnyPartitioner::Xxh3);
    assert_eq!(facts.known_version, ClusterVersion::CARRIED_CLAIMS);
}

#[test]
fn the_counter_and_the_work_follow_a_response() {
    check(&Response::Plain(Reply::Done(Vec::new())).encode(Some(300), Some(9)), "00 00 | ac02");
    // A leader knows these two by their one byte.
    check(&Response::Plain(Reply::Locked).encode(Some(300), None), "06");
    check(&Response::Plain(Reply::WrongShard).encode(Some(300), None), "02");
    let done = Response::Etcd(Ok(etcd::Answer::Done(5)));
    for work_us in [None, Some(0), Some(700)] {
        let mut encoded = done.encode(Some(3), work_us);
        assert_eq!(take_work_us(&mut encoded), work_us);
        assert_eq!(encoded, bytes(&(&done, 3_u64)));
    }
}
