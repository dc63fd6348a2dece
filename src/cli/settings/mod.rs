//! `quoring settings`: shows and changes the settings of a running cluster.

pub(super) mod version;

use std::time::Duration;

use clap::{Args, Subcommand};
use quoring_client::Client;
use quoring_core::config::{ClusterSettings, SettingsDocument};
use serde_json::Value;
use tokio::time::{Instant, sleep};

use super::{
    data::{Connection, block_on},
    exit::{Failure, print_line},
    hints,
    operations::{obstacles::Obstacles, review::Review},
};

/// Poll interval while waiting for the shards.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Maximum time to wait while no further shard is done.
const NO_PROGRESS_TIMEOUT: Duration = Duration::from_secs(600);

/// Show or change the settings of a running cluster
///
/// Names and units are the same as in cluster.toml. You can change every setting except name, shards and
/// partitioner. A changed setting overrides the file.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    quoring settings\n  \
    quoring settings set replication=3 --wait\n  \
    quoring settings set max_value=1MiB 'allowed_hosts=[\"kv.example.com\"]'")]
pub(super) struct Settings {
    #[command(subcommand)]
    command: Option<SettingsCommand>,
    #[command(flatten)]
    connection: Connection,
}

#[derive(Debug, Subcommand)]
enum SettingsCommand {
    /// Show the current settings, as lines of cluster.toml
    Show,
    /// Change settings atomically
    ///
    /// At a terminal, a change of replication shows its plan and asks for confirmation. In a script, the
    /// change is made at once.
    Set {
        /// The new values; null stands for the default
        #[arg(value_name = "KEY=VALUE", required = true, value_parser = assignment)]
        changes: Vec<(String, Value)>,
        /// Return once every shard has its number of replicas
        #[arg(long)]
        wait: bool,
        #[command(flatten)]
        review: Review,
    },
}

fn assignment(text: &str) -> Result<(String, Value), &'static str> {
    match text.split_once('=').map(|(key, value)| (key.trim(), value.trim())) {
        Some(("auth", _)) => Err("use quoring auth enable or disable"),
        Some((key, value)) if is_plain_list(key, value) => {
            Ok((key.into(), value.split(',').map(str::trim).filter(|item| !item.is_empty()).collect()))
        }
        Some((key, value)) => Ok((key.into(), serde_json::from_str(value).unwrap_or_else(|_| value.into()))),
        None => Err("must be KEY=VALUE, such as replication=3"),
    }
}

/// Returns whether a setting is a list, and its value is written as `east,west` and not as JSON.
fn is_plain_list(key: &str, value: &str) -> bool {
    ClusterSettings::default().document().get(key).is_some_and(Value::is_array)
        && value != "null"
        && !value.starts_with(['[', '"'])
}

impl Settings {
    pub(super) fn run(self) -> Result<(), Failure> {
        let client = self.connection.client()?;
        let Some(SettingsCommand::Set { changes, wait, review }) = self.command else {
            let settings = block_on(async { Ok(client.settings().await?) })?;
            return settings.iter().try_for_each(|(key, value)| print_line(&format!("{key} = {value}")));
        };
        let patch: SettingsDocument = changes.into_iter().collect();
        let changed = if patch.contains_key("replication") && review.can_decide() {
            review.run_operation(&self.connection, |client| client.change_settings(&patch))?
        } else {
            block_on(async { review.dry_run.run(self.connection.client()?.change_settings(&patch)).await })?
        };
        changed.map_or(Ok(()), |changed| block_on(report(&client, &patch, &changed, wait)))
    }
}

async fn report(
    client: &Client,
    patch: &SettingsDocument,
    changed: &Value,
    wait: bool,
) -> Result<(), Failure> {
    patch.keys().try_for_each(|key| print_line(&format!("{key} = {}", changed[key])))?;
    let pending = &changed["pending"];
    for node in pending["nodes"].as_array().into_iter().flatten() {
        print_line(&format!("node {node} did not answer; it follows when it is back"))?;
    }
    if pending["workers"] != 0 {
        print_line(&format!("workers missing for this replication: {}", pending["workers"]))?;
    }
    match wait {
        true => wait_for_shards(client).await,
        false if pending["shards"] == 0 => Ok(()),
        false => hints::print(&format!(
            "shards left to change: {}; to see them, run `quoring status`",
            pending["shards"]
        )),
    }
}

async fn wait_for_shards(client: &Client) -> Result<(), Failure> {
    let (mut least, mut since) = (usize::MAX, Instant::now());
    let mut obstacles = Obstacles::default();
    while since.elapsed() < NO_PROGRESS_TIMEOUT {
        obstacles.explain(client, since).await;
        match client.cluster().await.map(|cluster| cluster.pending.shards) {
            Ok(0) => return print_line("every shard has its replicas"),
            Ok(left) if left < least => {
                (least, since) = (left, Instant::now());
                print_line(&format!("shards left to change: {left}"))?;
            }
            Err(error) if error.status().is_some_and(|status| matches!(status.as_u16(), 401 | 403)) => {
                return Err(error.into());
            }
            // The coordinators may be electing a leader.
            _ => sleep(POLL_INTERVAL).await,
        }
    }
    Err(Failure::Failed(format!(
        "no shard was done for {} s, and the change continues; see `quoring status`",
        NO_PROGRESS_TIMEOUT.as_secs()
    )))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_list_is_json_or_items_with_commas() {
        for (text, value) in [
            ("home_zones=east, west", json!(["east", "west"])),
            ("home_zones=1", json!(["1"])),
            ("home_zones=", json!([])),
            ("home_zones=null", json!(null)),
            (r#"home_zones=["a,b"]"#, json!(["a,b"])),
            ("replication=5", json!(5)),
        ] {
            assert_eq!(assignment(text).unwrap().1, value, "{text}");
        }
    }
}
