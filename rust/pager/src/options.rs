//! The pager's options and limits, each with its reason.

use std::sync::Arc;
use std::time::Duration;

use weft_paging::readahead::{
    DenseReadahead, NoReadahead, Prefetcher, RecordedReadahead, Run, SINGLES_AHEAD_MAX, SequentialReadahead,
    StridedReadahead,
};
use weft_sys::cpu;

/// The largest default number of fault threads. Each thread may be waiting for one home node, so this many home nodes
/// may be slow before faults on the others wait. More threads than CPUs bring nothing else.
const THREADS_MAX: usize = 4;
/// Most batches of one thread in flight: two rounds of the single pages of a strided walk, and one for a fault
/// elsewhere.
pub(crate) const BATCHES_MAX: usize = 2 * SINGLES_AHEAD_MAX as usize + 1;
/// Slots in the table of fetches for all calls together. A call that finds none free waits for one.
pub(crate) const CALLER_SLOTS: usize = 64;
/// Threads of a program that are served inline at the same time.
pub(crate) const SERVERS: usize = 8;

/// The smallest budget of local memory: several times what all fault threads together may have under way.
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
    /// Number of fault threads; at least one.
    pub threads: usize,
    /// How long a fault may take before its page is given up.
    pub fault_deadline: Duration,
    /// How long a fault thread polls for the next fault before it sleeps, as long as recent waits were shorter than
    /// this. Zero sleeps at once. Capped at 50 µs, the cost of a wake-up, and ignored on one CPU.
    pub spin: Duration,
    /// What is fetched ahead.
    pub readahead: Readahead,
    /// How much of the window may be in local memory.
    pub local: LocalBudget,
    /// Whether pages that leave the window are compressed, and stay in a part of its local memory while there is room. By
    /// default they do, unless the variable `WEFT_COMPRESSED_TIER` is `off`.
    pub compresses: bool,
    /// Whether pages are received into those that have just left, which takes a tenth of the time of allocating others. The
    /// kernel may still read from a page that the program has handed to it without a copy (`vmsplice`, `MSG_ZEROCOPY`, a
    /// zero-copy send of io_uring), and does not tell. So this is only for programs that do no such thing.
    pub reuses_pages: bool,
    /// Whether faults are served in the thread that touches a page, in a read-only window. They need no other thread, but
    /// system calls that meet a missing page fail, and the program must not move the window.
    pub inline_faults: bool,
    /// Whether forked children see the window as it was when they were made. Where this process lacks the right for it
    /// (`CAP_SYS_PTRACE`), they do not get the window. Only for [`Pager::over`](crate::Pager::over).
    pub serves_children: bool,
    /// Whether the window grows on when no page has left for a fault's deadline, and the machine has nothing to spare. The
    /// kernel may then end the process, as it would without a pager. Otherwise each fault waits for room first.
    pub outgrows_machine: bool,
}

impl Default for Options {
    fn default() -> Self {
        let cpus = cpu::allowed_count();
        Self {
            threads: cpus.clamp(1, THREADS_MAX),
            fault_deadline: Duration::from_secs(5),
            spin: Duration::from_micros(50),
            readahead: Readahead::Dense,
            local: LocalBudget::Whole,
            compresses: std::env::var_os("WEFT_COMPRESSED_TIER").is_none_or(|value| value != "off"),
            reuses_pages: false,
            inline_faults: false,
            serves_children: false,
            outgrows_machine: false,
        }
    }
}
