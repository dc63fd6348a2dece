//! The options by which a command finds its cluster, and proves itself there.

use std::{
    fmt,
    path::{Path, PathBuf},
    time::Duration,
};

use clap::Args;
use quoring_api::{text, units};
use quoring_client::{self as client, Client, Server, Target};
use quoring_core::{auth::Secret, config::Config};
use zeroize::Zeroizing;

use super::default_servers::{Among, Servers};
use crate::{cli::exit::Failure, runtime::tls::ClientFiles};

/// The heading of these options in a command's help.
const HEADING: &str = "Connection options";

/// A node of `cluster.toml` that fails a request later than this has waited for the cluster, as all would.
const LOCAL_FAILOVER_WINDOW: Duration = Duration::from_millis(500);

/// The largest file with a token, bytes.
const MAX_TOKEN_FILE_BYTES: usize = 4 << 10;

/// The token to send.
#[derive(Args)]
pub(in crate::cli) struct TokenSource {
    /// A token's secret; prefer $QUORING_TOKEN, because other users of this machine can see arguments
    #[arg(long, global = true, value_name = "SECRET", env = "QUORING_TOKEN", hide_env_values = true)]
    #[arg(help_heading = HEADING)]
    token: Option<String>,
    /// Read the token's secret from this file, and read it again if a node refuses the secret
    #[arg(long, global = true, value_name = "FILE", help_heading = HEADING)]
    token_file: Option<PathBuf>,
}

impl TokenSource {
    /// Returns the secret. clap does not parse it, because its error would quote it.
    pub(in crate::cli) fn secret(&self) -> Result<Option<Secret>, Failure> {
        let text = match (&self.token_file, &self.token) {
            (Some(path), _) => text::read(path, MAX_TOKEN_FILE_BYTES)
                .map_err(|error| Failure::Usage(format!("cannot read {}: {error}", path.display())))?,
            (None, Some(text)) if !text.is_empty() => Zeroizing::new(text.clone()),
            (None, _) => return Ok(None),
        };
        text.parse::<Secret>().map(Some).map_err(|error| Failure::Usage(error.to_string()))
    }
}

impl fmt::Debug for TokenSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TokenSource(..)")
    }
}

/// What a connection to the servers needs.
pub(in crate::cli) struct Credentials {
    pub(in crate::cli) tls: Option<rustls::ClientConfig>,
    pub(in crate::cli) token: Option<Secret>,
}

/// The servers to connect to.
#[derive(Debug, Args)]
pub(in crate::cli) struct Connection {
    /// One or more nodes of the cluster, which are tried in turn [default: the running nodes of
    /// ./cluster.toml, then http://127.0.0.1:7001, or else http://127.0.0.1:8080]
    #[arg(long, global = true, value_name = "URL,…", value_delimiter = ',', env = "QUORING_SERVER")]
    #[arg(help_heading = HEADING)]
    server: Vec<String>,
    /// The CA certificates that verify https servers, in PEM format [default without --server: those of
    /// ./cluster.toml]
    #[arg(long, global = true, value_name = "FILE", env = "QUORING_CA", help_heading = HEADING)]
    ca: Option<PathBuf>,
    /// A client certificate, for servers that ask for one
    #[arg(long, global = true, value_name = "FILE", requires = "key", help_heading = HEADING)]
    cert: Option<PathBuf>,
    /// The client certificate's private key
    #[arg(long, global = true, value_name = "FILE", requires = "cert", help_heading = HEADING)]
    key: Option<PathBuf>,
    #[command(flatten)]
    pub(in crate::cli) token: TokenSource,
    /// How long to wait for the response
    #[arg(long, global = true, value_name = "DURATION", default_value = "10s", value_parser = duration)]
    #[arg(help_heading = HEADING)]
    pub(in crate::cli) timeout: Duration,
}

impl Connection {
    /// Returns the connection to one node, whatever `--server` says.
    pub(in crate::cli) fn with_node(self, host: &str, port: u16) -> Self {
        Self { server: vec![format!("{host}:{port}")], ..self }
    }

    /// Returns the connection for a request that takes this much longer than others.
    pub(in crate::cli) fn with_more_time(self, more: Duration) -> Self {
        Self { timeout: self.timeout + more, ..self }
    }

    /// Returns the connection that tries this one of its servers first.
    pub(in crate::cli) fn starting_at(mut self, first: &Server) -> Self {
        let index = self.server.iter().position(|name| name.parse().is_ok_and(|it: Server| it == *first));
        self.server.rotate_left(index.unwrap_or(0));
        self
    }

    /// Returns a `--key` without `--cert`, which only `restore` accepts, as the name of a stored key.
    pub(in crate::cli) fn key_without_cert(&self) -> Option<&Path> {
        self.key.as_deref().filter(|_| self.cert.is_none())
    }

    pub(in crate::cli) fn names_server(&self) -> bool {
        !self.server.is_empty()
    }

    /// Returns whether one of the servers is this port of loopback.
    pub(in crate::cli) fn names_local_port(&self, port: u16) -> bool {
        let names = ["127.0.0.1", "localhost"].map(|host| format!("{host}:{port}"));
        let is_named = |server: Server| names.iter().any(|name| name == server.host_port());
        self.server.iter().any(|server| server.parse().is_ok_and(is_named))
    }

    /// Returns whether `--server` names other servers than the environment does.
    pub(in crate::cli) fn overrides_server(&self) -> bool {
        self.server.join(",") != std::env::var("QUORING_SERVER").unwrap_or_default()
    }

    pub(in crate::cli) fn client(&self) -> Result<Client, Failure> {
        Ok(self.client_and_credentials()?.0)
    }

    pub(in crate::cli) async fn target(&self) -> Result<Target, Failure> {
        Target::of(self.client()?).await.map_err(|error| Failure::Failed(error.to_string()))
    }

    /// Returns a client, and what it proves itself with. A file may be a pipe, so only a regular file with a
    /// token is ever read again.
    pub(in crate::cli) fn client_and_credentials(&self) -> Result<(Client, Credentials), Failure> {
        self.connect(Among::All)
    }

    /// Returns a client for one of the checks of `/readyz`, most of which are about the node that answers.
    pub(in crate::cli) fn client_for_check(&self, check: &str) -> Result<Client, Failure> {
        let among = match check {
            "linearizable" => Among::All,
            "ready" => Among::FirstAnswering,
            _ => Among::First,
        };
        Ok(self.connect(among)?.0)
    }

    fn connect(&self, among: Among) -> Result<(Client, Credentials), Failure> {
        let files =
            ClientFiles { ca: self.ca.as_deref(), identity: self.cert.as_deref().zip(self.key.as_deref()) };
        let token = self.token.secret()?;
        let Servers { list, tls } = match self.names_server() {
            true => Servers::named(&self.server, files)?,
            false => Servers::find(Path::new(Config::DEFAULT_PATH), among, files, token.as_ref())?,
        };
        let options = client::Options { timeout: self.timeout, tls, ..client::Options::default() };
        let window = if self.names_server() { Duration::MAX } else { LOCAL_FAILOVER_WINDOW };
        let client = Client::new(list, &options).with_failover_window(window);
        let client = match (&token, self.token.token_file.clone().filter(|path| path.is_file())) {
            (Some(token), Some(path)) => client.with_rotating_token(token, move || {
                text::read(&path, MAX_TOKEN_FILE_BYTES).ok()?.parse().ok()
            }),
            _ => client.with_token(token.as_ref()),
        };
        Ok((client, Credentials { tls: options.tls, token }))
    }

    /// Returns a client whose calls outlast an election, or a node that hangs.
    pub(in crate::cli) fn retrying_client(&self) -> Result<Client, Failure> {
        Ok(self.client()?.with_retries(self.timeout / 2))
    }
}

pub(in crate::cli) fn duration(text: &str) -> Result<Duration, units::InvalidUnit> {
    units::parse_duration_ms(text).map(Duration::from_millis)
}
