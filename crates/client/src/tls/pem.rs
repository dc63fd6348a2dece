//! Reads keys and certificates in PEM format, and says what is wrong with those that cannot be used.

use std::path::Path;

use quoring_api::text;
use rustls::{
    RootCertStore,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject as _},
};
use zeroize::Zeroizing;

use super::{
    error::{Error, describe},
    error_text::Defect,
};

/// The largest PEM file, bytes: many times the bundle of all public authorities.
const MAX_PEM_FILE_BYTES: usize = 4 << 20;

const BLOCK_START: &[u8] = b"-----BEGIN ";
const BLOCK_END: &[u8] = b"-----END ";

pub fn invalid(path: &Path, message: String) -> Error {
    Error { path: path.to_owned(), message }
}

/// Reads a file. Any of them may hold a key.
pub fn read(path: &Path) -> Result<Zeroizing<Vec<u8>>, Error> {
    let unreadable = |error| invalid(path, format!("cannot be read: {error}"));
    let bytes = text::read_bytes(path, MAX_PEM_FILE_BYTES).map_err(unreadable)?;
    if matches!(bytes[..], [0x30, 0x81..=0x83, ..]) {
        return Err(invalid(
            path,
            "is binary (DER or PKCS #12); convert it to PEM format with openssl".into(),
        ));
    }
    let text = text::normalize(&bytes).map_err(unreadable)?;
    let blocks = |bytes: &[u8]| memchr::memmem::find_iter(bytes, BLOCK_START).count();
    let is_utf16 = matches!(bytes[..], [0xff, 0xfe, ..] | [0xfe, 0xff, ..]);
    if memchr::memmem::find(&text, b"B\0E\0G\0I\0N").is_some() || (is_utf16 && blocks(&bytes) > 0) {
        return Err(invalid(
            path,
            "is joined from files in UTF-8 and UTF-16; save it in one encoding".into(),
        ));
    }
    // The parser silently passes over a block that does not begin at the start of a line.
    let mut pem = Zeroizing::new(Vec::with_capacity(2 * text.len() + 1));
    for line in text.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii) {
        // Files without a last line end were joined.
        let joint = memchr::memmem::find(line, BLOCK_START).filter(|_| line.starts_with(BLOCK_END));
        let (first, second) = line.split_at(joint.unwrap_or(line.len()));
        for part in [first.strip_suffix(text::MARK).unwrap_or(first), second] {
            pem.extend_from_slice(part);
            pem.extend((!part.is_empty()).then_some(b'\n'));
        }
    }
    Ok(pem)
}

/// Returns the private key in a file. The error leaves out its cause, which may quote the key.
pub fn private_key(path: &Path, pem: &[u8]) -> Result<PrivateKeyDer<'static>, Error> {
    PrivateKeyDer::from_pem_slice(pem).map_err(|_| {
        let marks = [&b"BEGIN ENCRYPTED PRIVATE KEY"[..], b"Proc-Type: 4,ENCRYPTED"];
        let why = match marks.iter().any(|mark| memchr::memmem::find(pem, mark).is_some()) {
            true => "holds a key that is encrypted with a passphrase; decrypt it with openssl pkey -in FILE -out NEW",
            false => "holds no private key in PEM format",
        };
        invalid(path, why.into())
    })
}

/// Returns the error for a certificate and a key that rustls has refused together.
pub fn unfit(cert: &Path, key: &Path, error: &rustls::Error) -> Error {
    match error {
        rustls::Error::InconsistentKeys(_) => invalid(key, format!("does not belong to {}", cert.display())),
        _ if Defect::of(error) == Some(Defect::UnsupportedKey) => unsupported_key(key),
        error => invalid(cert, describe(error)),
    }
}

pub fn unsupported_key(path: &Path) -> Error {
    let why = "holds a key of a kind that is not supported, such as P-521; use ECDSA on P-256 or P-384, Ed25519, \
               or RSA of 2,048 to 4,096 bits";
    invalid(path, why.into())
}

/// Returns the certificates in a file, at least one.
pub fn certificates(path: &Path, pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, Error> {
    let found = CertificateDer::pem_slice_iter(pem).collect::<Result<Vec<_>, _>>();
    match found {
        Ok(found) if !found.is_empty() => Ok(found),
        Ok(_) => Err(invalid(path, "holds no certificate in PEM format".into())),
        // The file may be that of a key, which the error would quote.
        Err(_) => Err(invalid(path, "is truncated or damaged; copy it again".into())),
    }
}

/// Returns the authorities in a file.
pub fn roots(path: &Path, pem: &[u8]) -> Result<RootCertStore, Error> {
    let mut roots = RootCertStore::empty();
    for authority in certificates(path, pem)? {
        roots.add(authority).map_err(|error| invalid(path, describe(&error)))?;
    }
    Ok(roots)
}

/// Reads the authorities in a file that may be a system's bundle, where some are of a kind that rustls
/// refuses.
pub fn read_bundle(path: &Path) -> Result<RootCertStore, Error> {
    let (pem, mut usable) = (read(path)?, RootCertStore::empty());
    usable.add_parsable_certificates(certificates(path, &pem)?);
    if usable.is_empty() { roots(path, &pem) } else { Ok(usable) }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BLOCK: &str = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n";

    #[test]
    fn a_file_in_utf_16_with_returns_is_read_and_a_mix_of_encodings_is_named() {
        let dir = tempfile::tempdir().unwrap();
        let read_saved = |bytes: &[u8]| {
            let path = dir.path().join("ca.pem");
            std::fs::write(&path, bytes).unwrap();
            read(&path).map(|pem| pem.to_vec()).map_err(|error| error.message)
        };
        let saved = format!("\u{feff}{}", BLOCK.replace('\n', "\r"));
        let wide: Vec<u8> = saved.encode_utf16().flat_map(u16::to_le_bytes).collect();
        assert_eq!(read_saved(&wide).unwrap(), BLOCK.as_bytes());
        for mixed in [[&wide[..], BLOCK.as_bytes()], [BLOCK.as_bytes(), &wide[..]]] {
            let error = read_saved(&mixed.concat()).unwrap_err();
            assert!(error.contains("UTF-16"), "{error}");
        }
    }
}
