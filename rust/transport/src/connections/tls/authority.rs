//! The cluster's certificate authority: it signs a certificate for each machine.
//!
//! It consists of a key and a certificate, which the operator keeps; no Weft process reads the key while the cluster
//! runs. Other tools can sign certificates too, but with this module the operator needs only two commands.

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, SanType, SerialNumber,
};
use time::OffsetDateTime;

use super::verify::NAME_SCHEME;

/// The authority's name in its certificate, followed by the first digits of its key's hash. Different authorities thus
/// have different names, and the key alone is enough to sign with.
const AUTHORITY_NAME: &str = "Weft cluster authority";
/// Bytes of the hash in the name: enough to tell the clusters of one operator apart.
const NAME_BYTES: usize = 8;
/// How long before its creation a certificate becomes valid, because the clocks of a cluster differ.
const BACKDATED_S: i64 = 300;

/// A certificate and its key, in PEM.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Issued {
    /// The certificate.
    pub certificate: String,
    /// Its private key.
    pub key: String,
}

/// Signs certificates.
pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
}

impl Authority {
    /// Creates an authority, valid from `now_s` of the Unix clock for `lasts_s` seconds.
    ///
    /// # Errors
    /// A sentence, if the machine has no randomness or the time is out of range.
    pub fn make(now_s: i64, lasts_s: i64) -> Result<Issued, String> {
        let key = KeyPair::generate().map_err(sentence)?;
        let mut params = authority_params(&key);
        within(&mut params, now_s, lasts_s)?;
        let certificate = params.self_signed(&key).map_err(sentence)?;
        Ok(Issued { certificate: certificate.pem(), key: key.serialize_pem() })
    }

    /// The authority with this key.
    ///
    /// # Errors
    /// A sentence, if it is not a key in PEM.
    pub fn of_key(key: &str) -> Result<Self, String> {
        let key = KeyPair::from_pem(key).map_err(sentence)?;
        Ok(Self { issuer: Issuer::new(authority_params(&key), key) })
    }

    /// Signs a certificate for `names`, the machine's first, valid from `now_s` of the Unix clock for `lasts_s`
    /// seconds.
    ///
    /// # Errors
    /// A sentence, if a name is not ASCII text or the time is out of range.
    pub fn issue(&self, names: &[String], now_s: i64, lasts_s: i64) -> Result<Issued, String> {
        let Some(first) = names.first() else { return Err("a certificate needs at least one name".to_owned()) };
        let key = KeyPair::generate().map_err(sentence)?;
        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();
        params.distinguished_name.push(DnType::CommonName, first.clone());
        for name in names {
            let uri = format!("{NAME_SCHEME}{name}").try_into().map_err(sentence)?;
            params.subject_alt_names.push(SanType::URI(uri));
        }
        let mut serial = [0; 16];
        weft_sys::random::fill(&mut serial).map_err(|error| format!("cannot get random bytes: {error}"))?;
        serial[0] &= 0x7f;
        params.serial_number = Some(SerialNumber::from_slice(&serial));
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        // Every node is both server and client: it serves its own memory and connects to others.
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        params.use_authority_key_identifier_extension = true;
        within(&mut params, now_s, lasts_s)?;
        let certificate = params.signed_by(&key, &self.issuer).map_err(sentence)?;
        Ok(Issued { certificate: certificate.pem(), key: key.serialize_pem() })
    }
}

fn authority_params(key: &KeyPair) -> CertificateParams {
    let mut params = CertificateParams::default();
    let digits: String = params.key_identifier(key).iter().take(NAME_BYTES).map(|byte| format!("{byte:02x}")).collect();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, format!("{AUTHORITY_NAME} {digits}"));
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params
}

fn within(params: &mut CertificateParams, now_s: i64, lasts_s: i64) -> Result<(), String> {
    let at = |second: i64| {
        OffsetDateTime::from_unix_timestamp(second).map_err(|_| format!("second {second} is not a valid time"))
    };
    params.not_before = at(now_s.saturating_sub(BACKDATED_S))?;
    params.not_after = at(now_s.saturating_add(lasts_s))?;
    Ok(())
}

fn sentence(error: impl std::fmt::Display) -> String {
    error.to_string()
}
