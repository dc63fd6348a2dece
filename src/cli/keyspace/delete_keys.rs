//! `quoring keyspace delete-keys`: deletes a range that is too large for one call of etcd's API.

use std::{thread::sleep, time::Duration};

use clap::{ArgGroup, Args};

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
        let range = |cursor| {
            [
                ("prefix", self.prefix.clone()),
                ("from", self.from.clone()),
                ("to", self.to.clone()),
                ("all", self.all.then(|| "true".to_owned())),
                ("cursor", cursor),
            ]
        };
        let first = self
            .review
            .run_operation(connection, |client| client.delete_keyspace_keys(&self.name, &range(None)));
        let Some(first) = first? else { return Ok(()) };
        let mut deleted = first.deleted;
        let mut cursor = first.next;
        let mut fruitless = 0;
        while cursor.is_some() {
            eprintln!("{deleted} keys are deleted so far");
            let answer = block_on(async {
                Ok(connection.client()?.delete_keyspace_keys(&self.name, &range(cursor.clone())).run().await)
            })?;
            let (is_passing, why) = match answer {
                Ok(done) if done.deleted > 0 || done.next != cursor => {
                    deleted += done.deleted;
                    cursor = done.next;
                    fruitless = 0;
                    continue;
                }
                Ok(_) => (true, "the keyspace makes no progress".to_owned()),
                Err(error) => {
                    (error.is_transient() || error.may_have_been_applied(), Failure::from(error).to_string())
                }
            };
            fruitless += 1;
            if !is_passing || fruitless == MAX_FRUITLESS_REQUESTS {
                return Err(Failure::Failed(format!(
                    "{deleted} keys are deleted; repeat the command: {why}"
                )));
            }
            sleep(FRUITLESS_PAUSE);
        }
        print_line(&format!("deleted: {deleted}"))
    }
}
