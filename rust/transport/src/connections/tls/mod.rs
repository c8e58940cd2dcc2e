//! TLS 1.3 beneath the wire protocol, for clusters whose traffic must be unreadable on the network.
//!
//! Certificates come from files ([`Tls`] in a process's [`crate::Identity`]) or from the cluster's secret ([`Encryption`]).
//! With files, both ends must have them; otherwise the connection is refused in plaintext with a message that names the
//! variables. There is no fallback to unencrypted connections.
//!
//! With files, both sides show a certificate signed by the cluster's authority, and are known by a name in it. The hellos of the
//! wire protocol follow as without TLS: the secret proves membership in the cluster, the certificate proves which
//! machine it is.
//!
//! Code above does not know whether a connection is unencrypted or under TLS: see
//! [`Stream`](crate::connections::stream::Stream). Reading order: [`Tls`], [`TlsStream`], `handshake`, `records`;
//! [`Authority`] creates certificates.

mod authority;
mod config;
mod derived;
mod encrypted_stream;
mod fault;
mod handshake;
mod records;
pub(crate) mod verify;

pub use authority::{Authority, Issued};
pub use config::{Tls, TlsConfigError, TlsPart};
pub use derived::{COORDINATOR_NAME, Derived, Encryption};
pub(crate) use encrypted_stream::TlsStream;
pub use fault::{CertificateFault, TlsFault, VARIABLES};
