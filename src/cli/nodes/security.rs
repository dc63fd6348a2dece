//! The flags by which a node proves itself: its TLS files, and its shared secret.
//! Also their protection in memory.

use std::{fs, path::PathBuf};

use clap::Args;
use quoring_core::config::{ClientAuth, Secret, Tls, TlsMode};
use rustix::process::{Resource, Rlimit, setrlimit};

/// The TLS settings of a node; see `quoring cert`.
#[derive(Debug, Clone, Args)]
pub(super) struct TlsFiles {
    /// Serve over TLS with this certificate, which must name the host of --advertise. Changed files are
    /// reloaded [default: what cluster.toml says, except for workers]
    #[arg(long = "tls-cert", value_name = "FILE", env = "QUORING_TLS_CERT", requires_all = ["key", "ca"])]
    cert: Option<PathBuf>,
    /// The certificate's private key
    #[arg(long = "tls-key", value_name = "FILE", env = "QUORING_TLS_KEY", requires = "cert")]
    key: Option<PathBuf>,
    /// The CA certificates that verify other nodes and clients
    #[arg(long = "tls-ca", value_name = "FILE", env = "QUORING_TLS_CA", requires = "cert")]
    ca: Option<PathBuf>,
    /// Whether clients must present a certificate: off, optional or required
    #[arg(long = "tls-client-auth", value_name = "WHETHER", default_value = "off", value_parser = client_auth)]
    client_auth: ClientAuth,
    /// required accepts only TLS; permissive also accepts plain connections, while you switch a running
    /// cluster
    #[arg(long = "tls-mode", value_name = "MODE", default_value = "required", value_parser = tls_mode)]
    mode: TlsMode,
}

impl TlsFiles {
    pub(super) fn settings(&self) -> Option<Tls> {
        let (cert, key, ca) = (self.cert.clone()?, self.key.clone()?, self.ca.clone()?);
        Some(Tls { cert, key, ca, client_auth: self.client_auth, mode: self.mode })
    }
}

/// The shared secret of a node.
#[derive(Debug, Clone, Args)]
pub(super) struct SecretFile {
    /// Without TLS, talk only to nodes that know the secret in this file. During a rotation, a second line
    /// holds another accepted secret [default: what cluster.toml says, except for workers]
    #[arg(long, value_name = "FILE")]
    secret_file: Option<PathBuf>,
    /// required refuses nodes without a secret; permissive accepts them, while you switch a running cluster
    #[arg(long, value_name = "MODE", default_value = "required", value_parser = tls_mode, requires = "secret_file")]
    secret_mode: TlsMode,
}

impl SecretFile {
    pub(super) fn settings(&self) -> Option<Secret> {
        Some(Secret { file: self.secret_file.clone()?, mode: self.secret_mode })
    }
}

/// Keeps this process's memory, with its keys and its clients' tokens, out of the dump of a crash.
pub(super) fn forbid_core_dumps() {
    let limited = setrlimit(Resource::Core, Rlimit { current: Some(0), maximum: Some(0) });
    // The limit does not hold for a dump that is piped to a program (core(5)). `PR_SET_DUMPABLE` would, but
    // it also hides the process from its own user's monitoring.
    if let Err(error) = fs::write("/proc/self/coredump_filter", "0").and(limited.map_err(Into::into)) {
        tracing::warn!(%error, "cannot forbid core dumps; one would hold this node's keys");
    }
}

fn client_auth(text: &str) -> Result<ClientAuth, String> {
    named(text, &ClientAuth::NAMES)
}

fn tls_mode(text: &str) -> Result<TlsMode, String> {
    named(text, &TlsMode::NAMES)
}

fn named<T: Copy>(text: &str, names: &[(&str, T)]) -> Result<T, String> {
    let found = names.iter().find(|(name, _)| *name == text).map(|(_, value)| *value);
    found.ok_or_else(|| {
        let names: Vec<_> = names.iter().map(|(name, _)| *name).collect();
        format!("must be one of {}{}", names.join(", "), quoring_api::text::typos::suggestion(text, names))
    })
}
