//! Keeps [eviction by copying](super::copying_out) away from pages that io_uring may write to.
//!
//! A buffer that is written and unregistered between a page's copy and its reclaim leaves the page clean and without a reference.
//! So in a process with a ring, registered buffers are not evicted, and the other pages are write-protected meanwhile: then they
//! cannot be registered.
//!
//! Where write protection would break other pins, a buffer can still be registered, written and unregistered within one
//! eviction. So eviction ends for good once a buffer is seen that lives about so briefly.

use std::collections::HashMap;
use std::io;
use std::ops::Range;
use std::time::{Duration, Instant};

use weft_sys::io_rings::IoRings;
use weft_sys::reclaim::protection_keeps_pins;
use weft_sys::uffd::{Halt, Uffd, Why};
use weft_sys::{call_pins, clock};

use crate::removal::Pages;
use weft_paging::page_bits::where_possible;

/// Evicting a block takes a fraction of a millisecond, or some time slices on a busy machine.
const BRIEF: Duration = Duration::from_millis(100);
const REFUSAL: &str = "the program registers io_uring buffers for a short time, and this kernel could lose writes to them; \
    keep them registered, or use Linux 5.19 or newer";

pub(super) struct RingBuffers {
    rings: IoRings,
    can_protect: bool,
    /// Without protection: the buffers that were registered last time, and since when.
    known: HashMap<Range<u64>, Instant>,
    is_refused: bool,
}

/// Pages that no ring can write to, until this is dropped.
pub(super) struct Guarded<'a> {
    unpinned: Pages,
    protected: u64,
    uffd: Option<&'a Uffd>,
}

impl RingBuffers {
    pub fn new() -> Self {
        Self { rings: IoRings::open(), can_protect: protection_keeps_pins(), known: HashMap::new(), is_refused: false }
    }

    /// Guards those of these pages that are in no buffer. The messages of `uffd` must be read meanwhile.
    ///
    /// # Errors
    /// This process's pages cannot be evicted safely.
    pub fn guard<'a>(&mut self, pages: Pages, uffd: Option<&'a Uffd>) -> io::Result<Guarded<'a>> {
        let mut guarded = Guarded { unpinned: pages, protected: 0, uffd };
        let Some(uffd) = uffd else { return Ok(guarded) };
        // The gate, which pins the memory of system calls, refuses io_uring.
        if pages.bits == 0 || call_pins::are_in_use() || !self.rings.are_in_use() {
            return Ok(guarded);
        }
        if self.can_protect {
            guarded.protected = protect(uffd, pages, true);
            guarded.unpinned.bits = guarded.protected;
        }
        let Some(buffers) = self.rings.buffers() else {
            guarded.unpinned.bits = 0;
            return Ok(guarded);
        };
        buffers.iter().for_each(|buffer| guarded.unpinned.bits &= !pages.within(buffer));
        if !self.can_protect {
            let (now, mut before) = (clock::now(), std::mem::take(&mut self.known));
            for buffer in buffers.into_iter().filter(|buffer| !buffer.is_empty()) {
                let since = before.remove(&buffer).unwrap_or(now);
                self.known.entry(buffer).or_insert(since);
            }
            self.is_refused |= before.values().any(|since| now.duration_since(*since) < BRIEF);
        }
        if self.is_refused { Err(io::Error::other(REFUSAL)) } else { Ok(guarded) }
    }
}

impl Guarded<'_> {
    pub fn unpinned(&self) -> Pages {
        self.unpinned
    }

    /// Makes these pages writable again.
    pub fn release(&mut self, bits: u64) {
        if let Some(uffd) = self.uffd {
            protect(uffd, self.unpinned.with(self.protected & bits), false);
        }
        self.protected &= !bits;
    }
}

impl Drop for Guarded<'_> {
    /// This wakes the threads that have tried to write.
    fn drop(&mut self) {
        self.release(u64::MAX);
    }
}

/// Returns the pages for which it worked.
fn protect(uffd: &Uffd, pages: Pages, on: bool) -> u64 {
    where_possible(pages.bits, |index, count| {
        let span = pages.span(index, count);
        loop {
            match uffd.protect(span.base() as u64, span.len(), on) {
                Err(Halt { why: Why::Changing, .. }) => std::thread::yield_now(),
                result => return result.is_ok(),
            }
        }
    })
}
