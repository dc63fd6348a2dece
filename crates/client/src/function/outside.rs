//! Notices when a function changes what it has read through a client, and not through its transaction.
//!
//! Such a write spoils its own run. For example, a function reads a balance and calls `client.add` for
//! `tx.add`. Each run charges the account and then fails to commit, so running it until the timeout would
//! charge hundreds of times.

use std::collections::{BTreeMap, BTreeSet};

use http::{HeaderValue, Method};
use percent_encoding::percent_decode_str;
use quoring_api::command::{KV_COLUMN, KV_TABLE, Version};
use serde::{Deserialize, de::IgnoredAny};

use super::{
    names::{CellName, Span},
    reads::Reads,
};
use crate::{
    Key, Request,
    listing::{RangeJson, RowName},
    message::IDEMPOTENCY_KEY,
};

pub(super) const MAX_SPOILED_RUNS: u32 = 3;

#[derive(Debug)]
struct Spoiler {
    written: CellName,
    /// Whether a further function has committed the write.
    is_transaction: bool,
}

/// The writes with which one run has changed its own reads.
#[derive(Debug, Default)]
pub(super) struct OutsideWrites {
    /// Whether the run has written outside at all, also before its reads.
    pub(super) has_any: bool,
    /// Whether a write that would spoil the run is refused.
    pub(super) is_forbidden: bool,
    /// The idempotency keys of the call's spoilers so far. A repeat with one changes nothing.
    pub(super) keys: BTreeSet<HeaderValue>,
    spoilers: BTreeMap<u64, Spoiler>,
    last_number: u64,
}

impl OutsideWrites {
    /// Returns a number for a write that spoils the run.
    pub(super) fn note(&mut self, request: &Request, reads: &Reads, is_transaction: bool) -> Option<u64> {
        let key = request.headers.get(IDEMPOTENCY_KEY);
        if key.is_some_and(|key| self.keys.contains(key)) {
            return None;
        }
        self.has_any = true;
        let written = written_by(request, reads)?.into_iter().find(|cell| reads.version(cell).is_some())?;
        self.keys.extend(key.cloned());
        self.last_number += 1;
        self.spoilers.insert(self.last_number, Spoiler { written, is_transaction });
        Some(self.last_number)
    }

    pub(super) fn retract(&mut self, number: u64) {
        self.spoilers.remove(&number);
    }

    /// Returns the number of spoiled runs that ends the call, if this run is one.
    pub(super) fn most_runs(&self) -> Option<u32> {
        // A function may run further functions, so it gets a last run, in which such a commit is refused.
        let gets_last_run = self.spoilers.values().all(|spoiler| spoiler.is_transaction);
        (!self.spoilers.is_empty()).then_some(MAX_SPOILED_RUNS + u32::from(gets_last_run))
    }

    pub(super) fn explain(&self) -> String {
        let Some(Spoiler { written, is_transaction }) = self.spoilers.values().next() else {
            return String::new();
        };
        let name = match written.key() {
            Key::Flat(key) => format!("{key:?}"),
            Key::Cell { table, row, column } => format!("{:?}", (table, row, column)),
        };
        let by = if *is_transaction { "a further function" } else { "the client" };
        format!(
            "the function reads {name} and then changes it through {by}, which has spoiled {MAX_SPOILED_RUNS} \
             of its runs; those outside writes were applied, and the function's transaction was not; write \
             through the function's transaction"
        )
    }
}

/// An operation or a message.
#[derive(Deserialize)]
struct Item {
    #[serde(alias = "type")]
    op: String,
    key: Option<String>,
    table: Option<String>,
    row: Option<String>,
    column: Option<String>,
    if_version: Option<Version>,
}

#[derive(Deserialize)]
struct Operations {
    then: Vec<Item>,
}

impl Item {
    fn written(self, reads: &Reads) -> Vec<CellName> {
        let (table, row) = (self.table.unwrap_or_default(), self.row.unwrap_or_default());
        let cell = match (&self.key, &self.column) {
            // A new TTL changes no version.
            _ if matches!(&*self.op, "get" | "GET" | "list" | "touch") => return Vec::new(),
            (Some(key), _) => CellName::of(Key::Flat(key)),
            (None, Some(column)) => CellName::of(Key::cell(&table, &row, column)),
            (None, None) => return present(reads, &Span::of_row(&RowName { table, row })),
        };
        let seen = reads.version(&cell).unwrap_or(0);
        // A batch succeeds as a whole even if such a condition fails.
        let changes = self.if_version.is_none_or(|version| version == seen)
            && (seen != 0 || !self.op.eq_ignore_ascii_case("delete"));
        Vec::from_iter(changes.then_some(cell))
    }
}

/// A delete changes nothing that the run has read as absent.
fn present(reads: &Reads, deleted: &Span) -> Vec<CellName> {
    deleted.among(&reads.present).map(|(cell, _)| cell.clone()).collect()
}

/// Reads the request itself, so that no kind of call can be forgotten.
fn written_by(request: &Request, reads: &Reads) -> Option<Vec<CellName>> {
    let decode = |text: &str| percent_decode_str(text).decode_utf8_lossy().into_owned();
    let parameter = |name: &str| {
        request
            .path
            .query()?
            .split('&')
            .find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='))
            .map(decode)
    };
    let of_items = |items: Vec<Item>| items.into_iter().flat_map(|item| item.written(reads)).collect();
    let of_cell = |op: &str, table: &str, row: &str, column: &str| {
        let [table, row, column] = [table, row, column].map(|name| Some(name.to_owned()));
        Item { op: op.into(), key: None, table, row, column, if_version: None }
    };
    let of_range = |table: Option<&str>| {
        let (prefix, from, to) =
            (parameter("prefix").unwrap_or_default(), parameter("from"), parameter("to"));
        let names = RangeJson { table: None, prefix, from, to }.names()?;
        Some(present(reads, &Span { table: table.map(str::to_owned), names }))
    };
    let segments = Vec::from_iter(request.path.path().split('/').skip(1).map(decode));
    match Vec::from_iter(segments.iter().map(String::as_str))[..] {
        ["txn"] => Some(of_items(serde_json::from_slice::<Operations>(&request.body).ok()?.then)),
        ["batch"] => Some(of_items(serde_json::from_slice(&request.body).ok()?)),
        ["message"] => Some(of_items(vec![serde_json::from_slice(&request.body).ok()?])),
        ["kv"] => of_range(None),
        ["data", table] => of_range(Some(table)),
        ["data", table, row] if request.body.is_empty() => {
            Some(present(reads, &Span::of_row(&RowName::new(table, row))))
        }
        ["data", table, row] => {
            let columns: BTreeMap<String, Option<IgnoredAny>> = serde_json::from_slice(&request.body).ok()?;
            let items = columns.iter().map(|(column, value)| {
                of_cell(if value.is_some() { "put" } else { "delete" }, table, row, column)
            });
            Some(of_items(items.collect()))
        }
        _ if request.method == Method::PATCH && parameter("op").is_none() => None,
        ["kv", ref parts @ ..] => {
            Some(of_items(vec![of_cell(request.method.as_str(), KV_TABLE, &parts.join("/"), KV_COLUMN)]))
        }
        ["data", table, row, column] => {
            Some(of_items(vec![of_cell(request.method.as_str(), table, row, column)]))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::BatchReply;

    #[test]
    fn a_repeat_with_an_idempotency_key_spoils_nothing() {
        let (mut reads, mut outside) = (Reads::default(), OutsideWrites::default());
        assert!(reads.note(CellName::of(Key::Flat("a")), None).is_ok());
        let mut request = Request::new(Method::PUT, "/kv/a".parse().unwrap());
        request.headers.insert(IDEMPOTENCY_KEY, HeaderValue::from_static("order"));
        assert_eq!([(); 2].map(|()| outside.note(&request, &reads, false).is_some()), [true, false]);
    }

    #[test]
    fn every_kind_of_write_is_compared_with_the_reads() {
        let mut reads = Reads::default();
        for key in [Key::Flat("a/b"), Key::cell("t", "r", "c")] {
            assert!(reads.note(CellName::of(key), Some(BatchReply::new(1, None, None, None))).is_ok());
        }
        assert!(reads.note(CellName::of(Key::Flat("absent")), None).is_ok());
        for (method, path, body, spoils) in [
            (Method::PUT, "/kv/absent", "", true),
            (Method::POST, "/batch", r#"[{"op": "delete", "key": "absent"}]"#, false),
            (Method::POST, "/batch", r#"[{"op": "put", "key": "a/b", "if_version": 0}]"#, false),
            (Method::PUT, "/kv/a%2Fb", "", true),
            (Method::PUT, "/kv/a", "", false),
            (Method::PATCH, "/data/t/r/c?op=add", "1", true),
            (Method::PATCH, "/data/t/r/c?ttl=1s", "", false),
            (Method::PATCH, "/data/t/r", r#"{"b": null, "c": null}"#, true),
            (Method::PATCH, "/data/t/r", r#"{"b": null}"#, false),
            (Method::DELETE, "/data/t/r", "", true),
            (Method::DELETE, "/kv?prefix=a%2F", "", true),
            (Method::DELETE, "/data/t?from=s", "", false),
            (Method::POST, "/batch", r#"[{"op": "delete", "table": "t", "row": "r"}]"#, true),
            (
                Method::POST,
                "/txn",
                r#"{"then": [{"op": "get", "key": "a/b"}, {"op": "put", "key": "x"}]}"#,
                false,
            ),
            (Method::POST, "/message", r#"{"type": "SET", "key": "a/b"}"#, true),
        ] {
            let request = Request { body: body.into(), ..Request::new(method, path.parse().unwrap()) };
            assert_eq!(
                OutsideWrites::default().note(&request, &reads, false).is_some(),
                spoils,
                "{path} {body}"
            );
        }
    }
}
