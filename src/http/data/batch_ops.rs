//! The operations of `POST /batch` and `POST /txn`: all are read, checked and counted before any work is
//! done. One malformed operation, which is named by its index, refuses the whole request.

use bytes::Bytes;
use quoring_api::{
    command::{Action, Condition, MAX_BATCH_OPS, RowOp, Timestamp, Value, Version},
    update::Change,
};
use quoring_core::{
    auth::DataRight,
    shard::ranges::{Purpose, Range},
};
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;

use super::{
    cell_json,
    txn_ranges::{self, RangeJson},
    whole_row::{self, WholeRow},
};
use crate::http::{
    audit::record::Subject,
    error::{Kind, Problem},
    input::{
        body,
        json::{self, StringEnum},
        names::{check_lease_id, check_name},
        operand::Operand,
        params::{parse_expires_at, parse_new_ttl_ms, parse_ttl_ms, ttl_until},
    },
    routing::{
        access,
        request::{Call, CellName},
    },
};

/// In the place of a lease's id or of a TTL, this stands for the one that a cell has.
pub(super) const KEEP: &str = "keep";

/// An operation on a cell.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Op {
    pub(crate) cell: CellName,
    pub(crate) kind: OpKind,
    pub(crate) condition: Condition,
    /// Of a put: when its value expires at the latest.
    pub(crate) expires_at: Option<Timestamp>,
    /// Of a put or an update in a transaction: the id of the lease that gets the cell, or [`KEEP`].
    pub(crate) lease: Option<String>,
    /// Of a put in a transaction: whether the cell keeps its expiry.
    pub(crate) keeps_ttl: bool,
}

/// An operation of a transaction, or of a batch unless it is a list.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum TxnOp {
    Cell(Op),
    Row(Box<WholeRow>),
    List(Range),
}

impl TxnOp {
    /// Returns its row, or the first name of a list.
    pub(super) fn row(&self) -> &str {
        match self {
            Self::Cell(op) => &op.cell.row,
            Self::Row(whole) => whole.row(),
            Self::List(list) => &list.names.from,
        }
    }

    /// Returns what the audit log says about an operation that may change data.
    pub(super) fn subject(&self) -> Option<Subject> {
        match self {
            Self::Cell(op) if self.is_change() => Some(op.subject()),
            Self::Row(whole) if self.is_change() => Some(whole.subject()),
            _ => None,
        }
    }

    pub(super) fn is_change(&self) -> bool {
        match self {
            Self::Cell(op) => op.kind != OpKind::Get,
            Self::Row(whole) => whole.is_delete,
            Self::List(_) => false,
        }
    }

    /// Returns whether it deletes a cell, by its name or with its row.
    pub(super) fn deletes(&self, cell: &CellName) -> bool {
        match self {
            Self::Cell(op) => op.kind == OpKind::Delete && op.cell == *cell,
            Self::Row(whole) => whole.is_delete && whole.range.table == cell.table && whole.row() == cell.row,
            Self::List(_) => false,
        }
    }

    /// Returns the range whose cells it returns.
    pub(super) fn list(&self) -> Option<&Range> {
        match self {
            Self::Row(whole) if !whole.is_delete => Some(&whole.range),
            Self::List(list) => Some(list),
            Self::Cell(_) | Self::Row(_) => None,
        }
    }

    pub(super) fn check_rights(&self, call: &Call) -> Result<(), Problem> {
        match self {
            Self::Cell(op) => op.check_rights(call),
            Self::Row(whole) => whole.check_rights(call),
            Self::List(list) => txn_ranges::check_rights(call, list),
        }
    }
}

/// The kind of an operation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum OpKind {
    Put(Value),
    /// Sets the TTL, in milliseconds, or removes it.
    Touch(Option<u64>),
    Get,
    Delete,
    Update(Operand),
}

impl Op {
    /// Checks the value or the operand.
    pub(super) fn check(&self, max_value_bytes: u64) -> Result<(), Problem> {
        match &self.kind {
            OpKind::Put(value) if value.bytes.len() as u64 > max_value_bytes => {
                let limit = body::too_large(max_value_bytes).detail;
                Err(Problem::new(Kind::TooLarge, format!("the value is {limit}")))
            }
            OpKind::Update(operand) => operand.check(max_value_bytes),
            OpKind::Put(_) | OpKind::Touch(_) | OpKind::Get | OpKind::Delete => Ok(()),
        }
    }

    /// Returns whether it asks to leave its cell with the lease that the cell has.
    pub(super) fn keeps_lease(&self) -> bool {
        self.lease.as_deref() == Some(KEEP)
    }

    /// Returns whether it decides anew which lease its cell has, if any.
    pub(super) fn sets_lease(&self) -> bool {
        !self.keeps_lease() && (self.lease.is_some() || matches!(self.kind, OpKind::Put(_) | OpKind::Delete))
    }

    /// Returns the size of the value or the operand.
    pub(crate) fn sent_bytes(&self) -> usize {
        match &self.kind {
            OpKind::Put(value) => value.bytes.len(),
            OpKind::Update(operand) => operand.bytes().len(),
            OpKind::Touch(_) | OpKind::Get | OpKind::Delete => 0,
        }
    }

    /// Checks the caller's rights. An operation that is refused becomes the subject in the audit log.
    pub(super) fn check_rights(&self, call: &Call) -> Result<(), Problem> {
        let rights: &[DataRight] = match self.kind {
            OpKind::Get => &[DataRight::Read],
            OpKind::Put(_) | OpKind::Touch(_) | OpKind::Delete => &[DataRight::Write],
            OpKind::Update(_) => &[DataRight::Write, DataRight::Read],
        };
        let CellName { table, row, .. } = &self.cell;
        let check = |right: &DataRight| access::check_data(&call.caller, *right, Some(table), Some(row));
        rights.iter().try_for_each(check).inspect_err(|_| call.audit.set_subjects([self.subject()]))
    }

    /// Returns the name of the operation, as in JSON.
    pub(crate) fn verb(&self) -> &'static str {
        match &self.kind {
            OpKind::Get => "get",
            OpKind::Put(_) => "put",
            OpKind::Touch(_) => "touch",
            OpKind::Delete => "delete",
            OpKind::Update(operand) => operand.verb().as_str(),
        }
    }

    pub(super) fn subject(&self) -> Subject {
        subject(self.verb(), &self.cell)
    }

    /// Returns the operation for a shard. Only one with `expires_at` needs to know what time it is `now`.
    pub(super) fn to_row_op(&self, now: Timestamp, max_value_bytes: u64) -> RowOp {
        let column = self.cell.column.clone();
        let action = match &self.kind {
            OpKind::Put(value) => {
                let ttl_ms = self.expires_at.map(|at| ttl_until(value.ttl_ms, at, now)).or(value.ttl_ms);
                Action::Put { column, value: Value { ttl_ms, ..value.clone() } }
            }
            OpKind::Touch(ttl_ms) => Action::Touch { column, ttl_ms: *ttl_ms },
            OpKind::Get => Action::Get { column },
            OpKind::Delete => Action::Delete { column },
            OpKind::Update(operand) => {
                Action::Update { column, update: operand.clone().into_update(max_value_bytes) }
            }
        };
        RowOp { table: self.cell.table.clone(), action, condition: self.condition.clone() }
    }
}

/// Returns what the audit log says about an item of a body.
pub(super) fn subject(op: &'static str, cell: &CellName) -> Subject {
    let [table, row, column] = [&cell.table, &cell.row, &cell.column].map(|name| Some(name.clone()));
    Subject { op: Some(op), table, row, column, target: None }
}

/// Parses the body of a batch.
pub(crate) fn parse(text: &[u8], max_value_bytes: u64) -> Result<Vec<TxnOp>, Problem> {
    let Operations(ops) = json::parse(text, "a JSON array of operations")?;
    for (index, op) in ops.iter().enumerate() {
        let op = match op {
            TxnOp::Cell(op) => op,
            TxnOp::Row(_) => continue,
            TxnOp::List(_) => return Err(Problem::invalid("a list needs POST /txn").about(name(index))),
        };
        op.check(max_value_bytes).map_err(|problem| problem.about(name(index)))?;
        if op.lease.is_some() {
            return Err(Problem::invalid("a write with a 'lease' needs POST /txn").about(name(index)));
        }
        if op.keeps_ttl {
            return Err(Problem::invalid("a put that keeps its 'ttl' needs POST /txn").about(name(index)));
        }
    }
    Ok(ops)
}

fn name(index: usize) -> String {
    format!("operation {index}")
}

struct Operations(Vec<TxnOp>);

impl<'de> Deserialize<'de> for Operations {
    fn deserialize<D: Deserializer<'de>>(array: D) -> Result<Self, D::Error> {
        json::list::<D, OpJson, TxnOp>(array, "operations", MAX_BATCH_OPS, name).map(Operations)
    }
}

/// An operation in its JSON form.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct OpJson {
    op: StringEnum<Verb>,
    #[serde(default, deserialize_with = "json::non_null")]
    key: Option<String>,
    #[serde(default, deserialize_with = "json::non_null")]
    table: Option<String>,
    #[serde(default, deserialize_with = "json::non_null")]
    row: Option<String>,
    #[serde(default, deserialize_with = "json::non_null")]
    column: Option<String>,
    #[serde(default, deserialize_with = "json::non_null")]
    value: Option<String>,
    #[serde(default, deserialize_with = "json::non_null")]
    base64: Option<String>,
    content_type: Option<String>,
    #[serde(default, deserialize_with = "json::integer")]
    if_version: Option<Version>,
    #[serde(default, deserialize_with = "json::non_null")]
    if_digest: Option<String>,
    #[serde(default, deserialize_with = "json::non_null")]
    if_exists: Option<bool>,
    #[serde(default, deserialize_with = "ttl")]
    ttl: Option<String>,
    #[serde(default, deserialize_with = "expires_at")]
    expires_at: Option<String>,
    #[serde(default, deserialize_with = "json::non_null")]
    lease: Option<String>,
    #[serde(default, deserialize_with = "json::signed")]
    by: Option<i64>,
    #[serde(default, deserialize_with = "json::signed")]
    min: Option<i64>,
    #[serde(default, deserialize_with = "json::signed")]
    max: Option<i64>,
    /// The text as it was sent, with its order and its digits. `null` is a patch, too.
    #[serde(default, deserialize_with = "json::non_null")]
    patch: Option<Box<RawValue>>,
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

fn ttl<'de, D: Deserializer<'de>>(member: D) -> Result<Option<String>, D::Error> {
    json::text(member, "a duration with its unit as a string, such as \"60s\"")
}

fn expires_at<'de, D: Deserializer<'de>>(member: D) -> Result<Option<String>, D::Error> {
    json::text(member, "a time as a string, such as \"2030-01-31T12:00:00Z\"")
}

#[derive(Deserialize, PartialEq)]
#[serde(rename_all = "lowercase")]
enum Verb {
    Put,
    Touch,
    Get,
    Delete,
    Add,
    Append,
    Merge,
    List,
}

impl OpJson {
    /// Returns whether it has a member that only an operation on a cell can have.
    fn has_members_of_cell(&self) -> bool {
        let Self { key, column, value, base64, content_type, ttl, expires_at, lease, .. } = self;
        [key, column, value, base64, content_type, ttl, expires_at, lease]
            .iter()
            .any(|member| member.is_some())
            || self.by.or(self.min).or(self.max).is_some()
            || self.if_version.is_some()
            || self.patch.is_some()
    }

    fn take_range(&mut self) -> RangeJson {
        let [prefix, from, to, after, order] =
            [&mut self.prefix, &mut self.from, &mut self.to, &mut self.after, &mut self.order]
                .map(Option::take);
        RangeJson {
            prefix,
            from,
            to,
            after,
            order,
            reverse: self.reverse,
            values: self.values,
            limit: self.limit,
        }
    }

    fn into_whole_row(self, range: &RangeJson) -> Result<WholeRow, String> {
        let is_delete = self.op.0 == Verb::Delete;
        let allowed = RangeJson { values: range.values.filter(|_| !is_delete), ..RangeJson::default() };
        let is_plain = !self.has_members_of_cell() && *range == allowed;
        let (Some(table), Some(row), true) = (self.table, self.row, is_plain) else {
            return Err("without a 'column' it means the whole row, and takes only 'if_digest', 'if_exists' and, in a get, 'values'".into());
        };
        let purpose = if range.values == Some(false) { Purpose::Headers } else { Purpose::Values };
        let range = whole_row::range(table, &row, purpose)?;
        let conditions = whole_row::conditions(&range, self.if_digest, self.if_exists)?;
        Ok(WholeRow { range, is_delete, conditions })
    }
}

impl TryFrom<OpJson> for TxnOp {
    type Error = String;

    fn try_from(mut parsed: OpJson) -> Result<Self, String> {
        let range = parsed.take_range();
        let names_row = parsed.table.is_some() && parsed.row.is_some() && parsed.column.is_none();
        if names_row && parsed.key.is_none() && matches!(parsed.op.0, Verb::Get | Verb::Delete) {
            return parsed.into_whole_row(&range).map(|whole| TxnOp::Row(whole.into()));
        }
        if parsed.if_digest.is_some() || parsed.if_exists.is_some() {
            return Err(
                "only the get or the delete of a whole row can have 'if_digest' or 'if_exists'".into()
            );
        }
        if parsed.op.0 == Verb::List {
            if parsed.row.is_some() || parsed.has_members_of_cell() {
                return Err("a list takes only 'table', 'prefix', 'from', 'to', 'after', 'order', 'reverse', 'limit' and 'values'".into());
            }
            return range.into_list(parsed.table).map(TxnOp::List);
        }
        if range != RangeJson::default() {
            return Err(
                "only a list can have 'prefix', 'from', 'to', 'after', 'order', 'reverse', 'limit' or 'values'".into(),
            );
        }
        let cell = cell_name(parsed.key, [parsed.table, parsed.row, parsed.column])?;
        let (verb, content_type) = (parsed.op.0, parsed.content_type);
        let has_value = parsed.value.is_some() || parsed.base64.is_some() || content_type.is_some();
        if has_value && !matches!(verb, Verb::Put | Verb::Append) {
            return Err("only a put or an append can have a value".into());
        }
        if verb != Verb::Add && parsed.by.or(parsed.min).or(parsed.max).is_some() {
            return Err("only an add can have 'by', 'min' or 'max'".into());
        }
        if verb != Verb::Merge && parsed.patch.is_some() {
            return Err("only a merge can have a 'patch'".into());
        }
        content_type.as_deref().map(cell_json::check_content_type).transpose()?;
        let keeps_ttl = parsed.ttl.as_deref() == Some(KEEP);
        let names_lease = parsed.lease.as_deref().is_some_and(|lease| lease != KEEP);
        if keeps_ttl && (verb != Verb::Put || parsed.expires_at.is_some() || names_lease) {
            return Err("only a put without 'expires_at' and without a new 'lease' can keep its 'ttl'".into());
        }
        let ttl = parsed.ttl.as_deref().filter(|_| !keeps_ttl);
        let ttl_ms = || ttl.map(parse_ttl_ms).transpose().map_err(sentence);
        let update = |change, content_type| {
            ttl_ms().map(|ttl_ms| OpKind::Update(Operand { change, content_type, ttl_ms }))
        };
        let kind = match verb {
            Verb::Put => {
                let bytes = cell_json::bytes(parsed.value, parsed.base64)?;
                OpKind::Put(Value { bytes, content_type, ttl_ms: ttl_ms()? })
            }
            Verb::Touch => {
                let ttl = ttl.ok_or("a touch needs a 'ttl'; \"none\" removes it")?;
                OpKind::Touch(parse_new_ttl_ms(ttl).map_err(sentence)?)
            }
            Verb::Get | Verb::Delete if ttl.is_some() => {
                return Err("only a put, an update or a touch can have a 'ttl'".into());
            }
            Verb::Get | Verb::List => OpKind::Get,
            Verb::Delete => OpKind::Delete,
            Verb::Add => {
                let by = parsed.by.ok_or("an add needs 'by', an integer")?;
                update(Change::Add { by, min: parsed.min, max: parsed.max }, None)?
            }
            Verb::Append => {
                update(Change::Append(cell_json::bytes(parsed.value, parsed.base64)?), content_type)?
            }
            Verb::Merge => {
                let patch: Box<str> = parsed.patch.ok_or("a merge needs a 'patch'")?.into();
                update(Change::Merge(Bytes::from(patch.into_string())), None)?
            }
        };
        let condition = parsed.if_version.map_or(Condition::Always, at_version);
        let expires_at = parsed.expires_at.as_deref().map(parse_expires_at).transpose().map_err(sentence)?;
        if expires_at.is_some() && verb != Verb::Put {
            return Err("only a put can have 'expires_at'".into());
        }
        if let Some(lease) = &parsed.lease {
            check_lease_id(lease).map_err(|problem| sentence(problem.about("'lease'")))?;
            if !matches!(kind, OpKind::Put(_) | OpKind::Update(_)) || ttl.is_some() || expires_at.is_some() {
                return Err(
                    "only a put or an update without 'ttl' and 'expires_at' can have a 'lease'".into()
                );
            }
        }
        Ok(TxnOp::Cell(Op { cell, kind, condition, expires_at, lease: parsed.lease, keeps_ttl }))
    }
}

/// Returns the cell that an item names by its key, or by its table, row and column; the error is a sentence.
pub(super) fn cell_name(key: Option<String>, names: [Option<String>; 3]) -> Result<CellName, String> {
    let cell = match (key, names) {
        (Some(key), [None, None, None]) => CellName::of_flat_key(key),
        (None, [Some(table), Some(row), Some(column)]) => CellName { table, row, column },
        _ => return Err("specify the cell with 'key', or with 'table', 'row' and 'column'".into()),
    };
    for name in [&cell.table, &cell.row, &cell.column] {
        check_name(name).map_err(sentence)?;
    }
    Ok(cell)
}

/// Returns the condition that a cell is at a version; 0 stands for an absent cell.
pub(super) fn at_version(version: Version) -> Condition {
    if version == 0 { Condition::Absent } else { Condition::VersionIn(vec![version]) }
}

fn sentence(problem: Problem) -> String {
    problem.detail.into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cell(table: &str, row: &str, column: &str) -> CellName {
        CellName { table: table.into(), row: row.into(), column: column.into() }
    }

    #[test]
    fn operations_are_read() {
        let text = br#"[
            {"op": "put", "key": "k", "value": "v", "ttl": "30s", "if_version": 0},
            {"op": "put", "table": "t", "row": "r", "column": "c", "base64": "/w==", "if_version": 7,
             "expires_at": "1970-01-01T00:00:01.500Z"},
            {"op": "get", "key": "k"},
            {"op": "delete", "table": "t", "row": "r", "column": "c"},
            {"op": "touch", "key": "k", "ttl": "5m"},
            {"op": "touch", "key": "k", "ttl": "none"}
        ]"#;
        let touch = |ttl_ms| Op {
            cell: cell("kv", "k", "value"),
            kind: OpKind::Touch(ttl_ms),
            condition: Condition::Always,
            expires_at: None,
            lease: None,
            keeps_ttl: false,
        };
        let op = |cell, kind, condition| Op {
            cell,
            kind,
            condition,
            expires_at: None,
            lease: None,
            keeps_ttl: false,
        };
        let put = |bytes: &'static [u8], ttl_ms| {
            OpKind::Put(Value { bytes: bytes.into(), content_type: None, ttl_ms })
        };
        assert_eq!(
            parse(text, 10).unwrap(),
            [
                op(cell("kv", "k", "value"), put(b"v", Some(30_000)), Condition::Absent),
                Op {
                    expires_at: Some(Timestamp(1_500)),
                    ..op(cell("t", "r", "c"), put(b"\xff", None), Condition::VersionIn(vec![7]))
                },
                op(cell("kv", "k", "value"), OpKind::Get, Condition::Always),
                op(cell("t", "r", "c"), OpKind::Delete, Condition::Always),
                touch(Some(300_000)),
                touch(None),
            ]
            .map(TxnOp::Cell)
        );
        assert!(parse(b"[]", 10).unwrap().is_empty());
    }

    #[test]
    fn a_version_is_a_whole_number_however_it_is_written() {
        let parse = |version: &str| {
            let ops = parse(format!(r#"[{{"op":"get","key":"k","if_version":{version}}}]"#).as_bytes(), 10);
            ops.map(
                |ops| if let TxnOp::Cell(op) = &ops[0] { op.condition.clone() } else { panic!("{ops:?}") },
            )
        };
        for (parsed, condition) in [
            ("null", Condition::Always),
            ("0", Condition::Absent),
            ("0.0", Condition::Absent),
            ("17.0", Condition::VersionIn(vec![17])),
            ("1.7e1", Condition::VersionIn(vec![17])),
            ("18446744073709551615", Condition::VersionIn(vec![u64::MAX])),
        ] {
            assert_eq!(parse(parsed).unwrap(), condition, "{parsed}");
        }
        for bad in ["-1", "-1.0", "1.5", "9007199254740993.0", "18446744073709551616", "1e300", "\"1\"", "[]"]
        {
            assert!(parse(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn a_malformed_operation_is_named_by_its_index() {
        let good = r#"{"op":"get","key":"k"}"#;
        for bad in [
            r#"{"op":"set","key":"k","value":"v"}"#,
            r#"{"op":"put","key":"k"}"#,
            r#"{"op":"put","key":"k","value":"v","base64":""}"#,
            r#"{"op":"put","key":"k","base64":"!"}"#,
            r#"{"op":"put","key":"k","value":1}"#,
            r#"{"op":"put","key":"","value":"v"}"#,
            r#"{"op":"put","key":"k","value":"v","ttl":"1y"}"#,
            r#"{"op":"put","key":"k","value":"v","ttl":30}"#,
            r#"{"op":"put","key":"k","value":"v","content_type":"a\nb"}"#,
            r#"{"op":"put","key":"k","value":"v","if_version":-1}"#,
            r#"{"op":"put","key":"k","value":"v","if_versoin":1}"#,
            r#"{"op":"put","key":"k","table":"t","row":"r","column":"c","value":"v"}"#,
            r#"{"op":"put","table":"t","row":"r","value":"v"}"#,
            r#"{"op":"get","key":"k","value":"v"}"#,
            r#"{"op":"delete","key":"k","ttl":"1s"}"#,
            r#"{"op":"delete","key":"k","expires_at":"2030-01-31T12:00:00Z"}"#,
            r#"{"op":"put","key":"k","value":"v","expires_at":"30s"}"#,
            r#"{"op":"touch","key":"k"}"#,
            r#"{"op":"touch","key":"k","ttl":"0s"}"#,
            r#"{"op":"touch","key":"k","ttl":"1s","value":"v"}"#,
            r#"{"op":"put","key":"k","value":"v","ttl":"none"}"#,
            r#"{"op":"add","key":"k"}"#,
            r#"{"op":"add","key":"k","by":1.5}"#,
            r#"{"op":"add","key":"k","by":"1"}"#,
            r#"{"op":"add","key":"k","by":9223372036854775808}"#,
            r#"{"op":"add","key":"k","by":-9223372036854775809}"#,
            r#"{"op":"add","key":"k","by":1,"value":"1"}"#,
            r#"{"op":"add","key":"k","by":1,"min":1,"max":0}"#,
            r#"{"op":"add","key":"k","by":1,"ttl":"none"}"#,
            r#"{"op":"add","key":"k","by":1,"expires_at":"2030-01-31T12:00:00Z"}"#,
            r#"{"op":"append","key":"k"}"#,
            r#"{"op":"append","key":"k","value":"v","max":9}"#,
            r#"{"op":"merge","key":"k"}"#,
            r#"{"op":"merge","key":"k","patch":{"a"}}"#,
            r#"{"op":"put","key":"k","value":"v","patch":null}"#,
            r#"{"key":"k"}"#,
            "7",
            "null",
        ] {
            let problem = parse(format!("[{good},{bad},{good}]").as_bytes(), 10).unwrap_err();
            assert_eq!(problem.kind, Kind::Invalid);
            assert!(problem.detail.contains("operation 1: "), "{bad}: {}", problem.detail);
        }
        for bad in ["", "{}", "null", "[", "[]x", "[{\"op\":\"get\",\"key\":\"k\"}"] {
            assert_eq!(parse(bad.as_bytes(), 10).unwrap_err().kind, Kind::Invalid, "{bad}");
        }
    }

    #[test]
    fn counts_and_sizes_are_bounded() {
        let good = r#"{"op":"get","key":"k"}"#;
        let most = vec![good; MAX_BATCH_OPS].join(",");
        assert_eq!(parse(format!("[{most}]").as_bytes(), 10).unwrap().len(), MAX_BATCH_OPS);
        let more = parse(format!("[{most},{good}]").as_bytes(), 10).unwrap_err();
        assert!(more.detail.contains("more than 10000"), "{}", more.detail);
        let large = parse(
            format!(r#"[{good},{{"op":"put","key":"k","value":"{}"}}]"#, "x".repeat(11)).as_bytes(),
            10,
        );
        let large = large.unwrap_err();
        assert_eq!(large.kind, Kind::TooLarge);
        assert!(large.detail.starts_with("operation 1: "), "{}", large.detail);
    }
}
