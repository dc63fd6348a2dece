//! Errors of TLS files, and of handshakes.

use std::{
    io,
    path::PathBuf,
    time::{Duration, UNIX_EPOCH},
};

use rustls::{AlertDescription, CertificateError, InvalidMessage, pki_types::UnixTime};

use super::error_text::Defect;

/// The error for a file that cannot be used: one line that says what to do.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{}: {message}", path.display())]
pub struct Error {
    /// The file.
    pub path: PathBuf,
    /// What is wrong with it.
    pub message: String,
}

/// Returns the error of TLS in an error of a connection.
pub fn cause(error: &io::Error) -> Option<&rustls::Error> {
    let inner = error.get_ref()?;
    inner.downcast_ref().or_else(|| cause(inner.downcast_ref()?))
}

/// Returns whether the other side answered a handshake without TLS.
pub fn is_plain(error: &io::Error) -> bool {
    matches!(cause(error), Some(rustls::Error::InvalidMessage(InvalidMessage::InvalidContentType)))
}

/// Returns what is wrong and what to do, if a connection has failed for an error of TLS.
pub fn explain(error: &io::Error) -> Option<String> {
    cause(error).map(describe)
}

/// Does the same only for a certificate that this side has refused, which no repeat changes.
pub fn explain_distrust(error: &io::Error) -> Option<String> {
    cause(error).filter(|cause| matches!(cause, rustls::Error::InvalidCertificate(_))).map(describe)
}

/// Returns an error in plain words; rustls has only a name for most.
pub fn describe(error: &rustls::Error) -> String {
    use rustls::Error::{AlertReceived, InvalidCertificate};

    let defect = Defect::of(error);
    match error {
        InvalidCertificate(CertificateError::ExpiredContext { time, not_after }) => {
            let (end, now) = (date(*not_after), date(*time));
            format!("the certificate expired at {end}, and it is {now} here; renew it, or set the clock")
        }
        InvalidCertificate(CertificateError::NotValidYetContext { time, not_before }) => {
            let (start, now) = (date(*not_before), date(*time));
            format!("the certificate is valid only from {start} on, and it is {now} here; set the clock")
        }
        // The signature is bad if two authorities have the same name.
        InvalidCertificate(CertificateError::UnknownIssuer | CertificateError::BadSignature) => {
            "no trusted authority has signed the certificate; add its CA to this side's CA file, or renew it".into()
        }
        _ if defect == Some(Defect::CaAsLeaf) => {
            "the certificate is that of an authority; use one that it has signed (quoring cert)".into()
        }
        _ if defect == Some(Defect::X509Version1) => {
            "the certificate is of X.509 version 1, which cannot name a host; sign it again with a \
             subjectAltName (openssl x509 -req -extfile), or use quoring cert"
                .into()
        }
        InvalidCertificate(
            CertificateError::UnsupportedSignatureAlgorithmContext { .. }
            | CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. },
        ) => "the certificate is signed in a way that is not supported, such as with P-521 or SHA-1; use an \
              authority with ECDSA on P-256 or P-384, Ed25519, or RSA with SHA-256"
            .into(),
        InvalidCertificate(CertificateError::BadEncoding) => "the certificate is malformed; make a new one".into(),
        AlertReceived(AlertDescription::UnknownCA | AlertDescription::DecryptError) => {
            "the other side does not trust this side's certificate; add its CA to the other side's CA file".into()
        }
        AlertReceived(AlertDescription::CertificateExpired) => {
            "this side's certificate has expired, or is not valid yet; renew it, or set the other side's clock".into()
        }
        AlertReceived(AlertDescription::CertificateRequired) => {
            "the other side wants a certificate; give one with --cert and --key".into()
        }
        error => error.to_string(),
    }
}

fn date(time: UnixTime) -> impl std::fmt::Display {
    /// 9999-12-31T23:59:59Z; the format has no later one.
    const LAST_SECOND: u64 = 253_402_300_799;
    humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_secs(time.as_secs().min(LAST_SECOND)))
}
