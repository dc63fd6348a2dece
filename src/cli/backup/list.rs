//! `quoring backup list`: the backups in a destination, or the jobs of a cluster.

use std::{path::PathBuf, time::Duration};

use clap::Args;
use indicatif::HumanBytes;
use quoring_api::text::printable;
use serde_json::json;

use super::jobs;
use crate::{
    cli::{
        data::Connection,
        exit::{Failure, print_line},
        show::or_dash,
        table,
    },
    cluster::diagnosis::words,
    runtime::backup::{
        Error, Key,
        deltas::{self, Span},
        scheduled::{self, Listed, State},
    },
};

/// List the backups in a destination, or those that the cluster has made or is making
///
/// With DEST, the command needs no cluster. It checks that each backup and its bases have all their files;
/// `quoring backup verify` also reads the data.
#[derive(Debug, Args)]
pub(super) struct List {
    /// A directory, file:///path, or s3://bucket/prefix
    #[arg(value_name = "DEST")]
    from: Option<String>,
    /// The file with an encryption key, to show its id and to read manual backups
    #[arg(long, value_name = "FILE", requires = "from")]
    key_file: Option<PathBuf>,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

impl List {
    pub(super) async fn run(self, connection: &Connection) -> Result<(), Failure> {
        let Some(from) = self.from else { return jobs::list(&connection.client()?, self.json).await };
        let usage = |error: Error| Failure::Usage(error.to_string());
        let key = self.key_file.as_deref().map(Key::read).transpose().map_err(usage)?;
        let failed = |error: Error| Failure::Failed(printable::line(&error.to_string()).into_owned());
        let from = from.parse().map_err(usage)?;
        let all = Box::pin(scheduled::list(&from, key.as_ref())).await.map_err(failed)?;
        let spans = Box::pin(deltas::spans(&from, &all)).await.map_err(failed)?;
        if self.json {
            return print_line(
                &json!({ "backups": all, "continuous": spans, "key": key.as_ref().map(Key::id) }).to_string(),
            );
        }
        let rows: Vec<_> = all.iter().map(row).collect();
        table::print(&["BACKUP", "TIME", "CLUSTER", "CELLS", "SIZE", "KEY", "CHAIN"], &rows)?;
        if !spans.is_empty() {
            print_line("")?;
            let rows: Vec<_> = spans.iter().map(span_row).collect();
            table::print(
                &["CONTINUOUS FROM", "TO", "CLUSTER", "DELTAS", "SIZE", "LONGEST PAUSE", "RESTORABLE FROM"],
                &rows,
            )?;
        }
        let whole = all.iter().filter(|backup| backup.chain == State::Whole).count();
        print_line(&format!(
            "\n{whole} of {} have a whole chain; quoring backup verify checks the data",
            all.len()
        ))?;
        if let Some((name, problem)) = all.iter().find_map(|it| Some((&it.name, it.problem.as_ref()?))) {
            print_line(&printable::line(&format!("{name}: {problem}")))?;
        }
        if all.iter().any(|backup| backup.forked) {
            print_line("* has the id of the newest backup, but another copy of that cluster has written it")?;
        }
        let Some(id) = key.as_ref().map(Key::id) else { return Ok(()) };
        let others =
            all.iter().filter(|it| it.encrypted == Some(true) && it.key.as_ref() != Some(&id)).count();
        let rest =
            if others == 0 { String::new() } else { format!(", which does not open {others} of them") };
        print_line(&format!("the key file has the key {id}{rest}"))
    }
}

fn span_row(span: &Span) -> Vec<String> {
    let Span { from, to, cluster, .. } = span.clone();
    let since = or_dash(span.restorable_since.as_ref());
    let pause = words::duration(Duration::from_millis(span.longest_pause_ms)).to_string();
    vec![from, to, cluster, span.deltas.to_string(), HumanBytes(span.bytes).to_string(), pause, since]
}

fn row(backup: &Listed) -> Vec<String> {
    let key = backup.encrypted.map(|is_encrypted| if is_encrypted { "encrypted" } else { "none" });
    vec![
        if backup.name.is_empty() { ".".into() } else { backup.name.clone() },
        or_dash(backup.time.as_ref()),
        or_dash(backup.cluster_with_name()) + if backup.forked { "*" } else { "" },
        or_dash(backup.cells),
        or_dash(backup.bytes.map(HumanBytes)),
        or_dash(backup.key.as_deref().or(key)),
        backup.chain.name().into(),
    ]
}
