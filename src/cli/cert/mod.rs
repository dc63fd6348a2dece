//! `quoring cert`: makes certificates for a cluster, its nodes and its clients.

mod rotation;

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use clap::{Args, Subcommand};

use self::rotation::Survey;
pub(super) use self::rotation::{failed, local_dir};
use super::exit::{Failure, print_line};
use crate::runtime::{
    shell::quote,
    tls::{CertDirectory, Holder, Issued},
};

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
    /// The directory for certificates and keys [default: tls; status and retire prefer the directory with
    /// the CA of ./cluster.toml]
    #[arg(long, global = true)]
    dir: Option<PathBuf>,
    /// The number of days for which the certificate is valid [default: 3650 for the CA, otherwise 365]
    #[arg(long, global = true, value_name = "COUNT", value_parser = clap::value_parser!(u32).range(1..=36500))]
    days: Option<u32>,
    /// Replace existing files of the same name, and keep the old ones in previous/; running nodes reload
    /// their files
    #[arg(long, global = true)]
    renew: bool,
    #[command(subcommand)]
    what: What,
}

#[derive(Debug, Subcommand)]
enum What {
    /// Create a CA, in ca.pem and ca.key
    ///
    /// With --renew, this begins a rotation. A new CA signs from now on, and the old CA stays in ca.pem, so
    /// old and new certificates work together. Renew and install all certificates, and then end the rotation
    /// with quoring cert retire.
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
    /// Show which CAs the running nodes use
    ///
    /// The command exits with 1 unless every node has loaded this directory's ca.pem and a certificate of the
    /// current CA. If the cluster requires tokens, you need the cluster permissions read and operate.
    #[command(after_help = "Examples:\n  quoring cert status --wait 1m")]
    Status(Survey),
    /// End a rotation: remove the old CAs from ca.pem
    ///
    /// The command refuses while a node, a connected client or a certificate in this directory depends on an
    /// old CA, or while a node does not answer. Afterwards, copy ca.pem to every node and client.
    #[command(after_help = "Examples:\n  quoring cert retire --wait 1m")]
    Retire {
        /// Check nothing; certificates of the old CAs stop working
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        survey: Survey,
    },
}

impl Cert {
    pub(super) fn run(self) -> Result<(), Failure> {
        match &self.what {
            What::Ca => self.make_authority(),
            What::Node { hosts, name } => self.issue(name, Holder::Node(hosts)),
            What::Client { name } => self.issue(name, Holder::Client),
            What::Status(survey) => survey.status(&self.surveyed_dir(survey)),
            What::Retire { force, survey } => survey.retire(&self.surveyed_dir(survey), *force),
        }
    }

    fn dir(&self) -> &Path {
        self.dir.as_deref().unwrap_or(Path::new("tls"))
    }

    /// Also finds the CA of `quoring up --tls`, which is in the cluster's data directory.
    fn surveyed_dir(&self, survey: &Survey) -> PathBuf {
        self.dir.clone().or_else(|| local_dir(&survey.connection)).unwrap_or_else(|| self.dir().to_owned())
    }

    fn make_authority(&self) -> Result<(), Failure> {
        let dir = CertDirectory::create(self.dir()).map_err(failed)?;
        self.check_vacant("ca", "rotate the CA")?;
        let shown = quote(&self.dir().to_string_lossy()).into_owned();
        if dir.add_authority("Quoring", self.valid(3650)).map_err(failed)? {
            tracing::warn!(
                "the old CA stays trusted; renew all certificates, install them with the new ca.pem, and end the \
                 rotation with quoring cert retire --dir {shown}"
            );
        } else if self.renew {
            tracing::warn!(
                "{shown} had no CA to rotate, so no cluster trusts this new one; name a cluster's directory with \
                 --dir, such as data/tls"
            );
        }
        self.print_path("ca")
    }

    fn issue(&self, name: &str, holder: Holder<'_>) -> Result<(), Failure> {
        if name.is_empty() || name.contains('/') || name == "ca" {
            return Err(Failure::Usage(format!("'{name}' cannot be the name of the files")));
        }
        let dir = CertDirectory::open(self.dir());
        self.check_vacant(name, "replace it")?;
        dir.issue(name, holder, self.valid(365)).map_err(failed)?;
        self.print_path(name)
    }

    fn check_vacant(&self, name: &str, purpose: &str) -> Result<(), Failure> {
        match Issued::check_vacant(self.dir(), name) {
            Err(error) if !self.renew => Err(Failure::Failed(format!("{error}; to {purpose}, use --renew"))),
            _ => Ok(()),
        }
    }

    fn valid(&self, default_days: u32) -> Duration {
        Duration::from_secs(24 * 3600) * self.days.unwrap_or(default_days)
    }

    fn print_path(&self, name: &str) -> Result<(), Failure> {
        print_line(&self.dir().join(format!("{name}.pem")).display().to_string())
    }
}
