//! Parses the body of `POST /txn`: all items are read, checked and counted before any work is done. One
//! malformed item, which is named by its list and its index, refuses the whole transaction.

use bytes::Bytes;
use quoring_api::{
    command::{Action, Condition, RowOp, Version},
    transaction::{MAX_TXN_BYTES, MAX_TXN_ITEMS},
};
use quoring_core::shard::ranges::{MAX_RANGE_CELLS, MAX_TXN_RANGES, Purpose, Range};
use serde::{Deserialize, Deserializer};

use super::{
    batch_ops::{self, Op, OpJson, TxnOp},
    cell_json,
    txn_ranges::RangeJson,
    whole_row,
};
use crate::http::{
    error::{Clause, Item, Kind, Problem},
    input::{
        json::{self, Object},
        names::{check_lease_id, check_name},
    },
    routing::request::CellName,
};

/// A transaction as its client has sent it.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Txn {
    pub(crate) checks: Vec<Test>,
    pub(crate) then: Vec<TxnOp>,
}

impl Txn {
    /// Returns the operations on cells, each with its index in `then`.
    pub(super) fn ops(&self) -> impl DoubleEndedIterator<Item = (usize, &Op)> + Clone {
        self.then
            .iter()
            .enumerate()
            .filter_map(|(index, op)| if let TxnOp::Cell(op) = op { Some((index, op)) } else { None })
    }

    /// Returns the conditions on ranges and on whole rows, and then the lists and the `get`s of whole rows.
    pub(super) fn ranges(&self) -> impl Iterator<Item = (Item, &Range)> + Clone {
        let conditions = self.checks.iter().enumerate().filter_map(|(index, test)| match test {
            Test::Range(condition) | Test::Row(condition) => {
                Some((Item::new(Clause::If, index), &**condition))
            }
            _ => None,
        });
        let items = self.then.iter().enumerate().map(|(index, op)| (Item::new(Clause::Then, index), op));
        let of_rows = items.clone().flat_map(|(item, op)| {
            let conditions = if let TxnOp::Row(whole) = op { &whole.conditions[..] } else { &[] };
            conditions.iter().map(move |condition| (item, condition))
        });
        conditions.chain(of_rows).chain(items.filter_map(|(item, op)| Some((item, op.list()?))))
    }

    /// Returns whether an item names a whole row.
    pub(super) fn has_whole_rows(&self) -> bool {
        self.checks.iter().any(|test| matches!(test, Test::Row(_)))
            || self.then.iter().any(|op| matches!(op, TxnOp::Row(_)))
    }

    /// Returns whether an item names a lease.
    pub(super) fn has_leases(&self) -> bool {
        self.checks.iter().any(|test| matches!(test, Test::Lease(_) | Test::Lock { .. }))
            || self.ops().any(|(_, op)| op.lease.is_some())
    }
}

/// A condition in `if`.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Test {
    Cell(Check),
    Range(Box<Range>),
    /// A condition on a whole row, as a range of one name.
    Row(Box<Range>),
    /// The lease with this id has not ended.
    Lease(String),
    /// The lease still holds the lock that it was granted with this token.
    Lock {
        name: String,
        lease: String,
        token: Version,
    },
}

/// A condition on a cell.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Check {
    pub(crate) cell: CellName,
    pub(crate) condition: Condition,
    /// The value that the cell must have.
    pub(crate) value: Option<Bytes>,
}

impl Check {
    /// Returns the condition for a shard.
    pub(super) fn to_row_op(&self) -> RowOp {
        let action = Action::Check { column: self.cell.column.clone(), value: self.value.clone() };
        RowOp { table: self.cell.table.clone(), action, condition: self.condition.clone() }
    }
}

/// Parses the body of a transaction.
pub(crate) fn parse(text: &[u8], max_value_bytes: u64) -> Result<Txn, Problem> {
    let Object(TxnJson { checks, ops }) = json::parse(text, "a transaction")?;
    if checks.is_none() && ops.is_none() {
        return Err(Problem::invalid(
            "a transaction needs conditions in 'if', operations in 'then', or both",
        ));
    }
    let txn = Txn { checks: checks.unwrap_or_default(), then: ops.unwrap_or_default() };
    if txn.checks.len() + txn.then.len() > MAX_TXN_ITEMS {
        return Err(Problem::invalid(format!(
            "more than {MAX_TXN_ITEMS} conditions and operations together"
        )));
    }
    if txn.ranges().count() > MAX_TXN_RANGES {
        return Err(Problem::invalid(format!(
            "more than {MAX_TXN_RANGES} lists, gets of whole rows, and conditions on ranges or rows together"
        )));
    }
    let mut written_bytes = 0;
    for (index, op) in txn.ops() {
        let item = Item::new(Clause::Then, index);
        op.check(max_value_bytes).map_err(|problem| problem.about(item))?;
        written_bytes += op.sent_bytes();
        if written_bytes > MAX_TXN_BYTES {
            return Err(too_large().about(item));
        }
    }
    Ok(txn)
}

/// Returns the problem of a transaction that exceeds [`MAX_TXN_BYTES`].
pub(super) fn too_large() -> Problem {
    let mib = MAX_TXN_BYTES >> 20;
    Problem::new(
        Kind::TooLarge,
        format!(
            "a transaction may write {mib} MiB of values, read as much, and delete rows of up to \
             {MAX_RANGE_CELLS} cells; split it, or delete a wider row by DELETE /data/TABLE/ROW"
        ),
    )
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct TxnJson {
    #[serde(default, rename = "if", deserialize_with = "checks")]
    checks: Option<Vec<Test>>,
    #[serde(default, rename = "then", deserialize_with = "ops")]
    ops: Option<Vec<TxnOp>>,
}

fn checks<'de, D: Deserializer<'de>>(member: D) -> Result<Option<Vec<Test>>, D::Error> {
    let name = |index| Item::new(Clause::If, index).to_string();
    json::list::<D, CheckJson, Test>(member, "conditions", MAX_TXN_ITEMS, name).map(Some)
}

fn ops<'de, D: Deserializer<'de>>(member: D) -> Result<Option<Vec<TxnOp>>, D::Error> {
    let name = |index| Item::new(Clause::Then, index).to_string();
    json::list::<D, OpJson, TxnOp>(member, "operations", MAX_TXN_ITEMS, name).map(Some)
}

/// A condition in its JSON form.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct CheckJson {
    #[serde(default, deserialize_with = "json::non_null")]
    key: Option<String>,
    #[serde(default, deserialize_with = "json::non_null")]
    table: Option<String>,
    #[serde(default, deserialize_with = "json::non_null")]
    row: Option<String>,
    #[serde(default, deserialize_with = "json::non_null")]
    column: Option<String>,
    #[serde(default, deserialize_with = "version")]
    version: Option<Version>,
    #[serde(default, deserialize_with = "json::non_null")]
    exists: Option<bool>,
    #[serde(default, deserialize_with = "json::non_null")]
    value: Option<String>,
    #[serde(default, deserialize_with = "json::non_null")]
    base64: Option<String>,
    #[serde(default, deserialize_with = "json::non_null")]
    lease: Option<String>,
    #[serde(default, deserialize_with = "json::non_null")]
    lock: Option<String>,
    #[serde(default, deserialize_with = "token")]
    token: Option<Version>,
    #[serde(default, deserialize_with = "json::non_null")]
    digest: Option<String>,
    #[serde(default, deserialize_with = "json::non_null")]
    prefix: Option<String>,
    #[serde(default, deserialize_with = "json::non_null")]
    from: Option<String>,
    #[serde(default, deserialize_with = "json::non_null")]
    to: Option<String>,
    #[serde(default, deserialize_with = "json::non_null")]
    after: Option<String>,
    #[serde(default, deserialize_with = "json::non_null")]
    order: Option<String>,
    #[serde(default, deserialize_with = "json::non_null")]
    reverse: Option<bool>,
    #[serde(default, deserialize_with = "json::non_null")]
    values: Option<bool>,
    #[serde(default, deserialize_with = "json::integer")]
    limit: Option<u64>,
}

fn version<'de, D: Deserializer<'de>>(member: D) -> Result<Option<Version>, D::Error> {
    let null = || serde::de::Error::custom("a 'version' cannot be null; 0 stands for an absent cell");
    json::integer(member)?.ok_or_else(null).map(Some)
}

fn token<'de, D: Deserializer<'de>>(member: D) -> Result<Option<Version>, D::Error> {
    json::integer(member)?.ok_or_else(|| serde::de::Error::custom("a 'token' cannot be null")).map(Some)
}

impl CheckJson {
    /// Returns whether it has a member that only a range has.
    fn has_members_of_range(&self) -> bool {
        [&self.prefix, &self.from, &self.to, &self.after, &self.order].iter().any(|member| member.is_some())
            || self.reverse.or(self.values).is_some()
            || self.limit.is_some()
    }

    fn into_row_test(self) -> Result<Test, String> {
        let is_plain = !self.has_members_of_range()
            && [&self.key, &self.value, &self.base64, &self.lease, &self.lock]
                .iter()
                .all(|other| other.is_none())
            && self.version.or(self.token).is_none()
            && self.digest.is_some() != self.exists.is_some();
        let (Some(table), Some(row), true) = (self.table, self.row, is_plain) else {
            return Err(
                "without a 'column' it tests the whole row, by exactly one of 'digest' and 'exists'".into()
            );
        };
        let row = whole_row::range(table, &row, Purpose::Headers)?;
        Ok(Test::Row(whole_row::conditions(&row, self.digest, self.exists)?.remove(0).into()))
    }

    /// Returns whether it has a member of a range, or a table without a cell.
    fn is_about_range(&self) -> bool {
        self.has_members_of_range()
            || self.digest.is_some()
            || (self.table.is_some()
                && [&self.key, &self.row, &self.column].iter().all(|name| name.is_none()))
    }

    fn into_range_test(self) -> Result<Test, String> {
        let others = [self.key, self.row, self.column, self.value, self.base64, self.lease, self.lock];
        if others.iter().any(Option::is_some) || self.version.or(self.token).is_some() {
            return Err(
                "a condition on a range has only its table, its bounds, and 'digest' or 'exists'".into()
            );
        }
        let Self { prefix, from, to, after, order, reverse, values, limit, .. } = self;
        let range = RangeJson { prefix, from, to, after, order, reverse, values, limit };
        Ok(Test::Range(range.into_condition(self.table, self.digest, self.exists)?.into()))
    }

    fn into_lease_test(self) -> Result<Test, String> {
        let names = [&self.key, &self.table, &self.row, &self.column, &self.value, &self.base64];
        if names.iter().any(|name| name.is_some()) || self.version.is_some() || self.exists.is_some() {
            return Err("a condition is about a cell, a lease or a lock; write one for each".into());
        }
        let checked = [self.lease.as_deref().map(check_lease_id), self.lock.as_deref().map(check_name)];
        checked
            .into_iter()
            .flatten()
            .try_for_each(|checked| checked.map_err(|problem| problem.detail.into_owned()))?;
        match (self.lock, self.lease, self.token) {
            (None, Some(lease), None) => Ok(Test::Lease(lease)),
            (Some(name), Some(lease), Some(token)) => Ok(Test::Lock { name, lease, token }),
            _ => Err("a condition on a lock needs 'lock', 'lease' and 'token'".into()),
        }
    }
}

impl TryFrom<CheckJson> for Test {
    type Error = String;

    fn try_from(parsed: CheckJson) -> Result<Self, String> {
        if parsed.table.is_some() && parsed.row.is_some() && parsed.column.is_none() {
            return parsed.into_row_test();
        }
        if parsed.is_about_range() {
            return parsed.into_range_test();
        }
        if parsed.lease.is_some() || parsed.lock.is_some() || parsed.token.is_some() {
            return parsed.into_lease_test();
        }
        let cell = batch_ops::cell_name(parsed.key, [parsed.table, parsed.row, parsed.column])?;
        let has_value = parsed.value.is_some() || parsed.base64.is_some();
        let (condition, value) = match (parsed.version, parsed.exists, has_value) {
            (Some(version), None, false) => (batch_ops::at_version(version), None),
            (None, Some(true), false) => (Condition::Exists, None),
            (None, Some(false), false) => (Condition::Absent, None),
            (None, None, true) => (Condition::Exists, Some(cell_json::bytes(parsed.value, parsed.base64)?)),
            _ => return Err("specify exactly one of 'version', 'exists', 'value' and 'base64'".into()),
        };
        Ok(Test::Cell(Check { cell, condition, value }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GET: &str = r#"{"op":"get","key":"k"}"#;
    const EXISTS: &str = r#"{"key":"k","exists":true}"#;

    fn problem(text: &str) -> Problem {
        parse(text.as_bytes(), 8 << 20).unwrap_err()
    }

    #[test]
    fn conditions_are_read() {
        let text = br#"{"if": [{"key":"k","version":0}, {"key":"k","version":7}, {"key":"k","exists":true},
            {"key":"k","exists":false}, {"key":"k","value":""},
            {"table":"t","row":"r","column":"c","base64":"/w=="}]}"#;
        let of_cell = |test| if let Test::Cell(check) = test { check } else { panic!("{test:?}") };
        let checks: Vec<_> = parse(text, 10).unwrap().checks.into_iter().map(of_cell).collect();
        assert_eq!(checks[5].cell, CellName { table: "t".into(), row: "r".into(), column: "c".into() });
        assert_eq!(
            checks.into_iter().map(|check| (check.condition, check.value)).collect::<Vec<_>>(),
            [
                (Condition::Absent, None),
                (Condition::VersionIn(vec![7]), None),
                (Condition::Exists, None),
                (Condition::Absent, None),
                (Condition::Exists, Some(Bytes::new())),
                (Condition::Exists, Some(Bytes::from_static(b"\xff"))),
            ]
        );
    }

    #[test]
    fn a_malformed_item_is_named_by_its_list_and_index() {
        for (bad, word) in [
            (r#"{"key":"k"}"#, "exactly one"),
            (r#"{"key":"k","version":1,"exists":true}"#, "exactly one"),
            (r#"{"key":"k","value":"","base64":""}"#, "not both"),
            (r#"{"key":"k","version":null,"exists":true}"#, "null"),
            (r#"{"key":"k","exists":1}"#, "boolean"),
            (r#"{"key":"k","if_version":1}"#, "unknown field"),
            (r#"{"key":"","exists":true}"#, "1 to 1024"),
            (r#"{"exists":true}"#, "specify the cell"),
            (r#"{"lease":"a","key":"k"}"#, "one for each"),
            (r#"{"lock":"l","lease":"a"}"#, "'token'"),
            ("[]", "object"),
        ] {
            let Problem { kind, detail, .. } =
                problem(&format!(r#"{{"if":[{EXISTS},{bad}],"then":[{GET}]}}"#));
            assert!(kind == Kind::Invalid && detail.contains("condition 1 of 'if': "), "{bad}: {detail}");
            assert!(detail.contains(word), "{bad}: {detail}");
        }
        for bad in [r#"{"op":"put","key":"k"}"#, r#"{"op":"add","key":"k","by":1,"min":2,"max":1}"#] {
            let Problem { kind, detail, .. } = problem(&format!(r#"{{"then":[{GET},{GET},{bad}]}}"#));
            assert!(kind == Kind::Invalid && detail.contains("operation 2 of 'then': "), "{bad}: {detail}");
        }
        for bad in [
            "",
            "{}",
            "[]",
            "[[],[]]",
            r#"{"then":null}"#,
            r#"{"then":[],"else":[]}"#,
            r#"{"if":[],"if":[]}"#,
        ] {
            assert_eq!(problem(bad).kind, Kind::Invalid, "{bad}");
        }
    }

    #[test]
    fn counts_and_sizes_are_bounded() {
        let items = |checks, ops| {
            format!(r#"{{"if":[{}],"then":[{}]}}"#, vec![EXISTS; checks].join(","), vec![GET; ops].join(","))
        };
        assert!(parse(items(400, 600).as_bytes(), 10).is_ok());
        for (checks, ops) in [(401, 600), (1_001, 0), (0, 1_001)] {
            let Problem { kind, detail, .. } = problem(&items(checks, ops));
            assert!(kind == Kind::Invalid && detail.contains("more than 1000"), "{detail}");
        }
        let writes = |last: &str| {
            let put = format!(r#"{{"op":"put","key":"k","value":"{}"}}"#, "x".repeat(MAX_TXN_BYTES - 1));
            format!(r#"{{"then":[{put},{{"op":"append","key":"l","value":"{last}"}}]}}"#)
        };
        assert!(parse(writes("x").as_bytes(), 8 << 20).is_ok());
        let Problem { kind, detail, .. } = problem(&writes("xx"));
        assert!(kind == Kind::TooLarge && detail.starts_with("operation 1 of 'then': "), "{detail}");
    }
}
