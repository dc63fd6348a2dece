//! The cells and locks that a lease has.
//!
//! A write that deletes or replaces a cell does not tell the cell's lease, so it needs no other shard. The
//! lease's row therefore also lists *stale* members. They are left out when the lease is shown, and dismissed
//! when it is full.

use std::time::Duration;

use quoring_api::{
    command::{Action, Columns, Condition, OpResult, RowOp, Version, Write, WriteResult},
    error::Error,
    format,
    lease::{LEASE_TABLE, LeaseOp, Member},
    transaction::MAX_TXN_ITEMS,
};
use quoring_core::shard::{
    leases::layout::{self, LEASE_ROWS, MEMBER_COUNT, MEMBERS},
    txn::is_failed_condition,
};
use tokio::time::{Instant, sleep_until};

use super::{
    id::LeaseId,
    ops::{by_row, is_alive, lease_op, member_row, op, removal},
    survey::evaluate,
};
use crate::cluster::{
    router::{
        across::{
            Shards,
            batch::WriteError,
            txn::{self, ExtendedDecision, ExtendedTransaction, Participants, Transaction},
        },
        requests::Target,
    },
    rpc::shard::Consistency,
};
use crate::runtime::deadline::{Deadline as _, HALF, THIRD};

/// The most members in a page.
pub(crate) const MAX_MEMBERS_PAGE: u32 = MAX_TXN_ITEMS as u32;
/// Room for a full page of members with the longest names, bytes.
const MEMBERS_PAGE_BYTES: u32 = 4 << 20;
/// The stale members that one transaction dismisses. It fails if one of them has come back meanwhile.
const DISMISSALS_PER_TXN: usize = 250;
/// The pause after a search for stale members has failed.
const SEARCH_PAUSE: Duration = Duration::from_millis(50);

/// How long a renewal waits for a current list of members.
const LOCKED_LEASE_WAIT: Duration = Duration::from_millis(200);

/// What the row of a member says about it.
enum Membership {
    Current,
    /// The condition, in the member's row, holds for as long as the member stays stale.
    Stale(Box<RowOp>),
    /// The row was not read in time.
    Unknown,
}

/// The members that a lease's row lists, stale or not.
#[derive(Default)]
pub(super) struct Roster {
    pub(super) members: Vec<Member>,
    /// The version of their count; `None` if there are no members, or if further ones follow.
    pub(super) version: Option<Version>,
}

/// Reads all members of a lease; `None` if that fails, or if they fill more than a page.
pub(super) async fn roster(
    shards: &impl Shards,
    lease: &LeaseId,
    consistency: Consistency,
    deadline: Instant,
) -> Option<Roster> {
    let (roster, next) =
        read_roster(shards, lease, (None, MAX_MEMBERS_PAGE), consistency, deadline).await.ok()?;
    next.is_none().then_some(roster)
}

/// Reads the members after a cursor, stale or not. Returns them, and the cursor of the next page.
pub(crate) async fn page(
    shards: &impl Shards,
    lease: &LeaseId,
    part: (Option<String>, u32),
    deadline: Instant,
) -> Result<(Vec<Member>, Option<String>), Error> {
    read_page(shards, lease, part, Consistency::Linearizable, deadline).await
}

/// Works as [`page`], but waits only briefly for the lease's row. A transaction may have locked that row for
/// a shard that is down, and a renewal passes the lock. The page may then lack the newest members.
pub(crate) async fn page_for_renewal(
    shards: &impl Shards,
    lease: &LeaseId,
    part: (Option<String>, u32),
    deadline: Instant,
) -> Result<(Vec<Member>, Option<String>), Error> {
    let wait = LOCKED_LEASE_WAIT + 2 * shards.clock().distance();
    match page(shards, lease, part.clone(), deadline.min(Instant::now() + wait)).await {
        Err(_) => read_page(shards, lease, part, Consistency::Stale, deadline).await,
        read => read,
    }
}

async fn read_page(
    shards: &impl Shards,
    lease: &LeaseId,
    part: (Option<String>, u32),
    consistency: Consistency,
    deadline: Instant,
) -> Result<(Vec<Member>, Option<String>), Error> {
    read_roster(shards, lease, part, consistency, deadline).await.map(|(roster, next)| (roster.members, next))
}

async fn read_roster(
    shards: &impl Shards,
    lease: &LeaseId,
    (after, limit): (Option<String>, u32),
    consistency: Consistency,
    deadline: Instant,
) -> Result<(Roster, Option<String>), Error> {
    let (row, after) = (lease.row(), after.max(Some(MEMBERS.into())));
    let (table, max_bytes) = (LEASE_TABLE.into(), MEMBERS_PAGE_BYTES);
    // The cell that counts the members follows them, and must not cause an empty page.
    let query = Columns { table, row: row.clone(), after, values: true, limit: limit + 1, max_bytes };
    let Ok(page) = shards.ask(Target::Row(&row), query, consistency, deadline).await?.result else {
        return Ok((Roster::default(), None));
    };
    let version =
        page.items.iter().find(|(column, _)| column == MEMBER_COUNT).map(|(_, count)| count.version);
    let mut cells: Vec<_> =
        page.items.into_iter().filter(|(column, _)| column.starts_with(MEMBERS)).collect();
    let has_more = cells.len() > limit as usize || page.next.is_some_and(|next| next.starts_with(MEMBERS));
    cells.truncate(limit as usize);
    let next = cells.last().filter(|_| has_more).map(|(column, _)| column.clone());
    let members = cells.iter().filter_map(|(_, cell)| format::decode_plain(&cell.bytes).ok()).collect();
    Ok((Roster { members, version }, next))
}

async fn memberships(
    shards: &impl Shards,
    lease: &LeaseId,
    members: &[Member],
    deadline: Instant,
) -> Vec<Membership> {
    let write = |member: &Member, op| Write { row: member_row(member), ops: vec![op] };
    let has_left = || lease_op(LeaseOp::CheckLeft(lease.as_str().into()));
    let look = |member: &Member| match member {
        Member::Cell { table, column, .. } => {
            write(member, op(Action::Get { column: layout::marker(table, column) }, Condition::Always))
        }
        Member::Lock(_) => write(member, has_left()),
    };
    let looks: Vec<_> = members.iter().map(look).collect();
    let (found, _) = evaluate(shards, &looks, Consistency::Linearizable, deadline).await;
    // A marker that names the lease is stale unless its cell has the same version.
    let (mut conditions, mut marked, mut checks) = (Vec::new(), Vec::new(), Vec::new());
    for (member, result) in members.iter().zip(found) {
        let Some(WriteResult::Applied { results, .. }) = &result else {
            conditions.push(if result.is_some() { Membership::Current } else { Membership::Unknown });
            continue;
        };
        let (Member::Cell { table, column, .. }, [OpResult::Got(marker)]) = (member, &results[..]) else {
            conditions.push(Membership::Stale(has_left().into()));
            continue;
        };
        let unchanged =
            marker.as_ref().map_or(Condition::Absent, |it| Condition::VersionIn(vec![it.version]));
        if marker.as_ref().is_some_and(|marker| marker.bytes == lease.as_str()) {
            let action = Action::Check { column: column.clone(), value: None };
            checks.push(write(member, RowOp { table: table.clone(), action, condition: unchanged.clone() }));
            marked.push(conditions.len());
        }
        let check = op(Action::Check { column: layout::marker(table, column), value: None }, unchanged);
        conditions.push(Membership::Stale(check.into()));
    }
    let (checked, _) = evaluate(shards, &checks, Consistency::Linearizable, deadline).await;
    for (index, result) in marked.into_iter().zip(checked) {
        match result {
            Some(result) if is_failed_condition(&result) => {}
            Some(_) => conditions[index] = Membership::Current,
            None => conditions[index] = Membership::Unknown,
        }
    }
    conditions
}

/// Leaves out the members that are known to be stale by the deadline.
pub(crate) async fn current(
    shards: &impl Shards,
    lease: &LeaseId,
    members: Vec<Member>,
    deadline: Instant,
) -> Vec<Member> {
    let found = memberships(shards, lease, &members, deadline).await;
    let kept = members.into_iter().zip(found).filter(|(_, it)| !matches!(it, Membership::Stale(_)));
    kept.map(|(member, _)| member).collect()
}

/// Returns whether the lease still has one of these members; `None` if that is not known by the deadline.
pub(crate) async fn has_any(
    shards: &impl Shards,
    lease: &LeaseId,
    members: &[Member],
    deadline: Instant,
) -> Option<bool> {
    let found = memberships(shards, lease, members, deadline).await;
    let has_one = found.iter().any(|it| matches!(it, Membership::Current));
    (has_one || !found.iter().any(|it| matches!(it, Membership::Unknown))).then_some(has_one)
}

/// Dismisses stale members until any transaction has room. Returns whether it has found one.
///
/// A cell's marker changes with every write that gives the cell to a lease, or leaves it there. A member is
/// therefore still stale if its marker is unchanged, and the transaction that dismisses it checks that.
async fn make_room(
    shards: &impl Participants,
    lease: &LeaseId,
    deadline: Instant,
) -> Result<bool, WriteError> {
    let (mut after, mut found) = (None, 0);
    loop {
        let read = page(shards, lease, (after, MAX_MEMBERS_PAGE), deadline).await;
        let (members, next) = read.map_err(WriteError::Failed)?;
        // A member's shard may be down, and the others must still be dismissed.
        let soon = deadline.keeping(HALF);
        let standings = members.iter().zip(memberships(shards, lease, &members, soon).await);
        let if_stale = |(member, it)| if let Membership::Stale(op) = it { Some((member, *op)) } else { None };
        let stale: Vec<(&Member, RowOp)> = standings.filter_map(if_stale).collect();
        for stale in stale.chunks(DISMISSALS_PER_TXN) {
            let dismiss = |(member, condition): &(&Member, RowOp)| {
                [
                    (member_row(member), condition.clone()),
                    (member_row(member), removal(lease.as_str(), member)),
                    (lease.row(), lease_op(LeaseOp::Dismiss((*member).clone()))),
                ]
            };
            let transaction =
                Transaction { writes: by_row(stale.iter().flat_map(dismiss)), idempotency_key: None };
            txn::run_extended(shards.clone(), transaction.into(), deadline).await?;
        }
        // If a transaction was rejected, another request has probably dismissed those members.
        (after, found) = (next, found + stale.len());
        if after.is_none() || found >= MAX_TXN_ITEMS {
            return Ok(found > 0);
        }
    }
}

/// Runs a transaction, and again while a lease is full and may have stale members. A lease counts as full
/// only after a search has found none.
pub(crate) async fn run_with_room<F: Future<Output = Result<ExtendedDecision, WriteError>>>(
    shards: &impl Participants,
    transaction: ExtendedTransaction,
    deadline: Instant,
    run: impl Fn(ExtendedTransaction) -> F,
) -> Result<ExtendedDecision, WriteError> {
    let enrols = |op: &RowOp| matches!(&op.action, Action::Lease(op) if matches!(**op, LeaseOp::Enrol(_)));
    if !transaction.rows.writes.iter().any(|write| write.ops.iter().any(enrols)) {
        return run(transaction).await;
    }
    let is_full = |(write, result): &(&Write, &WriteResult)| match result {
        WriteResult::Refused { op, .. } => write.ops.get(*op as usize).is_some_and(enrols),
        _ => false,
    };
    let soon = deadline.keeping(THIRD);
    let mut may_have_stale = true;
    loop {
        let decision = run(transaction.clone()).await?;
        let full = transaction.rows.writes.iter().zip(&decision.rows.results).filter(is_full);
        let full: Vec<String> =
            full.filter_map(|(write, _)| Some(write.row.strip_prefix(LEASE_ROWS)?.into())).collect();
        if full.is_empty() || !may_have_stale {
            return Ok(decision);
        }
        if Instant::now() >= soon {
            let why = "the lease is full, and the places of its deleted cells were not freed in time";
            return Err(WriteError::Failed(Error::Unavailable(why.into())));
        }
        may_have_stale = false;
        for lease in full {
            let found = Box::pin(make_room(shards, &LeaseId::stored(lease), soon)).await;
            if let Err(error) = &found {
                tracing::debug!(?error, "dismiss the stale members of a lease");
                sleep_until(soon.min(Instant::now() + SEARCH_PAUSE)).await;
            }
            may_have_stale |= found.unwrap_or(true);
        }
    }
}

/// Makes sure that a lease lists these members, which a recovery may have lost. Returns false if it has
/// ended.
pub(crate) async fn enrol_again(
    shards: &impl Participants,
    lease: &LeaseId,
    members: &[Member],
    deadline: Instant,
) -> Result<bool, WriteError> {
    let enrol = |member: &Member| (lease.row(), lease_op(LeaseOp::Enrol(member.clone())));
    let ops: Vec<_> = [is_alive(lease)].into_iter().chain(members.iter().map(enrol)).collect();
    let transaction = Transaction { writes: by_row(ops), idempotency_key: None };
    Ok(!txn::run_extended(shards.clone(), transaction.into(), deadline)
        .await?
        .rows
        .results
        .iter()
        .any(is_failed_condition))
}
