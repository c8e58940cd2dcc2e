//! What a channel knows of a transfer: its direction, and its memory.

use std::ops::Range;

use weft_sys::memory::Span;

use crate::PluginError;

/// The direction of a transfer, seen from this side.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    /// To the peer.
    Send,
    /// From the peer.
    Receive,
}

/// The memory of a transfer, which its owner may take back at any time.
pub trait Memory: Send + Sync {
    /// Calls `copy` with the memory of these bytes of the transfer, and keeps it valid during that call. The memory of
    /// a receive may skip the call, which discards the bytes.
    ///
    /// # Errors
    /// The error of `copy`, or the memory was taken back. Either ends the channel.
    fn lend(
        &self,
        bytes: Range<usize>,
        copy: &mut dyn FnMut(&[Span]) -> Result<(), PluginError>,
    ) -> Result<(), PluginError>;

    /// Whether a send may begin. Later sends wait behind it. Only a receive of the same channel may change the answer.
    fn is_ready(&self) -> bool {
        true
    }
}
