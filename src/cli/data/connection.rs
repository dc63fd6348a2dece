//! The options by which a command finds its cluster, and proves itself there.

use std::{
    fmt,
    io::{self, Read as _, Write as _},
    net::{Ipv4Addr, SocketAddr, TcpStream},
    path::PathBuf,
    time::Duration,
};

use clap::Args;
use quoring_api::{text, units};
use quoring_client::{self as client, Client, Server};
use quoring_core::auth::Secret;
use zeroize::Zeroizing;

use crate::{
    cli::exit::Failure,
    runtime::tls::{ClientFiles, client_config},
};

/// The heading of these options in a command's help.
const HEADING: &str = "Connection options";

/// The port of the first node in the sample `cluster.toml`.
const UP_PORT: u16 = 7001;

/// The port of `quoring serve` without arguments.
pub(in crate::cli) const SERVE_PORT: u16 = 8080;

/// Time limit for each step of a look at a default port.
const DEFAULT_PORT_TIMEOUT: Duration = Duration::from_secs(2);

/// The most that is read of the answer to that look, bytes.
const MAX_PROBE_BYTES: u64 = 4096;

/// The largest file with a token, bytes.
const MAX_TOKEN_FILE_BYTES: usize = 4 << 10;

/// Returns the server of a command that names none. The two defaults may be different clusters, so one is
/// chosen before the first request, and no failure leads from one to the other.
pub(in crate::cli) fn default_server() -> String {
    format!("http://127.0.0.1:{}", choose_port(UP_PORT, SERVE_PORT))
}

fn choose_port(first: u16, second: u16) -> u16 {
    let connect = |port| {
        TcpStream::connect_timeout(&SocketAddr::from((Ipv4Addr::LOCALHOST, port)), DEFAULT_PORT_TIMEOUT)
    };
    let is_free = connect(first).is_err_and(|error| error.kind() == io::ErrorKind::ConnectionRefused);
    if is_free && connect(second).and_then(is_quoring).unwrap_or(false) { second } else { first }
}

/// Returns whether a server answers as a node does. Many programs listen on 8080, and none of them may get a
/// write or a token.
fn is_quoring(mut server: TcpStream) -> io::Result<bool> {
    server.set_read_timeout(Some(DEFAULT_PORT_TIMEOUT))?;
    server.write_all(b"HEAD /healthz HTTP/1.0\r\n\r\n")?;
    let mut head = Vec::new();
    server.take(MAX_PROBE_BYTES).read_to_end(&mut head)?;
    Ok(String::from_utf8_lossy(&head).to_ascii_lowercase().contains("\r\nquoring-request-id:"))
}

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
    /// One or more nodes of the cluster, which are tried in turn [default: http://127.0.0.1:7001 for quoring
    /// up, or otherwise http://127.0.0.1:8080 for quoring serve]
    #[arg(long, global = true, value_name = "URL,…", value_delimiter = ',', env = "QUORING_SERVER")]
    #[arg(help_heading = HEADING)]
    server: Vec<String>,
    /// The CA certificates that verify https servers, in PEM format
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

    /// Returns a client, and what it proves itself with. A file may be a pipe, so only a regular file with a
    /// token is ever read again.
    pub(in crate::cli) fn client_and_credentials(&self) -> Result<(Client, Credentials), Failure> {
        let named = if self.names_server() { &self.server } else { &vec![default_server()] };
        let servers = named.iter().map(|server| server.parse()).collect::<Result<Vec<Server>, _>>()?;
        let identity = self.cert.as_deref().zip(self.key.as_deref());
        let tls = tls(&servers, ClientFiles { ca: self.ca.as_deref(), identity })?;
        let options = client::Options { timeout: self.timeout, tls, ..client::Options::default() };
        let token = self.token.secret()?;
        let client = Client::new(servers, &options);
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

/// Returns what connections to these servers need, if one of them uses TLS.
pub(in crate::cli) fn tls(
    servers: &[Server],
    files: ClientFiles<'_>,
) -> Result<Option<rustls::ClientConfig>, Failure> {
    if !servers.iter().any(Server::is_secure) {
        return Ok(None);
    }
    if files.ca.is_none() {
        return Err(Failure::Usage("https servers need --ca FILE, or $QUORING_CA".to_owned()));
    }
    client_config(files).map(Some).map_err(|error| Failure::Usage(error.to_string()))
}

pub(in crate::cli) fn duration(text: &str) -> Result<Duration, units::InvalidUnit> {
    units::parse_duration_ms(text).map(Duration::from_millis)
}
