//! The whole rows of `POST /txn` and `POST /batch` as a client sees them. A row is read and tested as a range
//! of one name, with the limits and the permissions of ranges.

use hyper::StatusCode;
use quoring_api::{
    command::{Action, Condition, RowOp, ScannedRow},
    names::NameRange,
};
use quoring_core::{
    auth::DataRight,
    shard::ranges::{Purpose, Range},
};
use serde::{Serialize, Serializer, ser::SerializeMap as _};

use super::{cell_json::ColumnsJson, txn_ranges};
use crate::{
    http::{
        audit::record::Subject,
        error::Problem,
        input::names::check_name,
        routing::{access, request::Call},
    },
    runtime::read_cell::ReadCell,
};

/// A `get` or a `delete` of a whole row.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct WholeRow {
    /// The list that a `get` is.
    pub(crate) range: Range,
    pub(crate) is_delete: bool,
    /// Its `if_digest` and its `if_exists`.
    pub(crate) conditions: Vec<Range>,
}

impl WholeRow {
    pub(super) fn row(&self) -> &str {
        &self.range.names.from
    }

    pub(super) fn subject(&self) -> Subject {
        Subject {
            op: Some(if self.is_delete { "delete" } else { "get" }),
            table: Some(self.range.table.clone()),
            row: Some(self.row().into()),
            ..Subject::default()
        }
    }

    /// Checks the caller's rights. An operation that is refused becomes the subject in the audit log.
    pub(super) fn check_rights(&self, call: &Call) -> Result<(), Problem> {
        let rights = self.is_delete.then_some(DataRight::Write).into_iter();
        rights
            .chain([DataRight::Read, DataRight::List])
            .try_for_each(|right| {
                access::check_data(&call.caller, right, Some(&self.range.table), Some(self.row()))
            })
            .inspect_err(|_| call.audit.set_subjects([self.subject()]))
    }

    /// Returns the operation by which a shard deletes the row.
    pub(super) fn deletion(&self) -> RowOp {
        RowOp { table: self.range.table.clone(), action: Action::DeleteRow, condition: Condition::Always }
    }
}

/// Returns the range of a row; the error is a sentence.
pub(super) fn range(table: String, row: &str, purpose: Purpose) -> Result<Range, String> {
    [&table, row].into_iter().try_for_each(check_name).map_err(|problem| problem.detail.into_owned())?;
    Ok(Range::new(table, None, NameRange::of_name(row), purpose))
}

/// Returns the conditions that the row of this range has a digest, and that it exists or does not.
pub(super) fn conditions(
    row: &Range,
    digest: Option<String>,
    exists: Option<bool>,
) -> Result<Vec<Range>, String> {
    let unchanged = digest.map(|digest| txn_ranges::expecting(row.clone(), &digest)).transpose()?;
    let exists = exists.map(|is| Range::new(row.table.clone(), None, row.names.clone(), Purpose::Exists(is)));
    Ok(unchanged.into_iter().chain(exists).collect())
}

/// The result of a row's `get`.
#[derive(Debug, Clone)]
pub(super) struct ReadRow {
    pub(super) columns: Vec<(String, ReadCell)>,
    has_values: bool,
    digest: String,
}

impl ReadRow {
    /// Returns `None` if the row has no columns.
    pub(super) fn new(range: &Range, mut found: Vec<ScannedRow>) -> Option<Self> {
        let digest = txn_ranges::digest(range, &found);
        let columns = ReadCell::decode_columns(found.pop()?.columns);
        Some(Self { columns, has_values: range.purpose == Purpose::Values, digest })
    }
}

impl Serialize for ReadRow {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut members = serializer.serialize_map(None)?;
        members.serialize_entry("status", &StatusCode::OK.as_u16())?;
        members.serialize_entry("columns", &ColumnsJson(&self.columns, self.has_values))?;
        members.serialize_entry("digest", &self.digest)?;
        members.end()
    }
}
