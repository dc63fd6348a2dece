//! `quoring keyspace create`. All checks come before the first change, and each change is skipped or harmless
//! if it was made before, so the command can be repeated.

use std::{
    path::{self, Path, PathBuf},
    time::Duration,
};

use clap::Args;
use quoring_client::Server;
use quoring_core::auth::{ROOT, Token};
use serde_json::Value;

use super::{
    endpoints,
    token::{self, Namesake},
};
use crate::{
    cli::{
        cert::{failed, local_dir},
        data::Connection,
        exit::{Failure, print_line},
        operations::review::{DryRun, accepted},
    },
    cluster::diagnosis::words,
    runtime::tls::{CertDirectory, Holder, Issued},
};

#[derive(Debug, Args)]
pub(super) struct Create {
    /// The directory with ca.pem and ca.key, which gets NAME.pem and NAME.key [default: the directory with
    /// the CA of ./cluster.toml, or else tls]
    #[arg(long)]
    dir: Option<PathBuf>,
    /// The number of days for which a new certificate is valid
    #[arg(long, value_name = "COUNT", default_value_t = 365)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=36500))]
    days: u32,
    /// Replace an existing certificate, and keep the old files in previous/
    #[arg(long)]
    renew: bool,
}

impl Create {
    pub(super) async fn run(
        &self,
        connection: &Connection,
        name: &str,
        settings: &Value,
        dry_run: &DryRun,
    ) -> Result<(), Failure> {
        // A certificate for `root` would get all permissions as soon as tokens are turned on.
        if [ROOT, "ca"].contains(&name) {
            return Err(Failure::Usage(format!("the name '{name}' is reserved; choose another")));
        }
        if name.is_empty() {
            return Err(Failure::Usage("a keyspace needs a name".into()));
        }
        let client = connection.client()?;
        accepted(client.put_keyspace(name, settings).dry_run().await?)?;
        if !Token::is_name(name) {
            return Err(Failure::Usage(format!(
                "no token can have the name '{name}'; leave out ':' and '@'"
            )));
        }
        let has_auth = match client.token(None).await {
            Err(error) if !error.is_not_found() => return Err(error.into()),
            own => own.is_ok(),
        };
        let needs_token = match token::find(&client, name).await? {
            Namesake::Unrelated => {
                return Err(Failure::Failed(format!(
                    "the token {name} has other permissions, which the keyspace's certificate would get; choose \
                     another name, or revoke that token"
                )));
            }
            found => has_auth && found == Namesake::Absent,
        };
        if needs_token {
            accepted(token::create(&client, name).dry_run().await?)?;
        } else if has_auth {
            token::check_expiry(&client, name).await?;
        }

        let (mut nodes, wanted) = endpoints::candidates(&client, name).await?;
        let (is_secure, needs_identity) = (client.server().is_secure(), has_auth || name != "default");
        let dir = self.dir.clone().or_else(|| local_dir(connection)).unwrap_or_else(|| "tls".into());
        let dir = path::absolute(&dir).unwrap_or(dir);
        let must_issue = is_secure && self.must_issue(&dir, name)?;
        if is_secure {
            nodes =
                endpoints::verified(&nodes, &dir.join("ca.pem"), needs_identity, connection.timeout).await?;
        } else if needs_identity {
            return Err(Failure::Failed(
                "only a client certificate can choose this keyspace, and that needs TLS; name an https server, or \
                 restart a local cluster with quoring up --tls"
                    .into(),
            ));
        }

        if must_issue && !dry_run.is_set {
            let valid = Duration::from_secs(24 * 3600) * self.days;
            CertDirectory::open(&dir).issue(name, Holder::Client, valid).map_err(failed)?;
        }
        let Some(keyspace) = dry_run.run(client.put_keyspace(name, settings)).await? else { return Ok(()) };
        keyspace.warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
        if keyspace.keys > 0 {
            tracing::warn!(
                "the keyspace {name} exists already, with {}",
                words::counted(keyspace.keys, "key")
            );
        }
        let lacking =
            |why| Failure::Failed(format!("the token may be missing, so repeat the command: {why}"));
        if needs_token {
            // Nobody learns the secret, because the certificate stands for it.
            token::create(&client, name).run().await.map_err(lacking)?;
        }
        if has_auth {
            token::confine(&client, name).await.map_err(lacking)?;
        }
        let urls: Vec<_> = nodes.iter().take(wanted).map(Server::to_string).collect();
        print_line(&format!("--etcd-servers={}", urls.join(",")))?;
        if is_secure {
            let [ca, own] = ["ca", name].map(|name| dir.join(name).display().to_string());
            print_line(&format!(
                "--etcd-cafile={ca}.pem\n--etcd-certfile={own}.pem\n--etcd-keyfile={own}.key"
            ))?;
        }
        Ok(())
    }

    /// Returns whether a certificate has to be made, and fails if it could not be.
    fn must_issue(&self, path: &Path, name: &str) -> Result<bool, Failure> {
        let dir = CertDirectory::open(path);
        match Issued::check_vacant(path, name) {
            Err(_) if !self.renew && dir.has_client(name) => Ok(false),
            Err(taken) if !self.renew => Err(Failure::Failed(format!(
                "{taken}, and is not valid for the client {name}, which needs that common name, no host names \
                 and a CA of ca.pem; choose another name, or replace it with --renew"
            ))),
            _ => dir.check_signer().map(|()| true).map_err(failed),
        }
    }
}
