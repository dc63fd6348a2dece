//! The outcome of one operation of a batch or a transaction, and its form in JSON.

use hyper::StatusCode;
use quoring_api::{
    command::{Missing, OpResult, Version},
    names::CELL_OVERHEAD_BYTES,
};
use serde::{Serialize, Serializer, ser::SerializeMap as _};

use super::{batch_ops::OpKind, cell_json::CellJson, whole_row::ReadRow};
use crate::{
    cluster::router::across::batch::WriteError,
    http::{
        error::{Kind, Problem, ProblemJson},
        input::operand::Verb,
    },
    runtime::read_cell::ReadCell,
};

/// The outcome of one operation.
#[derive(Debug, Clone)]
pub(super) enum Outcome {
    /// The cell was written, touched or removed.
    Changed(Version),
    Added(Version, i64),
    Got(ReadCell),
    NotThere,
    GotRow(ReadRow),
    NoRow,
    Failed(Problem),
}

impl Outcome {
    /// Returns the outcome of an operation whose row was applied at `version`.
    pub(super) fn of(kind: &OpKind, version: Version, result: OpResult) -> Result<Self, WriteError> {
        Ok(match (kind, result) {
            (OpKind::Delete, OpResult::Deleted(0))
            | (OpKind::Get, OpResult::Got(None))
            | (OpKind::Touch(_), OpResult::Touched(None)) => Outcome::NotThere,
            (OpKind::Put(_), OpResult::Put) | (OpKind::Delete, OpResult::Deleted(_)) => {
                Outcome::Changed(version)
            }
            (OpKind::Touch(_), OpResult::Touched(Some(version))) => Outcome::Changed(version),
            (OpKind::Get, OpResult::Got(Some(cell))) => Outcome::Got(ReadCell::decode(cell)),
            (OpKind::Update(operand), OpResult::Added(sum)) if operand.verb() == Verb::Add => {
                Outcome::Added(version, sum)
            }
            (OpKind::Update(operand), OpResult::Put) if operand.verb() != Verb::Add => {
                Outcome::Changed(version)
            }
            _ => return Err(WriteError::UnexpectedReply),
        })
    }

    /// Returns the outcome of the deletion of a whole row, whose write was applied at `version`.
    pub(super) fn of_deletion(version: Version, result: &OpResult) -> Result<Self, WriteError> {
        match result {
            OpResult::Deleted(0) => Ok(Outcome::NoRow),
            OpResult::Deleted(_) => Ok(Outcome::Changed(version)),
            _ => Err(WriteError::UnexpectedReply),
        }
    }

    /// Returns the cells that were read.
    pub(super) fn cells(&mut self) -> impl Iterator<Item = &mut ReadCell> {
        let (cell, columns) = match self {
            Outcome::Got(cell) => (Some(cell), &mut [][..]),
            Outcome::GotRow(row) => (None, &mut row.columns[..]),
            _ => (None, &mut [][..]),
        };
        cell.into_iter().chain(columns.iter_mut().map(|(_, cell)| cell))
    }

    /// Adds up a size of the cells that were read, and the names of a row's columns; `None` if nothing was.
    pub(super) fn read_bytes(&self, size: impl Fn(&ReadCell) -> usize) -> Option<usize> {
        match self {
            Outcome::Got(cell) => Some(size(cell)),
            Outcome::GotRow(row) => Some(
                row.columns.iter().map(|(name, cell)| CELL_OVERHEAD_BYTES + name.len() + size(cell)).sum(),
            ),
            _ => None,
        }
    }

    pub(super) fn status(&self) -> StatusCode {
        match self {
            Outcome::Changed(_) | Outcome::Added(..) | Outcome::Got(_) | Outcome::GotRow(_) => StatusCode::OK,
            Outcome::NotThere | Outcome::NoRow => StatusCode::NOT_FOUND,
            Outcome::Failed(problem) => problem.kind.problem_type().status,
        }
    }
}

impl Serialize for Outcome {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        #[derive(Serialize)]
        struct Changed {
            status: u16,
            version: Version,
            #[serde(skip_serializing_if = "Option::is_none")]
            value: Option<String>,
        }
        #[derive(Serialize)]
        struct Conflict<'a> {
            #[serde(flatten)]
            problem: ProblemJson<'a>,
            version: Version,
        }
        let status = StatusCode::OK.as_u16();
        match self {
            Outcome::Changed(version) => {
                Changed { status, version: *version, value: None }.serialize(serializer)
            }
            Outcome::Added(version, sum) => {
                Changed { status, version: *version, value: Some(sum.to_string()) }.serialize(serializer)
            }
            Outcome::Got(cell) => {
                let mut members = serializer.serialize_map(None)?;
                members.serialize_entry("status", &status)?;
                CellJson::of(cell, true).add_to(&mut members)?;
                members.end()
            }
            Outcome::NotThere => {
                Problem::new(Kind::NotFound, "the cell does not exist").to_json(None).serialize(serializer)
            }
            Outcome::GotRow(row) => row.serialize(serializer),
            Outcome::NoRow => Problem::missing(Missing::Row).to_json(None).serialize(serializer),
            Outcome::Failed(problem) => match problem.current {
                Some(version) => Conflict { problem: problem.to_json(None), version }.serialize(serializer),
                None => problem.to_json(None).serialize(serializer),
            },
        }
    }
}
