//! The scripts of etcd keyspaces. They also have the commands of a shard's scripts.
//!
//! ```text
//! keyspace NAME, room BYTES       for the following commands; k and 1 MiB by default
//! OP ; OP                         a transaction; a SPAN is KEY, FROM..TO or FROM..
//!     put KEY VALUE [lease=] [previous] [keep-value] [keep-lease], delete SPAN [previous]
//!     get SPAN [at=] [limit=] [by-value] [descending] [keys] [count]
//!     nest OP, N times OP         a transaction of one operation, or of N equal ones
//! if SPAN mod|value is|not OPERAND then OPS else OPS
//! compact REVISION, sweep, history AFTER, values REVISION…
//! grant ID TTL, renew ID, revoke ID, expire ID, lease ID, leases, resume UNSERVED_MS
//! configure [quota=] [min=], remove, status, keyspaces, chores
//! begin-restore ID REVISION, load ID KEY CREATE_REVISION LEASE, finish-restore ID
//! seal VERSION, recover VERSION   lets the shard's version jump
//! stored                          the number of the keyspace's cells of each kind
//! repeat N COMMAND                shows the last answer; `%` counts from 1
//! ```
//!
//! `x*3` is `xxx`. An entry is shown as `KEY=VALUE CREATE_REVISION/MOD_REVISION/VERSION`.

use bytes::Bytes;
use quoring_api::command::{Import, Proposal};
use quoring_core::{
    additions::{AddedProposal, Extended},
    shard::{
        self,
        etcd::{
            self, Answer, Change, Entry, History, Op, Operand, Outcome, Put, Question, Range, Read, Record,
            Relation, SortBy, Span, Status, Txn, TxnOutcome, Write,
        },
        leases::{Pause, Resume},
        view::Overlay,
    },
};

use super::{Shard, Words, name};
use crate::{
    etcd_properties::{Reply, read, stored, write},
    properties::apply_writes,
    transaction_properties::propose_any,
};

struct Keyspace {
    host: Shard,
    name: String,
    room_bytes: usize,
}

#[test]
fn keyspaces() {
    let start = || Keyspace { host: Shard::new(), name: "k".into(), room_bytes: 1 << 20 };
    crate::scripts::run("etcd", start, Keyspace::command);
}

impl Keyspace {
    fn command(&mut self, line: &str) -> String {
        let (verb, rest) = line.split_once(' ').unwrap_or((line, ""));
        let word = |index| rest.split(' ').nth(index).unwrap();
        let number = |index| word(index).parse::<i64>().unwrap();
        let (shard, at, first) = (self.host.shard(), self.host.at, || number(0) as u64);
        match verb {
            "keyspace" => {
                self.name = rest.into();
                String::new()
            }
            "room" => {
                self.room_bytes = rest.parse().unwrap();
                String::new()
            }
            "repeat" => (1..=number(0)).fold(String::new(), |_, count| {
                self.command(&rest.split_once(' ').unwrap().1.replace('%', &count.to_string()))
            }),
            "put" | "get" | "delete" | "nest" | "if" => self.transact(txn(line)),
            "compact" => self.write(Change::Compact(number(0))),
            "sweep" => self.write(Change::Sweep),
            "grant" => self.write(Change::Grant { id: number(0), ttl: number(1) }),
            "renew" => self.write(Change::Renew(number(0))),
            "revoke" => self.write(Change::Revoke(number(0))),
            "expire" => self.write(Change::Expire(number(0))),
            "remove" => self.write(Change::Remove),
            "configure" => {
                let mut words = Words::new(rest);
                let min_revision = signed(&mut words, "min");
                self.write(Change::Configure { quota_bytes: words.named_number("quota"), min_revision })
            }
            "begin-restore" => {
                self.write(Change::BeginRestore { id: first(), revision: number(1), quota_bytes: 1 << 20 })
            }
            "load" => {
                let mut record = Record::default();
                (record.version, record.create_revision, record.lease) = (7, number(2), number(3));
                let entries = vec![Entry::new(bytes(word(1)), record)];
                self.write(Change::Load { id: first(), leases: vec![(record.lease, 5)], entries })
            }
            "finish-restore" => self.write(Change::FinishRestore { id: first() }),
            "history" => self.read(Question::History(History::new(Span::all(), number(0), i64::MAX, None))),
            "values" => {
                self.read(Question::Values(rest.split(' ').map(|at| (at.parse().unwrap(), 0)).collect()))
            }
            "lease" => self.read(Question::Lease { id: number(0), wants_keys: true }),
            "leases" => self.read(Question::Leases),
            "status" => self.read(Question::Status),
            "stored" => format!("{:?}", stored(&self.host.keys, &self.name)).replace('\'', ""),
            "keyspaces" => {
                etcd::statuses(&self.host.keys, shard.into()).unwrap().iter().map(show_status).collect()
            }
            "chores" => {
                let chores = etcd::chores(&self.host.keys, shard.into(), at).unwrap();
                let next = Some(chores.due_at.0).filter(|at| *at < u64::MAX);
                format!("sweep {:?}, end {:?}, next {next:?}", chores.sweeps, chores.ended)
            }
            "resume" => {
                let resume = AddedProposal::Resume(Resume::new(Pause::new(at.0, true, 0), first()));
                propose_any(&mut self.host.keys, shard, Extended::Added(resume), at.into());
                String::new()
            }
            "seal" => self.host.propose(vec![Proposal::Import(self.host.key_range, Import::Seal(first()))]),
            "recover" => {
                let mut state = Overlay::new(&self.host.keys);
                shard::recover(&mut state, shard, first(), self.host.key_range).unwrap();
                let writes = state.into_writes();
                apply_writes(&mut self.host.keys, writes);
                String::new()
            }
            _ => self.host.command(line),
        }
    }

    fn transact(&mut self, txn: Txn) -> String {
        match txn.check() {
            Err(refusal) => format!("malformed: {refusal:?}"),
            Ok(()) if txn.writes() => self.write(Change::Txn(txn)),
            Ok(()) => self.read(Question::Txn(txn)),
        }
    }

    fn write(&mut self, change: Change) -> String {
        let (shard, request) = (self.host.shard(), Write::new(&self.name, self.room_bytes, change));
        show(write(&mut self.host.keys, shard, request, self.host.at))
    }

    fn read(&self, question: Question) -> String {
        show(read(&self.host.keys, self.host.shard(), Read::new(&self.name, self.room_bytes, question)))
    }
}

fn signed(words: &mut Words<'_>, name: &str) -> i64 {
    words.named(name).map_or(0, |number| number.parse().unwrap())
}

fn bytes(word: &str) -> Bytes {
    let (word, times) = word.split_once('*').unwrap_or((word, "1"));
    name(word).repeat(times.parse().unwrap()).into()
}

fn span(word: &str) -> Span {
    let (key, end) = word.split_once("..").unwrap_or((word, "_"));
    Span::new(bytes(key), bytes(if end.is_empty() { "\0" } else { end }))
}

fn txn(line: &str) -> Txn {
    let ops = |text: &str| text.split(" ; ").map(op).collect();
    let Some((compare, branches)) = line.strip_prefix("if ").and_then(|rest| rest.split_once(" then "))
    else {
        return Txn::new(Vec::new(), ops(line), Vec::new());
    };
    let (mut words, (success, failure)) = (Words::new(compare), branches.split_once(" else ").unwrap());
    let (span, field) = (span(words.next()), words.next());
    let relation = if words.next() == "is" { Relation::Equal } else { Relation::NotEqual };
    let operand = match field {
        "mod" => Operand::ModRevision(words.number() as i64),
        _ => Operand::Value(bytes(words.next())),
    };
    Txn::new(vec![(span, relation, operand)], ops(success), ops(failure))
}

fn op(text: &str) -> Op {
    if let Some(inner) = text.strip_prefix("nest ") {
        return Op::Txn(Txn::of(op(inner)));
    }
    if let Some((times, inner)) = text.split_once(" times ") {
        return Op::Txn(Txn::new(Vec::new(), vec![op(inner); times.parse().unwrap()], Vec::new()));
    }
    let mut words = Words::new(text);
    let (verb, span, rest) = (words.next(), span(words.next()), words.rest());
    let has = |flag| rest.contains(&flag);
    match verb {
        "put" => {
            let mut put = Put::default();
            (put.key, put.value, put.lease) = (span.key, bytes(rest[0]), signed(&mut words, "lease"));
            [put.wants_previous, put.keeps_value, put.keeps_lease] =
                ["previous", "keep-value", "keep-lease"].map(has);
            Op::Put(put)
        }
        "get" => {
            let mut range = Range::default();
            [range.revision, range.limit] = ["at", "limit"].map(|name| signed(&mut words, name));
            [range.is_descending, range.keys_only, range.count_only] =
                ["descending", "keys", "count"].map(has);
            (range.span, range.sort_by) = (span, if has("by-value") { SortBy::Value } else { SortBy::Key });
            Op::Range(range)
        }
        "delete" => Op::Delete { span, wants_previous: has("previous") },
        _ => panic!("no such operation: {text}"),
    }
}

fn show(reply: Option<Reply>) -> String {
    match reply {
        None => "not here".into(),
        Some(Err(refusal)) => format!("refused: {refusal:?}"),
        Some(Ok(Answer::Txn(_, txn))) => show_txn(&txn),
        Some(Ok(Answer::Status(status))) => show_status(&status),
        Some(Ok(Answer::History(page))) => {
            let events = page.events.iter().map(|it| show_entries(it.previous.iter().chain([&it.entry])));
            events.fold(format!("up to {}", page.reached), |all, event| all + "\n" + &event)
        }
        Some(Ok(Answer::Lease(_, Some(lease)))) => format!("{lease:?}"),
        Some(Ok(other)) => format!("{other:?}"),
    }
}

fn show_txn(txn: &TxnOutcome) -> String {
    let lines = txn.outcomes.iter().map(|(revision, outcome)| match outcome {
        Outcome::Range { entries, count, has_more } => {
            let more = if *has_more { " and more" } else { "" };
            format!("{revision}: count {count}{}{more}\n", show_entries(entries))
        }
        Outcome::Put { previous } => format!("{revision}: put{}\n", show_entries(previous)),
        Outcome::Delete { deleted, previous } => {
            format!("{revision}: deleted {deleted}{}\n", show_entries(previous))
        }
        Outcome::Txn(inner) => show_txn(inner),
        other => panic!("{other:?}"),
    });
    (!txn.succeeded).then(|| "else\n".to_owned()).into_iter().chain(lines).collect()
}

fn show_entries<'e>(entries: impl IntoIterator<Item = &'e Entry>) -> String {
    entries.into_iter().fold(String::new(), |all, Entry { key, record, value, .. }| {
        let (key, value) = (key.escape_ascii(), value.as_deref().unwrap_or(b"?").escape_ascii());
        format!("{all} [{key}={value} {}/{}/{}]", record.create_revision, record.place.0, record.version)
    })
}

fn show_status(status: &Status) -> String {
    let Status { name, phase, revision, compacted, size_bytes, keys, leases, .. } = status;
    let sweeping = if status.is_sweeping { ", sweeping" } else { "" };
    let content = format!("bytes {size_bytes}, keys {keys}, leases {leases}");
    format!("{name}: {phase:?} at {revision}, compacted {compacted}, {content}{sweeping}\n")
}
