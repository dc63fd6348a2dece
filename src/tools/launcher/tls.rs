//! The certificates that `quoring up --tls` makes for the nodes of this machine. They are in `data_dir/tls`,
//! and as long as they are there, the nodes use them.

use std::{path::Path, time::Duration};

use quoring_core::config::{self, ClientAuth, TlsMode};

use super::Error;
use crate::runtime::tls::{CertDirectory, ClientFiles, Holder, client_config};

/// How long the certificates are valid: they are for trying.
const VALID: Duration = Duration::from_secs(3650 * 24 * 3600);

/// Returns the settings of nodes that use the certificates in this `data_dir`.
fn settings(data_dir: &Path) -> config::Tls {
    let file = |name| data_dir.join("tls").join(name);
    let (cert, key, ca) = (file("node.pem"), file("node.key"), file("ca.pem"));
    // A client of etcd's API chooses its keyspace by a certificate.
    config::Tls { cert, key, ca, client_auth: ClientAuth::Optional, mode: TlsMode::Required }
}

/// Returns the settings of nodes that use the certificates in this `data_dir`, if there are any.
pub(super) fn existing(data_dir: &Path) -> Option<config::Tls> {
    Some(settings(data_dir)).filter(|tls| tls.cert.exists())
}

/// Returns what a client of the nodes needs.
pub(super) fn client(tls: &config::Tls) -> Result<rustls::ClientConfig, Error> {
    let files = ClientFiles { ca: Some(&tls.ca), identity: Some((&tls.cert, &tls.key)) };
    client_config(files).map_err(|error| Error::Failed(error.to_string()))
}

/// Makes a certificate for the nodes with this `data_dir`, and returns their settings. A CA that is there
/// already signs it, because clients trust that CA.
pub(super) fn make(data_dir: &Path, name: &str) -> Result<config::Tls, Error> {
    let make = || {
        let dir = CertDirectory::create(&data_dir.join("tls"))?;
        // Another `up` may have held the directory first.
        if existing(data_dir).is_some() {
            return Ok(());
        }
        if dir.check_signer().is_err() {
            dir.add_authority(name, VALID)?;
        }
        dir.issue("node", Holder::Node(&["localhost", "127.0.0.1", "::1"].map(str::to_owned)), VALID)
    };
    make().map_err(|error| Error::Failed(format!("cannot make certificates: {error:#}")))?;
    Ok(settings(data_dir))
}
