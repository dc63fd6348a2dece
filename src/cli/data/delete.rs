//! `quoring delete`: one value, one row, or all keys or rows with a prefix.

use std::io::{self, IsTerminal as _, Write as _};

use clap::Args;
use quoring_api::{command::Condition, text::printable};
use quoring_client::{Client, Key, Names};

use super::{Connection, IfVersion, block_on, key, list::count, refused, slips};
use crate::cli::{
    exit::{Failure, print_line},
    show::counted,
};

/// Delete a value, a row, or all keys or rows with a prefix
#[derive(Debug, Args)]
#[command(
    override_usage = "quoring delete [OPTIONS] KEY\n       quoring delete [OPTIONS] TABLE ROW COLUMN\n       \
        quoring delete [OPTIONS] TABLE --row <ROW>\n       \
        quoring delete [OPTIONS] --prefix <PREFIX> [--table <TABLE>] [--yes]",
    after_help = "Exits with 4 if there was no such value or row. With --prefix, the keys or rows are deleted \
    one by one, and the exit code is 1 if some remain.\n\n\
        Examples:\n  quoring delete greeting\n  quoring delete users alice photo\n  \
        quoring delete users --row alice\n  \
        quoring delete lock --if-version 17\n  quoring delete --prefix tmp/ --yes"
)]
pub(in crate::cli) struct Delete {
    /// KEY, or TABLE ROW COLUMN; with --row, TABLE
    #[arg(value_name = "NAME", required_unless_present_any = ["prefix", "row", "table"], num_args = 1..=3)]
    names: Vec<String>,
    #[command(flatten)]
    condition: IfVersion,
    /// Delete this row of the table, with all its columns
    #[arg(long, conflicts_with_all = ["prefix", "if_version"])]
    row: Option<String>,
    /// Delete all keys that have this prefix
    #[arg(long, conflicts_with = "if_version")]
    prefix: Option<String>,
    /// The table of --row. With --prefix, delete rows of this table instead of keys
    #[arg(long)]
    table: Option<String>,
    /// With --prefix, do not ask for confirmation; required without a terminal
    #[arg(long, short)]
    yes: bool,
    #[command(flatten)]
    connection: Connection,
}

/// What the arguments ask to delete.
enum Target<'a> {
    Value(Key<'a>),
    Row { table: &'a str, row: &'a str },
    Prefix(&'a str),
}

impl Delete {
    pub(in crate::cli) fn run(self) -> Result<(), Failure> {
        let target = self.target()?;
        let client = self.connection.client()?;
        match target {
            Target::Prefix(prefix) => return block_on(self.delete_range(&client, prefix)),
            Target::Row { table, row } => block_on(async { Ok(client.delete_row(table, row).await?) })?,
            Target::Value(key) => {
                let only = self.condition.or(Condition::Always);
                // The deletion of a prefix takes no condition.
                let failure = |error| match only {
                    Condition::Always => slips::of_key(refused(error, &only), key, "delete"),
                    _ => refused(error, &only),
                };
                block_on(async { client.delete_if(key, &only).await.map_err(failure) })?;
            }
        }
        print_line("OK")
    }

    /// A row needs its option. `TABLE ROW` is also what remains of a cell if a script's variable is not set.
    fn target(&self) -> Result<Target<'_>, Failure> {
        let (table, row, prefix) = (self.table.as_deref(), self.row.as_deref(), self.prefix.as_deref());
        let names: Vec<_> = self.names.iter().map(String::as_str).collect();
        let advice = match (&names[..], table, row, prefix) {
            ([], _, _, Some(prefix)) => return Ok(Target::Prefix(prefix)),
            (_, _, _, Some(_)) => {
                "--prefix cannot be used with a name; give its table by --table TABLE".into()
            }
            (&[table], None, Some(row), _) | (&[], Some(table), Some(row), _) => {
                return Ok(Target::Row { table, row });
            }
            (_, _, Some(_), _) => {
                "--row needs one table and no other name: quoring delete TABLE --row ROW".into()
            }
            // The deletion of a row would drop the condition.
            ([_, _], None, ..) | ([_], Some(_), ..)
                if self.condition.or(Condition::Always) != Condition::Always =>
            {
                "the column is missing; --if-version needs KEY, or TABLE ROW COLUMN".into()
            }
            (&[table, row], None, ..) | (&[row], Some(table), ..) => format!(
                "a value is KEY, or TABLE ROW COLUMN; to delete the whole row, run {}",
                slips::row_deletion(table, row)
            ),
            (_, Some(_), ..) => "--table needs --row ROW or --prefix PREFIX, and no other name".into(),
            _ if self.yes => "--yes cannot be used with a value; it confirms --prefix PREFIX".into(),
            _ => return key(&self.names).map(Target::Value),
        };
        Err(Failure::Usage(format!("nothing was deleted: {advice}")))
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
            Some(table) => client.delete_rows(table, &names).await,
            None => client.delete_keys(&names).await,
        };
        let done = done.map_err(|error| match error.may_have_been_applied() {
            true => {
                Failure::Failed(format!("{}; repeat the command to delete the rest", Failure::from(error)))
            }
            false => error.into(),
        })?;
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
