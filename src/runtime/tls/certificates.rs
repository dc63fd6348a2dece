//! Makes certificates, for clusters without an authority of their own.

use std::{
    fs::{self, Permissions},
    io,
    net::IpAddr,
    os::unix::fs::{MetadataExt as _, PermissionsExt as _, fchown},
    path::{Path, PathBuf},
    time::{Duration, UNIX_EPOCH},
};

use quoring_client::tls::{pem, provider};
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, SanType, date_time_ymd,
};
use zeroize::{Zeroize as _, Zeroizing};

use super::expiry::end_of;
use crate::runtime::{
    clock,
    durable::{self, Readers},
};

/// Time before its making from which on a certificate is valid, as clocks differ.
const BACKDATED: Duration = Duration::from_secs(3600);

/// The bit of a mode that lets the group read a file.
const GROUP_READS: u32 = 0o040;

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
    /// exists, unless they are to be replaced; then each is the old one or the new one at any time, and the
    /// old ones are kept in `DIR/previous`.
    pub fn write(&self, dir: &Path, name: &str, replace: bool) -> io::Result<()> {
        fs::create_dir_all(dir)?;
        if !replace {
            Self::check_vacant(dir, name)?;
        }
        replace_files(
            dir,
            name,
            &[("pem", &self.certificate, Readers::All), ("key", &self.key, Readers::Owner)],
        )
    }

    /// Fails if one of the two files exists.
    pub(crate) fn check_vacant(dir: &Path, name: &str) -> io::Result<()> {
        match pair(dir, name).iter().find(|path| path.exists()) {
            Some(path) => Err(io::Error::new(
                io::ErrorKind::AlreadyExists,
                format!("{} exists already", path.display()),
            )),
            None => Ok(()),
        }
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

fn pair(dir: &Path, name: &str) -> [PathBuf; 2] {
    ["key", "pem"].map(|extension| dir.join(format!("{name}.{extension}")))
}

/// Replaces `DIR/NAME.EXTENSION` for each extension, in order. Nothing is replaced before the old files are
/// saved and all new ones are written, so a full disk leaves a certificate with its key.
pub(super) fn replace_files(dir: &Path, name: &str, files: &[(&str, &str, Readers)]) -> io::Result<()> {
    keep_previous(dir, name)?;
    let mut drafts = Vec::new();
    for (extension, text, readers) in files {
        let [path, draft] = ["", ".next"].map(|suffix| dir.join(format!("{name}.{extension}{suffix}")));
        let file = durable::replace(&draft, text, *readers)?;
        // A node that runs as another user must still read what root has renewed.
        if let Ok(old) = path.metadata()
            && fchown(&file, Some(old.uid()), Some(old.gid())).is_ok()
        {
            // Some file systems have no modes.
            let _ =
                file.set_permissions(Permissions::from_mode(old.mode() & (*readers as u32 | GROUP_READS)));
        }
        drafts.push((draft, path));
    }
    drafts.iter().try_for_each(|(draft, path)| durable::rename(draft, path))
}

/// Copies a certificate and its key to `DIR/previous/NAME.NUMBER.*`. No command can know whether a machine
/// still needs them, so only people delete them.
fn keep_previous(dir: &Path, name: &str) -> io::Result<()> {
    let previous = dir.join("previous");
    let mut numbered = (1_u64..).map(|number| pair(&previous, &format!("{name}.{number}")));
    let copies = numbered.find(|copies| !copies.iter().any(|copy| copy.exists())).expect("a number is free");
    for (path, copy) in pair(dir, name).iter().zip(copies).filter(|(path, _)| path.exists()) {
        if !path.is_file() {
            return Err(io::Error::other(format!("{} is not a regular file", path.display())));
        }
        fs::create_dir_all(&previous)?;
        durable::sync_parent(&previous)?;
        durable::replace(&copy, &Zeroizing::new(fs::read(path)?)[..], Readers::Owner)?;
    }
    Ok(())
}

/// An authority that signs certificates.
pub struct Authority(Issuer<'static, KeyPair>);

impl Authority {
    /// Makes an authority with this name.
    pub fn create(name: &str, valid: Duration) -> Result<Issued, rcgen::Error> {
        let params = authority_params(name, valid)?;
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

    /// Vouches for the authority with this name that succeeds this one. Returns the cross certificate.
    pub(super) fn cross_sign(
        &self,
        name: &str,
        new: &Issued,
        valid: Duration,
    ) -> Result<String, rcgen::Error> {
        let mut params = authority_params(name, valid)?;
        params.use_authority_key_identifier_extension = true;
        // The default follows from the key, so the new authority has it already, under the same issuer name.
        params.serial_number = Some(rand::random::<u64>().into());
        Ok(params.signed_by(&KeyPair::from_pem(&new.key)?, &self.0)?.pem())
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

fn authority_params(name: &str, valid: Duration) -> Result<CertificateParams, rcgen::Error> {
    let mut params = params(name, valid)?;
    // The cross certificates of later rotations come below it.
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    Ok(params)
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
