//! Certificates that follow from the cluster's secret, so that a cluster is encrypted without an authority or any file.
//!
//! Every holder of the secret derives the same Ed25519 keys with HMAC-SHA256: one for an authority, and one for a
//! certificate that it signs. TLS then verifies them like any others. They are valid from 1970 and never expire, so clocks do
//! not matter. They prove membership only: all members share one identity.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PKCS_ED25519,
};
use time::OffsetDateTime;
use weft_sys::lock::MutexExt;
use weft_wire::{cluster_of_secret, tls_seed};

use super::{Issued, Tls};

/// The name in the coordinator's certificate. Its address changes, and `.invalid` never resolves (RFC 6761).
pub const COORDINATOR_NAME: &str = "coordinator.weft.invalid";
const MEMBER_NAME: &str = "member.weft.invalid";
/// What precedes the 32 bytes of an Ed25519 key in PKCS #8 (RFC 8410, section 10.3).
const PKCS8_PREFIX: [u8; 16] = *b"\x30\x2e\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20";

/// An authority's certificate in PEM, and a certificate that it has signed.
pub struct Derived {
    /// What peers trust.
    pub authority: String,
    /// What the holder presents.
    pub issued: Issued,
}

impl Derived {
    /// The coordinator's, for HTTPS.
    pub fn of_coordinator(secret: &[u8]) -> Self {
        Self::new(secret, COORDINATOR_NAME)
    }

    /// The data plane's.
    pub(crate) fn tls_of_member(hello_key: &[u8; 32]) -> Tls {
        let Self { authority, issued } = Self::new(hello_key, MEMBER_NAME);
        Tls::from_pem(authority.as_bytes(), issued.certificate.as_bytes(), issued.key.as_bytes())
            .expect("the three parts were made together")
    }

    fn new(key: &[u8], name: &str) -> Self {
        let derive = || -> Result<Self, rcgen::Error> {
            let key_of = |role: &str| {
                let der = [&PKCS8_PREFIX[..], &tls_seed(key, role, name)].concat();
                KeyPair::from_pkcs8_der_and_sign_algo(&der.into(), &PKCS_ED25519)
            };
            let (authority_key, own_key) = (key_of("authority")?, key_of("holder")?);
            let mut authority = named(CertificateParams::default(), "Weft cluster secret");
            authority.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
            authority.key_usages = vec![KeyUsagePurpose::KeyCertSign];
            let mut own = named(CertificateParams::new([name.to_owned()])?, name);
            own.is_ca = IsCa::ExplicitNoCa;
            own.key_usages = vec![KeyUsagePurpose::DigitalSignature];
            own.use_authority_key_identifier_extension = true;
            own.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
            let root = authority.self_signed(&authority_key)?.pem();
            let certificate = own.signed_by(&own_key, &Issuer::new(authority, authority_key))?.pem();
            Ok(Self { authority: root, issued: Issued { certificate, key: own_key.serialize_pem() } })
        };
        derive().expect("any 32 bytes are an Ed25519 key, and all else is constant")
    }
}

fn named(mut params: CertificateParams, name: &str) -> CertificateParams {
    // A board without a battery boots in 1970. The default is 1975, and webpki cannot parse earlier years than 1970.
    params.not_before = OffsetDateTime::UNIX_EPOCH;
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    params
}

/// Whether a process requires encryption within one cluster, which can change while it runs.
///
/// Servers accept TLS either way, and a client that is refused for lack of it connects again with it. So members need not
/// switch at the same moment, and nothing on the network can make one that requires encryption send clear text.
#[derive(Default)]
pub struct Encryption {
    is_required: AtomicBool,
}

impl Encryption {
    /// The setting that this whole process shares for the cluster with this secret, also after a rotation.
    pub fn of_process(secret: &[u8]) -> Arc<Self> {
        static CLUSTERS: Mutex<BTreeMap<[u8; 16], Arc<Encryption>>> = Mutex::new(BTreeMap::new());
        let cluster = cluster_of_secret(secret);
        Arc::clone(CLUSTERS.lock_unpoisoned().entry(cluster).or_default())
    }

    /// Whether TCP connections must be encrypted.
    #[inline]
    pub fn is_required(&self) -> bool {
        self.is_required.load(Ordering::Relaxed)
    }

    /// Changes that. Once it is required, unencrypted connections end at their next request, and are opened again.
    pub fn set_required(&self, is_required: bool) {
        self.is_required.store(is_required, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rustls::RootCertStore;
    use rustls::pki_types::pem::PemObject;
    use rustls::pki_types::{CertificateDer, UnixTime};

    use super::super::config::provider;
    use super::super::verify::SignedByCluster;
    use super::*;

    #[test]
    fn certificate_is_valid_when_the_clock_starts_at_zero() {
        let Derived { authority, issued } = Derived::new(b"a secret", MEMBER_NAME);
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_slice(authority.as_bytes()).unwrap()).unwrap();
        let own = CertificateDer::from_pem_slice(issued.certificate.as_bytes()).unwrap();
        let signed = SignedByCluster::new(Arc::new(roots), provider().signature_verification_algorithms);
        signed.check(&own, &[], UnixTime::since_unix_epoch(Duration::ZERO)).unwrap();
    }
}
