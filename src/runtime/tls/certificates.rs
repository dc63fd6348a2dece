//! Makes certificates, for clusters without an authority of their own.

use std::{
    fs, io,
    net::IpAddr,
    path::Path,
    time::{Duration, UNIX_EPOCH},
};

use quoring_client::tls::{pem, provider};
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, SanType, date_time_ymd,
};
use zeroize::Zeroize as _;

use super::expiry::end_of;
use crate::runtime::{
    clock,
    durable::{self, Readers},
};

/// Time before its making from which on a certificate is valid, as clocks differ.
const BACKDATED: Duration = Duration::from_secs(3600);

/// A certificate and its private key (ECDSA on the curve P-256), in PEM format.
pub struct Issued {
    pub certificate: String,
    /// The private key.
    pub key: String,
}

impl Drop for Issued {
    fn drop(&mut self) {
        self.key.zeroize();
    }
}

impl Issued {
    /// Writes both to `DIR/NAME.pem` and `DIR/NAME.key`, which only this user can read. Fails if one of them
    /// exists, unless they are to be replaced; then each is the old one or the new one at any time.
    pub fn write(&self, dir: &Path, name: &str, replace: bool) -> io::Result<()> {
        fs::create_dir_all(dir)?;
        let files = [("key", &self.key, Readers::Owner), ("pem", &self.certificate, Readers::All)];
        let path = |extension: &str| dir.join(format!("{name}.{extension}"));
        if let Some((extension, ..)) =
            files.iter().find(|(extension, ..)| !replace && path(extension).exists())
        {
            let why = format!("{} exists already", path(extension).display());
            return Err(io::Error::new(io::ErrorKind::AlreadyExists, why));
        }
        for (extension, text, readers) in files {
            durable::replace(&path(extension), text, readers)?;
        }
        Ok(())
    }

    /// Reads what [`Issued::write`] has written.
    pub fn read(dir: &Path, name: &str) -> io::Result<Self> {
        let read = |extension: &str| {
            let path = dir.join(format!("{name}.{extension}"));
            let text = pem::read(&path).map_err(io::Error::other)?;
            if extension == "key" {
                let key = pem::private_key(&path, &text).map_err(io::Error::other)?;
                let loaded = provider().key_provider.load_private_key(key);
                loaded.map_err(|_| io::Error::other(pem::unsupported_key(&path)))?;
            }
            io::Result::Ok(String::from_utf8_lossy(&text).into_owned())
        };
        Ok(Self { certificate: read("pem")?, key: read("key")? })
    }

    /// Returns when the certificate expires, in seconds since 1970.
    pub fn expires_at(&self) -> Option<i64> {
        let certificates = pem::certificates(Path::new(""), self.certificate.as_bytes()).ok()?;
        end_of(certificates.first()?).map(|end| end.at)
    }
}

/// An authority that signs certificates.
pub struct Authority(Issuer<'static, KeyPair>);

impl Authority {
    /// Makes an authority with this name.
    pub fn create(name: &str, valid: Duration) -> Result<Issued, rcgen::Error> {
        let mut params = params(name, valid)?;
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let key = new_key()?;
        Ok(Issued { certificate: params.self_signed(&key)?.pem(), key: key.serialize_pem() })
    }

    /// Reads an authority from its certificate and key.
    pub fn read(issued: &Issued) -> Result<Self, rcgen::Error> {
        let key = KeyPair::from_pem(&issued.key)?;
        Issuer::from_ca_cert_pem(&issued.certificate, key).map(Self)
    }

    /// Makes a certificate for the node that others reach at these hosts: names or IP addresses.
    pub fn issue_node(&self, hosts: &[String], valid: Duration) -> Result<Issued, rcgen::Error> {
        let mut params = params(hosts.first().map_or("node", String::as_str), valid)?;
        for host in hosts {
            params.subject_alt_names.push(match host.parse::<IpAddr>() {
                Ok(ip) => SanType::IpAddress(ip),
                Err(_) => SanType::DnsName(host.as_str().try_into()?),
            });
        }
        self.issue(params, &[ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth])
    }

    /// Makes a certificate for a client with this name. It names no host, so no node can use it.
    pub fn issue_client(&self, name: &str, valid: Duration) -> Result<Issued, rcgen::Error> {
        self.issue(params(name, valid)?, &[ExtendedKeyUsagePurpose::ClientAuth])
    }

    fn issue(
        &self,
        mut params: CertificateParams,
        purposes: &[ExtendedKeyUsagePurpose],
    ) -> Result<Issued, rcgen::Error> {
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = purposes.to_vec();
        params.use_authority_key_identifier_extension = true;
        let key = new_key()?;
        Ok(Issued { certificate: params.signed_by(&key, &self.0)?.pem(), key: key.serialize_pem() })
    }
}

fn params(name: &str, valid: Duration) -> Result<CertificateParams, rcgen::Error> {
    let mut params = CertificateParams::new(Vec::new())?;
    params.distinguished_name.remove(DnType::CommonName);
    params.distinguished_name.push(DnType::CommonName, name);
    let since_1970 = clock::machine_time().duration_since(UNIX_EPOCH).unwrap_or_default();
    let now = date_time_ymd(1970, 1, 1) + since_1970;
    (params.not_before, params.not_after) = (now - BACKDATED, now + valid);
    Ok(params)
}

/// Makes a key on P-256. rcgen's default is P-384, with which *ring* takes milliseconds for a handshake.
fn new_key() -> Result<KeyPair, rcgen::Error> {
    KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
}
