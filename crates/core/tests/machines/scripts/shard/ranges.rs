//! The extensions of a transaction's steps in scripts: ranges, hints and kept TTLs.

use std::fmt::Write as _;

use quoring_api::{
    command::{Proposal, Query, QueryResult, Reply, Write},
    names::NameRange,
    transaction::Step,
};
use quoring_core::{
    additions::{self, AddedQuery, AddedResult, Extended},
    shard::{
        query,
        ranges::{Extension, Found, Purpose, Range, range_intents},
    },
};

use super::{
    Shard, Words, name,
    show::{show_columns, show_reply},
};
use crate::range_properties::propose_step;

impl Shard {
    /// Notes the extension of a command, and returns the rest of the command.
    pub(super) fn take_extension<'l>(&mut self, line: &'l str) -> &'l str {
        assert_eq!(self.extension, None, "the command before this one takes no extension: {line}");
        let Some((line, parts)) = line.split_once(" with ") else { return line };
        let mut extension = Extension::default();
        for mut words in parts.split(" | ").map(Words::new) {
            match words.next() {
                "keep-ttl" => extension.kept_ttls.push((name(words.next()), 0)),
                "retreat" => (extension.arc, extension.is_retreat) = (Some(self.key_range), true),
                "hint" => {
                    let (_, hints) = extension.hints.get_or_insert((self.group, Vec::new()));
                    hints.push([(); 3].map(|()| name(words.next())));
                }
                verb => {
                    extension.arc = Some(self.key_range);
                    extension.ranges.extend((verb != "arc").then(|| self.range(verb, &mut words)));
                }
            }
        }
        self.extension = Some(extension);
        line
    }

    fn range(&self, verb: &str, words: &mut Words<'_>) -> Range {
        let (table, names) = (name(words.next()), NameRange::of_prefix(&name(words.next())));
        let purpose = match verb {
            "list" | "digest" => Purpose::Values,
            "empty" | "some" => Purpose::Exists(verb == "some"),
            _ => panic!("no such part: {verb}"),
        };
        let mut range = Range::new(table, None, names, purpose);
        range.limit = words.named_number("limit").map(|limit| limit as u32).or(range.limit);
        range.reverse = words.named("reverse") == Some("yes");
        range.narrow(words.named("narrowed"));
        if verb == "digest" { range.expecting(self.digest.as_ref().unwrap()) } else { range }
    }

    /// Applies a step with the command's extension. Returns the reply, and the answer of the script.
    pub(super) fn apply_step(&mut self, step: Step) -> (Reply, String) {
        let Some(mut extension) = self.extension.take() else {
            let reply = self.commit(Proposal::Step(step), self.at);
            return (reply.clone(), show_reply(&reply));
        };
        if let Step::Commit { id, .. } = &step {
            extension.found = self.found.get(id).cloned().unwrap_or_default();
        }
        let (shard, ranges) = (self.shard(), extension.ranges.clone());
        let (reply, found) = propose_step(&mut self.keys, shard, (step.clone(), extension), self.at);
        let mut shown = show_reply(&reply);
        if let Some(found) = found {
            shown = format!("{}\n{}", shown.trim_end(), self.show_found(&found, &ranges)).trim().to_owned();
            if let Step::Prepare { id, .. } = step {
                self.found.entry(id).or_default().add(found, &ranges, true);
            }
        }
        (reply, shown)
    }

    /// Reads rows, and the command's ranges. Returns the result, and the lines that show the ranges.
    pub(super) fn read_snapshot(&mut self, writes: Vec<Write>) -> Option<(QueryResult, String)> {
        let Some(extension) = self.extension.take() else {
            let query = Query::Snapshot(writes);
            let result = query::evaluate(&self.keys, self.shard(), self.key_range, &query, self.at).unwrap();
            return Some((result?, String::new()));
        };
        let query = Extended::Added(AddedQuery::Snapshot(writes, extension.clone().into()));
        let reading = additions::read(&self.keys, self.shard(), self.key_range, &query, self.at).unwrap()?;
        let Extended::Added(AddedResult::Snapshot(read)) = reading.result else { panic!("no snapshot") };
        let (snapshot, found) = read.map(|read| *read).unzip();
        let shown = found.map(|found| self.show_found(&found, &extension.ranges));
        Some((QueryResult::Snapshot(snapshot), shown.unwrap_or_default()))
    }

    fn show_found(&mut self, found: &Found, ranges: &[Range]) -> String {
        let all = match found {
            Found::Rows(all) => all,
            Found::Failed(index) => return format!("range {index} failed\n"),
            Found::Unread(groups) if groups.is_empty() => return "needs a preview\n".to_owned(),
            Found::Unread(_) => return "needs hints\n".to_owned(),
            other => panic!("no shard says {other:?}"),
        };
        let mut shown = String::new();
        for (index, range) in ranges.iter().enumerate() {
            let rows = all.get(index).map_or(&[][..], Vec::as_slice);
            if range.is_list() {
                self.digest = Some(range.digest(rows));
            }
            for row in rows {
                writeln!(shown, "range {index}: {:?} {}", row.row, show_columns(&row.columns)).unwrap();
            }
        }
        shown
    }

    pub(super) fn range_intents(&self) -> String {
        let intents = range_intents(&self.keys, self.group).unwrap().into_iter();
        let lines = intents.map(|it| format!("{} from {} to {}\n", it.id.stamp, it.arc.start, it.arc.last()));
        lines.reduce(|all, line| all + &line).unwrap_or("none".to_owned())
    }
}
