//! The outcome of one operation of a batch or a transaction, and its form in JSON.

use hyper::StatusCode;
use quoring_api::command::{OpResult, Version};
use serde::{Serialize, Serializer, ser::SerializeMap as _};

use super::{batch_ops::OpKind, cell_json::CellJson};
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

    /// Returns the cell that was read.
    pub(super) fn cell(&mut self) -> Option<&mut ReadCell> {
        if let Outcome::Got(cell) = self { Some(cell) } else { None }
    }

    pub(super) fn status(&self) -> StatusCode {
        match self {
            Outcome::Changed(_) | Outcome::Added(..) | Outcome::Got(_) => StatusCode::OK,
            Outcome::NotThere => StatusCode::NOT_FOUND,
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
            Outcome::Failed(problem) => match problem.current {
                Some(version) => Conflict { problem: problem.to_json(None), version }.serialize(serializer),
                None => problem.to_json(None).serialize(serializer),
            },
        }
    }
}
