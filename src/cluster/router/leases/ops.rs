//! The operations that leases and locks add to transactions, each with its row.

use std::collections::BTreeMap;

use bytes::Bytes;
use quoring_api::{
    command::{Action, Condition, RowOp, Write},
    lease::{KEPT_LEASE, LEASE_TABLE, LeaseOp, Member, Ownership},
};
use quoring_core::shard::leases::layout::{self, HOLDER, LIFE};

use super::id::LeaseId;

pub(super) fn op(action: Action, condition: Condition) -> RowOp {
    RowOp { table: LEASE_TABLE.into(), action, condition }
}

pub(super) fn lease_op(lease_op: LeaseOp) -> RowOp {
    op(Action::Lease(Box::new(lease_op)), Condition::Always)
}

pub(super) fn check_life(condition: Condition) -> RowOp {
    op(Action::Check { column: LIFE.into(), value: None }, condition)
}

/// Returns the condition that a lease has not ended.
pub fn is_alive(lease: &LeaseId) -> (String, RowOp) {
    (lease.row(), check_life(Condition::Exists))
}

/// Returns the conditions that a lease still holds the lock that it was granted with this token.
pub fn fence(name: &str, lease: &LeaseId, token: u64) -> [(String, RowOp); 2] {
    let holder = Action::Check { column: HOLDER.into(), value: Some(Bytes::from(lease.as_str().to_owned())) };
    [(layout::lock_row(name), op(holder, Condition::VersionIn(vec![token]))), is_alive(lease)]
}

/// The operations by which a transaction gives a lease a cell that it puts.
pub struct Attachment {
    /// It fails if the lease has ended.
    pub check: (String, RowOp),
    /// It is refused if the lease has too many members.
    pub enrol: (String, RowOp),
    pub own: (String, RowOp),
}

/// Returns the operations that give a cell to a lease.
pub fn attach(lease: &LeaseId, [table, row, column]: [&str; 3]) -> Attachment {
    let member = Member::Cell { table: table.into(), row: row.into(), column: column.into() };
    let owned = Ownership { lease: lease.as_str().into(), table: table.into(), column: column.into() };
    Attachment {
        check: is_alive(lease),
        enrol: (lease.row(), lease_op(LeaseOp::Enrol(member))),
        own: (row.to_owned(), lease_op(LeaseOp::Own(owned))),
    }
}

/// Returns the operations by which a put leaves a cell with its lease, if the cell has one. The first fails
/// if the cell is absent: its lease may have ended, and nothing would end the new cell.
pub(crate) fn keep(table: &str, column: &str) -> [RowOp; 2] {
    let check = Action::Check { column: column.into(), value: None };
    let owned = Ownership { lease: KEPT_LEASE.into(), table: table.into(), column: column.into() };
    [
        RowOp { table: table.into(), action: check, condition: Condition::Exists },
        lease_op(LeaseOp::Own(owned)),
    ]
}

/// Returns the row that has a member.
pub fn member_row(member: &Member) -> String {
    match member {
        Member::Cell { row, .. } => row.clone(),
        Member::Lock(name) => layout::lock_row(name),
    }
}

/// Returns the operation that takes a member from a lease, in the member's own row.
pub(super) fn removal(lease: &str, member: &Member) -> RowOp {
    lease_op(match member.clone() {
        Member::Cell { table, column, .. } => {
            LeaseOp::Disown(Ownership { lease: lease.into(), table, column })
        }
        Member::Lock(_) => LeaseOp::Leave(lease.into()),
    })
}

/// Returns one write for each row, with its operations in their order.
pub(super) fn by_row(ops: impl IntoIterator<Item = (String, RowOp)>) -> Vec<Write> {
    let mut rows: BTreeMap<String, Vec<RowOp>> = BTreeMap::new();
    ops.into_iter().for_each(|(row, op)| rows.entry(row).or_default().push(op));
    rows.into_iter().map(|(row, ops)| Write { row, ops }).collect()
}
