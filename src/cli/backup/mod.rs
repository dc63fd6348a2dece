//! `quoring backup`: makes and inspects backups.

mod jobs;
mod list;
mod schedule;

use clap::{Args, Subcommand};

use super::{
    data::{Connection, block_on},
    exit::Failure,
    operations::review::DryRun,
    restore::inspect,
};

/// Back up a running cluster, and inspect backups
#[derive(Debug, Args)]
#[command(arg_required_else_help = false)]
#[command(after_help = "Examples:\n  \
    quoring backup create /backups/monday\n  \
    quoring backup create /backups/tuesday --incremental-of /backups/monday\n  \
    quoring backup create s3://bucket/monday --key-file /etc/quoring/backup.key\n  \
    quoring backup schedule /backups/hourly --every 1h --keep 14d\n  \
    quoring backup list /backups/hourly")]
pub(super) struct Backup {
    #[command(subcommand)]
    command: BackupCommand,
    #[command(flatten)]
    connection: Connection,
}

#[derive(Debug, Subcommand)]
enum BackupCommand {
    Create(jobs::Create),
    Schedule(schedule::Schedule),
    Verify(inspect::Verify),
    Show(inspect::Show),
    List(list::List),
    /// Cancel a running backup
    Cancel {
        /// The backup's id
        id: String,
        #[command(flatten)]
        dry_run: DryRun,
    },
    /// Remove an ended backup from the list, and keep its files
    Forget {
        /// The backup's id
        id: String,
        #[command(flatten)]
        dry_run: DryRun,
    },
}

impl Backup {
    pub(super) fn run(self) -> Result<(), Failure> {
        let client = || self.connection.client();
        match self.command {
            BackupCommand::Verify(verify) => verify.run(),
            BackupCommand::Show(show) => show.run(),
            BackupCommand::Create(create) => block_on(create.run(&client()?)),
            BackupCommand::Schedule(schedule) => block_on(schedule.run(&client()?)),
            BackupCommand::List(list) => block_on(list.run(&self.connection)),
            BackupCommand::Cancel { id, dry_run } => block_on(jobs::cancel(&client()?, &id, &dry_run)),
            BackupCommand::Forget { id, dry_run } => block_on(jobs::forget(&client()?, &id, &dry_run)),
        }
    }
}
