//! A node's part in authentication: it renews the TTL of its copy of the tokens, reports their uses, and does
//! not run with tokens if anybody could speak to it as a node.

use std::{
    fs::{self, File},
    io::{self, Write as _},
    os::unix::fs::OpenOptionsExt as _,
    time::Duration,
};

use quoring_api::{error::Error, secret::LOCAL_TOKEN_FILE};
use quoring_core::config;
use tokio::time::{Instant, sleep};

use super::{identity, state::Node};
use crate::{
    cluster::{diagnosis::words, rpc::auth::ReportUses},
    runtime::shell::quote,
};

/// Interval between confirmations of the map. A node that missed the push of a revocation gets it this way.
const CONFIRM_INTERVAL: Duration = Duration::from_secs(1);

/// Time limit for a confirmation, and for a report of uses.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(4);

const OPEN_TO_PEERS: &str = "auth needs nodes that prove themselves to each other; start every node with a secret_file, or require TLS";

const IF_DISABLED: &str =
    "if auth was disabled meanwhile, start this node so once, with the others in mode permissive";

/// The warning of a node whose file says `auth = true` in vain.
pub(super) const STILL_OPEN: &str =
    "the cluster asks for no tokens: auth = true holds only for a new one; run quoring auth enable";

/// Refuses settings with which `auth` would protect nothing, or let nobody in.
pub(super) fn check_config(config: &config::Node) -> anyhow::Result<()> {
    if config.settings.auth {
        anyhow::ensure!(config.admits_only_proven_peers(), OPEN_TO_PEERS);
        anyhow::ensure!(
            config.dir.is_some(),
            "auth = true needs a directory for the first token; without one, use quoring auth enable"
        );
    }
    Ok(())
}

/// Refuses to start open to peers in a cluster that is known to require tokens.
pub(super) fn check_peers(config: &config::Node, requires_tokens: Option<bool>) -> anyhow::Result<()> {
    let is_safe = config.admits_only_proven_peers() || requires_tokens != Some(true);
    anyhow::ensure!(is_safe, "{OPEN_TO_PEERS}; {IF_DISABLED}");
    Ok(())
}

/// Prepares a node before it accepts connections. It writes a new secret for the local token, which is the
/// way to the first root token, and back from a lost one.
pub(super) fn start(node: &Node, config: &config::Node) -> anyhow::Result<()> {
    let was_enabled = identity::map(node.host.store())?.map(|map| map.auth.enabled);
    if config.settings.auth && was_enabled == Some(false) {
        tracing::warn!("{STILL_OPEN}");
    }
    check_peers(config, was_enabled)?;
    if !node.authenticator.authenticates_peers() {
        return Ok(());
    }
    let Some(dir) = &config.dir else { return Ok(()) };
    let (path, secret) = (dir.join(LOCAL_TOKEN_FILE), node.authenticator.make_local_secret(config.listen));
    // Only connections from loopback, or from the address that the node listens on, may use the token.
    let host = match config.listen.is_unspecified() {
        true => format!("127.0.0.1:{}", config.port),
        false => config.advertise.to_string(),
    };
    let server =
        words::url(host, config.tls.as_ref().is_some_and(|tls| tls.mode == config::TlsMode::Required));
    let file = std::path::absolute(&path)?;
    node.authenticator.local_options.get_or_init(|| {
        format!("--server {} --token-file {}", quote(&server), quote(&file.to_string_lossy()))
    });
    let write = || -> io::Result<()> {
        // An old file may have another mode. If it stays, the next step fails.
        let _ = fs::remove_file(&path);
        let mut file = File::options().write(true).create_new(true).mode(0o600).open(&path)?;
        writeln!(file, "{}", secret.expose())
    };
    if let Err(error) = write() {
        // A full disk must not keep the node from serving.
        tracing::error!(%error, path = %path.display(), "write the local token");
    }
    Ok(())
}

/// Answers the leader that is about to enable `auth`.
pub(super) fn prepare(node: &Node) -> Result<(), Error> {
    if !node.authenticator.authenticates_peers() {
        return Err(Error::Refused(OPEN_TO_PEERS.into()));
    }
    // The TTL must not have ended when the new map arrives, or requests would fail until the first
    // confirmation.
    if node.router.requires_tokens() == Some(false) {
        node.authenticator.confirm(node.host.clock().elapsed_ms());
    }
    Ok(())
}

/// Renews the TTL of the tokens. Returns only if the map requires tokens, and this node must not run with
/// them.
///
/// It also asks while its map requires none. No map is sent to a node that was removed, and with an old one
/// that node would pass on anybody's requests.
pub(super) async fn renew_token_ttl(node: &Node) -> anyhow::Error {
    // The router, which sends the epochs, lives as long as the node.
    let mut epochs = node.router.epochs();
    if !node.authenticator.authenticates_peers() {
        drop(epochs.wait_for(|_| node.router.requires_tokens() == Some(true)).await);
        return anyhow::anyhow!(OPEN_TO_PEERS);
    }
    drop(epochs.wait_for(|_| node.router.map().is_some()).await);
    loop {
        if let Err(error) = confirm_and_report(node).await {
            tracing::debug!(%error, "confirm the tokens");
        }
        sleep(CONFIRM_INTERVAL).await;
    }
}

async fn confirm_and_report(node: &Node) -> Result<(), Error> {
    // The TTL counts from the question: the answer may be delayed for any time.
    let (asked_ms, deadline) = (node.host.clock().elapsed_ms(), Instant::now() + CONFIRM_TIMEOUT);
    node.confirm_map(deadline).await?;
    node.authenticator.confirm(asked_ms);
    let uses = node.authenticator.unreported_uses();
    if !uses.is_empty() {
        node.router.coordinate(ReportUses { uses: uses.clone() }, deadline).await?;
        node.authenticator.mark_reported(&uses);
    }
    Ok(())
}
