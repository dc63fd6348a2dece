//! Scripts for a Consul datacenter.
//!
//! ```text
//! at MS                         the time of the following entries
//! as TOKEN [PREFIX…]            the caller's token and visible prefixes; `as root` lifts both
//! txn OP ; OP …                 OP is VERB KEY [value=] [flags=] [index=] [session=]
//! create ID [ttl=] [delay=] [behavior=delete], renew ID, destroy ID, expire ID VERSION
//! key KEY, tree PREFIX, names PREFIX [separator=], sessions; each of these with [known=]
//! renewals                      what the leader times
//! ```
//!
//! `_` alone is an empty text.

use std::collections::BTreeMap;

use bytes::Bytes;
use quoring_api::{
    command::Timestamp,
    ids::{GroupId, KeyRange},
    names::NameRange,
};
use quoring_core::{
    additions::{self, AddedProposal, AddedQuery, AddedReply, AddedResult, AnyProposal, AnyQuery},
    auth::TokenId,
    config::Partitioner,
    shard::{
        Shard,
        consul::{
            self, Access, Answer, Change, Content, Entry, Op, Question, Read, SessionSpec, Verb, Write,
        },
        machine::CommandRun,
        view::Overlay,
    },
};

use super::Words;

const SHARD: Shard = Shard { group: GroupId(1), partitioner: Partitioner::Xxh3 };
const DATACENTER: &str = "dc1";

#[derive(Default)]
struct Datacenter {
    keys: BTreeMap<Vec<u8>, Bytes>,
    at: Timestamp,
    access: Access,
}

#[test]
fn consul() {
    super::run("consul", Datacenter::default, Datacenter::command);
}

fn text(word: &str) -> String {
    if word == "_" { String::new() } else { word.to_owned() }
}

impl Datacenter {
    fn command(&mut self, line: &str) -> String {
        if let Some(ops) = line.strip_prefix("txn ") {
            return self.write(Change::Transact(ops.split(';').map(op).collect()));
        }
        let mut words = Words::new(line);
        let known_index = words.named_number("known").unwrap_or(0);
        let question = match words.next() {
            "at" => {
                self.at = Timestamp(words.number());
                return String::new();
            }
            "as" => {
                self.access.sessions_of = words.next().parse().ok().map(TokenId);
                let visible: Vec<_> = words.rest().into_iter().map(NameRange::of_prefix).collect();
                self.access.visible = Some(visible).filter(|visible| !visible.is_empty());
                return String::new();
            }
            "create" => {
                let mut spec = SessionSpec::default();
                spec.ttl_ms = words.named_number("ttl").unwrap_or(0);
                spec.lock_delay_ns = words.named_number("delay").unwrap_or(0) * 1_000_000;
                (spec.deletes, spec.owner) =
                    (words.named("behavior") == Some("delete"), self.access.sessions_of);
                return self.write(Change::Create(words.next().into(), spec.into()));
            }
            "renew" => return self.write(Change::Renew(words.next().into())),
            "destroy" => return self.write(Change::Destroy(words.next().into())),
            "expire" => return self.write(Change::Expire(words.next().into(), words.number())),
            "renewals" => return format!("{:?}", consul::renewals(&self.keys, SHARD, DATACENTER).unwrap()),
            "key" => Question::Key(words.next().into()),
            "tree" => Question::Tree(text(words.next())),
            "names" => Question::Names {
                prefix: text(words.next()),
                separator: words.named("separator").unwrap_or("").into(),
            },
            "sessions" => Question::Sessions(NameRange::of_prefix("")),
            other => panic!("no such command: {other}"),
        };
        let read = Read::new(DATACENTER, self.access(), question, known_index);
        let query = AnyQuery::Added(AddedQuery::Consul(read));
        let reading = additions::read(&self.keys, SHARD, KeyRange::FULL, &query, self.at).unwrap().unwrap();
        let Err(AddedResult::Consul(answer)) = reading.result.into_released() else { panic!("{line}") };
        show(&answer)
    }

    fn access(&self) -> Access {
        self.access.with_room(1 << 20)
    }

    fn write(&mut self, change: Change) -> String {
        let write = Write::new(DATACENTER, self.access(), change);
        let proposal: AnyProposal = AnyProposal::Added(AddedProposal::Consul(write));
        let (mut run, mut state) = (CommandRun::new(SHARD), Overlay::new(&self.keys));
        let (reply, _) = additions::apply_proposal(&mut run, &mut state, proposal, self.at.into()).unwrap();
        run.finish(&mut state);
        for (key, value) in state.into_writes().0 {
            match value {
                Some(value) => self.keys.insert(key, value),
                None => self.keys.remove(&key),
            };
        }
        let Err(AddedReply::Consul(answer)) = reply.into_released() else { panic!("the shard refuses") };
        show(&answer)
    }
}

fn op(line: &str) -> Op {
    let mut words = Words::new(line);
    let (verb, key) = (words.next(), text(words.next()));
    let content =
        Content::new(words.named("value").unwrap_or("").to_owned(), words.named_number("flags").unwrap_or(0));
    let (index, session) =
        (words.named_number("index").unwrap_or(0), words.named("session").unwrap_or("").into());
    let verb = match verb {
        "set" => Verb::Set(content),
        "cas" => Verb::Cas(content, index),
        "lock" => Verb::Lock(content, session),
        "unlock" => Verb::Unlock(content, session),
        "get" => Verb::Get,
        "get-or-empty" => Verb::GetOrEmpty,
        "get-tree" => Verb::GetTree,
        "check-index" => Verb::CheckIndex(index),
        "check-session" => Verb::CheckSession(session),
        "check-not-exists" => Verb::CheckNotExists,
        "delete" => Verb::Delete,
        "delete-cas" => Verb::DeleteCas(index),
        "delete-tree" => Verb::DeleteTree,
        other => panic!("no such verb: {other}"),
    };
    Op::new(key, verb)
}

fn show(answer: &Answer) -> String {
    let entry = |Entry { key, value, flags, create_index, modify_index, lock_index, session, .. }: &Entry| {
        let holder = session.as_ref().map_or(String::new(), |session| format!(" session={session}"));
        let value = String::from_utf8_lossy(value);
        format!(
            "{key} {value:?} flags={flags} create={create_index} modify={modify_index} lock={lock_index}{holder}"
        )
    };
    let (index, lines): (_, Vec<_>) = match answer {
        Answer::Entries(index, entries) => (index, entries.iter().map(entry).collect()),
        Answer::Names(index, names) => (index, names.clone()),
        Answer::Sessions(index, all) => (index, all.iter().map(|it| format!("session {}", it.id)).collect()),
        other => return format!("{other:?}"),
    };
    let first = if *index == 0 { "ok".to_owned() } else { format!("index {index}") };
    [vec![first], lines].concat().join("\n")
}
