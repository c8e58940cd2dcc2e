//! The identity of this process and of its peers: cluster, keys, name and incarnation.

use std::fmt;
use std::num::NonZeroUsize;
use std::sync::Arc;

use weft_wire::ipc_socket;

use crate::{Compression, Encryption, Keyring, Tls};

/// Most threads of a transfer or a server, unless the user sets another limit. They encrypt more than 100 Gbit/s.
pub(crate) const THREADS_DEFAULT_MAX: usize = 16;

/// This process as its peers know it.
#[derive(Clone)]
pub struct Identity {
    /// The cluster this process belongs to.
    pub cluster_id: [u8; 16],
    /// Node or process name.
    pub name: String,
    /// Distinguishes this run of the process from earlier ones.
    pub incarnation: u64,
    /// Proves membership, and signs and checks grants. Its clones share it.
    pub keyring: Arc<Keyring>,
    pub(crate) tls: Option<Arc<Tls>>,
    pub(crate) encryption: Arc<Encryption>,
    pub(crate) compression: Compression,
    pub(crate) has_checksums: bool,
    /// Most threads that carry its transfers; `None` leaves that to the number of CPUs.
    pub(crate) threads_max: Option<NonZeroUsize>,
}

impl Identity {
    /// The variable that turns checksums `off`.
    pub const CHECKSUMS_VARIABLE: &str = "WEFT_CHECKSUMS";
    /// The variable that limits the threads of transfers.
    pub const THREADS_VARIABLE: &str = "WEFT_TRANSFER_THREADS";

    /// An identity whose keys come from the cluster's `secret`.
    pub fn new(cluster_id: [u8; 16], secret: &[u8], name: impl Into<String>, incarnation: u64) -> Self {
        Self {
            cluster_id,
            name: name.into(),
            incarnation,
            keyring: Keyring::new(secret),
            tls: None,
            encryption: Arc::default(),
            compression: Compression::default(),
            has_checksums: true,
            threads_max: None,
        }
    }

    /// The same identity, which compresses as told.
    #[must_use]
    pub fn with_compression(self, compression: Compression) -> Self {
        Self { compression, ..self }
    }

    /// The same identity, which speaks only TLS if certificates are given. Its name is then one that the certificate
    /// holds.
    #[must_use]
    pub fn with_tls(mut self, tls: Option<Arc<Tls>>) -> Self {
        if let Some(tls) = &tls {
            self.name = tls.name_for(&self.name);
        }
        self.tls = tls;
        self
    }

    /// The same identity, which uses checksums on connections without TLS only if told to.
    #[must_use]
    pub fn with_checksums(self, has_checksums: bool) -> Self {
        Self { has_checksums, ..self }
    }

    /// The same identity, whose transfers use at most so many threads.
    #[must_use]
    pub fn with_threads_max(self, threads_max: Option<NonZeroUsize>) -> Self {
        Self { threads_max, ..self }
    }

    /// The same identity, which shares [its keyring](Keyring::of_process) and [its encryption setting](Encryption::of_process)
    /// with the whole process.
    #[must_use]
    pub fn with_process_settings(self) -> Self {
        let secret = &self.keyring.current().secret;
        Self { keyring: Keyring::of_process(secret), encryption: Encryption::of_process(secret), ..self }
    }

    /// Whether it requires encryption. Its clones share this.
    pub fn encryption(&self) -> &Arc<Encryption> {
        &self.encryption
    }

    /// Whether it has certificate files.
    pub fn speaks_tls(&self) -> bool {
        self.tls.is_some()
    }

    /// The socket at which this incarnation of a lender hands its extents to processes on the same host.
    pub fn ipc_socket(&self, lender: &str, incarnation: u64) -> String {
        ipc_socket(&self.keyring.current().hello_key, &self.cluster_id, lender, incarnation)
    }

    /// The sockets at which this lender does so: one for each secret that it accepts.
    pub fn own_ipc_sockets(&self) -> Vec<String> {
        let accepted = self.keyring.accepted();
        accepted
            .iter()
            .map(|keys| ipc_socket(&keys.hello_key, &self.cluster_id, &self.name, self.incarnation))
            .collect()
    }
}

impl fmt::Debug for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Identity")
            .field("name", &self.name)
            .field("incarnation", &self.incarnation)
            .finish_non_exhaustive()
    }
}

/// The other side, as it proved itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerIdentity {
    /// Node or process name.
    pub name: String,
    /// The incarnation of that process.
    pub incarnation: u64,
}
