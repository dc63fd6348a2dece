//! `quoring delete`: one value, or all keys or rows with a prefix.

use std::io::{self, IsTerminal as _, Write as _};

use clap::Args;
use quoring_api::{command::Condition, text::printable};
use quoring_client::{Client, Names};

use super::{Connection, IfVersion, block_on, key, list::count, refused};
use crate::cli::{
    exit::{Failure, print_line},
    show::counted,
};

/// Delete a value, or all keys or rows with a prefix
#[derive(Debug, Args)]
#[command(
    override_usage = "quoring delete [OPTIONS] KEY\n       quoring delete [OPTIONS] TABLE ROW COLUMN\n       \
        quoring delete [OPTIONS] --prefix <PREFIX> [--table <TABLE>] [--yes]",
    after_help = "Exits with 4 if there was no such value. With --prefix, the keys or rows are deleted \
    one by one, and the exit code is 1 if some remain.\n\n\
        Examples:\n  quoring delete greeting\n  quoring delete users alice photo\n  \
        quoring delete lock --if-version 17\n  quoring delete --prefix tmp/ --yes"
)]
pub(in crate::cli) struct Delete {
    /// KEY, or TABLE ROW COLUMN
    #[arg(value_name = "NAME", required_unless_present = "prefix", num_args = 1..=3)]
    names: Vec<String>,
    #[command(flatten)]
    condition: IfVersion,
    /// Delete all keys that have this prefix
    #[arg(long, conflicts_with_all = ["names", "if_version"])]
    prefix: Option<String>,
    /// With --prefix, delete rows of this table instead of keys
    #[arg(long, conflicts_with = "names")]
    table: Option<String>,
    /// With --prefix, do not ask for confirmation; required without a terminal
    #[arg(long, short, conflicts_with = "names")]
    yes: bool,
    #[command(flatten)]
    connection: Connection,
}

impl Delete {
    pub(in crate::cli) fn run(self) -> Result<(), Failure> {
        if let Some(prefix) = &self.prefix {
            return block_on(self.delete_range(&self.connection.client()?, prefix));
        }
        let key = key(&self.names)?;
        let client = self.connection.client()?;
        let only = self.condition.or(Condition::Always);
        block_on(async { client.delete_if(key, &only).await.map_err(|error| refused(error, &only)) })?;
        print_line("OK")
    }

    async fn delete_range(&self, client: &Client, prefix: &str) -> Result<(), Failure> {
        // That is what a script passes if its variable is not set.
        if prefix.is_empty() {
            return Err(Failure::Usage(
                "nothing was deleted: an empty --prefix would match everything".into(),
            ));
        }
        let (table, names) = (self.table.as_deref(), Names::prefix(prefix));
        let noun = if table.is_some() { "row" } else { "key" };
        if !self.yes {
            if !io::stdin().is_terminal() {
                return Err(Failure::Usage("nothing was deleted; confirm with --yes".into()));
            }
            let found = counted(count(client, table, &names).await?, noun);
            let place = table.map(|table| format!(" of {}", printable::json(table))).unwrap_or_default();
            confirm(&format!("Delete {found}{place} with the prefix {}?", printable::json(prefix)))?;
        }
        let done = match table {
            Some(table) => client.delete_rows(table, &names).await?,
            None => client.delete_keys(&names).await?,
        };
        print_line(&format!("deleted {}", counted(done.deleted, noun)))?;
        match done.kept {
            0 => Ok(()),
            kept => Err(Failure::Failed(format!(
                "kept {} that changed meanwhile or had over 100,000 cells",
                counted(kept, noun)
            ))),
        }
    }
}

fn confirm(question: &str) -> Result<(), Failure> {
    // On stderr, the question is seen even if the output is redirected.
    let asked = write!(io::stderr(), "{question} [y/N] ");
    match asked.ok().and_then(|()| io::stdin().lines().next()) {
        Some(Ok(answer)) if matches!(&*answer.trim().to_lowercase(), "y" | "yes") => Ok(()),
        _ => Err(Failure::Failed("not confirmed; nothing was deleted".into())),
    }
}
