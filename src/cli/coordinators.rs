//! `quoring coordinators`: shows and changes the members of the coordinator group.

use std::time::Duration;

use clap::{Args, Subcommand};
use quoring_client::Client;
use quoring_core::config::Address;
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::{
    data::{Connection, block_on},
    exit::{Failure, print_line},
    operations::{obstacles::Obstacles, review::Review},
    show,
};

/// Poll interval while waiting for a change.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Maximum time to wait for a change.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(60);

/// List, add or remove coordinators
///
/// Start a coordinator on an empty directory before you add it: quoring coordinator PORT --dir DIR --join. To
/// replace a coordinator, add the new one and remove the old one. A coordinator that has lost its directory
/// may return at its old address, and adding it then replaces its old entry. The group changes one
/// coordinator at a time, and keeps serving meanwhile.
///
/// At a terminal, the command shows its plan and asks for confirmation. In a script, it makes the change at
/// once.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    quoring coordinators\n  \
    quoring coordinators add 10.0.0.4:7001\n  \
    quoring coordinators remove 10.0.0.2:7001\n  \
    quoring coordinators remove 2 --server http://10.0.0.1:7001")]
pub(super) struct Coordinators {
    #[command(subcommand)]
    command: Option<CoordinatorsCommand>,
    #[command(flatten)]
    review: Review,
    #[command(flatten)]
    connection: Connection,
}

/// The subcommands of `quoring coordinators`.
#[derive(Debug, Clone, PartialEq, Eq, Subcommand)]
pub(super) enum CoordinatorsCommand {
    /// Show each coordinator's number and address, and changes in progress
    List,
    /// Add a running, empty coordinator to the group, and wait until it votes
    Add {
        /// The coordinator's address
        #[arg(value_name = "HOST:PORT")]
        addr: Address,
    },
    /// Remove a coordinator from the group permanently, and wait until it is removed
    Remove {
        /// The coordinator's number, or its HOST:PORT
        #[arg(value_name = "ID")]
        which: String,
    },
}

impl Coordinators {
    pub(super) fn run(self) -> Result<(), Failure> {
        let client = self.connection.client()?;
        let operations = match self.command.unwrap_or(CoordinatorsCommand::List) {
            CoordinatorsCommand::Add { addr } if self.review.can_decide() => {
                json!({ "add_coordinators": [addr.as_str()] })
            }
            CoordinatorsCommand::Remove { which } if self.review.can_decide() => {
                json!({ "remove_coordinators": [which] })
            }
            command => return block_on(execute(&client, command)),
        };
        if !self.review.run(&self.connection, &operations)? {
            return Ok(());
        }
        block_on(async {
            wait_until_done(&client, false).await?;
            print_line("applied; these are the coordinators now\n")?;
            execute(&client, CoordinatorsCommand::List).await
        })
    }
}

/// Executes the command and prints the result.
pub(super) async fn execute(client: &Client, command: CoordinatorsCommand) -> Result<(), Failure> {
    match command {
        CoordinatorsCommand::List => show::coordinators(&client.coordinators().await?),
        CoordinatorsCommand::Add { addr } => {
            let change = client.add_coordinator(addr.as_str()).await?;
            wait_until_done(client, change.done).await?;
            let replaces = change.replaces.map(|old| format!(", replacing {old}")).unwrap_or_default();
            print_line(&format!("{} is coordinator {}{replaces}", change.addr, change.node))
        }
        CoordinatorsCommand::Remove { which } => {
            let change = client.remove_coordinator(&which).await?;
            wait_until_done(client, change.done).await?;
            print_line(&format!("coordinator {} at {} has left; stop its process", change.node, change.addr))
        }
    }
}

/// Waits until the change of the group's members is complete.
async fn wait_until_done(client: &Client, mut done: bool) -> Result<(), Failure> {
    let (began, mut obstacles) = (Instant::now(), Obstacles::default());
    while !done {
        obstacles.explain(client, began).await;
        if began.elapsed() >= CHANGE_TIMEOUT {
            return Err(Failure::Failed(format!(
                "the change of the coordinators is still in progress after {} s, and continues; to see it, run \
                 `quoring coordinators`",
                CHANGE_TIMEOUT.as_secs()
            )));
        }
        sleep(POLL_INTERVAL).await;
        // The group may not answer while it elects a new leader.
        let group = client.coordinators().await;
        done = group.is_ok_and(|group| group.settled);
    }
    Ok(())
}
