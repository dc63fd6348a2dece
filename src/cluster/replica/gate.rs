//! The gate before every log: a command enters only if each replica can apply it.
//!
//! A replica stops at a command that it cannot decode. The leader therefore decodes a command first, as the
//! replicas will, and compares the version that introduced it with the active one. The patterns below give
//! the versions of the released commands. A new command names its own ([`quoring_core::additions`]).

use quoring_api::{
    command::{Action, Condition, Import, MergeStep, Proposal, RowOp, Write},
    error::Error,
    format::{ClusterVersion, decode_plain},
    lease::{KEPT_LEASE, LeaseOp, Member},
    transaction::Step,
    update::{
        Change::{Add, Append, Merge},
        Update,
    },
};
use quoring_core::{
    additions::{
        AddedProposal, AddedQuery, AnyCommand,
        Extended::{Added, Released},
    },
    auth::Change,
    config::WithOptions,
    coordinator::{
        backups,
        command::{Command, MergeEvent, Operation, Scaling},
        verification::runs::Event,
    },
    ring::restore,
};

use crate::cluster::rpc::shard::{Borrowed, decode_born};

/// Checks an encoded proposal to a shard, and returns it.
pub(super) fn admit_proposal(proposal: &[u8], active: ClusterVersion) -> Result<Borrowed<'_>, Error> {
    let (proposal, birth) = decode_born(proposal).map_err(undecodable)?;
    // A gateway sends these only if it knows of the version, so it may try again.
    if (birth.is_some() && active < ClusterVersion::BIRTHS)
        || (matches!(proposal, Borrowed::Other(Added(AddedProposal::ReadStep(..))))
            && active < ClusterVersion::JOURNALS)
        || (active < ClusterVersion::WHOLE_ROWS && drafts_row_deletion(&proposal))
    {
        return Err(Error::Unavailable("the leader has not learnt of the new cluster version yet".into()));
    }
    let since = match &proposal {
        Borrowed::ExtendedStep(..) => ClusterVersion::RANGES,
        Borrowed::Other(Released(proposal)) => of_proposal(proposal),
        Borrowed::Other(Added(proposal)) => proposal.since(),
    };
    admit(since, active).map(|()| proposal)
}

/// Checks an encoded command of the coordinators.
pub(crate) fn admit_command(command: &[u8], active: ClusterVersion) -> Result<(), Error> {
    let WithOptions::<AnyCommand> { value: command, options, .. } =
        decode_plain(command).map_err(undecodable)?;
    let since = match &command {
        Released(command) => of_command(command),
        Added(command) => command.since(),
    };
    admit(since, active)?;
    let unknown = || Error::Refused("the coordinators' leader does not know one of these settings".into());
    // No version is active before the bootstrap, which names the first one.
    let version = match &command {
        Released(Command::Bootstrap { settings, .. }) => settings.version,
        _ => active,
    };
    admit(options.since().ok_or_else(unknown)?, version)
}

/// Checks a query before it goes to a replica, which may run a binary that cannot decode it. The gateway
/// checks the released queries by their routes.
pub(crate) fn admit_query(query: &AddedQuery, active: Option<ClusterVersion>) -> Result<(), Error> {
    let unknown = || Error::Unavailable("this node has not learnt the cluster version yet".into());
    admit(query.since(), active.ok_or_else(unknown)?)
}

fn admit(needed: ClusterVersion, active: ClusterVersion) -> Result<(), Error> {
    if needed <= active {
        return Ok(());
    }
    Err(Error::Refused(format!(
        "this needs cluster version {needed}, and the cluster is at {active}; upgrade every node, then run \
         `quoring version raise` (POST /cluster/version)"
    )))
}

/// Returns whether a replica would have to draft the deletion of a row. An older one decodes that, but
/// rejects the write, and would then differ from the others.
fn drafts_row_deletion(proposal: &Borrowed<'_>) -> bool {
    let deletes_row =
        |write: &Write<&str, &[u8]>| write.ops.iter().any(|op| matches!(op.action, Action::DeleteRow));
    match proposal {
        Borrowed::ExtendedStep(step, _) | Borrowed::Other(Released(Proposal::Step(step))) => {
            matches!(step, Step::Prepare { writes, .. } | Step::Commit { writes, .. } if writes.iter().any(deletes_row))
        }
        // The operations that need a draft are those that the first version lacks.
        Borrowed::Other(Released(Proposal::Command(command))) => command
            .writes
            .iter()
            .any(|write| deletes_row(write) && write.ops.iter().any(|op| of_op(op) > ClusterVersion::FIRST)),
        Borrowed::Other(_) => false,
    }
}

fn undecodable(error: impl std::fmt::Display) -> Error {
    Error::Invalid(format!("the leader cannot decode the command: {error}"))
}

fn of_proposal(proposal: &Proposal<&str, &[u8]>) -> ClusterVersion {
    match proposal {
        Proposal::Command(command) => {
            let ops = command.writes.iter().flat_map(|write| &write.ops);
            ops.map(of_op).fold(ClusterVersion::FIRST, Ord::max)
        }
        Proposal::Split(_)
        | Proposal::ResetTime
        | Proposal::Maintenance
        | Proposal::Pin(_)
        | Proposal::Import(_, Import::Cells(_) | Import::Answers(_) | Import::Seal(_))
        | Proposal::Recover { .. } => ClusterVersion::FIRST,
        Proposal::Merge(
            MergeStep::Freeze(_)
            | MergeStep::Thaw { .. }
            | MergeStep::Inherit { .. }
            | MergeStep::Open { .. },
        ) => ClusterVersion::PLANS_AND_MERGES,
        Proposal::BuildIndex | Proposal::Import(_, Import::Transactions(_)) => ClusterVersion::TRANSACTIONS,
        Proposal::Subscribe(_) | Proposal::Import(_, Import::History(_)) => ClusterVersion::WATCHES,
        Proposal::Step(step) => match step {
            Step::Prepare { writes, .. } | Step::Commit { writes, .. } => writes
                .iter()
                .flat_map(|write| &write.ops)
                .map(of_op)
                .fold(ClusterVersion::TRANSACTIONS, Ord::max),
            Step::Resolve { .. } | Step::Settle(_) | Step::Forget(_) => ClusterVersion::TRANSACTIONS,
        },
    }
}

fn of_op(op: &RowOp<&str, &[u8]>) -> ClusterVersion {
    let action = match op.action {
        Action::Get { .. }
        | Action::Put { .. }
        | Action::Delete { .. }
        | Action::DeleteRow
        | Action::Touch { .. }
        | Action::LimitGrowth { .. } => ClusterVersion::FIRST,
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
        | Condition::VersionNotIn(_) => ClusterVersion::FIRST,
    };
    action.max(condition)
}

fn of_command(command: &Command) -> ClusterVersion {
    match command {
        Command::Bootstrap { .. }
        | Command::Join { .. }
        | Command::Ping { .. }
        | Command::Place { .. }
        | Command::MarkInitialized { .. }
        | Command::Drain { .. }
        | Command::Remove { .. }
        | Command::AddCoordinator { .. }
        | Command::RemoveCoordinator { .. }
        | Command::Split { .. }
        | Command::MoveCoordinator { .. }
        | Command::RecordUses { .. }
        | Command::Refound { .. }
        | Command::Mend(_)
        | Command::Verify(Event::Schedule | Event::Start | Event::Judge(..) | Event::Finish(_))
        | Command::Restore {
            step: restore::Step::Begin { .. } | restore::Step::Loaded { .. } | restore::Step::Open,
            ..
        }
        | Command::RaiseVersion { .. } => ClusterVersion::FIRST,
        Command::Merge(MergeEvent::Begin { .. } | MergeEvent::Commit(_) | MergeEvent::Abort(_)) => {
            ClusterVersion::PLANS_AND_MERGES
        }
        Command::Backup(
            backups::Change::Begin { .. }
            | backups::Change::Report { .. }
            | backups::Change::Restart { .. }
            | backups::Change::Cancel { .. },
        ) => ClusterVersion::FIRST,
        Command::Batch { orders: operations, .. } => {
            operations.iter().map(of_operation).fold(ClusterVersion::PLANS_AND_MERGES, Ord::max)
        }
        Command::Auth { change, .. } => of_auth(change),
        Command::Scale(Scaling::Split { .. } | Scaling::BeginMerge { .. }) => ClusterVersion::SCALING,
        Command::ChangeSettings(change) if change.settings.auto_shards => ClusterVersion::SCALING,
        Command::ChangeSettings(change) => change
            .auth
            .iter()
            .map(|(_, change)| of_auth(change))
            .fold(ClusterVersion::LIVE_SETTINGS, Ord::max),
    }
}

fn of_operation(operation: &Operation) -> ClusterVersion {
    match operation {
        Operation::Undrain(_)
        | Operation::Remove(_)
        | Operation::Drain(_)
        | Operation::Split(..)
        | Operation::Merge(_)
        | Operation::AddCoordinator(..)
        | Operation::RemoveCoordinator(_) => ClusterVersion::PLANS_AND_MERGES,
    }
}

fn of_auth(change: &Change) -> ClusterVersion {
    match change {
        Change::Enable { .. }
        | Change::Disable
        | Change::Create { .. }
        | Change::Update { .. }
        | Change::Rotate { .. }
        | Change::Revoke { .. }
        | Change::SetLimits { .. } => ClusterVersion::FIRST,
    }
}

#[cfg(test)]
mod tests {
    use quoring_api::{command::Command, format::encode_plain, ids::Position, transaction::TxnId};
    use quoring_core::{additions::step_proposal, shard::ranges::Extension};

    use super::*;

    #[test]
    fn no_older_replica_has_to_draft_the_deletion_of_a_row() {
        let writes = |actions: &[Action]| {
            let op = |action: &Action| RowOp {
                table: "t".into(),
                action: action.clone(),
                condition: Condition::Always,
            };
            vec![Write { row: "r".into(), ops: actions.iter().map(op).collect() }]
        };
        let command = |actions: &[Action]| {
            Released(Proposal::Command(Command { writes: writes(actions), idempotency_key: None }))
        };
        let id = TxnId { home: Position(1), stamp: 2, nonce: 3 };
        let step = Step::Prepare { id, writes: writes(&[Action::DeleteRow]), age_ms: None };
        let (mut extension, check) =
            (Extension::default(), Action::Check { column: "c".into(), value: None });
        extension.is_previewed = true;
        for (proposal, is_drafted) in [
            (command(&[Action::DeleteRow]), false),
            (command(&[check, Action::DeleteRow]), true),
            (step_proposal(step.clone(), Extension::default()), true),
            (step_proposal(step, extension), true),
        ] {
            let bytes = encode_plain(&proposal, &[]);
            assert_eq!(admit_proposal(&bytes, ClusterVersion::BIRTHS).is_err(), is_drafted, "{proposal:?}");
            assert!(admit_proposal(&bytes, ClusterVersion::WHOLE_ROWS).is_ok());
        }
    }
}
