//! The one step of eviction that depends on the kernel: taking pages out of the program's memory without losing a write.

use std::io;
use std::ops::Range;

use weft_paging::PAGE_BYTES;
use weft_sys::memory::Span;
use weft_sys::pagemap::Pagemap;
use weft_sys::uffd::{Message, Uffd};

use crate::own_events::OwnEvents;
use weft_paging::page_bits::{bits_between, runs_of};

/// Up to 64 pages of the program's memory.
#[derive(Clone, Copy, Debug, Default)]
pub struct Pages {
    /// The address that bit 0 stands for. It need not be mapped.
    pub base: u64,
    /// One for each page.
    pub bits: u64,
}

impl Pages {
    /// The same block, with other pages.
    pub fn with(self, bits: u64) -> Self {
        Self { bits, ..self }
    }

    /// The memory of `count` pages from `index` on.
    pub fn span(self, index: u32, count: u32) -> Span {
        span_at(self.base.wrapping_add(u64::from(index) * PAGE_BYTES), u64::from(count) * PAGE_BYTES)
    }

    /// The memory of each run.
    pub fn spans(self) -> impl Iterator<Item = Span> {
        runs_of(self.bits).map(move |(index, count)| self.span(index, count))
    }

    /// Those of them that overlap a range of addresses, as bits.
    pub fn within(self, range: &Range<u64>) -> u64 {
        let offset_of = |address: u64| address.saturating_sub(self.base);
        self.bits & bits_between(offset_of(range.start) / PAGE_BYTES, offset_of(range.end).div_ceil(PAGE_BYTES))
    }

    /// The messages without one report of a removal for each of these pages.
    pub fn subtract_from(self, messages: Vec<Message>) -> Vec<Message> {
        OwnEvents { removed: self.ranges(), ..OwnEvents::default() }.subtract_from(messages)
    }

    /// Those of them whose removal is reported more than once, as bits.
    pub fn repeated_in(self, messages: Vec<Message>) -> u64 {
        self.subtract_from(messages).into_iter().fold(0, |bits, message| match message {
            Message::Remove { start, end } => bits | self.within(&(start..end)),
            _ => bits,
        })
    }

    /// The addresses of each run.
    pub fn ranges(self) -> Vec<Range<u64>> {
        self.spans().map(|span| span.base() as u64..span.base() as u64 + span.len() as u64).collect()
    }
}

/// The result of [`Remover::take`], as bits.
#[derive(Clone, Copy, Debug, Default)]
pub struct Taken {
    /// The pages whose content is in the slot now, and that the program misses from now on.
    pub pages: u64,
    /// Those for which the kernel has reported a removal; see [`crate::own_events`].
    pub reported: u64,
}

/// The memory that pages are taken from.
#[derive(Clone, Copy)]
pub struct Source<'a> {
    /// Its messages are read meanwhile, but not handled. `None` for memory whose address the program does not know.
    pub uffd: Option<&'a Uffd>,
    /// This process's page map.
    pub pagemap: &'a Pagemap,
    /// Whether one of them says that the program has moved or unmapped some of the pages.
    pub has_moved: &'a dyn Fn() -> bool,
    /// [`Pages::repeated_in`] them. It is called at most once.
    pub repeated: &'a dyn Fn(Pages) -> u64,
    /// Evicted pages of the block, as bits, for which a removal may be reported too. `has_moved` must cover them.
    pub gaps: u64,
}

/// Takes pages out of memory, for one thread at a time.
pub trait Remover: Send + Sync {
    /// Comes before each [`take`](Self::take) of these pages. It may fault, so call it without any lock that a fault needs.
    fn prepare(&self, _pages: Pages, _pagemap: &Pagemap) {}

    /// Takes pages to their positions in `slot`, a block that is empty if they are moved. Those that are missing, pinned, locked,
    /// not writable or shared with a child stay. No page may be installed meanwhile.
    ///
    /// # Errors
    /// No page can be taken; none was.
    fn take(&self, pages: Pages, slot: Span, source: Source<'_>) -> io::Result<Taken>;

    /// Whether the shared page of zeros can be taken too.
    fn takes_zeros(&self) -> bool;
}

/// The span at an address of the window.
#[expect(unsafe_code, reason = "the one place where an address of a window becomes memory")]
pub fn span_at(address: u64, len: u64) -> Span {
    // SAFETY: the address belongs to the window. Either the pager mapped it or the caller of `claim` vouched for it,
    // and it is not released while an operation is inside the gate. A program that unmaps parts of a window during a
    // call breaks its own memory, as it would by touching them.
    unsafe { Span::from_raw(address as *mut u8, len as usize) }
}
