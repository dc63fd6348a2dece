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
//!     limit TABLE ROW BYTES
//!     CONDITION: exists, absent, 3,7 (one of these versions), !3,7 (none of these)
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

use std::{collections::BTreeMap, fmt::Write as _};

use bytes::Bytes;
use quoring_api::{
    command::{
        Action, Cell, Columns, Command, Condition, EntryTime, IdempotencyKey, MergeStep, Names, OpResult,
        Proposal, Query, QueryResult, Reply, RowOp, RowSet, Scan, Split, Timestamp, Value, Write,
        WriteResult,
    },
    ids::{Epoch, GroupId, KeyRange, Position},
};
use quoring_core::{
    config::Partitioner,
    shard::{
        self, Effect,
        machine::{self, CommandRun},
        merge::{self, Contents},
        query,
        view::Overlay,
    },
};

use super::Words;

struct Shard {
    keys: BTreeMap<Vec<u8>, Bytes>,
    partitioner: Partitioner,
    group: GroupId,
    key_range: KeyRange,
    at: Timestamp,
    copy: Vec<Proposal>,
}

#[test]
fn shard() {
    let start = || Shard {
        keys: BTreeMap::new(),
        partitioner: Partitioner::Xxh3,
        group: GroupId(1),
        key_range: KeyRange::FULL,
        at: Timestamp(0),
        copy: Vec::new(),
    };
    super::run("shard", start, Shard::command);
}

impl Shard {
    fn command(&mut self, line: &str) -> String {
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
        let (mut run, mut state) = (CommandRun::new(self.shard()), Overlay::new(&self.keys));
        let applied = shard::apply(&mut run, &mut state, proposal, stamp.into()).unwrap();
        for effect in applied.effects {
            if let Effect::Fork(fork) = effect {
                fork.write(&mut state, true);
            }
        }
        run.finish(&mut state);
        for (key, value) in state.into_writes().0 {
            match value {
                Some(value) => self.keys.insert(key, value),
                None => self.keys.remove(&key),
            };
        }
        applied.reply
    }

    fn apply(&mut self, line: &str) -> String {
        let (idempotency_key, line) = match line.strip_prefix("idempotency_key=") {
            Some(rest) => {
                let (idempotency_key, line) = rest.split_once(' ').unwrap();
                let (key, fingerprint) = idempotency_key.split_once('/').unwrap();
                let idempotency_key =
                    IdempotencyKey { key: key.parse().unwrap(), fingerprint: fingerprint.parse().unwrap() };
                (Some(idempotency_key), line)
            }
            None => (None, line),
        };
        let writes = match line {
            "nothing" => Vec::new(),
            _ => line.split(" | ").map(write).collect(),
        };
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

fn write(text: &str) -> Write {
    let mut of_row = None;
    let ops = text
        .split(" ; ")
        .map(|op| {
            let mut words = Words::new(op);
            let verb = words.next();
            let table = name(words.next());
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
                "delete-row" => Action::DeleteRow,
                "touch" => Action::Touch { column: name(words.next()), ttl_ms: words.named_number("ttl") },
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

fn show_reply(reply: &Reply) -> String {
    let written = match reply {
        Reply::Done(written) => written,
        Reply::KeyReused => return "the idempotency key was used with another request".to_owned(),
        Reply::WrongShard => return "not here".to_owned(),
        Reply::Split(_) | Reply::TimeReset(_) | Reply::Imported(_) => panic!("no command's reply"),
    };
    let mut shown = String::new();
    for written in written {
        match written {
            WriteResult::Applied { version, results } => {
                let results: Vec<String> = results.iter().map(show_result).collect();
                writeln!(shown, "version {version}: {}", results.join(", ")).unwrap();
            }
            WriteResult::Failed { op, current } => {
                let current = current.map_or("nothing".to_owned(), |version| format!("version {version}"));
                writeln!(shown, "operation {op} failed, there is {current}").unwrap();
            }
            WriteResult::OverQuota => writeln!(shown, "over quota").unwrap(),
            WriteResult::TooLarge => writeln!(shown, "too large").unwrap(),
        }
    }
    if shown.is_empty() { "nothing asked".to_owned() } else { shown }
}

fn show_result(result: &OpResult) -> String {
    match result {
        OpResult::Put => "put".to_owned(),
        OpResult::Deleted(cells) => format!("deleted {cells}"),
        OpResult::Got(None) => "got nothing".to_owned(),
        OpResult::Got(Some(cell)) => format!("got {}", show_cell(cell)),
        OpResult::Touched(None) => "touched nothing".to_owned(),
        OpResult::Touched(Some(version)) => format!("touched version {version}"),
    }
}

fn show_cell(cell: &Cell) -> String {
    let mut shown = format!("{:?} version {} of {}", cell.bytes, cell.version, cell.written_at.0);
    if let Some(expires_at) = cell.expires_at {
        write!(shown, " until {}", expires_at.0).unwrap();
    }
    if let Some(content_type) = &cell.content_type {
        write!(shown, " {content_type}").unwrap();
    }
    shown.split_off(1)
}

fn show_columns(columns: &[(String, Cell)]) -> String {
    let columns: Vec<String> =
        columns.iter().map(|(column, cell)| format!("{column:?}: {}", show_cell(cell))).collect();
    columns.join(", ")
}

fn show_query_result(result: &QueryResult) -> String {
    match result {
        QueryResult::Cell(cell) => show_cell(cell),
        QueryResult::Row(columns) => show_columns(columns),
        QueryResult::Missing(missing) => format!("the {missing:?} is missing").to_lowercase(),
        QueryResult::Usage(usage) => format!("{} bytes", usage.bytes),
        QueryResult::TooLarge => "too large".to_owned(),
        QueryResult::HasTable(has) => if *has { "yes" } else { "no" }.to_owned(),
        QueryResult::Tables(tables) => format!("{tables:?}"),
        QueryResult::Columns { columns, next } => match next {
            Some(next) => format!("{}\nmore behind {}", show_columns(columns), next.escape_debug()),
            None => format!("{}\nno more", show_columns(columns)),
        },
        QueryResult::Rows { rows, next } => {
            let mut shown = String::new();
            for row in rows {
                writeln!(shown, "{:016x} {:?} {}", row.position, row.row, show_columns(&row.columns))
                    .unwrap();
            }
            match next {
                Some((position, row)) => {
                    writeln!(shown, "more behind {position:016x}:{}", row.escape_debug()).unwrap()
                }
                None => writeln!(shown, "no more").unwrap(),
            }
            shown
        }
    }
}
