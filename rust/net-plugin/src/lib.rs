//! Moves bytes through an NCCL network plugin: Google's TCPX, or aws-ofi-nccl for EFA and Slingshot.
//!
//! ```text
//! memory ──► ring ──► isend ═══ network ═══► irecv ──► ring ────────────────────────────► memory
//!                                                 └──► bounce buffer ──► unpack kernel ──►
//! ```
//!
//! The ABI cannot cancel a request, so a plugin never gets a program's memory: it sees only rings that belong to its
//! connections. Memory can therefore be taken back at any time, whatever the plugin and the peer do.
//!
//! Reading order: [`Plugin`] is a loaded library, and `abi` its types. A [`Channel`] is a pair of connections to one
//! peer, and an endpoint's [`Driver`] runs a thread for each. `handshake` makes the connections, `pipes` cuts transfers
//! into pieces, `ring` holds them, `unpacking` gathers scattered ones, and `connection` wraps the calls.

mod abi;
mod channel;
mod connection;
mod driver;
mod handshake;
mod libfabric;
mod pipes;
mod plugin;
mod ring;
mod transfer;
mod unpacking;

use std::fmt;

pub use abi::Handle;
pub use channel::{Event, Nonce};
pub use driver::{Channel, Driver};
pub use plugin::{LIBRARY_VARIABLE, Plugin};
pub use ring::PIECE_BYTES;
pub use transfer::{Direction, Memory};

/// Why a plugin cannot be used, in one sentence.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PluginError(pub String);

impl fmt::Display for PluginError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for PluginError {}

impl From<weft_cuda::CudaError> for PluginError {
    fn from(error: weft_cuda::CudaError) -> Self {
        Self(error.0)
    }
}
