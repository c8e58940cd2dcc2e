//! Errors of TLS itself, as opposed to the network.

use std::fmt;
use std::io;

use rustls::{AlertDescription, CertificateError, Error};

/// The variables that configure TLS, as error messages name them.
pub const VARIABLES: &str = "WEFT_TLS_CA, WEFT_TLS_CERT and WEFT_TLS_KEY";

const ALERT: &str = "it ended TLS with the alert";

/// Why TLS with a peer failed. The display text is a sentence without its subject, the peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TlsFault {
    /// The peer uses no TLS, and this side requires it. Holds the peer's explanation, if it gave one.
    PeerIsUnencrypted(String),
    /// The peer has certificate files, and this side has none. Holds the peer's explanation.
    PeerHasCertificates(String),
    /// This side rejected the peer's certificate.
    TheirCertificate(CertificateFault),
    /// The peer rejected this side's certificate.
    OurCertificate(CertificateFault),
    /// The received bytes were altered on the way, or are not TLS.
    Damaged(String),
}

/// What is wrong with a certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CertificateFault {
    /// Another authority signed it.
    UnknownAuthority,
    /// It has expired.
    Expired,
    /// It is not valid yet.
    NotYetValid,
    /// None was presented.
    Missing,
    /// Its names do not include the name that its holder uses.
    WrongName {
        /// The name the holder uses.
        claimed: String,
        /// The names in the certificate.
        held: Vec<String>,
    },
    /// Anything else, in the words of the side that checked.
    Bad(String),
}

impl TlsFault {
    /// The stable code.
    pub const fn code(&self) -> &'static str {
        match self {
            Self::PeerIsUnencrypted(_) | Self::PeerHasCertificates(_) => "tls_mismatch",
            Self::TheirCertificate(_) | Self::OurCertificate(_) => "certificate_refused",
            Self::Damaged(_) => "bad_frame",
        }
    }

    /// Whether a new connection may succeed: damage on one need not occur on the next.
    pub const fn temporary(&self) -> bool {
        matches!(self, Self::Damaged(_))
    }

    /// Whether the peer has found the damage, and not this side.
    pub(crate) fn is_alert(&self) -> bool {
        matches!(self, Self::Damaged(what) if what.starts_with(ALERT))
    }

    /// Wraps it in an `io::Error`, for callers that return those.
    pub(crate) fn into_io(self) -> io::Error {
        io::Error::new(io::ErrorKind::InvalidData, self)
    }

    /// The fault inside an `io::Error`, if there is one.
    pub(crate) fn of_io(error: &io::Error) -> Option<&Self> {
        error.get_ref().and_then(|inner| inner.downcast_ref())
    }
}

impl From<Error> for TlsFault {
    fn from(error: Error) -> Self {
        match error {
            Error::InvalidCertificate(cause) => Self::TheirCertificate(cause.into()),
            Error::NoCertificatesPresented => Self::TheirCertificate(CertificateFault::Missing),
            Error::AlertReceived(alert) => of_alert(alert),
            other => Self::Damaged(other.to_string()),
        }
    }
}

/// Translates a peer's alert. Alerts about certificates are about this side's.
fn of_alert(alert: AlertDescription) -> TlsFault {
    TlsFault::OurCertificate(match alert {
        AlertDescription::CertificateExpired => CertificateFault::Expired,
        AlertDescription::UnknownCA => CertificateFault::UnknownAuthority,
        AlertDescription::CertificateRequired => CertificateFault::Missing,
        AlertDescription::BadCertificate
        | AlertDescription::UnsupportedCertificate
        | AlertDescription::CertificateRevoked
        | AlertDescription::CertificateUnknown
        | AlertDescription::AccessDenied => CertificateFault::Bad(format!("{alert:?}")),
        other => return TlsFault::Damaged(format!("{ALERT} {other:?}")),
    })
}

impl From<CertificateError> for CertificateFault {
    fn from(error: CertificateError) -> Self {
        match error {
            CertificateError::UnknownIssuer | CertificateError::BadSignature => Self::UnknownAuthority,
            CertificateError::Expired | CertificateError::ExpiredContext { .. } => Self::Expired,
            CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => Self::NotYetValid,
            other => Self::Bad(other.to_string()),
        }
    }
}

impl fmt::Display for TlsFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::PeerIsUnencrypted(said) if said.is_empty() => {
                write!(f, "does not use TLS, but this process does; set {VARIABLES} on both machines or on neither")
            }
            Self::PeerIsUnencrypted(said) => write!(f, "does not use TLS, but this process does ({said})"),
            Self::PeerHasCertificates(said) => write!(f, "has certificates, and this process has none ({said})"),
            Self::TheirCertificate(fault) => write!(f, "presented a certificate that was rejected: {fault}"),
            Self::OurCertificate(fault) => write!(f, "rejected the certificate of this process: {fault}"),
            Self::Damaged(what) => write!(f, "sent invalid TLS data: {what}"),
        }
    }
}

impl fmt::Display for CertificateFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::UnknownAuthority => f.write_str("a different CA signed it; give every machine the same WEFT_TLS_CA"),
            Self::Expired => {
                f.write_str("it has expired; issue a new one with `weft tls issue`, and check both clocks")
            }
            Self::NotYetValid => f.write_str("it is not valid yet; synchronize both clocks with NTP"),
            Self::Missing => f.write_str("none was presented; set WEFT_TLS_CERT and WEFT_TLS_KEY"),
            Self::WrongName { claimed, held } if held.is_empty() => {
                write!(f, "it holds no Weft name, but the peer identifies as {claimed}; issue it with `weft tls issue`")
            }
            Self::WrongName { claimed, held } => write!(
                f,
                "it is for {}, but the peer identifies as {claimed}; set WEFT_TLS_CERT to one that was issued for \
                 that name",
                held.join(", ")
            ),
            Self::Bad(what) => f.write_str(what),
        }
    }
}

impl std::error::Error for TlsFault {}
