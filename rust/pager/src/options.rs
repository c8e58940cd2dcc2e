//! The pager's options and limits, each with its reason.

use std::sync::Arc;
use std::time::Duration;

use weft_page_io::IoOptions;
use weft_paging::faults::Limits;
use weft_paging::readahead::{
    DenseReadahead, NoReadahead, Prefetcher, RecordedReadahead, Run, SequentialReadahead, StridedReadahead,
};
use weft_sys::cpu;

use crate::error_messages::PagerError;

/// The default is one fault loop for this many CPUs: the program's threads and the kernel's network stack need the others.
const CPUS_PER_LOOP: usize = 4;
/// The largest default number of fault loops. One of them reads all faults, and they share the window's locks.
const LOOPS_MAX: usize = 4;
/// Threads of a program that are served inline at the same time.
pub(crate) const SERVERS: usize = 8;

/// How long the pagers of `start_pager` wait for a node that does not respond, as `weft run` does for a lender.
const OUTAGE_TIMEOUT_VARIABLE: &str = "WEFT_PAGER_OUTAGE_TIMEOUT";
const OUTAGE_TIMEOUT: Duration = Duration::from_secs(600);

/// The smallest budget of local memory: twice what a fault loop has in flight by default.
pub const LOCAL_BYTES_MIN: u64 = 8 << 20;

/// How much of a window may be in local memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LocalBudget {
    /// All of it.
    Whole,
    /// Half of what this machine, the limits of this process and its other windows leave free when the window is
    /// mapped.
    Share,
    /// This many bytes, at least [`LOCAL_BYTES_MIN`].
    Bytes(u64),
}

/// How a region's window may be used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RegionMode {
    /// Read-only: the mapping has no write permission.
    Read,
    /// The only reader and writer: writes are tracked, and [`crate::Pager::flush`] sends them to the home nodes.
    Exclusive,
    /// Writes stay in this window.
    Private,
}

/// What is fetched besides the page that was touched.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Readahead {
    /// No other page.
    None,
    /// The next pages, when faults come in order or backwards.
    Sequential,
    /// Also the pages that a scan over every k-th page will touch.
    Strided,
    /// Also the rest of a block of 64 pages in which several pages were touched.
    Dense,
    /// The pages that an earlier run of the program touched next; see [`weft_paging::touch_order`].
    Recorded(Arc<[Run]>),
}

impl Readahead {
    /// The policy for a window of which `capacity_pages` may be in local memory.
    pub(crate) fn prefetcher(&self, capacity_pages: u64) -> Box<dyn Prefetcher> {
        match self {
            Self::None => Box::new(NoReadahead),
            Self::Sequential => Box::new(SequentialReadahead::default()),
            Self::Strided => Box::new(StridedReadahead::default()),
            Self::Dense => Box::new(DenseReadahead::new(capacity_pages)),
            Self::Recorded(order) => Box::new(RecordedReadahead::new(Arc::clone(order), capacity_pages)),
        }
    }
}

/// Options of a pager.
#[derive(Clone, Debug)]
pub struct Options {
    /// Most fault loops; at least one. The others sleep until the first is CPU-bound.
    pub threads: usize,
    /// See [`IoOptions::buffer_bytes`].
    pub buffer_bytes: u64,
    /// See [`IoOptions::fault_deadline`].
    pub fault_deadline: Duration,
    /// See [`IoOptions::outage_timeout`].
    pub outage_timeout: Duration,
    /// See [`IoOptions::spin`].
    pub spin: Duration,
    /// What is fetched ahead.
    pub readahead: Readahead,
    /// Over how many lenders a scan may read ahead at once; see [`weft_paging::readahead::AcrossLenders`].
    pub scanned_lenders: usize,
    /// How much of the window may be in local memory.
    pub local: LocalBudget,
    /// See [`IoOptions::compresses`].
    pub compresses: bool,
    /// See [`IoOptions::always_compresses`].
    pub always_compresses: bool,
    /// Whether faults are served in the thread that touches a page, in a read-only window. They need no other thread, but
    /// system calls that meet a missing page fail, and the program must not move the window.
    pub inline_faults: bool,
}

impl Options {
    /// The options of `start_pager`.
    ///
    /// # Errors
    /// The variable for the outage timeout is invalid.
    pub fn of_start_pager() -> Result<Self, PagerError> {
        let text = std::env::var_os(OUTAGE_TIMEOUT_VARIABLE).unwrap_or_default();
        let outage_timeout = match text.to_string_lossy().trim() {
            "" => OUTAGE_TIMEOUT,
            text => Duration::from_secs(text.parse::<u16>().map(u64::from).map_err(|_| PagerError::BadArgument {
                detail: format!("{OUTAGE_TIMEOUT_VARIABLE} must be 0 to {} seconds, not {text:?}", u16::MAX),
            })?),
        };
        Ok(Self { outage_timeout, ..Self::default() })
    }

    /// Refuses values with which no fault could be served.
    ///
    /// # Errors
    /// [`PagerError::BadArgument`], which names the value.
    pub fn check(&self) -> Result<(), PagerError> {
        if self.threads == 0 || self.fault_deadline.is_zero() {
            let detail = "a pager needs at least one fault thread and a fault deadline".to_owned();
            return Err(PagerError::BadArgument { detail });
        }
        self.io().check().map_err(|detail| PagerError::BadArgument { detail })
    }

    /// The limits of a fault loop with these options, which must have passed [`check`](Self::check).
    pub fn limits(&self) -> Limits {
        self.io().limits()
    }

    fn io(&self) -> IoOptions {
        let Self { buffer_bytes, fault_deadline, outage_timeout, spin, compresses, always_compresses, .. } = *self;
        IoOptions { buffer_bytes, fault_deadline, outage_timeout, spin, compresses, always_compresses }
    }
}

impl Default for Options {
    fn default() -> Self {
        let IoOptions { buffer_bytes, fault_deadline, outage_timeout, spin, compresses, always_compresses } =
            IoOptions::default();
        Self {
            threads: (cpu::allowed_count() / CPUS_PER_LOOP).clamp(1, LOOPS_MAX),
            buffer_bytes,
            fault_deadline,
            outage_timeout,
            spin,
            readahead: Readahead::Dense,
            scanned_lenders: 0,
            local: LocalBudget::Whole,
            compresses,
            always_compresses,
            inline_faults: false,
        }
    }
}
