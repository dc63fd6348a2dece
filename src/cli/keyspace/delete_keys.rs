//! `quoring keyspace delete-keys`: deletes a range that is too large for one call of etcd's API.

use std::time::Duration;

use clap::{ArgGroup, Args};
use quoring_api::bodies::keyspaces::DeletedKeys;
use quoring_client::{Client, Error, Operation};
use tokio::time::sleep;

use crate::cli::{
    data::{Connection, block_on},
    exit::{Failure, print_line},
    operations::review::Review,
};

/// The requests in a row that may make no progress, as during an election, and the pause after each.
const MAX_FRUITLESS_REQUESTS: u32 = 10;
const FRUITLESS_PAUSE: Duration = Duration::from_secs(1);

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("range").required(true).multiple(true))]
pub(super) struct DeleteKeys {
    /// The keyspace's name
    name: String,
    /// Delete the keys with this prefix
    #[arg(long, group = "range")]
    prefix: Option<String>,
    /// Delete only keys from this one on
    #[arg(long, group = "range", value_name = "KEY")]
    from: Option<String>,
    /// Delete only keys before this one
    #[arg(long, group = "range", value_name = "KEY")]
    to: Option<String>,
    /// Delete all keys
    #[arg(long, group = "range", conflicts_with_all = ["prefix", "from", "to"])]
    all: bool,
    #[command(flatten)]
    review: Review,
}

impl DeleteKeys {
    pub(super) fn run(&self, connection: &Connection) -> Result<(), Failure> {
        if self.review.approves(connection, |client| self.request(client, None))? {
            // One client makes all requests, so that it leaves a node that has failed.
            let deleted = block_on(async { self.delete(&connection.retrying_client()?).await })?;
            print_line(&format!("deleted: {deleted}"))?;
        }
        Ok(())
    }

    fn request<'c>(&self, client: &'c Client, cursor: Option<String>) -> Operation<'c, DeletedKeys> {
        let range = [
            ("prefix", self.prefix.clone()),
            ("from", self.from.clone()),
            ("to", self.to.clone()),
            ("all", self.all.then(|| "true".to_owned())),
            ("cursor", cursor),
        ];
        client.delete_keyspace_keys(&self.name, &range)
    }

    async fn delete(&self, client: &Client) -> Result<u64, Failure> {
        let mut deleted = 0;
        let mut cursor = None;
        let mut fruitless = 0;
        loop {
            let (may_pass, why) = match self.request(client, cursor.clone()).run().await {
                Ok(done) if done.next.is_none() => return Ok(deleted + done.deleted),
                Ok(done) if done.deleted > 0 || done.next != cursor => {
                    deleted += done.deleted;
                    cursor = done.next;
                    fruitless = 0;
                    eprintln!("{deleted} keys are deleted so far");
                    continue;
                }
                Ok(_) => (true, "the keyspace makes no progress".to_owned()),
                Err(error) if cursor.is_none() && !is_passing(&error) => return Err(error.into()),
                Err(error) => (is_passing(&error), Failure::from(error).to_string()),
            };
            fruitless += 1;
            if !may_pass || fruitless == MAX_FRUITLESS_REQUESTS {
                let why = format!("at least {deleted} keys are deleted; repeat the command: {why}");
                return Err(Failure::Failed(why));
            }
            sleep(FRUITLESS_PAUSE).await;
        }
    }
}

fn is_passing(error: &Error) -> bool {
    error.is_transient() || error.may_have_been_applied()
}
