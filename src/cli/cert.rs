//! `quoring cert`: makes certificates for a cluster, its nodes and its clients.

use std::{io, path::PathBuf, time::Duration};

use clap::{Args, Subcommand};

use super::exit::{Failure, print_line};
use crate::runtime::tls::{Authority, Issued};

const SECONDS_PER_DAY: i64 = 24 * 3600;

/// Create a CA, and TLS certificates for nodes and clients
///
/// Create the CA first. Each certificate is written to NAME.pem, and its private key to NAME.key. Anyone who
/// has ca.key can add a node to the cluster, so keep that file off the nodes.
#[derive(Debug, Args)]
#[command(arg_required_else_help = false)]
#[command(after_help = "Examples:\n  \
    quoring cert ca\n  \
    quoring cert node 10.0.0.1 db1.example.com --name db1\n  \
    quoring cert client alice\n  \
    quoring serve 8080 --listen 10.0.0.1 --tls-cert tls/db1.pem --tls-key tls/db1.key --tls-ca tls/ca.pem\n  \
    curl --cacert tls/ca.pem https://10.0.0.1:8080/readyz")]
pub(super) struct Cert {
    /// The directory for certificates and keys
    #[arg(long, global = true, default_value = "tls")]
    dir: PathBuf,
    /// The number of days for which the certificate is valid [default: 3650 for the CA, otherwise 365]
    #[arg(long, global = true, value_name = "COUNT", value_parser = clap::value_parser!(u32).range(1..=36500))]
    days: Option<u32>,
    /// Replace existing files of the same name; running nodes reload them
    #[arg(long, global = true)]
    renew: bool,
    #[command(subcommand)]
    what: What,
}

#[derive(Debug, Subcommand)]
enum What {
    /// Create a CA, in ca.pem and ca.key
    Ca,
    /// Create a certificate for a node
    Node {
        /// The node's host names or IP addresses, including the host of its --advertise
        #[arg(required = true)]
        hosts: Vec<String>,
        /// The base name of the .pem and .key files
        #[arg(long, default_value = "node")]
        name: String,
    },
    /// Create a certificate for a client
    Client {
        /// The client's name, which is also the base name of the files
        name: String,
    },
}

impl Cert {
    pub(super) fn run(self) -> Result<(), Failure> {
        let days = self.days.unwrap_or(if matches!(self.what, What::Ca) { 3650 } else { 365 });
        let valid = Duration::from_secs(24 * 3600) * days;
        let failed = |error: &dyn std::fmt::Display| Failure::Failed(format!("cannot make it: {error}"));
        let mut authority_end = None;
        let mut authority = || -> Result<Authority, Failure> {
            let issued = Issued::read(&self.dir, "ca").map_err(|error| {
                let dir = self.dir.display();
                Failure::Failed(format!("cannot read {dir}/ca.pem and ca.key: {error}; see quoring cert ca"))
            })?;
            authority_end = issued.expires_at();
            Authority::read(&issued).map_err(|error| failed(&error))
        };
        let (name, issued) = match &self.what {
            What::Ca => ("ca", Authority::create("Quoring", valid)),
            What::Node { hosts, name } => (name.as_str(), authority()?.issue_node(hosts, valid)),
            What::Client { name } => (name.as_str(), authority()?.issue_client(name, valid)),
        };
        if name.is_empty() || name.contains('/') || (name == "ca" && !matches!(self.what, What::Ca)) {
            return Err(Failure::Usage(format!("'{name}' cannot be the name of the files")));
        }
        let issued = issued.map_err(|error| failed(&error))?;
        issued.write(&self.dir, name, self.renew).map_err(|error| {
            let exists = error.kind() == io::ErrorKind::AlreadyExists;
            Failure::Failed(format!("{error}{}", if exists { "; to replace it, use --renew" } else { "" }))
        })?;
        if let Some((end, authority_end)) = issued.expires_at().zip(authority_end)
            && end > authority_end + SECONDS_PER_DAY
        {
            let days = (end - authority_end) / SECONDS_PER_DAY;
            tracing::warn!(
                "the certificate outlives its authority by {days} days, and is refused from the authority's end on; \
                 make a new authority before that"
            );
        }
        print_line(&self.dir.join(format!("{name}.pem")).display().to_string())
    }
}
