//! `quoring backup verify` and `show`, which need no cluster.

use clap::Args;
use quoring_core::{
    coordinator::status::rfc3339,
    shard::etcd::{Phase, Status},
};
use serde_json::{Value, json};

pub(in crate::cli) use super::{progress::bar, source::failed};
use super::{progress::say, source::Source};
use crate::{
    cli::{
        data::block_on,
        exit::{Failure, print_line},
        show::counted,
    },
    runtime::backup::{Backup, Pace},
    tools::restore::keyspace::Keyspaces,
};

/// Verifies a backup, and returns the number of its cells for whose keys `counts` is true.
pub(in crate::cli) async fn verify(
    backup: &mut Backup,
    mut counts: impl FnMut(&[u8]) -> bool,
) -> Result<u64, Failure> {
    verify_with(backup, &mut Keyspaces::default(), &mut counts).await
}

/// Works as [`verify`], and collects the backup's keyspaces.
pub(super) async fn verify_with(
    backup: &mut Backup,
    keyspaces: &mut Keyspaces,
    counts: &mut dyn FnMut(&[u8]) -> bool,
) -> Result<u64, Failure> {
    let (bar, mut found) = (bar("verifying", backup.manifest().cells()), 0);
    let count = |key: &[u8], value: &[u8]| {
        keyspaces.note(key, value);
        found += u64::from(counts(key));
        bar.inc(1);
    };
    backup.verify_at(Pace::default(), count).await.map_err(failed)?;
    keyspaces.check().map_err(failed)?;
    Ok(found)
}

/// Says what a backup has of a keyspace.
pub(super) fn content(status: &Status) -> String {
    match status.phase {
        Phase::Restoring => "an unfinished restore".to_owned(),
        _ => format!("{} and {}", counted(status.keys, "key"), counted(status.leases.into(), "lease")),
    }
}

/// Returns the moment of a backup (RFC 3339).
pub(super) fn moment(backup: &Backup) -> String {
    rfc3339(backup.manifest().head.at)
}

/// Check every byte of a backup and of the backups that it builds on; needs no cluster
///
/// The command also lists the etcd keyspaces of the backup.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  quoring backup verify s3://backups/monday --key-file backup.key\n  \
    quoring backup verify /backups/production --at now")]
pub(in crate::cli) struct Verify {
    #[command(flatten)]
    source: Source,
}

impl Verify {
    pub(in crate::cli) fn run(self) -> Result<(), Failure> {
        block_on(async {
            let (mut backup, _) = self.source.open(say).await?;
            let mut keyspaces = Keyspaces::default();
            let cells = verify_with(&mut backup, &mut keyspaces, &mut |_| true).await?;
            print_line(&format!("OK: the backup is whole, with {cells} cells as of {}", moment(&backup)))?;
            keyspaces.statuses.iter().try_for_each(|(name, status)| {
                print_line(&format!("keyspace {name:?}: {} at revision {}", content(status), status.revision))
            })
        })
    }
}

/// Show a backup's metadata without reading its data; needs no cluster
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  quoring backup show /backups/monday")]
pub(in crate::cli) struct Show {
    #[command(flatten)]
    source: Source,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

impl Show {
    pub(in crate::cli) fn run(self) -> Result<(), Failure> {
        let (backup, key) = block_on(async {
            let (mut backup, key) = self.source.open(|_| ()).await?;
            // Only a reading counts the cells after deltas.
            if backup.is_folded() {
                verify(&mut backup, |_| true).await?;
            }
            Ok((backup, key))
        })?;
        let (manifest, chain) = (backup.manifest(), backup.chain());
        let head = &manifest.head;
        let facts = [
            ("id", json!(head.id)),
            ("moment", json!(moment(&backup))),
            ("name", json!(head.name)),
            ("cluster", json!(head.cluster)),
            ("partitioner", json!(backup.partitioner())),
            ("shards", json!(manifest.sections.len())),
            ("cells", json!(manifest.cells())),
            ("version", json!(manifest.version())),
            ("bytes", json!(chain[0].1)),
            ("encrypted", json!(key.is_some())),
            ("auth", json!(head.auth.enabled)),
            ("tokens", json!(head.auth.tokens.len())),
            ("bases", chain[1..].iter().map(|(place, _)| place.to_string()).collect()),
            ("place", json!(chain[0].0.to_string())),
        ];
        if self.json {
            return print_line(&format!("{:#}", Value::from_iter(facts)));
        }
        facts.iter().try_for_each(|(name, fact)| match fact {
            Value::String(text) => print_line(&format!("{name:12} {text}")),
            other => print_line(&format!("{name:12} {other}")),
        })
    }
}
