//! Which CA a certificate depends on, and which CAs a node and its clients use. A rotation may remove a CA
//! only when nothing depends on it.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use parking_lot::Mutex;
use ring::digest::{SHA256, digest};
use rustls::pki_types::{CertificateDer, UnixTime};
use serde::{Deserialize, Serialize};
use x509_parser::parse_x509_certificate;

use super::expiry::verifier_of;

/// A certificate, followed by those that lead to its CA.
pub(super) type Chain = Vec<CertificateDer<'static>>;

/// The CAs of a running node, each by its [`fingerprint`].
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct AuthoritiesInUse {
    pub(crate) trusted: BTreeSet<String>,
    /// The CA of the node's certificate; `None` if that certificate has expired.
    pub(crate) issuer: Option<String>,
    /// The names of the clients that are connected with a certificate, by CA.
    pub(crate) clients: BTreeMap<String, BTreeSet<String>>,
}

/// Returns the start of a certificate's SHA-256 fingerprint. Successive CAs have the same name.
pub(super) fn fingerprint(certificate: &CertificateDer<'_>) -> String {
    let hash = digest(&SHA256, certificate);
    format!("{:08x}", u32::from_be_bytes(*hash.as_ref().first_chunk().expect("it has 32 bytes")))
}

/// Returns the fingerprint of the nearest of these CAs by which a certificate is valid now.
pub(super) fn authority_of(
    chain: &[CertificateDer<'static>],
    authorities: &[CertificateDer<'static>],
) -> Option<String> {
    let (own, others) = chain.split_first()?;
    let nearest = (0..=others.len()).find_map(|steps| {
        authorities.iter().find(|authority| {
            verifier_of(authority)
                .is_some_and(|it| it.verify_client_cert(own, &others[..steps], UnixTime::now()).is_ok())
        })
    });
    nearest.map(fingerprint)
}

/// The certificates of the connected clients. The limit on connections bounds them.
#[derive(Debug, Default)]
pub(super) struct Clients(Mutex<BTreeMap<Vec<u8>, Arc<Chain>>>);

impl Clients {
    /// Lists a client for as long as the result is kept.
    pub(super) fn add(&self, chain: &[CertificateDer<'static>]) -> Option<Arc<Chain>> {
        let (own, mut all) = (chain.first()?, self.0.lock());
        if !all.contains_key(&own[..]) {
            all.retain(|_, chain| is_connected(chain));
        }
        Some(all.entry(own.to_vec()).or_insert_with(|| Arc::new(chain.to_vec())).clone())
    }

    pub(super) fn by_authority(
        &self,
        authorities: &[CertificateDer<'static>],
    ) -> BTreeMap<String, BTreeSet<String>> {
        let connected: Vec<_> = self.0.lock().values().filter(|chain| is_connected(chain)).cloned().collect();
        let mut names = BTreeMap::<_, BTreeSet<_>>::new();
        for chain in connected {
            if let Some(authority) = authority_of(&chain, authorities)
                && let Ok((_, own)) = parse_x509_certificate(&chain[0])
            {
                names.entry(authority).or_default().insert(own.subject().to_string());
            }
        }
        names
    }
}

fn is_connected(chain: &Arc<Chain>) -> bool {
    Arc::strong_count(chain) > 1
}
