//! Compresses pages that leave the window, and puts them into the tier.

use std::sync::Arc;
use std::time::{Duration, Instant};

use weft_page_io::codec::Compressor;
use weft_page_io::page_source::PAGE;
use weft_paging::PAGE_BYTES;
use weft_paging::page_bits::{bits_of, first_of, runs_of};
use weft_sys::clock;

use crate::eviction::workers::Job;
use crate::options::RegionMode;
use crate::residency::pages_in_transit::Staging;
use crate::window::local_memory::LocalMemory;
use crate::window::window_state::WindowState;

/// The compressed pages of one block, before they enter the tier.
#[derive(Default)]
pub(crate) struct Entering {
    compressor: Compressor,
    bytes: Vec<u8>,
    /// Each page's index in the block, and where it begins and ends in `bytes`.
    pages: Vec<(u32, usize, usize)>,
    /// How long compressing them took.
    took: Duration,
}

impl Entering {
    /// Compresses pages of a read-only window that are about to be dropped. Call it without a lock: a page that the program
    /// drops just now faults.
    pub fn read_from_window(&mut self, target: &WindowState, local: &LocalMemory, block: u32, pages: u64) {
        let began = self.clear();
        let mut content = [0; PAGE];
        for index in bits_of(pages) {
            let address = target.addresses().address_of((first_of(block) + u64::from(index)) * PAGE_BYTES);
            if self.compressor.tries_next()
                && address.is_some_and(|(address, _)| local.read(address, &mut content).is_ok())
            {
                self.add(index, &content);
            }
        }
        self.took = clock::since(began);
    }

    /// Puts those of the compressed `pages` into the tier that are not in the window. Returns them, and those for which there
    /// was memory.
    pub fn insert(
        &self,
        target: &WindowState,
        local: &LocalMemory,
        block: u32,
        pages: u64,
        changed: u64,
    ) -> (u64, u64) {
        let Some(mut tier) = local.tier() else { return (pages, 0) };
        // A page that arrives after this look takes the tier's lock next, and removes its entry.
        let wanted = pages & !target.share().bits(block);
        let chosen = self.pages.iter().filter(|(index, ..)| wanted >> index & 1 == 1);
        let began = clock::now();
        let entered = tier.insert(block, chosen.map(|&(index, start, end)| (index, &self.bytes[start..end])), changed);
        tier.note_compressed(self.pages.len() as u64, self.bytes.len() as u64, self.took + clock::since(began));
        target.counters().pages_compressed.add(entered.count_ones().into());
        (wanted, entered)
    }

    /// Begins with another block, and returns the time.
    fn clear(&mut self) -> Instant {
        self.bytes.clear();
        self.pages.clear();
        clock::now()
    }

    fn add(&mut self, index: u32, content: &[u8]) {
        if let Some(compressed) = self.compressor.compress(content) {
            self.pages.push((index, self.bytes.len(), self.bytes.len() + compressed.len()));
            self.bytes.extend_from_slice(compressed);
        }
    }
}

/// The compression of a block in staging, which any thread may run.
pub(super) struct Compression {
    entering: Entering,
    staging: Arc<Staging>,
    from: Staged,
    pages: u64,
    tries_all: bool,
}

impl Job for Compression {
    fn run(&mut self) {
        let Self { entering, staging, from, .. } = self;
        let began = entering.clear();
        for index in bits_of(self.pages) {
            if entering.compressor.tries_next() || self.tries_all {
                staging.read(staging.page(from.place, index), |content| entering.add(index, content));
            }
        }
        entering.took = clock::since(began);
    }
}

impl Compression {
    /// For `pages` of a block. Unless it `tries_all`, it skips pages that are unlikely to compress.
    pub fn new(entering: Entering, staging: &Arc<Staging>, from: Staged, pages: u64, tries_all: bool) -> Self {
        Self { entering, staging: Arc::clone(staging), from, pages, tries_all }
    }

    /// Its buffer, for the next one, and its block.
    pub fn into_parts(self) -> (Entering, Staged) {
        (self.entering, self.from)
    }

    /// Puts the compressed pages into the tier. Returns the pages that need not be sent any more: they are in the tier, are
    /// back in the window, or were dropped. The sink must be locked.
    pub fn store(&self, target: &WindowState, local: &LocalMemory) -> u64 {
        let Staged { block, changed, .. } = self.from;
        let compressed = self.entering.pages.iter().fold(0, |bits, (index, ..)| bits | 1 << index);
        if compressed == 0 {
            if let Some(mut tier) = local.tier() {
                tier.note_incompressible(self.pages.count_ones().into());
            }
            return 0;
        }
        let first = first_of(block);
        // A fault finds each page either in staging or in the tier.
        let window = target.addresses();
        let mut in_flight = target.in_flight();
        let leaving = bits_of(compressed).filter(|index| in_flight.leaving(first + u64::from(*index)).is_some());
        let (wanted, entered) =
            self.entering.insert(target, local, block, leaving.fold(0, |bits, index| bits | 1 << index), changed);
        let done = compressed & !wanted | entered;
        for (index, count) in runs_of(done) {
            in_flight.stay_all(first + u64::from(index), first + u64::from(index + count));
        }
        drop(in_flight);
        if let Some(source) = target.origin().source().filter(|_| target.mode() == RegionMode::Private) {
            // What their slots hold is old, and these may take other pages now.
            runs_of(entered & changed)
                .for_each(|(index, count)| source.dropped(first + u64::from(index), first + u64::from(index + count)));
        }
        drop(window);
        // From here on the tier knows that they are changed.
        local.unflushed.add(block, entered & changed);
        for (index, count) in runs_of(entered & changed) {
            let (start, end) = (first + u64::from(index), first + u64::from(index + count));
            target.unsent().remove(start * PAGE_BYTES, end * PAGE_BYTES);
            target.pinned_writes().forget(start, end);
        }
        done
    }
}

/// Pages of a block that have left the window.
#[derive(Clone, Copy)]
pub(crate) struct Staged {
    pub block: u32,
    /// Where their content is.
    pub place: usize,
    pub pages: u64,
    /// Those of them that their home nodes do not have.
    pub changed: u64,
}
