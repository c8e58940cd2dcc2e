//! Errors below the lane: of the library, the device, or a single work request.

use std::fmt;
use std::io;

use weft_wire::WireError;

use crate::ffi::c_structures as ibv;

/// How a work request ended, according to the device.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Status {
    /// Completed.
    Done,
    /// The peer had no receive posted, after all retries.
    ReceiverNotReady,
    /// The peer acknowledged nothing, after all retries: it is gone or stopped, or the path is cut.
    RetriesExceeded,
    /// The peer's device refused the key, the range or the right.
    RemoteAccess,
    /// The peer's device refused the request, or failed to carry it out.
    RemoteRefused,
    /// This side's own memory was invalid for the request.
    LocalMemory,
    /// The request was still waiting when the queue pair failed or was closed.
    Flushed,
    /// The device itself failed.
    Fatal,
    /// Any other status of the library.
    Other(u32),
}

impl Status {
    /// The status with this number.
    pub const fn from_number(number: u32) -> Self {
        match number {
            ibv::IBV_WC_SUCCESS => Self::Done,
            ibv::IBV_WC_RNR_RETRY_EXC_ERR => Self::ReceiverNotReady,
            ibv::IBV_WC_RETRY_EXC_ERR | ibv::IBV_WC_RESP_TIMEOUT_ERR => Self::RetriesExceeded,
            ibv::IBV_WC_REM_ACCESS_ERR => Self::RemoteAccess,
            ibv::IBV_WC_REM_INV_REQ_ERR | ibv::IBV_WC_REM_OP_ERR => Self::RemoteRefused,
            ibv::IBV_WC_LOC_LEN_ERR | ibv::IBV_WC_LOC_PROT_ERR => Self::LocalMemory,
            ibv::IBV_WC_WR_FLUSH_ERR => Self::Flushed,
            ibv::IBV_WC_FATAL_ERR => Self::Fatal,
            other => Self::Other(other),
        }
    }
}

impl fmt::Display for Status {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Done => f.write_str("it succeeded"),
            Self::ReceiverNotReady => f.write_str("the peer had no receive posted"),
            Self::RetriesExceeded => {
                f.write_str("the peer sent no acknowledgement; it has exited or is stopped, or the network is down")
            }
            Self::RemoteAccess => f.write_str("the peer's device rejected the key; it was revoked or never issued"),
            Self::RemoteRefused => f.write_str("the peer's device rejected the request"),
            Self::LocalMemory => f.write_str("the device rejected the local memory"),
            Self::Flushed => f.write_str("the queue pair failed before this request was processed"),
            Self::Fatal => f.write_str("the device failed"),
            Self::Other(number) => write!(f, "the device completed it with status {number}"),
        }
    }
}

/// Why an operation over verbs failed. Such an error never fails a transfer by itself: the lane continues over TCP.
#[derive(Debug)]
pub enum VerbsError {
    /// No RDMA on this machine: no library, or no device with an active port.
    Unavailable(String),
    /// The library or the kernel refused a call.
    Call {
        /// What was attempted.
        doing: &'static str,
        /// The error returned.
        cause: io::Error,
    },
    /// A work request failed, and the queue pair with it.
    Work {
        /// What was attempted.
        doing: &'static str,
        /// The device's status.
        status: Status,
    },
    /// The device or its port is gone.
    DeviceLost(String),
    /// The memory must not be pinned, or does not exist.
    Memory(String),
    /// A queue pair was used in the wrong state, or beyond a limit.
    State(String),
    /// A message from the peer is invalid.
    InvalidMessage(WireError),
    /// The deadline passed first.
    TimedOut(&'static str),
}

impl VerbsError {
    /// The error of a call that set `errno`.
    pub fn last(doing: &'static str) -> Self {
        Self::Call { doing, cause: io::Error::last_os_error() }
    }

    /// The error of a call that returned its error number.
    pub fn returned(doing: &'static str, errno: i32) -> Self {
        // Some providers return -1 and set errno, others return the number itself.
        if errno < 0 { Self::last(doing) } else { Self::Call { doing, cause: io::Error::from_raw_os_error(errno) } }
    }
}

impl fmt::Display for VerbsError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unavailable(why) => write!(f, "RDMA is not available: {why}"),
            Self::Call { doing, cause } => write!(f, "{doing}: {cause}"),
            Self::Work { doing, status } => write!(f, "{doing}: {status}"),
            Self::DeviceLost(what) => write!(f, "the RDMA device was lost: {what}"),
            Self::Memory(what) | Self::State(what) => f.write_str(what),
            Self::InvalidMessage(what) => write!(f, "the peer sent an invalid RDMA message: {what}"),
            Self::TimedOut(doing) => write!(f, "timed out while {doing}"),
        }
    }
}

impl std::error::Error for VerbsError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            Self::Call { cause, .. } => Some(cause),
            _ => None,
        }
    }
}
