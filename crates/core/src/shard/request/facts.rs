//! What a shard's leader has to know about a request before the log. The leader decodes a request once, and
//! keeps only these facts beside its bytes.

use std::borrow::Cow;

use quoring_api::{
    changes::Scope,
    command::{Action, Condition, Import, MergeStep, RowOp, Write},
    format::ClusterVersion,
    ids::Position,
    lease::{KEPT_LEASE, LEASE_TABLE, LeaseOp, Member},
    names::NameRange,
    partitioner::AnyPartitioner,
    transaction::{Step, TxnId},
    update::{
        Change::{Add, Append, Merge},
        Update,
    },
};
use xxhash_rust::xxh3::xxh3_64;

use super::types::{Borrowed, Extras, Request};
use crate::{
    auth::TokenId,
    shard::{
        consul,
        etcd::{self, Change, Op, Rules, Txn},
        leases::{self, timers::grants_lease},
        ranges::{ReadStep, table_of},
    },
};

#[derive(Debug)]
pub struct Facts<'a> {
    /// The cluster version from which every replica can apply the request.
    pub since: ClusterVersion,
    /// The cluster version that its gateway has seen, because the gateway would otherwise have sent another
    /// form or nothing. A leader that has not learnt of this version is only late.
    pub known_version: ClusterVersion,
    pub class: Class,
    /// What it needs of the locks of transactions, if a lock can hold it up.
    pub rows: Option<Rows<'a>>,
    /// The first and the last position that a client's request loads.
    pub span: Option<(Position, Position)>,
    /// The keyspace in whose turns it waits.
    pub tenant: Option<Tenant>,
    /// The operations on rows that count for its weight.
    pub operations: usize,
    /// Whether it may make a lease or a session.
    pub starts_timer: bool,
    /// A subscription for which the leader may make room, and the token that asks.
    pub subscription: Option<Box<(Scope, Option<TokenId>)>>,
}

/// How a large request enters the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Class {
    /// A client's write waits for the window of large writes, and is sent ahead of its entry.
    Write,
    /// A step does not wait, because its rows in other shards are locked meanwhile. It is not sent ahead
    /// either: a leader that settles its transaction could pass it, and would abort the transaction.
    Step,
    /// The cluster's own work waits for the window.
    Upkeep,
}

#[derive(Debug)]
pub struct Rows<'a> {
    /// The table and the row of each operation.
    pub names: Vec<(Cow<'a, str>, &'a str)>,
    /// The table and the names of each range.
    pub ranges: Vec<(String, NameRange)>,
    /// The transaction whose own locks are not in the way.
    pub id: Option<TxnId>,
    /// Whether it also waits for the range intents that overlap its ranges.
    pub is_exclusive: bool,
    pub locking: Locking,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Locking {
    /// The request takes no lock. Its gateway can divide it if it has several rows.
    Passes { is_divisible: bool },
    /// The same holds for a renewal, which the shard lets pass nearly every lock.
    Renews,
    /// See [`Step::Prepare`] and [`ReadStep::Lock`].
    Locks { age_ms: Option<u32>, lapse_ms: Option<u32> },
}

/// What the cost of a write to a keyspace follows from.
#[derive(Debug)]
pub struct Tenant {
    pub keyspace: String,
    pub work: Work,
    /// The keys on its longest path.
    pub keys: u32,
    /// A hash of its ranges.
    pub ranges: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Work {
    /// The size of the write bounds its work.
    Bounded,
    /// The work depends on what the keyspace has.
    Unbounded,
    Renewal,
    /// The end of a lease.
    Ending,
}

impl<'a> Borrowed<'a> {
    pub fn facts(&self, partitioner: AnyPartitioner) -> Facts<'a> {
        let at = |row: &str| Some(partitioner.position(row)).map(|position| (position, position));
        match self {
            Request::Command { command, birth } => {
                let writes = &command.writes;
                // The operations that need a draft are those that the first version lacks.
                let is_drafted = |write: &&Write<_, _>| write.ops.iter().any(|op| of_op(op) > FIRST);
                let locking = match leases::is_renewal(writes) {
                    true => Locking::Renews,
                    false => Locking::Passes { is_divisible: writes.len() > 1 },
                };
                Facts {
                    known_version: of_drafts(writes.iter().filter(is_drafted), birth.is_some()),
                    class: Class::Write,
                    rows: Some(Rows::of(writes, locking)),
                    // A batch counts at its first row, because a cut does it no harm.
                    span: writes.first().and_then(|write| at(write.row)),
                    operations: writes.iter().map(|write| write.ops.len()).sum(),
                    starts_timer: grants_lease(writes),
                    ..Facts::since(of_writes(writes))
                }
            }
            Request::Step { step, extras, birth } => {
                let writes = match step {
                    Step::Prepare { writes, .. } | Step::Commit { writes, .. } => &writes[..],
                    Step::Resolve { .. } | Step::Settle(_) | Step::Forget(_) => &[],
                };
                let form = match extras {
                    None => FIRST,
                    Some(Extras { claim: Some(_), .. }) => ClusterVersion::CARRIED_CLAIMS,
                    Some(Extras { read: None, .. }) => ClusterVersion::RANGES,
                    Some(Extras { read: Some(_), .. }) => ClusterVersion::JOURNALS,
                };
                Facts {
                    known_version: of_drafts(writes.iter(), birth.is_some()).max(form),
                    class: Class::Step,
                    rows: Rows::of_step(step, extras.as_ref(), partitioner),
                    span: (!step.is_repeatable()).then(|| match extras {
                        Some(extras) => extras.extension.span(step, partitioner),
                        None => step.span(|row| partitioner.position(row)),
                    }),
                    starts_timer: grants_lease(writes),
                    ..Facts::since(of_writes(writes).max(ClusterVersion::TRANSACTIONS))
                }
            }
            Request::Consul(write) => Facts {
                known_version: ClusterVersion::CONSUL,
                class: Class::Write,
                span: at(&consul::row(&write.datacenter)),
                starts_timer: matches!(write.change, consul::Change::Create(..)),
                ..Facts::since(write.change.since())
            },
            Request::Etcd { write, rules } => Facts {
                known_version: match rules {
                    Rules::First => ClusterVersion::ETCD,
                    Rules::Wide => ClusterVersion::TENANTS,
                },
                class: Class::Write,
                span: at(&etcd::row(&write.keyspace)),
                tenant: Some(Tenant::of(write)),
                starts_timer: matches!(write.change, Change::Grant { .. } | Change::FinishRestore { .. }),
                ..Facts::since(write.change.since())
            },
            Request::Subscribe { scope, asker: Some(asker) } => Facts {
                known_version: ClusterVersion::REVISED_RULES,
                subscription: Some(Box::new((scope.clone(), asker.owner))),
                ..Facts::since(ClusterVersion::REVISED_RULES)
            },
            Request::Split(_)
            | Request::ResetTime
            | Request::Maintenance
            | Request::Pin(_)
            | Request::Import(_, Import::Cells(_) | Import::Answers(_) | Import::Seal(_))
            | Request::Recover { .. } => Facts::since(FIRST),
            Request::Merge(
                MergeStep::Freeze(_)
                | MergeStep::Thaw { .. }
                | MergeStep::Inherit { .. }
                | MergeStep::Open { .. },
            ) => Facts::since(ClusterVersion::PLANS_AND_MERGES),
            Request::BuildIndex | Request::Import(_, Import::Transactions(_)) => {
                Facts::since(ClusterVersion::TRANSACTIONS)
            }
            Request::Subscribe { asker: None, .. } | Request::Import(_, Import::History(_)) => {
                Facts::since(ClusterVersion::WATCHES)
            }
            Request::Revise | Request::Pause(_) => Facts::since(ClusterVersion::REVISED_RULES),
            Request::Resume(_) | Request::ResumeSources(_) => Facts::since(ClusterVersion::SERVED_TIME),
            Request::KeepBirths { .. } => Facts::since(ClusterVersion::BIRTHS),
            Request::PrepareSplit { .. } => Facts::since(ClusterVersion::LARGE_SHARDS),
            Request::ExactImports => Facts::since(ClusterVersion::EXACT_IMPORTS),
            Request::ChangedKeys(_) | Request::Follow(_) => Facts::since(ClusterVersion::CONTINUOUS_BACKUPS),
        }
    }
}

const FIRST: ClusterVersion = ClusterVersion::FIRST;

impl Facts<'_> {
    /// Returns the facts of the cluster's own work.
    fn since(since: ClusterVersion) -> Self {
        Self {
            since,
            known_version: FIRST,
            class: Class::Upkeep,
            rows: None,
            span: None,
            tenant: None,
            operations: 0,
            starts_timer: false,
            subscription: None,
        }
    }
}

impl<'a> Rows<'a> {
    /// A write without operations still needs its row.
    fn of(writes: &[Write<&'a str, &'a [u8]>], locking: Locking) -> Self {
        let table = |op: &RowOp<&'a str, _>| match table_of(op) {
            table if table == op.table => Cow::Borrowed(op.table),
            table => Cow::Owned(table.to_owned()),
        };
        let mut names = Vec::with_capacity(writes.len());
        for Write { row, ops } in writes {
            let tables = ops.iter().map(table).chain(ops.is_empty().then_some(LEASE_TABLE.into()));
            names.extend(tables.map(|table| (table, *row)));
        }
        names.dedup();
        Self { names, ranges: Vec::new(), id: None, is_exclusive: false, locking }
    }

    fn of_step(
        step: &Step<&'a str, &'a [u8]>,
        extras: Option<&Extras>,
        partitioner: AnyPartitioner,
    ) -> Option<Self> {
        let lapse_ms = match extras.and_then(|extras| extras.read) {
            Some(ReadStep::Lock { lapse_ms }) => Some(lapse_ms),
            Some(ReadStep::Release) | None => None,
        };
        let extension = extras.map(|extras| &*extras.extension);
        let (id, writes, locking) = match step {
            Step::Prepare { id, writes, age_ms } => {
                (id, writes, Locking::Locks { age_ms: *age_ms, lapse_ms })
            }
            Step::Commit { id, writes, .. } if extension.is_none_or(|it| it.found.is_accepted()) => {
                (id, writes, Locking::Passes { is_divisible: false })
            }
            Step::Commit { .. } | Step::Resolve { .. } | Step::Settle(_) | Step::Forget(_) => return None,
        };
        let mut rows = Self { id: Some(*id), ..Self::of(writes, locking) };
        if let Some(extension) = extension {
            let ranges = extension.parts(partitioner).map(|(_, range, _)| range);
            let awaited = ranges.filter(|range| extension.waits_in(range));
            rows.ranges = awaited.map(|range| (range.table.clone(), range.read_names().clone())).collect();
            rows.is_exclusive = extension.is_exclusive;
        }
        Some(rows)
    }
}

impl Tenant {
    fn of(write: &etcd::Write) -> Self {
        let (work, keys, ranges) = match &write.change {
            Change::Txn(txn) if txn.is_wide() => (Work::Unbounded, keys_of(txn), ranges_of(txn)),
            Change::Txn(txn) => (Work::Bounded, keys_of(txn), 0),
            Change::Grant { .. } | Change::Compact(_) | Change::Age => (Work::Bounded, 1, 0),
            Change::Renew(_) => (Work::Renewal, 1, 0),
            Change::Revoke(_) | Change::Expire(_) => (Work::Ending, 1, 0),
            _ => (Work::Unbounded, 1, 0),
        };
        Self { keyspace: write.keyspace.clone(), work, keys, ranges }
    }
}

fn ranges_of(txn: &Txn) -> u64 {
    let of_op = |op: &Op| match op {
        Op::Range(etcd::Range { span, .. }) | Op::Delete { span, .. } => xxh3_64(&span.end),
        Op::Txn(inner) => ranges_of(inner),
        _ => 0,
    };
    let compared = txn.compare.iter().map(|(span, ..)| xxh3_64(&span.end));
    txn.success.iter().chain(&txn.failure).map(of_op).chain(compared).fold(0, u64::wrapping_add)
}

fn keys_of(txn: &Txn) -> u32 {
    let of_op = |op: &Op| if let Op::Txn(inner) = op { keys_of(inner) } else { 1 };
    let of_branch = |ops: &[Op]| ops.iter().map(of_op).sum::<u32>();
    of_branch(&txn.success).max(of_branch(&txn.failure)).max(txn.compare.len() as u32)
}

/// Returns the version that the gateway of these drafted writes has seen. An older replica decodes the
/// deletion of a row, but rejects it in a draft, and would then differ from the others.
fn of_drafts<'w, 'a: 'w>(
    drafted: impl Iterator<Item = &'w Write<&'a str, &'a [u8]>>,
    has_birth: bool,
) -> ClusterVersion {
    let deletes_row = drafted.flat_map(|write| &write.ops).any(|op| matches!(op.action, Action::DeleteRow));
    let of_rows = if deletes_row { ClusterVersion::WHOLE_ROWS } else { FIRST };
    of_rows.max(if has_birth { ClusterVersion::BIRTHS } else { FIRST })
}

fn of_writes(writes: &[Write<&str, &[u8]>]) -> ClusterVersion {
    writes.iter().flat_map(|write| &write.ops).map(of_op).fold(FIRST, Ord::max)
}

fn of_op(op: &RowOp<&str, &[u8]>) -> ClusterVersion {
    let action = match op.action {
        Action::Get { .. }
        | Action::Put { .. }
        | Action::Delete { .. }
        | Action::DeleteRow
        | Action::Touch { .. }
        | Action::LimitGrowth { .. } => FIRST,
        Action::Update { update: Update { change: Add { .. } | Append(_) | Merge(_), .. }, .. }
        | Action::Check { .. } => ClusterVersion::TRANSACTIONS,
        Action::Lease(ref op) => match **op {
            LeaseOp::Own(ref owned) if owned.lease == KEPT_LEASE => ClusterVersion::REVISED_RULES,
            LeaseOp::Enrol(Member::Cell { .. } | Member::Lock(_))
            | LeaseOp::Dismiss(_)
            | LeaseOp::Own(_)
            | LeaseOp::Disown(_)
            | LeaseOp::Contend { .. }
            | LeaseOp::Leave(_)
            | LeaseOp::Evict(_)
            | LeaseOp::CheckLeft(_) => ClusterVersion::WATCHES,
        },
    };
    let condition = match op.condition {
        Condition::Always
        | Condition::Exists
        | Condition::Absent
        | Condition::VersionIn(_)
        | Condition::VersionNotIn(_) => FIRST,
    };
    action.max(condition)
}
