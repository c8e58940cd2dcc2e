//! The pager's options and limits, each with its reason.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use weft_paging::PAGE_BYTES;
use weft_paging::faults::{BUFFER_PAGES_MIN, Limits};
use weft_paging::readahead::{
    DenseReadahead, NoReadahead, Prefetcher, RecordedReadahead, Run, SequentialReadahead, StridedReadahead,
};
use weft_sys::cpu;

use crate::error_messages::PagerError;

/// The default is one fault loop for this many CPUs: the program's threads and the kernel's network stack need the others.
const CPUS_PER_LOOP: usize = 4;
/// The largest default number of fault loops. One of them reads all faults, and they share the window's locks.
const LOOPS_MAX: usize = 4;
/// How long readahead waits in its buffer for its first touch: a scan of 5 MB/s still keeps its next batch in flight.
const PARKED_MAX: Duration = Duration::from_millis(50);
/// The default and the limits of [`Options::buffer_bytes`].
const BUFFER_BYTES: u64 = 4 << 20;
const BUFFER_BYTES_RANGE: RangeInclusive<u64> = BUFFER_PAGES_MIN as u64 * PAGE_BYTES..=1 << 30;
const BUFFERS_VARIABLE: &str = "WEFT_TRANSPORT_BUFFERS_MIB";
/// Threads of a program that are served inline at the same time.
pub(crate) const SERVERS: usize = 8;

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
    /// Also the pages that a walk over every k-th page will touch.
    Strided,
    /// Also the rest of a block of 64 pages in which several pages were touched.
    Dense,
    /// The pages that an earlier run of the program touched next; see [`weft_paging::touch_order`].
    Recorded(Arc<[Run]>),
}

impl Readahead {
    /// The policy for a window of which `room_pages` may be in local memory.
    pub(crate) fn prefetcher(&self, room_pages: u64) -> Box<dyn Prefetcher> {
        match self {
            Self::None => Box::new(NoReadahead),
            Self::Sequential => Box::new(SequentialReadahead::default()),
            Self::Strided => Box::new(StridedReadahead::default()),
            Self::Dense => Box::new(DenseReadahead::new(room_pages)),
            Self::Recorded(order) => Box::new(RecordedReadahead::new(Arc::clone(order), room_pages)),
        }
    }
}

/// Options of a pager.
#[derive(Clone, Debug)]
pub struct Options {
    /// Most fault loops; at least one. The others sleep until the first is CPU-bound.
    pub threads: usize,
    /// The memory of each loop for reads in flight: 4 MiB, or as many MiB as `WEFT_TRANSPORT_BUFFERS_MIB` says.
    pub buffer_bytes: u64,
    /// How long a fault may take before its page is given up.
    pub fault_deadline: Duration,
    /// How much longer faults wait for lenders that are unreachable and not known to be lost. The window keeps its budget
    /// meanwhile.
    pub outage_timeout: Duration,
    /// How long a fault loop polls for a fault or a reply before it sleeps, as long as recent waits were that short. Zero
    /// sleeps at once. Ignored on one CPU.
    pub spin: Duration,
    /// What is fetched ahead.
    pub readahead: Readahead,
    /// Over how many lenders a scan may read ahead at once; see [`weft_paging::readahead::AcrossLenders`].
    pub scanned_lenders: usize,
    /// How much of the window may be in local memory.
    pub local: LocalBudget,
    /// Whether pages that leave the window are compressed, and stay in a part of its local memory while there is room. By
    /// default they do, unless the variable `WEFT_COMPRESSED_TIER` is `off`.
    pub compresses: bool,
    /// Whether they are compressed even where sending them is faster, which saves bandwidth and lenders' memory. By default
    /// only if that variable is `always`.
    pub always_compresses: bool,
    /// Whether faults are served in the thread that touches a page, in a read-only window. They need no other thread, but
    /// system calls that meet a missing page fail, and the program must not move the window.
    pub inline_faults: bool,
}

impl Options {
    /// Refuses values with which no fault could be served.
    ///
    /// # Errors
    /// [`PagerError::BadArgument`], which names the value.
    pub fn check(&self) -> Result<(), PagerError> {
        let detail = if self.threads == 0 || self.fault_deadline.is_zero() {
            "a pager needs at least one fault thread and a fault deadline".to_owned()
        } else if !BUFFER_BYTES_RANGE.contains(&self.buffer_bytes) {
            let (least, most) = (BUFFER_BYTES_RANGE.start() >> 20, BUFFER_BYTES_RANGE.end() >> 20);
            format!("{BUFFERS_VARIABLE} must be an integer from {least} to {most}; correct it or unset it")
        } else {
            return Ok(());
        };
        Err(PagerError::BadArgument { detail })
    }

    /// The limits of a fault loop with these options, which must have passed [`check`](Self::check).
    pub fn limits(&self) -> Limits {
        let buffer_pages = (self.buffer_bytes / PAGE_BYTES) as u32;
        let (deadline, outage_timeout) = (self.fault_deadline, self.outage_timeout);
        Limits { deadline, outage_timeout, buffer_pages, parked_max: PARKED_MAX, retry_pause: None }
    }
}

impl Default for Options {
    fn default() -> Self {
        // A value that is no number becomes 0, which `check` refuses.
        let buffer_bytes =
            std::env::var_os(BUFFERS_VARIABLE).filter(|value| !value.is_empty()).map_or(BUFFER_BYTES, |value| {
                value.to_str().and_then(|mib| mib.trim().parse::<u32>().ok()).map_or(0, |mib| u64::from(mib) << 20)
            });
        let tier = std::env::var("WEFT_COMPRESSED_TIER").unwrap_or_default().trim().to_lowercase();
        Self {
            threads: (cpu::allowed_count() / CPUS_PER_LOOP).clamp(1, LOOPS_MAX),
            buffer_bytes,
            fault_deadline: Duration::from_secs(5),
            outage_timeout: Duration::ZERO,
            spin: Duration::from_micros(50),
            readahead: Readahead::Dense,
            scanned_lenders: 0,
            local: LocalBudget::Whole,
            compresses: !["off", "false", "no", "0"].contains(&tier.as_str()),
            always_compresses: tier == "always",
            inline_faults: false,
        }
    }
}
