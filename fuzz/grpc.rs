//! The fuzz target for what etcd's clients send: the framing of gRPC, and the requests within it.

use bytes::Bytes;
use prost::Message as _;
use quoring_core::shard::etcd::{Entry, Op, Outcome, Record};
use quoring_etcd::{self as wire, Request, WatchOrder};

use super::{inbox::Framing, json, message::Message, method::Method, requests};
use crate::{
    cluster::router::{Consistency, etcd::Order},
    fuzz::{
        Target,
        codec::{self, Parser},
    },
};

const MOST_BYTES: usize = 300;

pub(crate) const TARGET: Target = ("grpc", |input| codec::check(PARSERS, input), || codec::seeds(PARSERS));

const PARSERS: &[Parser] = &[
    (framing, || vec![[frame(b"abc"), frame(b""), frame(&[7; MOST_BYTES])].concat()]),
    (transaction, transaction_seeds),
    (echo, || vec![put().encode_to_vec()]),
    (order, || {
        let create = wire::WatchCreateRequest { key: "a".into(), filters: vec![0, 1], ..Default::default() };
        let orders = [WatchOrder::Create(create), WatchOrder::Progress(())];
        orders.map(|order| wire::WatchRequest { order: Some(order) }.encode_to_vec()).into()
    }),
    (|input| requests::timeout(input).is_some(), || vec![b"99999999H".to_vec()]),
    (in_json, || {
        vec![
            br#"{"compare":[{"key":"YQ","target":"MOD","modRevision":1e3}],"failure":[{"request_txn":{}}]}"#
                .into(),
        ]
    }),
];

/// JSON becomes whole messages that prost decodes.
fn in_json(input: &[u8]) -> bool {
    let (_, schema, _) = json::route("kv/txn").expect("it is served");
    let Ok(arrived) = json::frames(input, schema) else { return false };
    let mut framing = Framing::default();
    framing.arrived = arrived;
    while let Some(message) = framing.take(usize::MAX).expect("it is framed") {
        wire::TxnRequest::decode(message).expect("it is a transaction");
    }
    assert!(framing.is_empty());
    true
}

fn frame(message: &[u8]) -> Vec<u8> {
    [&[0][..], &(message.len() as u32).to_be_bytes(), message].concat()
}

/// Returns the messages before the first error, and whether the input ends with them.
fn read(input: &[u8], bytes_at_once: usize) -> (Vec<Bytes>, bool) {
    let (mut framing, mut messages) = (Framing::default(), Vec::new());
    for piece in input.chunks(bytes_at_once) {
        framing.arrived = Bytes::copy_from_slice(piece);
        while let Some(message) = framing.take(MOST_BYTES).transpose() {
            let Ok(message) = message else { return (messages, false) };
            messages.push(message);
        }
    }
    (messages, framing.is_empty())
}

/// Messages are the bytes that were sent, however those arrive, and keep their limit.
fn framing(input: &[u8]) -> bool {
    let (messages, is_whole) = read(input, usize::MAX);
    for bytes_at_once in [1, 7] {
        assert_eq!(read(input, bytes_at_once), (messages.clone(), is_whole));
    }
    let again: Vec<u8> = messages.iter().flat_map(|message| frame(message)).collect();
    assert!(input.starts_with(&again) && is_whole == (again.len() == input.len()));
    assert!(messages.iter().all(|message| message.len() <= MOST_BYTES));
    is_whole
}

fn put() -> wire::PutRequest {
    wire::PutRequest { key: "a".into(), value: vec![1; 130].into(), lease: -1, ..Default::default() }
}

fn transaction_seeds() -> Vec<Vec<u8>> {
    let txn = |requests: Vec<Request>| {
        let ops: Vec<_> =
            requests.into_iter().map(|request| wire::RequestOp { request: Some(request) }).collect();
        let operand = Some(wire::Operand::ModRevision(7));
        let compare = wire::Compare { key: "a".into(), target: 2, operand, ..Default::default() };
        wire::TxnRequest { compare: vec![compare], success: ops.clone(), failure: ops }
    };
    let range =
        wire::RangeRequest { key: "a".into(), sort_order: 2, serializable: true, ..Default::default() };
    let delete = wire::DeleteRangeRequest { key: "b".into(), range_end: "c".into(), prev_kv: true };
    let read = txn(vec![Request::Range(range)]);
    vec![
        read.encode_to_vec(),
        txn(vec![Request::Put(put()), Request::DeleteRange(delete), Request::Txn(read)]).encode_to_vec(),
    ]
}

/// A transaction loses no operation, and one that writes is never stale.
fn transaction(input: &[u8]) -> bool {
    let Ok((txn, consistency)) = requests::transaction(Method::Txn, Bytes::copy_from_slice(input)) else {
        return false;
    };
    let sent = wire::TxnRequest::decode(input).expect("it has been decoded before");
    assert_eq!(
        [txn.compare.len(), txn.success.len(), txn.failure.len()],
        [sent.compare.len(), sent.success.len(), sent.failure.len()]
    );
    assert!(consistency == Consistency::Linearizable || !txn.writes());
    true
}

/// What was put comes back as prost would encode it, whether or not the answer had room for the value.
fn echo(input: &[u8]) -> bool {
    let Ok((txn, _)) = requests::transaction(Method::Put, Bytes::copy_from_slice(input)) else {
        return false;
    };
    let [Op::Put(put)] = &txn.success[..] else { panic!("a put has become {txn:?}") };
    let mut record = Record::default();
    (record.place.0, record.create_revision, record.version) = (300, 2, 1);
    (record.lease, record.value_bytes) = (put.lease, put.value.len() as u32);
    let mut entries = vec![Entry::new(put.key.clone(), record); 2];
    entries[0].value = Some(put.value.clone());
    let header = wire::ResponseHeader { revision: 301, ..Default::default() };
    let message = Message::of_outcome(&header, &Outcome::Range { entries, count: 3, has_more: true });
    let mut bytes = message.skeleton.clone();
    for slot in message.slots.iter().rev() {
        bytes = [&bytes[..slot.at], &put.value[..], &bytes[slot.at..]].concat();
    }
    let wire::PutRequest { key, value, lease, .. } =
        wire::PutRequest::decode(input).expect("it has been decoded before");
    let kvs =
        vec![wire::KeyValue { key, value, lease, mod_revision: 300, create_revision: 2, version: 1 }; 2];
    assert_eq!(
        bytes,
        wire::RangeResponse { header: Some(header), kvs, more: true, count: 3 }.encode_to_vec()
    );
    assert_eq!(bytes.len(), message.length());
    true
}

/// A watch has a key, and keeps the limit on keys.
fn order(input: &[u8]) -> bool {
    let order = requests::order(Bytes::copy_from_slice(input));
    if let Ok(Order::Create(spec)) = &order {
        assert!(!spec.span.key.is_empty() && spec.span.check_size().is_ok());
    }
    order.is_ok()
}
