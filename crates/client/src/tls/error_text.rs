//! Gives types to the errors that rustls reports only as text.

use rustls::{CertificateError, Error};

/// A defect of a certificate or a key for which rustls has no variant.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Defect {
    CaAsLeaf,
    X509Version1,
    UnsupportedKey,
}

impl Defect {
    pub(super) fn of(error: &Error) -> Option<Self> {
        match error {
            Error::General(why) if why.contains("private key") => Some(Self::UnsupportedKey),
            // This wraps an error of webpki, whose type rustls does not export.
            Error::InvalidCertificate(CertificateError::Other(other)) => match other.to_string() {
                why if why.contains("CaUsedAsEndEntity") => Some(Self::CaAsLeaf),
                why if why.contains("UnsupportedCertVersion") => Some(Self::X509Version1),
                _ => None,
            },
            _ => None,
        }
    }
}
