//! TLS settings of a node: the section `[tls]` of `cluster.toml`, or its flags. Also its shared secret.

use std::path::PathBuf;

/// The TLS settings of a node. All files are in PEM format.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Tls {
    /// The node's certificate, followed by those between it and the `ca`.
    pub cert: PathBuf,
    /// The private key of `cert`.
    pub key: PathBuf,
    /// The authorities whose certificates make a node, or identify a client.
    pub ca: PathBuf,
    /// Whether clients show a certificate. Nodes always do.
    pub client_auth: ClientAuth,
    /// Whether connections without TLS are accepted.
    pub mode: TlsMode,
}

/// The secret by which nodes prove themselves to each other without certificates.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Secret {
    /// The file that holds it.
    pub file: PathBuf,
    /// Whether nodes without a secret are accepted.
    pub mode: TlsMode,
}

/// Whether clients have to identify themselves with a certificate.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum ClientAuth {
    /// They are not asked for one.
    #[default]
    Off,
    /// They may show one; it has to be valid.
    Optional,
    /// They have to show one.
    Required,
}

/// Whether a node speaks TLS only; for a [`Secret`], whether it does so with other nodes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum TlsMode {
    /// Every connection uses TLS.
    #[default]
    Required,
    /// The node accepts connections with and without TLS, and connects to others either way. This is for
    /// switching a running cluster, node by node.
    Permissive,
}

impl ClientAuth {
    /// All values in their order, with their names.
    pub const NAMES: [(&'static str, ClientAuth); 3] =
        [("off", ClientAuth::Off), ("optional", ClientAuth::Optional), ("required", ClientAuth::Required)];

    /// Returns the value's name.
    pub fn as_str(self) -> &'static str {
        Self::NAMES[self as usize].0
    }
}

impl TlsMode {
    /// All values in their order, with their names.
    pub const NAMES: [(&'static str, TlsMode); 2] =
        [("required", TlsMode::Required), ("permissive", TlsMode::Permissive)];

    /// Returns the value's name.
    pub fn as_str(self) -> &'static str {
        Self::NAMES[self as usize].0
    }
}
