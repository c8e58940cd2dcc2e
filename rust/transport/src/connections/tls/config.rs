//! The TLS configuration of a process: the cluster's authority, its own certificate, its own key.

use std::fmt;
use std::sync::{Arc, Mutex};

use rustls::client::Resumption;
use rustls::crypto::{CryptoProvider, ring};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::version::TLS13;
use rustls::{ClientConfig, Error, RootCertStore, ServerConfig};
use weft_sys::lock::MutexExt;

use super::verify::{SignedByCluster, covers, names};
use super::{CertificateFault, TlsFault};

/// The application protocol both ends agree on (ALPN), so that a certificate of this cluster is useless for other
/// protocols.
const PROTOCOL: &[u8] = b"weft/1";

/// Which of the three parts an error is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TlsPart {
    /// The authority's certificate.
    Authority,
    /// This process's certificate, with any intermediate ones.
    Certificate,
    /// This process's key.
    Key,
}

impl TlsPart {
    /// The variable that sets it.
    pub const fn variable(self) -> &'static str {
        match self {
            Self::Authority => "WEFT_TLS_CA",
            Self::Certificate => "WEFT_TLS_CERT",
            Self::Key => "WEFT_TLS_KEY",
        }
    }
}

/// Why a process cannot use its TLS configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsConfigError {
    /// The part that is wrong.
    pub part: TlsPart,
    /// What is wrong with it. The display text begins with the variable.
    pub what: String,
}

impl fmt::Display for TlsConfigError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.part.variable(), self.what)
    }
}

impl std::error::Error for TlsConfigError {}

/// The TLS configuration for both ends of this process's connections.
pub struct Tls {
    names: Vec<String>,
    /// What new connections use. A renewed certificate replaces it.
    current: Mutex<Current>,
}

#[derive(Clone)]
struct Current {
    client: Arc<ClientConfig>,
    server: Arc<ServerConfig>,
    chain: Vec<CertificateDer<'static>>,
    signed: Arc<SignedByCluster>,
}

impl Tls {
    /// Reads the three parts, each in PEM. They must belong together; [`Tls::check`] tells whether the certificate is
    /// valid.
    ///
    /// # Errors
    /// Invalid PEM, a certificate without a name, or a key that belongs to another certificate.
    pub fn from_pem(authority: &[u8], certificate: &[u8], key: &[u8]) -> Result<Self, TlsConfigError> {
        Self::from_pem_with(authority, certificate, key, provider())
    }

    pub(crate) fn from_pem_with(
        authority: &[u8],
        certificate: &[u8],
        key: &[u8],
        provider: CryptoProvider,
    ) -> Result<Self, TlsConfigError> {
        let wrong = |part: TlsPart| move |what: String| TlsConfigError { part, what };
        let authority = clean_pem(authority).map_err(wrong(TlsPart::Authority))?;
        let certificate = clean_pem(certificate).map_err(wrong(TlsPart::Certificate))?;
        let key = clean_pem(key).map_err(wrong(TlsPart::Key))?;
        let mut roots = RootCertStore::empty();
        for root in certificates(&authority).map_err(wrong(TlsPart::Authority))? {
            roots.add(root).map_err(|error| wrong(TlsPart::Authority)(format!("holds no CA certificate: {error}")))?;
        }
        let chain = certificates(&certificate).map_err(wrong(TlsPart::Certificate))?;
        // The label of PKCS #8, and the header of OpenSSL's older format.
        if key.contains("BEGIN ENCRYPTED PRIVATE KEY") || key.contains("Proc-Type: 4,ENCRYPTED") {
            return Err(wrong(TlsPart::Key)(
                "holds a key that is encrypted with a password; decrypt it with `openssl pkey -in FILE -out NEW_FILE`"
                    .to_owned(),
            ));
        }
        let key = PrivateKeyDer::from_pem_slice(key.as_bytes())
            .map_err(|error| wrong(TlsPart::Key)(format!("holds no PEM private key: {error}")))?;
        let names = names(&chain[0]).map_err(|error| wrong(TlsPart::Certificate)(unusable(&error)))?;
        if names.is_empty() {
            return Err(wrong(TlsPart::Certificate)(
                "holds a certificate without a node name; issue one with `weft tls issue`".to_owned(),
            ));
        }
        let roots = Arc::new(roots);
        let provider = Arc::new(provider);
        let algorithms = provider.signature_verification_algorithms;
        let signed = Arc::new(SignedByCluster::new(Arc::clone(&roots), algorithms));
        let mismatched = |error: Error| match error {
            Error::InconsistentKeys(_) => {
                wrong(TlsPart::Key)("is not the key of the certificate in WEFT_TLS_CERT".into())
            }
            other => wrong(TlsPart::Key)(format!("cannot be used: {other}")),
        };
        let mut client = ClientConfig::builder_with_provider(Arc::clone(&provider))
            .with_protocol_versions(&[&TLS13])
            .expect("the provider has suites of TLS 1.3")
            .dangerous()
            .with_custom_certificate_verifier(Arc::clone(&signed) as Arc<_>)
            .with_client_auth_cert(chain.clone(), key.clone_key())
            .map_err(mismatched)?;
        // No session resumption: every connection shows its certificate again, so that an old ticket cannot admit one
        // that was withdrawn or has expired.
        client.resumption = Resumption::disabled();
        client.enable_sni = false;
        client.enable_secret_extraction = true;
        client.alpn_protocols = vec![PROTOCOL.to_vec()];
        let verifier = WebPkiClientVerifier::builder_with_provider(roots, Arc::clone(&provider))
            .build()
            .map_err(|error| wrong(TlsPart::Authority)(format!("cannot be used: {error}")))?;
        let mut server = ServerConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&TLS13])
            .expect("the provider has suites of TLS 1.3")
            .with_client_cert_verifier(verifier)
            .with_single_cert(chain.clone(), key)
            .map_err(mismatched)?;
        server.session_storage = Arc::new(NoServerSessionStorage {});
        server.send_tls13_tickets = 0;
        server.enable_secret_extraction = true;
        server.alpn_protocols = vec![PROTOCOL.to_vec()];
        let current = Current { client: Arc::new(client), server: Arc::new(server), chain, signed };
        Ok(Self { names, current: Mutex::new(current) })
    }

    /// Uses a renewed certificate for new connections, also those of servers that run already.
    ///
    /// # Errors
    /// The certificate is for other names, or peers would refuse it. The earlier one then stays in use.
    pub fn renew(&self, renewed: &Self) -> Result<(), TlsConfigError> {
        renewed.check()?;
        if renewed.names != self.names {
            let what =
                format!("is for {}, and this process runs as {}", renewed.names.join(", "), self.names.join(", "));
            return Err(TlsConfigError { part: TlsPart::Certificate, what });
        }
        *self.current.lock_unpoisoned() = renewed.current();
        Ok(())
    }

    pub(crate) fn client(&self) -> Arc<ClientConfig> {
        Arc::clone(&self.current.lock_unpoisoned().client)
    }

    pub(crate) fn server(&self) -> Arc<ServerConfig> {
        Arc::clone(&self.current.lock_unpoisoned().server)
    }

    fn current(&self) -> Current {
        self.current.lock_unpoisoned().clone()
    }

    /// Checks that peers will accept the certificate: signed by the configured authority, and valid now.
    ///
    /// # Errors
    /// A sentence about the certificate.
    pub fn check(&self) -> Result<(), TlsConfigError> {
        let Current { signed, chain, .. } = self.current();
        signed.check(&chain[0], &chain[1..], UnixTime::now()).map_err(|error| {
            let what = match TlsFault::from(error) {
                TlsFault::TheirCertificate(CertificateFault::UnknownAuthority) => {
                    "was not signed by the CA in WEFT_TLS_CA".to_owned()
                }
                TlsFault::TheirCertificate(CertificateFault::Expired) => {
                    "has expired; issue a new one with `weft tls issue`".to_owned()
                }
                TlsFault::TheirCertificate(fault) => format!("is invalid: {fault}"),
                other => format!("is invalid: it {other}"),
            };
            TlsConfigError { part: TlsPart::Certificate, what }
        })
    }

    /// The names in the certificate, this machine's first.
    pub fn names(&self) -> &[String] {
        &self.names
    }

    /// The name under which a process on this machine connects if it asks for `name`: that name if the certificate
    /// covers it, otherwise the machine's name, a colon, and the name.
    pub fn name_for(&self, name: &str) -> String {
        if covers(&self.names, name) {
            return name.to_owned();
        }
        let mut whole = format!("{}:{name}", self.names[0]);
        let mut end = whole.len().min(weft_wire::NAME_BYTES_MAX);
        while !whole.is_char_boundary(end) {
            end -= 1;
        }
        whole.truncate(end);
        whole
    }
}

impl fmt::Debug for Tls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tls").field("names", &self.names).finish_non_exhaustive()
    }
}

/// Removes what editors and `cat` leave in a PEM file: byte-order marks, also before the second certificate, spaces
/// around lines, and a missing line end between two certificates.
fn clean_pem(content: &[u8]) -> Result<String, String> {
    let text = str::from_utf8(content)
        .map_err(|_| "is not valid UTF-8; save it as PEM in UTF-8, not as UTF-16 or DER".to_owned())?;
    let text = text.replace('\u{feff}', "").replace("-----BEGIN", "\n-----BEGIN");
    Ok(text.lines().map(str::trim).collect::<Vec<_>>().join("\n"))
}

fn certificates(pem: &str) -> Result<Vec<CertificateDer<'static>>, String> {
    let found: Vec<_> = CertificateDer::pem_slice_iter(pem.as_bytes())
        .collect::<Result<_, _>>()
        .map_err(|error| format!("holds no PEM certificate: {error}"))?;
    if found.is_empty() {
        return Err("holds no PEM certificate".to_owned());
    }
    Ok(found)
}

fn unusable(error: &Error) -> String {
    format!("holds a certificate that cannot be read: {error}")
}

/// The ring provider, with the cipher suites that are fastest on this kind of machine; a 128-bit key is as strong as
/// the curve.
#[expect(deprecated, reason = "ring has no post-quantum key exchange, but builds with a C compiler alone")]
pub(crate) fn provider() -> CryptoProvider {
    CryptoProvider {
        cipher_suites: vec![
            ring::cipher_suite::TLS13_AES_128_GCM_SHA256,
            ring::cipher_suite::TLS13_CHACHA20_POLY1305_SHA256,
        ],
        ..ring::default_provider()
    }
}

#[cfg(test)]
mod tests {
    use crate::{Authority, Tls};

    #[test]
    fn fuzz_pem_files() {
        let authority = Authority::make(1 << 30, 1 << 30).unwrap();
        let own = Authority::of_key(&authority.key).unwrap().issue(&["a".to_owned()], 1 << 30, 1 << 30).unwrap();
        weft_fuzz::fuzz(&[own.certificate.into_bytes()], |pem| {
            _ = Tls::from_pem(authority.certificate.as_bytes(), pem, own.key.as_bytes());
        });
    }
}
