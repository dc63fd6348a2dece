//! `quoring events`: what has happened in the cluster.

use clap::{Args, builder::PossibleValuesParser};
use quoring_api::{bodies::events::Event, text::printable};

use super::{
    data::{Connection, block_on},
    exit::{Failure, print_line},
};
use crate::cluster::{diagnosis::words, events::Kind};

/// Show the cluster's recent events
///
/// Events include joins, node failures, elections, replica moves, repairs, backups and admin actions. The
/// newest event comes last, and times are in UTC. One surviving node is enough.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  quoring events\n  quoring events --kind order --limit 20\n  quoring events --json"
)]
pub(super) struct Events {
    /// Show only events of this kind; admin actions have the kind 'order'
    #[arg(long, value_parser = PossibleValuesParser::new(Kind::NAMES))]
    kind: Option<String>,
    /// How many of the newest events to show
    #[arg(long, value_name = "COUNT", default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    limit: u32,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connection: Connection,
}

impl Events {
    pub(super) fn run(self) -> Result<(), Failure> {
        let client = self.connection.client()?;
        let list =
            block_on(async { client.events(self.limit, self.kind.as_deref()).await.map_err(of_inspection) })?;
        if self.json {
            return print_line(&serde_json::to_string_pretty(&list).expect("texts and numbers"));
        }
        list.events.iter().try_for_each(|event| print_line(&printable::line(&line(event))))?;
        if !list.unreached.is_empty() {
            tracing::warn!(
                "events may be missing, as {} did not answer or has an older binary",
                words::list(&list.unreached)
            );
        }
        Ok(())
    }
}

/// Returns the failure of a request whose route an older binary lacks.
pub(super) fn of_inspection(error: quoring_client::Error) -> Failure {
    match error.is_not_found() {
        true => {
            Failure::Failed("that node's binary is too old for this command; ask an upgraded node".into())
        }
        false => error.into(),
    }
}

fn line(Event { time, kind, severity, text, by, .. }: &Event) -> String {
    let by = by.as_ref().map(|by| format!(" (asked by {by})")).unwrap_or_default();
    format!("{time}  {:8}  {kind:8}  {text}{by}", severity.to_string())
}
