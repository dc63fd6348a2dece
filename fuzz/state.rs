//! The fuzz target for the records of both state machines, and for the commands that write them.

use std::collections::BTreeMap;

use bytes::Bytes;
use quoring_api::{
    command::{Action, Command, Condition, IdempotencyKey, Proposal, Query, RowOp, Timestamp, Value, Write},
    ids::{GroupId, KeyRange, Position},
    names::{Detail, Fold, NameRange, NameScan},
    transaction::{Others, Step, TxnId},
    update::{Change, Update},
};
use quoring_core::{
    additions::{self, AddedQuery, AnyProposal, AnyQuery},
    config::{Partitioner, Settings},
    coordinator::{self, state::State},
    shard::{
        Shard, cell, keys, machine, query,
        ranges::{Extension, Purpose, Range},
        view::{Fatal, Overlay},
    },
};
use serde::{Deserialize, Serialize};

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
    (shard_transactions, || {
        let entries = encode(&transaction());
        let queries = codec::samples::<Query>().into_iter().chain([encode(&Query::Names(scan()))]);
        let ranged = encode(&(with_ranges(), Query::Names(scan())));
        queries.map(|query| [&entries[..], &query].concat()).chain([ranged]).collect()
    }),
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

/// An entry that a gateway may cause.
#[derive(Serialize, Deserialize)]
enum Entry {
    Command(Command),
    Step(Step),
    BuildIndex,
    Maintenance,
    ExtendedStep(Box<(Step, Extension)>),
}

/// Returns every step of a transaction with updates, of which this shard is a participant and the home.
fn transaction() -> Vec<(u32, Entry)> {
    let id = TxnId { home: Position(u64::MAX), stamp: 1, nonce: 1 };
    let write = |row: &str, change| {
        let update = Update { change, content_type: None, ttl_ms: Some(9), max_value_bytes: 99 };
        let column = || "c".to_owned();
        let actions =
            [Action::Check { column: column(), value: None }, Action::Update { column: column(), update }];
        let ops = actions.map(|action| RowOp { table: "t".into(), action, condition: Condition::Absent });
        Write { row: row.to_owned(), ops: ops.into() }
    };
    let writes = vec![
        write("a", Change::Add { by: 1, min: Some(0), max: None }),
        write("b/", Change::Append("x".into())),
    ];
    let others = Others { is_locked: true, changed_rows: vec!["a".into(), "b/".into()], ..Others::default() };
    let entries = [
        Entry::Command(put()),
        Entry::BuildIndex,
        Entry::Step(Step::Prepare { id, writes, age_ms: None }),
        Entry::Step(Step::Commit {
            id,
            writes: vec![write("c", Change::Merge("{}".into()))],
            others,
            idempotency_key: None,
        }),
        Entry::Step(Step::Settle(id)),
        Entry::Maintenance,
        Entry::Step(Step::Resolve { id, rows: vec!["a".into(), "b/".into()], is_committed: true }),
        Entry::Step(Step::Forget(vec![id])),
    ];
    (1..).zip(entries).collect()
}

/// Returns the same steps with a list, a condition on a range, and a kept TTL.
fn with_ranges() -> Vec<(u32, Entry)> {
    let range = |table: &str, purpose| Range::new(table.into(), None, NameRange::of_prefix(table), purpose);
    let mut extension = Extension::default();
    extension.ranges = vec![range("t", Purpose::Exists(false)), range("\u{1}", Purpose::Values)];
    (extension.arc, extension.kept_ttls) = (Some(KeyRange::FULL), vec![("a".into(), 1)]);
    let extend = |(at_ms, entry)| match entry {
        Entry::Step(step) => (at_ms, Entry::ExtendedStep(Box::new((step, extension.clone())))),
        other => (at_ms, other),
    };
    transaction().into_iter().map(extend).collect()
}

fn scan() -> NameScan {
    NameScan {
        table: "t".into(),
        ranges: vec![NameRange::of_name("a"), NameRange::of_prefix("b")],
        column: None,
        reverse: true,
        fold: Some(Fold { prefix: String::new(), delimiter: "/".into() }),
        detail: Detail::Values,
        limit: 9,
        max_bytes: 99,
        only_indexed: false,
        part: None,
    }
}

/// No step of a transaction is fatal, in whichever order they come, and no query of the state they leave.
fn shard_transactions(input: &[u8]) -> bool {
    let Ok((entries, query)) = postcard::from_bytes::<(Vec<(u32, Entry)>, Query)>(input) else {
        return false;
    };
    let mut records = Records::new();
    for (at_ms, entry) in entries {
        let proposal = match entry {
            Entry::Command(command) => AnyProposal::Released(Proposal::Command(command)),
            Entry::Step(step) => AnyProposal::Released(Proposal::Step(step)),
            Entry::BuildIndex => AnyProposal::Released(Proposal::BuildIndex),
            Entry::Maintenance => AnyProposal::Released(Proposal::Maintenance),
            Entry::ExtendedStep(step) => {
                let snapshot = AnyQuery::Added(AddedQuery::Snapshot(Vec::new(), Box::new(step.1.clone())));
                additions::read(&records, SHARD, KeyRange::FULL, &snapshot, Timestamp(2))
                    .expect("no snapshot is fatal");
                additions::step_proposal(step.0, step.1)
            }
        };
        let (mut run, mut changed) = (machine::CommandRun::new(SHARD), Overlay::new(&records));
        let applied =
            additions::apply_proposal(&mut run, &mut changed, proposal, Timestamp(at_ms.into()).into());
        assert!(applied.is_ok(), "an entry is fatal: {applied:?}");
        run.finish(&mut changed);
        changed.into_writes().0.into_iter().for_each(|(key, value)| store(&mut records, key, value));
    }
    query::read(&records, SHARD, KeyRange::FULL, &query, Timestamp(2)).expect("no query is fatal");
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
