//! The writes of a transaction, with the reason for each of their operations. An item of a request may need
//! operations on several rows, and the plan leads their results back to it.

use std::collections::BTreeMap;

use quoring_api::{
    command::{OpResult, RowOp, Version, Write, WriteResult},
    update::Refusal,
};

use crate::{
    cluster::router::{
        across::batch::WriteError,
        leases::{self, Attachment, LeaseId},
    },
    http::error::Item,
};

/// What an operation does for an item of the request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    /// It is a condition in `if`, or a part of one.
    Condition(Item),
    /// It is the item itself, which has a result.
    Operation(Item),
    /// It checks or changes the lease that a write names.
    Lease(Item),
    /// It leaves a cell with the lease that the cell has.
    Kept(Item),
}

impl Role {
    pub(super) fn item(self) -> Item {
        let (Role::Condition(item) | Role::Operation(item) | Role::Lease(item) | Role::Kept(item)) = self;
        item
    }
}

/// The reason why a transaction was not applied.
pub(super) enum Rejection {
    /// A condition has failed, at this version of its cell.
    Failed(Role, Option<Version>),
    TooLarge,
    Refused(Role, Refusal),
    /// This row has no room in the caller's quota.
    OverQuota(String),
}

/// The index, the version and the result of each operation of an applied transaction, in their order.
pub(super) type Results = Vec<(usize, Version, OpResult)>;

/// The operations of each row, in order, and their roles.
#[derive(Default)]
pub(super) struct Plan(BTreeMap<String, (Vec<RowOp>, Vec<Role>)>);

impl Plan {
    pub(super) fn add(&mut self, (row, op): (String, RowOp), role: Role) {
        let (ops, roles) = self.0.entry(row).or_default();
        ops.push(op);
        roles.push(role);
    }

    /// Returns the index that the next operation of a row gets in its write.
    pub(super) fn next_index(&self, row: &str) -> u32 {
        self.0.get(row).map_or(0, |(ops, _)| ops.len() as u32)
    }

    /// Makes a write need a lease. The lease gets the cell only if `is_last`: a later write takes a cell
    /// back, and within a transaction it would have the same version.
    pub(super) fn attach(&mut self, lease: &LeaseId, cell: [&str; 3], item: Item, is_last: bool) {
        let Attachment { check, enrol, own } = leases::attach(lease, cell);
        self.add(check, Role::Lease(item));
        if is_last {
            self.add(enrol, Role::Lease(item));
            self.add(own, Role::Lease(item));
        }
    }

    /// Takes one write for each row.
    pub(super) fn take_writes(&mut self) -> Vec<Write> {
        self.0
            .iter_mut()
            .map(|(row, (ops, _))| Write { row: row.clone(), ops: std::mem::take(ops) })
            .collect()
    }

    /// Reads the results of those writes.
    pub(super) fn judge(&self, written: Vec<WriteResult>) -> Result<Result<Results, Rejection>, WriteError> {
        if written.len() != self.0.len() {
            return Err(WriteError::UnexpectedReply);
        }
        if !written.iter().all(|result| matches!(result, WriteResult::Applied { .. })) {
            return self.rejection(&written).map(Err).ok_or(WriteError::UnexpectedReply);
        }
        let mut all = Vec::new();
        for ((_, roles), row) in self.0.values().zip(written) {
            let WriteResult::Applied { version, results } = row else { continue };
            if results.len() != roles.len() {
                return Err(WriteError::UnexpectedReply);
            }
            for (role, result) in roles.iter().zip(results) {
                match (role, result) {
                    (Role::Operation(item), result) => all.push((item.index(), version, result)),
                    (_, OpResult::Checked | OpResult::Lease(_)) => {}
                    _ => return Err(WriteError::UnexpectedReply),
                }
            }
        }
        all.sort_by_key(|(index, ..)| *index);
        Ok(Ok(all))
    }

    /// Returns the first condition that has failed, else the size, else the first update that was refused,
    /// else a quota. `None` if the results give no reason.
    pub(super) fn rejection(&self, written: &[WriteResult]) -> Option<Rejection> {
        let results = || self.0.iter().zip(written);
        let failures = results().filter_map(|((_, (_, roles)), result)| match result {
            WriteResult::Failed { op, current } => Some((*roles.get(*op as usize)?, *current)),
            _ => None,
        });
        if let Some((role, version)) = failures.min_by_key(|(role, _)| role.item()) {
            return Some(Rejection::Failed(role, version));
        }
        // Such a row may not have had its conditions checked, and a refusal would say that all of them held.
        if written.contains(&WriteResult::TooLarge) {
            return Some(Rejection::TooLarge);
        }
        let refusals = results().filter_map(|((_, (_, roles)), result)| match result {
            WriteResult::Refused { op, why } => Some((*roles.get(*op as usize)?, *why)),
            _ => None,
        });
        // An idempotency key keeps the results if any refusal is a 409, so that one must be the answer.
        if let Some((role, why)) = refusals.min_by_key(|(role, why)| (why.is_too_large(), role.item())) {
            return Some(Rejection::Refused(role, why));
        }
        let ((row, _), _) = results().find(|(_, result)| **result == WriteResult::OverQuota)?;
        Some(Rejection::OverQuota(row.clone()))
    }
}
