//! The anonymous resident memory of this process as the kernel counts it, which is what `--local` limits.
//!
//! Besides the heap, that includes stacks, the allocator's metadata and the pager's tables, which grow with the job. Reading
//! it takes constant time, unlike a scan of the page tables.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::time::{Duration, Instant};

use weft_paging::PAGE_BYTES;
use weft_sys::clock;

/// Memory outside the heap that is not charged to the budget, so that a small budget is not used up by a runtime's own data.
const UNCHARGED_BYTES: u64 = 32 << 20;
/// The charge changes in steps of this size.
const STEP_BYTES: u64 = 4 << 20;
/// Memory that was just freed counts for a moment, so only what two samples this far apart both show is charged.
const SAMPLED: Duration = Duration::from_millis(50);

pub struct ResidentSize {
    /// `None` without `/proc`, and in a forked child, whose size includes what it shares with its parent.
    statm: Option<File>,
    outside_bytes: [u64; 2],
    sampled: Instant,
}

impl ResidentSize {
    pub fn new(has_inherited: bool) -> Self {
        let statm = if has_inherited { None } else { File::open("/proc/self/statm").ok() };
        Self { statm, outside_bytes: [0; 2], sampled: clock::now() }
    }

    /// `None` if it is unknown.
    pub fn bytes(&self) -> Option<u64> {
        let mut text = [0; 160];
        let len = self.statm.as_ref()?.read_at(&mut text, 0).ok()?;
        let mut pages = str::from_utf8(&text[..len]).ok()?.split(' ').skip(1).map(str::parse::<u64>);
        let (resident, of_files) = (pages.next()?.ok()?, pages.next()?.ok()?);
        Some(resident.saturating_sub(of_files) * PAGE_BYTES)
    }

    /// Takes a sample, given how much of the heap is resident.
    pub fn note_heap(&mut self, heap_bytes: u64) {
        if clock::since(self.sampled) >= SAMPLED {
            self.sampled = clock::now();
            self.outside_bytes = [self.outside_bytes[1], self.bytes().unwrap_or(0).saturating_sub(heap_bytes)];
        }
    }

    /// How much memory outside the heap is charged to the budget.
    pub fn charged_bytes(&self) -> u64 {
        let outside_bytes = self.outside_bytes[0].min(self.outside_bytes[1]);
        outside_bytes.saturating_sub(UNCHARGED_BYTES).next_multiple_of(STEP_BYTES)
    }
}
