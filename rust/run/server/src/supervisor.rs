//! The connection to the Python side of `weft run`, which has the leases and talks to the user: one JSON object in each record.

use std::collections::VecDeque;
use std::io;
use std::net::IpAddr;
use std::os::fd::{OwnedFd, RawFd};

use serde::{Deserialize, Serialize};
use weft_page_io::Reactor;
use weft_sys::local_peer::Connection;
use weft_transport::{BandRecord, LenderRecord};

use crate::watched::Watched;

/// The longest record: the layout of a region with thousands of extents.
const RECORD_BYTES_MAX: usize = 1 << 20;

/// It never blocks, so that no fault waits for Python.
pub struct Supervisor {
    pub connection: Watched<Connection>,
    /// Periodic reports are skipped while this has any.
    unsent: VecDeque<Vec<u8>>,
    record: Vec<u8>,
}

impl Supervisor {
    pub fn new(socket: OwnedFd, reactor: &mut Reactor) -> io::Result<Self> {
        let connection = Watched::new(socket.into(), reactor)?;
        Ok(Self { connection, unsent: VecDeque::new(), record: vec![0; RECORD_BYTES_MAX] })
    }

    pub fn say(&mut self, said: &Said) {
        self.unsent.push_back(serde_json::to_vec(said).expect("it consists of numbers and strings"));
        self.flush();
    }

    /// Returns whether everything was sent.
    pub fn flush(&mut self) -> bool {
        while self.unsent.front().is_some_and(|record| self.connection.send(record, None).is_ok()) {
            self.unsent.pop_front();
        }
        self.unsent.is_empty()
    }

    /// The next message, once the connection is ready; `None` at the end of the job.
    pub fn hear(&mut self) -> io::Result<Option<Heard>> {
        let (len, file) = self.connection.receive(&mut self.record)?;
        if let Some(socket) = file {
            return Ok(Some(Heard::Watchdog(socket)));
        }
        Ok((len > 0).then(|| serde_json::from_slice(&self.record[..len])).transpose()?)
    }
}

/// From the pager.
#[derive(Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Said {
    /// A process has needed a page that is lost. It has not noticed yet.
    PageLost {
        is_on_disk: bool,
    },
    /// The job has last waited in vain for its memory so long ago. Repeated with every report during an outage.
    Outage {
        age_ms: u64,
        /// For how long some thread has been waiting now. With a replica or a disk, a job may continue.
        stalled_ms: u64,
    },
    Use(Use),
    /// It needs another temporary region, of this size.
    Region {
        size_bytes: u64,
    },
    /// That region is empty, and no longer needed.
    ReleaseRegion {
        number: usize,
    },
    /// How a region fares. `layouts` counts the [`Heard::Layout`] it has taken, and `is_settled` is about the last of them.
    RegionState {
        number: usize,
        layouts: u64,
        is_settled: bool,
        is_failing: bool,
        refusing: Vec<String>,
    },
    /// After [`Heard::Leave`], no process depends on the pager any more.
    Left {},
    /// A write to the disk of this folder has failed.
    DiskFailed {
        folder: String,
        detail: String,
    },
    ProcessEnded {
        name: String,
        evicted_pages: u64,
    },
    /// The job exceeds its limit. Sent once for each cause.
    Exceeded {
        cause: Excess,
        detail: String,
    },
}

/// Why a job exceeds its limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Excess {
    NoRemote,
    WriteFailed,
    Unevictable,
    CopyOnWrite,
}

/// The job's memory.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Use {
    pub is_paging: bool,
    pub budget_bytes: u64,
    /// What counts against that.
    pub here_bytes: u64,
    /// The part of that which must stay because remote memory is full; otherwise 0.
    pub stranded_bytes: u64,
    /// Anonymous resident memory that the pager does not manage.
    pub unpaged_bytes: u64,
    /// The content of the compressed tier, and the part of `here_bytes` that it takes.
    pub compressed_bytes: u64,
    pub compressed_memory_bytes: u64,
    /// Content that is only on lenders or disks.
    pub away_bytes: u64,
    /// The space that is in use on disks.
    pub disk_bytes: u64,
    /// What fetching all pages would add. Relatives each get their own copy of a page that they share.
    pub absent_bytes: u64,
    /// The budget that would keep everything resident: now, and at most so far.
    pub whole_bytes: u64,
    pub peak_bytes: u64,
    /// For how long at least one thread has waited for memory.
    pub stalled_us: u64,
    #[serde(flatten)]
    pub counts: Counts,
    pub evicted_pages: u64,
    /// Of `restored_pages` with a quarter more memory, and with a half more.
    pub estimates: [u64; 2],
    pub processes: Vec<ProcessUse>,
}

/// The job's faults, and what resolved them.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub struct Counts {
    pub faults: u64,
    pub remote_faults: u64,
    pub remote_fault_us: u64,
    pub compressed_faults: u64,
    pub install_calls: u64,
    pub new_pages: u64,
    pub restored_pages: u64,
}

#[derive(Clone, Debug, Serialize)]
pub struct ProcessUse {
    pub pid: i32,
    pub resident_bytes: u64,
}

/// To the pager.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Heard {
    /// The one record that comes with a descriptor.
    #[serde(skip)]
    Watchdog(OwnedFd),
    /// The range of the budget.
    Local {
        least_bytes: u64,
        most_bytes: u64,
    },
    /// What the pool has free, for a job that has started before its coordinator was asked.
    Pool {
        free_bytes: u64,
    },
    /// Fetch all pages, and stop serving the processes.
    Leave {},
    /// The region that was asked for is late, because the cluster is unreachable. Repeated while that lasts.
    Outage {},
    Region(Box<TemporaryRegionInfo>),
    /// A region in a file of [`crate::prepare_page_file`]. Python runs in this process, and gives the descriptor up.
    DiskRegion {
        size_bytes: u64,
        descriptor: RawFd,
        folder: String,
    },
    /// There is no region to be had now.
    NoRegion {
        reason: String,
    },
    /// The lease of a region was renewed.
    Grant {
        number: usize,
        grant: Vec<u8>,
    },
    /// The extents of a region are elsewhere from now on.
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
pub struct TemporaryRegionInfo {
    pub size_bytes: u64,
    pub cluster_id: [u8; 16],
    /// Proves to lenders that the process belongs to the cluster. Access to the region takes the grant too.
    pub secret: Vec<u8>,
    pub holder: String,
    pub incarnation: u64,
    pub tls: Option<TlsInfo>,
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
