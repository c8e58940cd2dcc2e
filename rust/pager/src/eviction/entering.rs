//! Compresses pages that are evicted from the window, and puts them into the tier.

use std::sync::Arc;
use std::time::Duration;

use weft_page_io::page_source::PAGE;
use weft_page_store::{Admission, BlockCompressor};
use weft_paging::PAGE_BYTES;
use weft_paging::page_bits::{bits_of, first_of, runs_of};
use weft_sys::clock;

use crate::eviction::workers::Job;
use crate::options::RegionMode;
use crate::residency::pages_in_transit::Staging;
use crate::window::local_memory::LocalMemory;
use crate::window::window_state::WindowState;

/// Compresses pages of a read-only window that are about to be dropped. Call it without a lock: a page that the program drops just
/// now faults. Returns how long that took.
pub(super) fn compress_in_window(
    target: &WindowState,
    local: &LocalMemory,
    (block, pages): (u32, u64),
    compressor: &mut BlockCompressor,
) -> Duration {
    compressor.clear();
    let (began, mut content) = (clock::now(), [0; PAGE]);
    for index in bits_of(pages) {
        let address = target.addresses().address_of((first_of(block) + u64::from(index)) * PAGE_BYTES);
        if address.is_some_and(|(address, _)| local.read(address, &mut content).is_ok()) {
            compressor.add(index as usize, &content, Admission::COMPRESSIBLE);
        }
    }
    clock::since(began)
}

/// Puts those of the compressed `pages` into the tier that are not in the window. Returns them, and those for which there was memory.
/// Compressing them `took` this long.
pub(super) fn enter_tier(
    target: &WindowState,
    (block, pages): (u32, u64),
    compressor: &BlockCompressor,
    changed: u64,
    took: Duration,
) -> (u64, u64) {
    let Some(mut tier) = target.tier() else { return (pages, 0) };
    // A page that arrives after this look takes the tier's lock next, and removes its entry.
    let wanted = pages & !target.share().bits(block);
    let began = clock::now();
    let entered = tier.insert(block, compressor.admitted().filter(|(index, _)| wanted >> index & 1 == 1), changed);
    let bytes = compressor.admitted().map(|(_, bytes)| bytes.len() as u64).sum();
    match compressor.admitted().count() as u64 {
        0 => tier.note_incompressible(pages.count_ones().into()),
        count => tier.note_compressed(count, bytes, took + clock::since(began)),
    }
    target.counters().pages_compressed.add(entered.count_ones().into());
    (wanted, entered)
}

/// The compression of `pages` of a block in staging, which any thread may run.
pub(super) struct Compression {
    pub compressor: BlockCompressor,
    pub staging: Arc<Staging>,
    pub from: Staged,
    pub pages: u64,
    pub admission: Admission,
    pub took: Duration,
}

impl Job for Compression {
    fn run(&mut self) {
        let Self { compressor, staging, from, pages, admission, took } = self;
        let began = clock::now();
        compressor.clear();
        for index in bits_of(*pages) {
            staging.read(staging.page(from.slot, index), |content| compressor.add(index as usize, content, *admission));
        }
        *took = clock::since(began);
    }
}

impl Compression {
    /// Puts the compressed pages into the tier. Returns the pages that need not be sent any more: they are in the tier, are
    /// back in the window, or were dropped. The sink must be locked.
    pub fn store(&self, target: &WindowState, local: &LocalMemory) -> u64 {
        let Staged { block, changed, .. } = self.from;
        let compressed = self.compressor.admitted().fold(0, |bits, (index, _)| bits | 1 << index);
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
        let evicting = bits_of(compressed).filter(|index| in_flight.evicting(first + u64::from(*index)).is_some());
        let evicting = evicting.fold(0, |bits, index| bits | 1 << index);
        let (wanted, entered) = enter_tier(target, (block, evicting), &self.compressor, changed, self.took);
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

/// Pages of a block that have been evicted from the window.
#[derive(Clone, Copy)]
pub(crate) struct Staged {
    pub block: u32,
    /// Where their content is.
    pub slot: usize,
    pub pages: u64,
    /// Those of them that their home nodes do not have.
    pub changed: u64,
}
