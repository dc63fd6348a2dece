//! The gate before every log: a command enters only if each replica can apply it.
//!
//! A replica stops at a command that it cannot decode. The leader therefore decodes a command first, as the
//! replicas will, and compares the version that introduced it with the active one. A shard's request has that
//! version among its facts. The patterns below give it for the coordinators' released commands.

use quoring_api::{
    error::Error,
    format::{ClusterVersion, decode_plain},
};
use quoring_core::{
    auth::Change,
    config::WithOptions,
    coordinator::{
        backups,
        command::{Command, MergeEvent, Operation, Scaling},
        logged::AnyCommand,
        verification::runs::Event,
    },
    ring::restore,
    shard::request::{Borrowed, Facts},
};

/// Decodes a request before a shard's log. No other place does.
pub(crate) fn decode(request: &[u8]) -> Result<Borrowed<'_>, Error> {
    Borrowed::decode(request).map_err(undecodable)
}

/// Checks a request to a shard.
pub(super) fn admit_request(facts: &Facts<'_>, active: ClusterVersion) -> Result<(), Error> {
    // The gateway tries again after this error.
    if active < facts.known_version {
        return Err(Error::Unavailable("the leader has not learnt of the new cluster version yet".into()));
    }
    admit(facts.since, active)
}

/// Checks an encoded command of the coordinators.
pub(crate) fn admit_command(command: &[u8], active: ClusterVersion) -> Result<(), Error> {
    let WithOptions::<AnyCommand> { value: command, options, .. } =
        decode_plain(command).map_err(undecodable)?;
    admit(command.released().map_or_else(|added| added.since(), of_command), active)?;
    let unknown = || Error::Refused("the coordinators' leader does not know one of these settings".into());
    // No version is active before the bootstrap, which names the first one.
    let version = match command.released() {
        Ok(Command::Bootstrap { settings, .. }) => settings.version,
        _ => active,
    };
    admit(options.since().ok_or_else(unknown)?, version)
}

/// Checks a query before it goes to a replica, which may run a binary that cannot decode it.
pub(crate) fn admit_query(since: ClusterVersion, active: Option<ClusterVersion>) -> Result<(), Error> {
    let unknown = || Error::Unavailable("this node has not learnt the cluster version yet".into());
    admit(since, active.ok_or_else(unknown)?)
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

fn undecodable(error: impl std::fmt::Display) -> Error {
    Error::Invalid(format!("the leader cannot decode the command: {error}"))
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
    use quoring_api::{
        command::{Action, Command, Condition, RowOp, Write},
        ids::Position,
        partitioner::AnyPartitioner,
        transaction::{Step, TxnId},
    };
    use quoring_core::shard::{ranges::Extension, request::Request};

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
        let command = |actions: &[Action]| Request::Command {
            command: Command { writes: writes(actions), idempotency_key: None },
            birth: None,
        };
        let id = TxnId { home: Position(1), stamp: 2, nonce: 3 };
        let step = Step::Prepare { id, writes: writes(&[Action::DeleteRow]), age_ms: None };
        let (mut extension, check) =
            (Extension::default(), Action::Check { column: "c".into(), value: None });
        extension.is_previewed = true;
        for (proposal, is_drafted) in [
            (command(&[Action::DeleteRow]), false),
            (command(&[check, Action::DeleteRow]), true),
            (Request::step(step.clone(), Extension::default(), None), true),
            (Request::step(step, extension, None), true),
        ] {
            let bytes = proposal.encode();
            let facts = decode(&bytes).unwrap().facts(AnyPartitioner::Xxh3);
            assert_eq!(admit_request(&facts, ClusterVersion::BIRTHS).is_err(), is_drafted, "{proposal:?}");
            assert!(admit_request(&facts, ClusterVersion::WHOLE_ROWS).is_ok());
        }
    }
}
