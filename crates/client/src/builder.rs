//! The way for an application to make a client: it checks every option, and turns retries on.

use std::{env, num::NonZeroUsize, path::PathBuf, time::Duration};

use quoring_api::text;
use rustls::RootCertStore;

use super::{
    Client, InvalidServer, Options, Server,
    connection::ENDLESS_TIMEOUT,
    tls::{self, pem},
    types::Secret,
};

/// The default time of a call. Half of it is longer than a node with default settings takes to respond.
const DEFAULT_CALL_TIMEOUT: Duration = Duration::from_secs(15);

/// The default of [`Builder::max_connections`]. With the idle connections and those of renewals, a client
/// stays below 256 descriptors, which is the usual limit on macOS.
const DEFAULT_CONNECTIONS: usize = 64;

/// The first node of the sample `cluster.toml`.
const DEFAULT_SERVER: &str = "http://127.0.0.1:7001";

/// The largest file with a token, bytes.
const MAX_TOKEN_FILE_BYTES: usize = 4 << 10;

/// The options of a client, from [`Client::builder`]. [`Builder::build`] reports any invalid one.
///
/// ```no_run
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let client = quoring_client::Client::builder(["https://kv-1:8080", "https://kv-2:8080"])
///     .token(std::env::var("QUORING_TOKEN")?)
///     .ca_file("tls/ca.pem")
///     .client_certificate("tls/app.pem", "tls/app.key")
///     .timeout(std::time::Duration::from_secs(5))
///     .build()?;
/// # Ok(()) }
/// ```
#[derive(Debug, Clone)]
#[must_use = "a builder does nothing until it is built"]
pub struct Builder {
    servers: Result<Vec<Server>, InvalidServer>,
    token: Option<Result<Secret, BuildError>>,
    token_file: Option<PathBuf>,
    ca_file: Option<PathBuf>,
    system_authorities: bool,
    identity: Option<(PathBuf, PathBuf)>,
    timeout: Duration,
    attempt_timeout: Option<Duration>,
    connect_timeout: Duration,
    max_connections: usize,
    straight_to_leaders: bool,
    zone: String,
}

/// Why a client cannot be built.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum BuildError {
    /// The list of servers is empty.
    #[error("a client needs at least one server")]
    NoServer,
    /// A server's URL is invalid.
    #[error(transparent)]
    Server(#[from] InvalidServer),
    /// No header can carry the token, or its file cannot be read.
    #[error(
        "a token is one word of printable ASCII, as quoring auth has printed it, or a readable file with one"
    )]
    Token,
    /// A timeout is zero.
    #[error("a timeout must be longer than zero")]
    ZeroTimeout,
    /// A server uses `https`, and no authority is trusted.
    #[error("https servers need ca_file(), or system_authorities() on a system that has some")]
    NoAuthority,
    /// There are options for TLS, and this server would be reached without it.
    #[error("{0} would be reached without TLS; write its URL with https://")]
    PlainServer(Server),
    /// A certificate or a key cannot be used.
    #[error(transparent)]
    File(#[from] tls::Error),
}

/// # Connecting
impl Client {
    /// Begins a client of the cluster that these nodes belong to. Each is `http://HOST:PORT` or
    /// `https://HOST:PORT`. Any node answers any request, and they are tried in this order.
    pub fn builder(servers: impl IntoIterator<Item = impl AsRef<str>>) -> Builder {
        Builder {
            servers: servers.into_iter().map(|server| server.as_ref().trim().parse()).collect(),
            token: None,
            token_file: None,
            ca_file: None,
            system_authorities: false,
            identity: None,
            timeout: DEFAULT_CALL_TIMEOUT,
            attempt_timeout: None,
            connect_timeout: Options::default().connect_timeout,
            max_connections: DEFAULT_CONNECTIONS,
            straight_to_leaders: false,
            zone: String::new(),
        }
    }

    /// Begins a client by the variables of the command line: `QUORING_SERVER` (URLs with commas between them,
    /// by default `http://127.0.0.1:7001`), `QUORING_TOKEN` and `QUORING_CA`. `QUORING_ZONE` names a
    /// [zone](Builder::zone).
    pub fn from_env() -> Builder {
        let variable = |name| env::var_os(name).filter(|value| !value.is_empty());
        let servers = variable("QUORING_SERVER").unwrap_or_else(|| DEFAULT_SERVER.into());
        let mut builder = Self::builder(servers.to_string_lossy().split(','));
        if let Some(secret) = variable("QUORING_TOKEN") {
            builder = builder.token(secret.to_string_lossy());
        }
        if let Some(name) = variable("QUORING_ZONE") {
            builder = builder.zone(name.to_string_lossy());
        }
        if builder.servers.iter().flatten().any(Server::is_secure) {
            builder.ca_file = variable("QUORING_CA").map(PathBuf::from);
        }
        builder
    }
}

impl Builder {
    /// Sends the secret of a token with every request.
    pub fn token(self, secret: impl AsRef<str>) -> Self {
        Self { token: Some(secret.as_ref().parse().map_err(|_| BuildError::Token)), token_file: None, ..self }
    }

    /// Takes the secret from a file, and reads that file again when a node refuses the secret. The client
    /// thus follows the rotations of its token. A file without a secret is [`BuildError::Token`].
    pub fn token_file(self, path: impl Into<PathBuf>) -> Self {
        Self { token_file: Some(path.into()), token: None, ..self }
    }

    /// Trusts the authorities in a PEM file, such as the one that `quoring cert ca` makes.
    pub fn ca_file(self, path: impl Into<PathBuf>) -> Self {
        Self { ca_file: Some(path.into()), ..self }
    }

    /// Trusts the authorities of the operating system, besides those of [`Builder::ca_file`].
    pub fn system_authorities(self) -> Self {
        Self { system_authorities: true, ..self }
    }

    /// Shows a certificate to servers that ask for one. Both files are in PEM format.
    pub fn client_certificate(self, cert: impl Into<PathBuf>, key: impl Into<PathBuf>) -> Self {
        Self { identity: Some((cert.into(), key.into())), ..self }
    }

    /// Sets the time of one call, with all its attempts. The default is 15 s.
    pub fn timeout(self, timeout: Duration) -> Self {
        Self { timeout: timeout.min(ENDLESS_TIMEOUT), ..self }
    }

    /// Sets the time after which a call leaves a server that has not responded completely, and tries the
    /// next. It must suffice to transfer your largest value. By default, a call gives a server half of
    /// [`Builder::timeout`], and leaves earlier only if the server does not answer a probe of `/healthz`.
    pub fn attempt_timeout(self, timeout: Duration) -> Self {
        Self { attempt_timeout: Some(timeout), ..self }
    }

    /// Sets the time for opening a connection. The default is 2 s.
    pub fn connect_timeout(self, timeout: Duration) -> Self {
        Self { connect_timeout: timeout.min(ENDLESS_TIMEOUT), ..self }
    }

    /// Sets how many connections calls use at a time. Further calls wait, the oldest first, and their
    /// timeout does not count while the cluster serves those ahead. The default
    /// is 64, and up to twice as many stay open while idle. Renewals, probes, watches and calls that wait for
    /// a lock or a change have connections of their own.
    pub fn max_connections(self, count: NonZeroUsize) -> Self {
        Self { max_connections: count.get(), ..self }
    }

    /// Sends each request for a cell or a row to the server that leads its shard, and a transaction to the
    /// leader of the shard that decides it. This saves a hop between nodes. Name every worker as a server,
    /// and give a token the right `cluster: read`. While it is in use, the client asks each server every 2 s
    /// what it leads. A request without a known leader goes to any server.
    pub fn straight_to_leaders(self) -> Self {
        Self { straight_to_leaders: true, ..self }
    }

    /// Prefers the servers of a zone. Calls and watches use other servers only while none of that zone is
    /// ready, and then return. Name the zone's workers as servers, or [discover](Client::discover) them. An
    /// unknown zone causes only a warning, and an empty name stands for no zone.
    pub fn zone(self, name: impl Into<String>) -> Self {
        Self { zone: name.into(), ..self }
    }

    /// Reads the files and returns the client. The first call opens a connection; [`Client::ready`] is one
    /// that only waits for the cluster.
    pub fn build(self) -> Result<Client, BuildError> {
        let Self { timeout, connect_timeout, .. } = self;
        let attempt_timeout = self.attempt_timeout.unwrap_or(timeout / 2);
        if [timeout, attempt_timeout, connect_timeout].contains(&Duration::ZERO) {
            return Err(BuildError::ZeroTimeout);
        }
        let servers = self.servers.clone()?;
        if servers.is_empty() {
            return Err(BuildError::NoServer);
        }
        let tls = Some(self.tls(&servers)?);
        let options = Options { timeout, connect_timeout, tls, ..Options::default() };
        let mut client = Client::bounded(servers, &options, self.max_connections)
            .with_retries(attempt_timeout)
            .in_zone(&self.zone);
        client = match self.token_file {
            Some(path) => {
                let read = move || text::read(&path, MAX_TOKEN_FILE_BYTES).ok()?.parse::<Secret>().ok();
                client.with_rotating_token(&read().ok_or(BuildError::Token)?, read)
            }
            None => client.with_token(self.token.transpose()?.as_ref()),
        };
        if self.attempt_timeout.is_none() {
            client = client.with_probes();
        }
        Ok(if self.straight_to_leaders { client.straight_to_leaders() } else { client })
    }

    fn tls(&self, servers: &[Server]) -> Result<rustls::ClientConfig, BuildError> {
        // `HOST:PORT` means `http`, and would get the token in the clear from a user who has asked for TLS.
        let wants_tls = self.ca_file.is_some() || self.system_authorities || self.identity.is_some();
        if let Some(plain) = servers.iter().find(|server| wants_tls && !server.is_secure()) {
            return Err(BuildError::PlainServer(plain.clone()));
        }
        let mut roots = match &self.ca_file {
            Some(path) => pem::read_bundle(path)?,
            None => RootCertStore::empty(),
        };
        if self.system_authorities {
            roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
        }
        if roots.is_empty() && servers.iter().any(Server::is_secure) {
            return Err(BuildError::NoAuthority);
        }
        let identity = self.identity.as_ref().map(|(cert, key)| (cert.as_path(), key.as_path()));
        Ok(tls::config_with_roots(roots, identity)?)
    }
}
