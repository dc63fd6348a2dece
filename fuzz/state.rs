//! The fuzz target for the records of both state machines, and for the commands that write them.

use std::collections::BTreeMap;

use bytes::Bytes;
use quoring_api::{
    command::{Action, Command, Condition, IdempotencyKey, Query, RowOp, Timestamp, Value, Write},
    ids::{GroupId, KeyRange},
};
use quoring_core::{
    config::{Partitioner, Settings},
    coordinator::{self, state::State},
    shard::{Shard, cell, keys, machine, query, view::Fatal},
};

use super::{
    Target,
    codec::{self, Parser, encode},
};

pub(super) const TARGET: Target = ("state", |input| codec::check(PARSERS, input), || codec::seeds(PARSERS));

const PARSERS: &[Parser] = &[
    (shard_commands, || {
        let commands = encode(&vec![(1_u32, put()), (2, put()), (1_000_000, put())]);
        codec::samples::<Query>().iter().map(|query| [&commands[..], query].concat()).collect()
    }),
    (shard_records, || {
        let mut records = Records::new();
        apply(&mut records, &put(), 1).expect("an empty state");
        codec::samples::<Query>().into_iter().map(|query| [encode(&records), query].concat()).collect()
    }),
    (coordinator_commands, || vec![encode(&history())]),
    (coordinator_records, || vec![encode(&replay(&history()))]),
];

const SHARD: Shard = Shard { group: GroupId(1), partitioner: Partitioner::Ordered };

type Records = BTreeMap<Vec<u8>, Bytes>;

/// Returns a write that leaves every kind of record, with the names that sample queries ask for.
fn put() -> Command {
    let name = || "\u{1}".to_owned();
    let value = Value { bytes: Bytes::from_static(b"v"), content_type: Some(name()), ttl_ms: Some(9) };
    let op =
        RowOp { table: name(), action: Action::Put { column: name(), value }, condition: Condition::Always };
    let idempotency_key = Some(IdempotencyKey { key: 1, fingerprint: 2 });
    Command { writes: vec![Write { row: name(), ops: vec![op] }], idempotency_key }
}

fn store(records: &mut Records, key: Vec<u8>, value: Option<impl Into<Bytes>>) {
    match value {
        Some(value) => records.insert(key, value.into()),
        None => records.remove(&key),
    };
}

fn apply(records: &mut Records, command: &Command, at_ms: u32) -> Result<(), Fatal> {
    let (_, writes) = machine::apply(records, SHARD, command, Timestamp(at_ms.into()))?;
    writes.0.into_iter().for_each(|(key, value)| store(records, key, value));
    Ok(())
}

/// No command or query is fatal. A command in the log would stop every replica, at every start.
fn shard_commands(input: &[u8]) -> bool {
    let Ok((commands, query)) = postcard::from_bytes::<(Vec<(u32, Command)>, Query)>(input) else {
        return false;
    };
    let mut records = Records::new();
    for (at_ms, command) in commands {
        apply(&mut records, &command, at_ms).expect("no command is fatal");
    }
    query::evaluate(&records, SHARD, KeyRange::FULL, &query, Timestamp(2)).expect("no query is fatal");
    true
}

/// A cell has one key, and damaged records are an error at worst.
fn shard_records(input: &[u8]) -> bool {
    let Ok((mut records, query)) = postcard::from_bytes::<(Records, Query)>(input) else { return false };
    for (key, value) in &records {
        if let Ok(name) = keys::read_cell(key) {
            assert_eq!(keys::cell(&name.table, name.position, &name.row, name.column), *key);
        }
        if let Ok((header, bytes)) = cell::read(value) {
            assert_eq!(cell::read(&cell::encode(&header, bytes)), Ok((header, bytes)));
        }
        let (_, until) = keys::ownership(key, SHARD.group, KeyRange::FULL);
        assert!(until.is_none_or(|until| until > *key), "a walk over the keys would not end");
    }
    query::evaluate(&records, SHARD, KeyRange::FULL, &query, Timestamp(2)).is_ok()
        && [2, 1_000_000].into_iter().all(|at_ms| apply(&mut records, &put(), at_ms).is_ok())
}

/// Returns a command of each kind, the first of which bootstraps a cluster.
fn history() -> Vec<coordinator::command::Command> {
    let samples = codec::samples::<coordinator::command::Command>();
    let mut commands: Vec<_> = samples.iter().flat_map(|bytes| postcard::from_bytes(bytes)).collect();
    if let coordinator::command::Command::Bootstrap { settings, .. } = &mut commands[0] {
        *settings = Settings::default();
    }
    assert!(replay(&commands).len() > 1, "the samples found no cluster");
    commands
}

/// Returns the records that the commands leave. A restart must find the same state in them.
fn replay(commands: &[coordinator::command::Command]) -> Records {
    let (mut state, mut records) = (State::default(), Records::new());
    for command in commands {
        let (_, changed) = state.apply(command, Timestamp(1));
        for (key, value) in changed.iter().map(|record| state.write(record)) {
            store(&mut records, key, value);
        }
    }
    assert_eq!(State::from_records(&records), Ok(state));
    records
}

fn coordinator_commands(input: &[u8]) -> bool {
    postcard::from_bytes::<Vec<_>>(input).is_ok_and(|commands| !replay(&commands).is_empty())
}

/// A state that was read from any records is the same after a snapshot.
fn coordinator_records(input: &[u8]) -> bool {
    let Ok(Ok(state)) = postcard::from_bytes::<Records>(input).map(State::from_records) else { return false };
    assert_eq!(State::from_records(state.records()).as_ref(), Ok(&state));
    true
}
