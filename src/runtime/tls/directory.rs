//! A directory with a CA and the certificates that it has issued, and the rotation of that CA.
//!
//! `ca.pem` lists all trusted CAs, and the one that belongs to `ca.key` signs. A rotation has to be safe in
//! both directions while some machines still have their old files:
//!
//! - A machine with new files accepts old certificates, because the old CA stays in `ca.pem`.
//! - A machine with old files accepts new certificates, because each carries a *cross certificate*: the new
//!   CA's key, signed by the old CA (RFC 4210, section 4.4). A CA of the release 0.2.0 allows no
//!   intermediates. Its successor has the same name, so the cross certificate does not count as one
//!   (RFC 5280, section 4.2.1.9), except in Go.
//!
//! The new CA never signs the old key. A machine that drops the old CA thus refuses all old certificates.

use std::{
    collections::BTreeSet,
    fs::{self, File},
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context as _, Result, ensure};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use quoring_client::tls::{ClientFiles, client_config, pem};
use rcgen::{KeyPair, PublicKeyData as _};
use rustls::pki_types::CertificateDer;
use x509_parser::{certificate::X509Certificate, parse_x509_certificate};

use super::{
    certificates::{Authority, Issued, replace_files},
    expiry::end_of,
    in_use::{Chain, authority_of, fingerprint},
    names::hosts_of,
};
use crate::runtime::{
    durable::{self, Readers},
    shell::quote,
};

/// The cross certificates, the newest first.
const CROSS_FILE: &str = "ca.cross";

/// A client may be this many rotations behind.
const MAX_CROSS_CERTIFICATES: usize = 3;

/// The most old CAs in `ca.pem`. A verifier tries each CA of a name, and limits its attempts.
const MAX_OLD_AUTHORITIES: usize = 8;

const SECONDS_PER_DAY: i64 = 24 * 3600;

/// The holder of a certificate.
#[derive(Clone, Copy)]
pub(crate) enum Holder<'a> {
    /// A node at these hosts.
    Node(&'a [String]),
    Client,
}

/// The CAs of a directory, by their fingerprints.
pub(crate) struct Rotation {
    pub(crate) current: String,
    /// The predecessors of the current CA that are still trusted.
    pub(crate) old: BTreeSet<String>,
    /// These, and any unrelated CAs in `ca.pem`.
    pub(crate) trusted: BTreeSet<String>,
    /// The certificates in the directory that depend on an old CA.
    pub(crate) outdated: BTreeSet<String>,
}

/// An open directory. Other commands wait until it is dropped.
pub(crate) struct CertDirectory {
    path: PathBuf,
    _lock: Option<File>,
}

/// The CA that signs.
struct Signer {
    authority: Authority,
    certificate: CertificateDer<'static>,
    cross: Chain,
}

impl CertDirectory {
    pub(crate) fn create(path: &Path) -> Result<Self> {
        fs::create_dir_all(path).with_context(|| format!("cannot create {}", path.display()))?;
        Ok(Self::open(path))
    }

    pub(crate) fn open(path: &Path) -> Self {
        // Some network file systems cannot lock a directory, and must work all the same.
        Self { path: path.to_owned(), _lock: File::open(path).ok().filter(|dir| dir.lock().is_ok()) }
    }

    /// Fails with the reason why the directory cannot sign.
    pub(crate) fn check_signer(&self) -> Result<()> {
        self.signer().map(drop)
    }

    /// Returns whether `NAME.pem` and `NAME.key` are a valid certificate and key for the client of this name.
    pub(crate) fn has_client(&self, name: &str) -> bool {
        let [cert, key] = ["pem", "key"].map(|extension| self.path.join(format!("{name}.{extension}")));
        let (Ok(chain), Ok(trusted)) = (read(&cert), read(&self.path.join("ca.pem"))) else { return false };
        common_name(&chain[0]).as_deref() == Some(name)
            && hosts_of(&chain[0]).is_empty()
            && authority_of(&chain, &trusted).is_some()
            && client_config(ClientFiles { ca: None, identity: Some((&cert, &key)) }).is_ok()
    }

    /// Makes a CA, which succeeds the present one if there is one. Returns whether there was.
    ///
    /// `ca.key` is replaced last. After an interruption, the old CA therefore still signs, and `ca.pem` has
    /// at most one more CA, which has signed nothing.
    pub(crate) fn add_authority(&self, name: &str, valid: Duration) -> Result<bool> {
        let (old, trusted) = (self.signer(), read(&self.path.join("ca.pem")).unwrap_or_default());
        let name = old.as_ref().ok().and_then(|old| common_name(&old.certificate)).unwrap_or(name.to_owned());
        let mut new = Authority::create(&name, valid)?;
        match old {
            Ok(old) => {
                ensure!(
                    trusted.iter().filter(|it| old.succeeds(it)).count() < MAX_OLD_AUTHORITIES,
                    "ca.pem has {MAX_OLD_AUTHORITIES} old CAs already; first run `quoring cert retire --dir {}`",
                    quote(&self.path.to_string_lossy())
                );
                let limit = parse(&old.certificate)
                    .and_then(|it| it.basic_constraints().ok()??.value.path_len_constraint);
                if limit == Some(0) {
                    tracing::warn!(
                        "the old CA allows no intermediates, so clients such as Prometheus need the new ca.pem \
                         before any node gets a new certificate"
                    );
                }
                let earlier = to_pem(old.cross.iter().take(MAX_CROSS_CERTIFICATES - 1));
                let cross = old.authority.cross_sign(&name, &new, valid)? + &earlier;
                durable::replace(&self.path.join(CROSS_FILE), cross, Readers::All)
                    .with_context(|| self.unwritable())?;
            }
            Err(_) if Issued::check_vacant(&self.path, "ca").is_ok() => {}
            Err(error) => tracing::warn!(
                "the old CA cannot vouch for the new one ({error}); every node and client must trust both CAs \
                 before any of them gets a new certificate"
            ),
        }
        new.certificate += &to_pem(&trusted);
        new.write(&self.path, "ca", true).with_context(|| self.unwritable())?;
        Ok(!trusted.is_empty())
    }

    /// Writes a new certificate and key to `NAME.pem` and `NAME.key`.
    pub(crate) fn issue(&self, name: &str, holder: Holder<'_>, valid: Duration) -> Result<()> {
        let signer = self.signer()?;
        let mut issued = match holder {
            Holder::Node(hosts) => signer.authority.issue_node(hosts, valid),
            Holder::Client => signer.authority.issue_client(name, valid),
        }
        .context("cannot make the certificate")?;
        self.check_replaceable(name, &issued)?;
        issued.certificate += &to_pem(&signer.cross);
        issued.write(&self.path, name, true).with_context(|| self.unwritable())?;
        if let Some((end, authority_end)) = issued.expires_at().zip(end_of(&signer.certificate))
            && end > authority_end.at + SECONDS_PER_DAY
        {
            let days = (end - authority_end.at) / SECONDS_PER_DAY;
            tracing::warn!(
                "the certificate outlives its authority by {days} days, and is refused from the authority's end on; \
                 rotate the CA before that"
            );
        }
        Ok(())
    }

    /// Refuses to replace files whose user could not work with the new ones, such as `backup.key` for a
    /// client named `backup`. Fewer hosts are only a warning, because nodes move.
    fn check_replaceable(&self, name: &str, new: &Issued) -> Result<()> {
        let [cert, key] = ["pem", "key"].map(|extension| self.path.join(format!("{name}.{extension}")));
        let Ok(old) = read(&cert) else {
            let is_tls_key = || pem::read(&key).is_ok_and(|text| pem::private_key(&key, &text).is_ok());
            let is_ours = cert.exists() || !key.exists() || is_tls_key();
            ensure!(is_ours, "{} is not a TLS key; choose another name", key.display());
            return Ok(());
        };
        let new = pem::certificates(&cert, new.certificate.as_bytes())?;
        let (had, has, cert) = (hosts_of(&old[0]), hosts_of(&new[0]), cert.display());
        ensure!(
            !parse(&old[0]).is_some_and(|old| old.is_ca()),
            "{cert} belongs to a CA; choose another name"
        );
        ensure!(had.is_empty() || !has.is_empty(), "{cert} belongs to a node; choose another name");
        let lost: Vec<_> = had.into_iter().filter(|host| !has.contains(host)).collect();
        if !lost.is_empty() {
            tracing::warn!("{cert} no longer names {}; the old files are kept in previous/", lost.join(", "));
        }
        Ok(())
    }

    pub(crate) fn rotation(&self) -> Result<Rotation> {
        let (signer, trusted) = (self.signer()?, read(&self.path.join("ca.pem"))?);
        let old: BTreeSet<_> = trusted.iter().filter(|it| signer.succeeds(it)).map(fingerprint).collect();
        let mut outdated = BTreeSet::new();
        for entry in fs::read_dir(&self.path)? {
            let path = entry?.path();
            if path.extension().is_some_and(|extension| extension == "pem")
                && let Ok(chain) = read(&path)
                && authority_of(&chain, &trusted).is_some_and(|authority| old.contains(&authority))
            {
                outdated.insert(path.display().to_string());
            }
        }
        let trusted = trusted.iter().map(fingerprint).collect();
        Ok(Rotation { current: fingerprint(&signer.certificate), old, trusted, outdated })
    }

    /// Removes the CAs with these fingerprints from `ca.pem`.
    pub(crate) fn retire(&self, old: &BTreeSet<String>) -> Result<()> {
        let trusted = read(&self.path.join("ca.pem"))?;
        let kept = to_pem(trusted.iter().filter(|it| !old.contains(&fingerprint(it))));
        replace_files(&self.path, "ca", &[("pem", &kept, Readers::All)]).with_context(|| self.unwritable())
    }

    fn signer(&self) -> Result<Signer> {
        let dir = self.path.display();
        let mut files = Issued::read(&self.path, "ca").map_err(|error| {
            anyhow::anyhow!(
                "cannot read {dir}/ca.pem and ca.key: {error}; check --dir, or see quoring cert ca"
            )
        })?;
        let key = KeyPair::from_pem(&files.key).with_context(|| {
            format!("{dir}/ca.key must hold only a key in PKCS #8, as openssl pkey writes it")
        })?;
        let has_key = |certificate: &CertificateDer<'_>| {
            parse(certificate).is_some_and(|it| *it.public_key().subject_public_key.data == *key.der_bytes())
        };
        let certificate = read(&self.path.join("ca.pem"))?.into_iter().find(has_key);
        let certificate = certificate.with_context(|| format!("{dir}/ca.key belongs to no CA in ca.pem"))?;
        let path = self.path.join(CROSS_FILE);
        let cross = if path.exists() { read(&path)? } else { Vec::new() };
        // An interrupted rotation leaves a cross certificate for a key that never came into use.
        let cross = cross.into_iter().skip_while(|it| !has_key(it)).collect();
        files.certificate = to_pem([&certificate]);
        Ok(Signer { authority: Authority::read(&files)?, certificate, cross })
    }

    fn unwritable(&self) -> String {
        format!("cannot write to {}", self.path.display())
    }
}

impl Signer {
    /// Returns whether another CA is a predecessor, and not one that the operator trusts for other reasons.
    fn succeeds(&self, other: &CertificateDer<'_>) -> bool {
        let has_its_name = |other: X509Certificate<'_>| {
            let name = other.subject().as_raw();
            parse(&self.certificate).is_some_and(|own| own.subject().as_raw() == name)
                || self.cross.iter().filter_map(|it| parse(it)).any(|cross| cross.issuer().as_raw() == name)
        };
        *other != self.certificate && parse(other).is_some_and(has_its_name)
    }
}

fn read(path: &Path) -> Result<Chain> {
    Ok(pem::certificates(path, &pem::read(path)?)?)
}

fn parse(certificate: &[u8]) -> Option<X509Certificate<'_>> {
    parse_x509_certificate(certificate).ok().map(|(_, parsed)| parsed)
}

fn common_name(certificate: &[u8]) -> Option<String> {
    Some(parse(certificate)?.subject().iter_common_name().next()?.as_str().ok()?.to_owned())
}

fn to_pem<'a>(certificates: impl IntoIterator<Item = &'a CertificateDer<'static>>) -> String {
    let mut text = String::new();
    for certificate in certificates {
        text += "-----BEGIN CERTIFICATE-----\n";
        // 48 bytes give the 64 characters of a line (RFC 7468).
        text.extend(certificate.chunks(48).map(|line| BASE64_STANDARD.encode(line) + "\n"));
        text += "-----END CERTIFICATE-----\n";
    }
    text
}
