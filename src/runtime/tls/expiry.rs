//! When a node's certificate stops being accepted: at the earliest end of the certificates on its way to an
//! authority, that of the authority included. rustls ignores the last, but OpenSSL and browsers do not.

use std::{sync::Arc, time::Duration};

use quoring_client::tls::provider;
use rustls::{
    RootCertStore,
    pki_types::{CertificateDer, UnixTime},
    server::{WebPkiClientVerifier, danger::ClientCertVerifier},
};
use x509_parser::parse_x509_certificate;

/// The end of a certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct End {
    /// Seconds since 1970.
    pub(super) at: i64,
    /// The certificate's subject.
    pub(super) subject: String,
}

pub(super) fn end_of(certificate: &CertificateDer<'_>) -> Option<End> {
    let (_, parsed) = parse_x509_certificate(certificate).ok()?;
    Some(End { at: parsed.validity().not_after.timestamp(), subject: parsed.subject().to_string() })
}

/// Returns the end that comes first on the way that lasts longest. Files may have more than one way needs: a
/// cross-signed certificate, or an old authority beside its successor of the same name. So the verifier says
/// which way holds until when.
pub(super) fn end_of_chain(
    chain: &[CertificateDer<'static>],
    authorities: &[CertificateDer<'static>],
) -> Option<End> {
    let is_root = |certificate: &CertificateDer<'_>| {
        parse_x509_certificate(certificate).is_ok_and(|(_, parsed)| parsed.subject() == parsed.issuer())
    };
    // OpenSSL goes on from an intermediate in the file of authorities to its root.
    let (roots, middles): (Vec<_>, Vec<_>) = authorities.iter().cloned().partition(is_root);
    let chain = [chain, &middles].concat();
    let (own, others) = chain.split_first()?;
    let ends: Vec<End> = chain.iter().filter_map(end_of).collect();
    let by_authority = |authority: &CertificateDer<'static>| {
        let verifier = verifier_of(authority)?;
        let holds = |end: &&End| {
            let at = UnixTime::since_unix_epoch(Duration::from_secs(end.at.try_into().unwrap_or(0)));
            verifier.verify_client_cert(own, others, at).is_ok()
        };
        // Of equal ends, the one nearest to the node is named.
        let last = ends.iter().rev().filter(holds).max_by_key(|end| end.at)?;
        Some(end_of(authority).filter(|end| end.at < last.at).unwrap_or_else(|| last.clone()))
    };
    [roots, middles]
        .iter()
        .find_map(|anchors| anchors.iter().filter_map(by_authority).max_by_key(|end| end.at))
}

/// Returns a verifier that trusts only this authority.
pub(super) fn verifier_of(authority: &CertificateDer<'_>) -> Option<Arc<dyn ClientCertVerifier>> {
    let mut roots = RootCertStore::empty();
    roots.add(authority.clone()).ok()?;
    WebPkiClientVerifier::builder_with_provider(roots.into(), provider()).build().ok()
}
