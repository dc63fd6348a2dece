//! `quoring lease`: grants, renews, shows and revokes leases.

use std::time::Duration;

use clap::{Args, Subcommand};
use quoring_client::Client;

use super::{
    data::{Connection, block_on, duration},
    exit::{Failure, print_line},
};

/// Grant, renew, show or revoke a lease
///
/// When a lease ends, its values are deleted and its locks are released.
#[derive(Debug, Args)]
#[command(arg_required_else_help = false)]
#[command(after_help = "Exits with 4 if the lease has ended.\n\n\
    Examples:\n  \
    id=$(quoring lease grant --ttl 30s)\n  \
    quoring put services/web 10.0.0.7:80 --lease \"$id\"\n  \
    quoring lease renew \"$id\" --ttl 30s\n  \
    quoring lease revoke \"$id\"")]
pub(super) struct Lease {
    #[command(subcommand)]
    command: LeaseCommand,
    #[command(flatten)]
    connection: Connection,
}

#[derive(Debug, Subcommand)]
enum LeaseCommand {
    /// Create a lease, and print its id
    Grant {
        /// Time until the lease ends, from 1s to 24h
        #[arg(long, value_name = "DURATION", value_parser = duration)]
        ttl: Duration,
    },
    /// Renew a lease
    Renew {
        /// The lease's id
        id: String,
        /// Time from now until the lease ends
        #[arg(long, value_name = "DURATION", value_parser = duration)]
        ttl: Duration,
    },
    /// Print a lease as JSON, with the time that it has left, its cells and its locks
    Show {
        /// The lease's id
        id: String,
    },
    /// End a lease, which deletes its values and frees its locks
    Revoke {
        /// The lease's id
        id: String,
    },
}

impl Lease {
    pub(super) fn run(self) -> Result<(), Failure> {
        let client = self.connection.retrying_client()?;
        print_line(&block_on(self.command.send(&client))?)
    }
}

impl LeaseCommand {
    /// Returns the line to print.
    async fn send(self, client: &Client) -> Result<String, Failure> {
        match self {
            Self::Grant { ttl } => return Ok(client.grant_lease(ttl).await?),
            Self::Show { id } => {
                let lease = client.describe_lease(&id).await?;
                return Ok(serde_json::to_string(&lease).expect("a lease has only texts and numbers"));
            }
            Self::Renew { id, ttl } => client.renew_lease(&id, ttl).await?,
            Self::Revoke { id } => {
                if !client.revoke_lease(&id).await? {
                    tracing::warn!("the lease has ended, and its values are still being deleted");
                }
            }
        }
        Ok("OK".to_owned())
    }
}
