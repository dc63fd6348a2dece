//! `quoring backup verify` and `show`, which need no cluster.

use std::{
    path::PathBuf,
    time::{Duration, UNIX_EPOCH},
};

use clap::Args;
use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use quoring_api::text::printable;
use serde_json::{Value, json};

use crate::{
    cli::{
        data::block_on,
        exit::{Failure, print_line},
    },
    runtime::backup::{self, Backup, Key},
};

/// The backup to read.
#[derive(Debug, Args)]
pub(super) struct Source {
    /// The backup: its directory, the file from GET /backup, or s3://bucket/prefix
    from: String,
    /// The file with the backup's encryption key
    #[arg(long, value_name = "FILE")]
    key_file: Option<PathBuf>,
}

impl Source {
    pub(super) async fn open(&self) -> Result<Backup, Failure> {
        let usage = |error: backup::Error| Failure::Usage(error.to_string());
        let key = self.key_file.as_deref().map(Key::read).transpose().map_err(usage)?;
        Backup::open(&self.from.parse().map_err(usage)?, key.as_ref()).await.map_err(failed)
    }
}

pub(in crate::cli) fn failed(error: impl ToString) -> Failure {
    Failure::Failed(printable::line(&error.to_string()).into_owned())
}

/// Returns a bar over a number of cells. It is drawn only on a terminal, and cleared when it is dropped.
pub(in crate::cli) fn bar(doing: &'static str, cells: u64) -> ProgressBar {
    let style = ProgressStyle::with_template("{msg} {wide_bar} {human_pos} of {human_len} cells, {eta} left");
    let bar = ProgressBar::new(cells).with_style(style.expect("the template is valid"));
    bar.with_message(doing).with_finish(ProgressFinish::AndClear)
}

/// Verifies a backup, and returns the number of its cells for whose keys `counts` is true.
pub(in crate::cli) async fn verify(
    backup: &mut Backup,
    mut counts: impl FnMut(&[u8]) -> bool,
) -> Result<u64, Failure> {
    let (bar, mut found) = (bar("verifying", backup.manifest().cells()), 0);
    let count = |key: &[u8]| {
        found += u64::from(counts(key));
        bar.inc(1);
    };
    backup.verify(count).await.map_err(failed)?;
    Ok(found)
}

/// Returns the moment of a backup (RFC 3339).
pub(super) fn moment(backup: &Backup) -> String {
    // The notation ends with the year 9999.
    let at = Duration::from_millis(backup.manifest().head.at.0.min(253_402_300_799_999));
    humantime::format_rfc3339_millis(UNIX_EPOCH + at).to_string()
}

/// Check every byte of a backup and of the backups that it builds on; needs no cluster
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  quoring backup verify s3://backups/monday --key-file backup.key")]
pub(in crate::cli) struct Verify {
    #[command(flatten)]
    source: Source,
}

impl Verify {
    pub(in crate::cli) fn run(self) -> Result<(), Failure> {
        block_on(async {
            let mut backup = self.source.open().await?;
            let cells = verify(&mut backup, |_| true).await?;
            print_line(&format!("OK: the backup is whole, with {cells} cells as of {}", moment(&backup)))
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
        let backup = block_on(self.source.open())?;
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
            ("encrypted", json!(self.source.key_file.is_some())),
            ("auth", json!(head.auth.enabled)),
            ("tokens", json!(head.auth.tokens.len())),
            ("bases", chain[1..].iter().map(|(place, _)| place.to_string()).collect()),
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
