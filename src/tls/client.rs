//! TLS for clients of a cluster.

use std::path::Path;

use rustls::{ClientConfig, RootCertStore};

use super::{
    credentials::provider,
    error::Error,
    pem::{certificates, private_key, read, roots, unfit},
};

/// The files of a client, in PEM format.
#[derive(Debug, Clone, Copy, Default)]
pub struct ClientFiles<'a> {
    /// The authorities that the servers' certificates come from. Without any, no server is trusted.
    pub ca: Option<&'a Path>,
    /// The client's own certificate and its private key.
    pub identity: Option<(&'a Path, &'a Path)>,
}

/// Reads a client's files.
pub fn client_config(files: ClientFiles<'_>) -> Result<ClientConfig, Error> {
    let roots = match files.ca {
        Some(ca) => roots(ca, &read(ca)?)?,
        None => RootCertStore::empty(),
    };
    let config = ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .expect("the provider has the default versions")
        .with_root_certificates(roots);
    let Some((cert, key)) = files.identity else { return Ok(config.with_no_client_auth()) };
    let chain = certificates(cert, &read(cert)?)?;
    config
        .with_client_auth_cert(chain, private_key(key, &read(key)?)?)
        .map_err(|error| unfit(cert, key, &error))
}
