//! `quoring auth`: turns authentication on and off, and manages tokens.

mod limits;

use std::{
    io::{self, Write as _},
    path::{Path, PathBuf},
};

use clap::{Args, Subcommand};
use quoring_api::{
    text::{printable, typos},
    units,
};
use quoring_client::{Client, Issued};
use quoring_core::config::Config;
use serde_json::{Value, json};

use super::{
    data::{Connection, block_on},
    exit::{Failure, print_line, write_out},
    hints,
    operations::review::DryRun,
};
use crate::tools::launcher::Launcher;

/// Turn authentication on or off, and manage tokens
///
/// Only a token with all permissions can manage tokens. A new secret is printed to stdout, and cannot be
/// shown again.
#[derive(Debug, Args)]
#[command(arg_required_else_help = false)]
#[command(after_help = "Examples:\n  \
    export QUORING_TOKEN=$(quoring auth enable)\n  \
    quoring auth token create shop --allow 'read,write,list:orders:eu-*' --ttl 30d\n  \
    quoring auth token create monitor --cluster read\n  \
    quoring auth token limits shop --requests-per-second 500 --stored-bytes 1GiB\n  \
    quoring auth token rotate shop --grace 10m\n  \
    quoring auth token revoke shop")]
pub(super) struct Auth {
    #[command(subcommand)]
    command: AuthCommand,
    #[command(flatten)]
    dry_run: DryRun,
    #[command(flatten)]
    connection: Connection,
}

#[derive(Debug, Subcommand)]
enum AuthCommand {
    /// Require tokens from now on, and print the root token's secret
    ///
    /// Every node must be running, and must either require TLS or have a secret_file. If the cluster was
    /// created with auth = true, run this command on a node's own machine: in the directory of its
    /// cluster.toml, or with --token-file DIR/local.token.
    Enable {
        /// The cluster.toml of the server, if it runs on this machine
        #[arg(long, value_name = "FILE", default_value = Config::DEFAULT_PATH)]
        config: PathBuf,
    },
    /// Stop requiring tokens; existing tokens are kept
    Disable,
    /// Create, show, change, rotate and revoke tokens
    #[command(subcommand, arg_required_else_help = false)]
    Token(TokenCommand),
}

#[derive(Debug, Subcommand)]
enum TokenCommand {
    /// Create a token, and print its secret
    Create(TokenArgs),
    /// Print all tokens, one line of JSON each
    List,
    /// Print a token as JSON
    Show {
        /// The token's name [default: your own token]
        name: Option<String>,
    },
    /// Replace a token's permissions or its expiry
    Update(TokenArgs),
    /// Give a token a new secret, and print it
    ///
    /// If the secret of root is lost, run this on a node's own machine, with that node as --server and with
    /// --token-file DIR/local.token.
    Rotate {
        /// The token's name
        name: String,
        /// How long the old secret stays valid
        #[arg(long, value_name = "DURATION", default_value = "0s", value_parser = units::parse_duration_ms)]
        grace: u64,
    },
    /// Replace all limits of a token; without options, print them
    Limits(limits::LimitsArgs),
    /// Count the stored bytes that a token's quotas apply to
    Usage {
        /// The token's name
        name: String,
    },
    /// Remove a token
    #[command(visible_alias = "delete")]
    Revoke {
        /// The token's name
        name: String,
    },
}

#[derive(Debug, Args)]
struct TokenArgs {
    /// The token's name; a client certificate with this common name authenticates as the token
    name: String,
    /// Grant read, write or list on a table's rows; may be repeated. TABLE and ROWS may end in * to match a
    /// prefix. Flat keys are in the table kv
    #[arg(long, value_name = "PERMISSION,…:TABLE[:ROWS]", value_parser = data_grant)]
    allow: Vec<Value>,
    /// Grant permissions on the cluster
    #[arg(long, value_name = "PERMISSION,…", value_delimiter = ',')]
    #[arg(value_parser = ["read", "operate", "join"])]
    cluster: Vec<String>,
    /// Time until the token expires, such as 30d; in an update, none removes the expiry
    #[arg(long, value_name = "DURATION")]
    ttl: Option<String>,
}

fn data_grant(text: &str) -> Result<Value, String> {
    const USAGE: &str = "use read, write or list, then a table, such as read,write:orders";
    let (can, scope) = text.split_once(':').ok_or(USAGE)?;
    let (table, rows) = scope.split_once(':').unwrap_or((scope, "*"));
    let can: Vec<_> = can.split(',').collect();
    let known = ["read", "write", "list"];
    match can.iter().find(|permission| !known.contains(permission)) {
        Some(unknown) => Err(format!("{USAGE}{}", typos::suggestion(unknown, known))),
        None => Ok(json!({ "table": table, "rows": rows, "can": can })),
    }
}

impl TokenArgs {
    /// Returns `base` with the JSON fields that the arguments give.
    fn json_body(&self, mut base: Value) -> Value {
        let cluster = (!self.cluster.is_empty()).then(|| json!({ "cluster": self.cluster }));
        let rights: Vec<_> = self.allow.iter().cloned().chain(cluster).collect();
        if !rights.is_empty() {
            base["rights"] = rights.into();
        }
        if let Some(ttl) = &self.ttl {
            // An older server reads `168h`, but not `7d`. The server judges any other text, such as `none`.
            let ttl = units::parse_duration_ms(ttl).map_or_else(|_| ttl.clone(), units::format_duration_ms);
            base["ttl"] = ttl.into();
        }
        base
    }
}

impl Auth {
    pub(super) fn run(self) -> Result<(), Failure> {
        let (client, dry_run) = (self.connection.client()?, &self.dry_run);
        block_on(async {
            match self.command {
                AuthCommand::Enable { config } => {
                    print_secret(dry_run.run(with_first_token(client, &config).await?.enable_auth()).await?)
                }
                AuthCommand::Disable => print_ok(dry_run.run(client.disable_auth()).await?),
                AuthCommand::Token(command) => manage(&client, command, dry_run).await,
            }
        })
    }
}

/// If the server already asks for a token, and is a node of `config`, returns a client with its local one.
async fn with_first_token(client: Client, config: &Path) -> Result<Client, Failure> {
    let refusal = match client.token(None).await {
        Err(error) if error.status() == Some(http::StatusCode::UNAUTHORIZED) => error,
        Err(error) if error.status().is_none() => return Err(error.into()),
        _ => return Ok(client),
    };
    let nodes = Launcher::open(config, PathBuf::new()).map(|launcher| launcher.nodes()).unwrap_or_default();
    let server = refusal.server().host_port().replace("localhost:", "127.0.0.1:");
    let node = nodes.iter().find(|node| node.server().host_port() == server);
    let Some(token) = node.and_then(|node| node.local_token()) else {
        let why =
            "auth is enabled; for its first token, add --token-file DIR/local.token on the node's machine";
        return Err(Failure::Failed(why.into()));
    };
    Ok(client.with_token(Some(&token)))
}

async fn manage(client: &Client, command: TokenCommand, dry_run: &DryRun) -> Result<(), Failure> {
    let print = |token: Value| print_line(&token.to_string());
    match command {
        TokenCommand::Create(args) => {
            let token = args.json_body(json!({ "name": args.name, "rights": [] }));
            print_secret(dry_run.run(client.create_token(&token)).await?)
        }
        TokenCommand::List => client.tokens().await?.into_iter().try_for_each(print),
        TokenCommand::Show { name } => print(client.token(name.as_deref()).await?),
        TokenCommand::Update(args) => {
            let update = client.update_token(&args.name, &args.json_body(json!({})));
            dry_run.run(update).await?.map_or(Ok(()), print)
        }
        TokenCommand::Rotate { name, grace } => {
            print_secret(dry_run.run(client.rotate_token(&name, grace)).await?)
        }
        TokenCommand::Limits(args) => args.run(client, dry_run).await?.map_or(Ok(()), print),
        TokenCommand::Usage { name } => print(client.token_usage(&name).await?),
        TokenCommand::Revoke { name } => print_ok(dry_run.run(client.revoke_token(&name)).await?),
    }
}

fn print_ok(done: Option<()>) -> Result<(), Failure> {
    done.map_or(Ok(()), |()| print_line("OK"))
}

fn print_secret(issued: Option<Issued>) -> Result<(), Failure> {
    let Some(issued) = issued else { return Ok(()) };
    for warning in &issued.warnings {
        // A closed stderr must not cost the secret.
        let _ = writeln!(io::stderr(), "warning: {}", hints::complete(&printable::line(warning)));
    }
    write_out(issued.secret.expose().as_bytes())?;
    write_out(b"\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ttl_is_sent_in_units_that_older_servers_read() {
        for (typed, sent) in [("7d", "168h"), ("90s", "90s"), ("none", "none")] {
            let token =
                TokenArgs { name: "a".into(), allow: vec![], cluster: vec![], ttl: Some(typed.into()) };
            assert_eq!(token.json_body(json!({})), json!({ "ttl": sent }));
        }
    }
}
