//! `quoring auth token limits`.

use std::num::NonZeroU64;

use anyhow::Context as _;
use clap::Args;
use quoring_api::units::parse_size_bytes;
use quoring_client::Client;
use quoring_core::auth::Limits;
use serde_json::Value;

use crate::cli::{exit::Failure, operations::review::DryRun};

#[derive(Debug, Args)]
pub(super) struct LimitsArgs {
    /// The token's name
    name: String,
    /// Maximum requests per second, at each node
    #[arg(long, value_name = "COUNT")]
    requests_per_second: Option<NonZeroU64>,
    /// Maximum bytes sent and received per second, at each node, such as 10MiB
    #[arg(long, value_name = "SIZE", value_parser = byte_rate)]
    bytes_per_second: Option<NonZeroU64>,
    /// Storage quota for all rows that the token may write, such as 1GiB
    #[arg(long, value_name = "SIZE", value_parser = parse_size_bytes)]
    stored_bytes: Option<u64>,
    /// Storage quota for one table; may be repeated
    #[arg(long, value_name = "TABLE=SIZE", value_parser = table_quota)]
    table: Vec<(String, u64)>,
    /// Remove all limits of the token
    #[arg(long, conflicts_with_all = ["requests_per_second", "bytes_per_second", "stored_bytes", "table"])]
    none: bool,
}

impl LimitsArgs {
    /// Sets the limits, if any are given, and returns those in force; none after a dry run.
    pub(super) async fn run(self, client: &Client, dry_run: &DryRun) -> Result<Option<Value>, Failure> {
        let Self { name, requests_per_second, bytes_per_second, stored_bytes, table, none } = self;
        let tables = table.into_iter().collect();
        let limits = Limits { requests_per_second, bytes_per_second, stored_bytes, tables };
        if limits.is_empty() && !none {
            return Ok(Some(client.token(Some(&name)).await?["limits"].clone()));
        }
        if !none {
            warn_of_lost_quota(client, &name, &limits).await;
        }
        dry_run.run(client.set_limits(&name, &limits)).await
    }
}

/// An error is left for the change itself to report.
async fn warn_of_lost_quota(client: &Client, name: &str, new: &Limits) {
    let Ok(mut token) = client.token(Some(name)).await else { return };
    let old: Limits = serde_json::from_value(token["limits"].take()).unwrap_or_default();
    let whole = old.stored_bytes.filter(|_| new.stored_bytes.is_none());
    let tables = old.tables.iter().filter(|(table, _)| !new.tables.contains_key(*table));
    let flags = tables.map(|(table, bytes)| format!("--table {table}={bytes}B"));
    for flag in flags.chain(whole.map(|bytes| format!("--stored-bytes {bytes}B"))) {
        tracing::warn!("the token {name} loses a storage quota; to keep it, also pass {flag}");
    }
}

fn byte_rate(text: &str) -> anyhow::Result<NonZeroU64> {
    NonZeroU64::new(parse_size_bytes(text)?).context("must be at least 1B")
}

fn table_quota(text: &str) -> anyhow::Result<(String, u64)> {
    let (table, size) = text.rsplit_once('=').context("use a table and a size, such as orders=1GiB")?;
    Ok((table.to_owned(), parse_size_bytes(size)?))
}
