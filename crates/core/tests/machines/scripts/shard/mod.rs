//! The shard machine's scripts.
//!
//! ```text
//! partitioner NAME          first of all commands; xxh3 by default
//! at MS                     sets the time stamped on the following commands, and the readers' clock
//! pass MS                   advances the time to MS, with entries in between, so that it does not jump
//! unconfirmed MS            applies an empty command at a time that the clocks of others did not confirm
//! reset-time                sets the shard's time back
//! apply [idempotency_key=KEY/FINGERPRINT] OP ; OP | OP ; OP      `|` separates writes, `;` operations:
//!     put TABLE ROW COLUMN VALUE [type=TYPE] [ttl=MS] [if=CONDITION]
//!     get TABLE ROW COLUMN, delete TABLE ROW COLUMN, delete-row TABLE ROW, each [if=CONDITION]
//!     touch TABLE ROW COLUMN [ttl=MS] [if=CONDITION]
//!     limit TABLE ROW BYTES, own TABLE ROW COLUMN LEASE, disown TABLE ROW COLUMN LEASE
//!     add TABLE ROW COLUMN NUMBER [min=] [max=], append TABLE ROW COLUMN VALUE, patch TABLE ROW COLUMN JSON,
//!         each [type=TYPE] [ttl=MS] [max_value=BYTES] [if=CONDITION]
//!     check TABLE ROW COLUMN [value=VALUE] [if=CONDITION]
//!     CONDITION: exists, absent, 3,7 (one of these versions), !3,7 (none of these)
//! prepare ID WRITES         ID is HOME_ROW/STAMP; WRITES are as those of `apply`
//! commit [idempotency_key=KEY/FINGERPRINT] ID WRITES            with what was prepared under this ID
//! resolve ID commit|abort ROW…, settle ID, forget ID
//! open                      the shard's locked rows and commit records
//! snapshot WRITES           a read-only transaction, and whether its fingerprint is the previous one
//! STEP with PART | PART     extends `prepare`, `commit`, `resolve` or `snapshot`, in the arc of `range`:
//!     list TABLE PREFIX [limit=] [reverse=yes] [narrowed=ROW], empty TABLE PREFIX, some TABLE PREFIX
//!     digest TABLE PREFIX (that of the last list), hint TABLE ROW COLUMN, keep-ttl ROW, arc, retreat
//! range-intents             those of the shard
//! build-index               takes one step of building or sweeping the name index
//! names TABLE               all rows in the order of their names
//! cell TABLE ROW COLUMN, row TABLE ROW, has TABLE, tables [after=] [limit=]
//! scan TABLE [prefix=] [from=] [to=] [after=POSITION:ROW] [column=] [limit=] [max_bytes=] [values=no]
//! columns TABLE ROW [after=] [limit=] [max_bytes=] [values=no]
//! usage TABLE ROW           stored bytes; `*` is any end of a name
//! committed QUERY           answers by the shard's time alone, and tells whether anything is overdue
//! shard GROUP               the shard for the following commands; 1 by default
//! range START END           the arc for lists and scans, in hex; the whole ring by default
//! split CHILD AT            splits the shard at a position, in hex
//! freeze EPOCH, thaw EPOCH VERSION
//! merge UPPER TARGET        copies the shard and the next one to a new space, and goes on there
//! copy-again                applies all steps of that copy once more
//! trim GROUP                removes the shard's data here, as when its replica is moved away
//! state                     the number of keys of each kind, and whether maintenance is due
//! ```
//!
//! In names, `\0` is a zero byte and `_` alone an empty text.

mod etcd;
mod ranges;
mod show;
mod steps;

use std::collections::BTreeMap;

use bytes::Bytes;
use quoring_api::{
    command::{
        Action, Columns, Command, Condition, EntryTime, IdempotencyKey, MergeStep, Names, Proposal, Query,
        Reply, RowOp, RowSet, Scan, Split, Timestamp, Value, Write,
    },
    ids::{Epoch, GroupId, KeyRange, Position},
    lease::{LEASE_TABLE, LeaseOp, Ownership},
    transaction::{Others, TxnId},
    update::{Change, Update},
};
use quoring_core::{
    additions::Extended,
    config::Partitioner,
    shard::{
        self, machine,
        merge::{self, Contents},
        names, query,
        ranges::{Extension, Found, RangeDigest},
    },
};

use self::show::{show_query_result, show_reply};
use super::Words;
use crate::transaction_properties::{all_names, propose_any};

struct Shard {
    keys: BTreeMap<Vec<u8>, Bytes>,
    partitioner: Partitioner,
    group: GroupId,
    key_range: KeyRange,
    at: Timestamp,
    copy: Vec<Proposal>,
    /// What a gateway remembers: the replies to each attempt's `Prepare`s, and the last fingerprint.
    prepared: BTreeMap<TxnId, Others>,
    fingerprint: Option<u128>,
    /// Also what each attempt's ranges have found, and the digest of the last list.
    found: BTreeMap<TxnId, Found>,
    digest: Option<RangeDigest>,
    /// What follows `with` in the current command.
    extension: Option<Extension>,
}

#[test]
fn shard() {
    super::run("shard", Shard::new, Shard::command);
}

impl Shard {
    fn new() -> Self {
        Self {
            keys: BTreeMap::new(),
            partitioner: Partitioner::Xxh3,
            group: GroupId(1),
            key_range: KeyRange::FULL,
            at: Timestamp(0),
            copy: Vec::new(),
            prepared: BTreeMap::new(),
            fingerprint: None,
            found: BTreeMap::new(),
            digest: None,
            extension: None,
        }
    }

    fn command(&mut self, line: &str) -> String {
        let line = self.take_extension(line);
        let (verb, rest) = line.split_once(' ').unwrap_or((line, ""));
        match verb {
            "partitioner" => {
                self.partitioner = match rest {
                    "xxh3" => Partitioner::Xxh3,
                    "md5" => Partitioner::Md5,
                    "crc32" => Partitioner::Crc32,
                    "ordered" => Partitioner::Ordered,
                    _ => panic!("{line}"),
                };
                String::new()
            }
            "at" => {
                self.at = Timestamp(rest.parse().unwrap());
                String::new()
            }
            "pass" => {
                let end = rest.parse().unwrap();
                while self.at.0 < end {
                    self.at = Timestamp(end.min(self.at.0 + shard::time::TICK_MS));
                    self.apply("nothing");
                }
                String::new()
            }
            "unconfirmed" => {
                let stamp = EntryTime { at: Timestamp(rest.parse().unwrap()), confirmed: false };
                self.commit(Proposal::Command(Command { writes: Vec::new(), idempotency_key: None }), stamp);
                format!("the shard's time is {}", shard::last_time(&self.keys, self.shard()).unwrap().0)
            }
            "reset-time" => match self.commit(Proposal::ResetTime, self.at) {
                Reply::TimeReset(back_ms) => format!("set back by {back_ms} ms"),
                other => panic!("{other:?}"),
            },
            "shard" => {
                self.group = GroupId(rest.parse().unwrap());
                String::new()
            }
            "range" => {
                let (start, end) = rest.split_once(' ').unwrap();
                self.key_range = KeyRange { start: position(start), end: position(end) };
                String::new()
            }
            "split" => self.split(rest),
            "freeze" => self.propose(vec![Proposal::Merge(MergeStep::Freeze(Epoch(rest.parse().unwrap())))]),
            "thaw" => {
                let mut words = Words::new(rest);
                let thaw = MergeStep::Thaw { epoch: Epoch(words.number()), version: words.number() };
                self.propose(vec![Proposal::Merge(thaw)])
            }
            "merge" => self.merge(&mut Words::new(rest)),
            "copy-again" => self.propose(self.copy.clone()),
            "trim" => self.trim(GroupId(rest.parse().unwrap())),
            "apply" => self.apply(rest),
            "prepare" => self.prepare(rest),
            "commit" => self.decide(rest),
            "resolve" => self.resolve(&mut Words::new(rest)),
            "settle" => self.settle(rest),
            "forget" => self.forget(rest),
            "range-intents" => self.range_intents(),
            "open" => self.open(),
            "snapshot" => self.snapshot(rest),
            "build-index" => {
                self.commit(Proposal::BuildIndex, self.at);
                let state = names::progress(&self.keys, self.shard()).unwrap().state;
                let (from, to) = shard::keys::names(self.group);
                format!("{state:?}, entries {}", self.keys.range(from..to).count()).to_lowercase()
            }
            "state" => self.state(),
            "committed" => self.ask(rest, true),
            _ => self.ask(line, false),
        }
    }

    fn shard(&self) -> shard::Shard {
        self.of(self.group)
    }

    fn of(&self, group: GroupId) -> shard::Shard {
        shard::Shard { group, partitioner: self.partitioner }
    }

    fn split(&mut self, line: &str) -> String {
        let (child, at) = line.split_once(' ').unwrap();
        let split =
            Split { child: GroupId(child.parse().unwrap()), at: position(at), key_range: KeyRange::FULL };
        let done = self.commit(Proposal::Split(split), self.at) == Reply::Split(true);
        let show = |group| match shard::key_range(&self.keys, self.of(group)).unwrap() {
            Some(key_range) => format!("{group} from {} to {}", key_range.start, key_range.last()),
            None => format!("{group} has never been split"),
        };
        if done {
            format!("{}, {}", show(self.group), show(split.child))
        } else {
            "nothing to split".to_owned()
        }
    }

    fn merge(&mut self, words: &mut Words<'_>) -> String {
        let sources = [self.shard(), self.of(GroupId(words.number()))];
        let arc = |source| shard::key_range(&self.keys, source).unwrap().unwrap();
        let contents =
            sources.map(|source| Contents::read(&self.keys, source, arc(source)).unwrap().unwrap());
        self.copy =
            merge::proposals(contents, KeyRange { start: arc(sources[0]).start, end: arc(sources[1]).end });
        (self.keys, self.group) = (BTreeMap::new(), GroupId(words.number()));
        self.propose(self.copy.iter().flat_map(|step| [step.clone(), step.clone()]).collect())
    }

    fn propose(&mut self, proposals: Vec<Proposal>) -> String {
        let mut shown = String::new();
        for proposal in proposals {
            if !matches!(self.commit(proposal, self.at), Reply::Done(_) | Reply::Imported(true)) {
                shown += "a chunk is refused\n";
            }
        }
        shown
    }

    fn trim(&mut self, group: GroupId) -> String {
        let key_range = shard::key_range(&self.keys, self.of(group)).unwrap().unwrap();
        let before = self.keys.len();
        self.keys.retain(|key, _| !shard::keys::ownership(key, group, key_range).0);
        format!("{} keys", before - self.keys.len())
    }

    /// Applies an entry with one proposal, as a replica does.
    fn commit(&mut self, proposal: Proposal, stamp: impl Into<EntryTime>) -> Reply {
        let shard = self.shard();
        propose_any(&mut self.keys, shard, Extended::Released(proposal), stamp.into())
            .into_released()
            .unwrap()
    }

    fn apply(&mut self, line: &str) -> String {
        let (idempotency_key, line) = idempotency_key(line);
        let writes = writes(line);
        show_reply(&self.commit(Proposal::Command(Command { writes, idempotency_key }), self.at))
    }

    fn ask(&self, line: &str, as_of_shard: bool) -> String {
        let mut words = Words::new(line);
        let query = match words.next() {
            "cell" => {
                Query::Cell { table: name(words.next()), row: name(words.next()), column: name(words.next()) }
            }
            "row" => Query::Row { table: name(words.next()), row: name(words.next()) },
            "has" => Query::HasTable { table: name(words.next()) },
            "tables" => Query::Tables {
                after: words.named("after").map(name),
                limit: words.named_number("limit").unwrap_or(100) as u32,
            },
            "scan" => Query::Scan(Scan {
                table: name(words.next()),
                prefix: words.named("prefix").map(name).unwrap_or_default(),
                from: words.named("from").map(name),
                to: words.named("to").map(name),
                after: words.named("after").map(|after| {
                    let (position, row) = after.split_once(':').unwrap();
                    (u64::from_str_radix(position, 16).unwrap(), name(row))
                }),
                column: words.named("column").map(name),
                values: words.named("values") != Some("no"),
                limit: words.named_number("limit").unwrap_or(100) as u32,
                max_bytes: words.named_number("max_bytes").unwrap_or(1 << 20) as u32,
            }),
            "names" => Query::Names(all_names(&name(words.next()))),
            "usage" => {
                let names = |word: &str| {
                    word.strip_suffix('*')
                        .map_or(Names::One(name(word)), |prefix| Names::Prefix(name(prefix)))
                };
                let rows = RowSet { tables: names(words.next()), rows: names(words.next()) };
                Query::Usage { rows: vec![rows], from: Vec::new() }
            }
            "columns" => Query::Columns(Columns {
                table: name(words.next()),
                row: name(words.next()),
                after: words.named("after").map(name),
                values: words.named("values") != Some("no"),
                limit: words.named_number("limit").unwrap_or(100) as u32,
                max_bytes: words.named_number("max_bytes").unwrap_or(1 << 20) as u32,
            }),
            _ => panic!("no such command: {line}"),
        };
        if as_of_shard {
            let evaluation =
                query::evaluate_committed(&self.keys, self.shard(), self.key_range, &query, self.at)
                    .unwrap()
                    .unwrap();
            let needs_time_commit = if evaluation.needs_time_commit { ", needs time commit" } else { "" };
            return format!("{}{needs_time_commit}", show_query_result(&evaluation.result));
        }
        match query::evaluate(&self.keys, self.shard(), self.key_range, &query, self.at).unwrap() {
            Some(result) => show_query_result(&result),
            None => "not here".to_owned(),
        }
    }

    fn state(&self) -> String {
        let count = |kind: u8| self.keys.keys().filter(|key| key[0] == kind).count();
        format!(
            "cells {}, expiring {}, records {}, needs maintenance: {}",
            count(2),
            count(3),
            count(4),
            machine::needs_maintenance(&self.keys, self.shard(), self.at).unwrap()
        )
    }
}

fn position(hex: &str) -> Position {
    Position(u64::from_str_radix(hex, 16).unwrap())
}

fn name(word: &str) -> String {
    if word == "_" { String::new() } else { word.replace("\\0", "\0") }
}

/// Takes the idempotency key from the beginning of a line.
fn idempotency_key(line: &str) -> (Option<IdempotencyKey>, &str) {
    let Some(rest) = line.strip_prefix("idempotency_key=") else { return (None, line) };
    let (idempotency_key, line) = rest.split_once(' ').unwrap();
    let (key, fingerprint) = idempotency_key.split_once('/').unwrap();
    (Some(IdempotencyKey { key: key.parse().unwrap(), fingerprint: fingerprint.parse().unwrap() }), line)
}

fn writes(line: &str) -> Vec<Write> {
    match line {
        "nothing" => Vec::new(),
        _ => line.split(" | ").map(write).collect(),
    }
}

fn update(verb: &str, words: &mut Words<'_>) -> Update {
    let change = match verb {
        "add" => Change::Add {
            by: words.next().parse().unwrap(),
            min: words.named("min").map(|min| min.parse().unwrap()),
            max: words.named("max").map(|max| max.parse().unwrap()),
        },
        "append" => Change::Append(name(words.next()).into()),
        _ => Change::Merge(name(words.next()).into()),
    };
    Update {
        change,
        content_type: words.named("type").map(str::to_owned),
        ttl_ms: words.named_number("ttl"),
        max_value_bytes: words.named_number("max_value").unwrap_or(1 << 20),
    }
}

fn write(text: &str) -> Write {
    let mut of_row = None;
    let ops = text
        .split(" ; ")
        .map(|op| {
            let mut words = Words::new(op);
            let verb = words.next();
            let mut table = name(words.next());
            let row = name(words.next());
            assert_eq!(*of_row.get_or_insert(row.clone()), row, "a write is of one row: {text}");
            let action = match verb {
                "put" => Action::Put {
                    column: name(words.next()),
                    value: Value {
                        bytes: name(words.next()).into(),
                        content_type: words.named("type").map(str::to_owned),
                        ttl_ms: words.named_number("ttl"),
                    },
                },
                "get" => Action::Get { column: name(words.next()) },
                "delete" => Action::Delete { column: name(words.next()) },
                "limit" => Action::LimitGrowth { bytes: words.next().parse().unwrap() },
                "own" | "disown" => {
                    let table = std::mem::replace(&mut table, LEASE_TABLE.into());
                    let owned = Ownership { table, column: name(words.next()), lease: name(words.next()) };
                    Action::Lease(Box::new(if verb == "own" {
                        LeaseOp::Own(owned)
                    } else {
                        LeaseOp::Disown(owned)
                    }))
                }
                "delete-row" => Action::DeleteRow,
                "touch" => Action::Touch { column: name(words.next()), ttl_ms: words.named_number("ttl") },
                "add" | "append" | "patch" => {
                    Action::Update { column: name(words.next()), update: update(verb, &mut words) }
                }
                "check" => {
                    let column = name(words.next());
                    Action::Check { column, value: words.named("value").map(|value| name(value).into()) }
                }
                _ => panic!("no such operation: {op}"),
            };
            let versions = |list: &str| list.split(',').map(|version| version.parse().unwrap()).collect();
            let condition = match words.named("if") {
                None => Condition::Always,
                Some("exists") => Condition::Exists,
                Some("absent") => Condition::Absent,
                Some(list) => match list.strip_prefix('!') {
                    Some(list) => Condition::VersionNotIn(versions(list)),
                    None => Condition::VersionIn(versions(list)),
                },
            };
            RowOp { table, action, condition }
        })
        .collect();
    Write { row: of_row.unwrap(), ops }
}
