//! What this library and `weft run` tell each other: one JSON object in each record of a local socket.
//!
//! `python/weft/cli/run/supervisor.py` has the other side.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};
use weft_transport::{BandRecord, LenderRecord};

/// What the library says.
#[derive(Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Said {
    /// The process has outgrown the first part of its share. The token is from its environment, which other users cannot
    /// read.
    Hello { token: String },
    /// It has dropped privileges or changed its root, and needs `weft run` to open `pagemap`, `mem` or `userfaultfd`.
    NeedsFile { name: &'static str },
    /// Its memory stays local, and it has printed why.
    Unserved {},
    /// It or a forked child has needed a page that is lost. The program has not noticed yet.
    PageLost {},
    /// It has last waited in vain for its memory so long ago. Repeated with every report during an outage.
    Outage { age_ms: u64 },
    /// What it uses now.
    Use(Use),
    /// It needs a place of this many bytes for pages that leave.
    Place { size_bytes: u64 },
    /// How a place fares. `layouts` counts the [`Heard::Layout`] it has taken, and `is_settled` is about the last of them.
    PlaceState { number: usize, layouts: u64, is_settled: bool, is_failing: bool, refusing: Vec<String> },
    /// The userfaultfd that comes with this record is that of a forked child, whose memory may be missing here.
    Child { number: u64, address: u64, size_bytes: u64, greeting_address: u64, process: Option<i32>, parent: i32 },
    /// That child has ended, or has all its pages.
    ChildEnded { number: u64 },
    /// A child exceeds the local memory limit, and the library has printed why.
    ChildExceeds {},
}

/// What a process uses, for `weft top` and for its share.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Use {
    /// The memory that its heap takes on this machine.
    pub here_bytes: u64,
    /// What counts against its share.
    pub charged_bytes: u64,
    /// Bytes of its heap that are compressed here, and the part of `here_bytes` that they take.
    pub compressed_bytes: u64,
    pub compressed_memory_bytes: u64,
    /// Bytes of its heap that are only on other machines.
    pub away_bytes: u64,
    /// The share that would keep all of its memory on this machine: now, and at most since the last report.
    pub whole_bytes: u64,
    pub peak_bytes: u64,
    /// For how long at least one of its threads has waited for memory.
    pub stalled_us: u64,
    pub remote_faults: u64,
    pub remote_fault_us: u64,
    pub compressed_faults: u64,
    pub evicted_pages: u64,
}

/// What `weft run` answers.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Heard {
    /// How much of its heap may be on this machine. The first one comes with the standard error of `weft run`.
    Local {
        size_bytes: u64,
        /// How long the process waits for unreachable memory.
        #[serde(default)]
        outage_timeout_ms: u64,
    },
    /// The place that was asked for is late, because the cluster is unreachable. Repeated while that lasts.
    Outage {},
    /// Comes with the file that was asked for, unless `weft run` cannot open it either.
    File {},
    Place(Box<PlaceInfo>),
    /// There is no place to be had now.
    NoPlace {
        reason: String,
    },
    /// The lease of a place was renewed.
    Grant {
        number: usize,
        grant: Vec<u8>,
        #[serde(default)]
        is_encrypted: bool,
    },
    /// The extents of a place are elsewhere from now on.
    Layout {
        number: usize,
        region: RegionInfo,
    },
    /// A lender has another address.
    Address {
        number: usize,
        lender: LenderInfo,
    },
}

/// A temporary region, with the right to write to it.
#[derive(Debug, Deserialize)]
pub struct PlaceInfo {
    pub size_bytes: u64,
    pub cluster_id: [u8; 16],
    /// Proves to lenders that the process belongs to the cluster. Access to the place takes the grant too.
    pub hello_key: [u8; 32],
    pub holder: String,
    pub incarnation: u64,
    pub tls: Option<TlsInfo>,
    /// Whether the cluster requires encryption. `weft run` may be of an earlier version, which omits it.
    #[serde(default)]
    pub is_encrypted: bool,
    pub grant: Vec<u8>,
    pub region: RegionInfo,
}

/// Certificates and a key, in PEM.
#[derive(Debug, Deserialize)]
pub struct TlsInfo {
    pub authority: String,
    pub certificate: String,
    pub key: String,
}

/// Where a region is, as [`weft_transport::read_layout`] reads it.
#[derive(Debug, Deserialize)]
pub struct RegionInfo {
    pub bands: Vec<BandRecord>,
    pub replicas: Vec<LenderRecord>,
    pub copies: Vec<LenderRecord>,
    pub lenders: Vec<LenderInfo>,
}

/// A lender's name and address.
#[derive(Debug, Deserialize)]
pub struct LenderInfo {
    pub node: String,
    pub host: IpAddr,
    pub port: u16,
}
