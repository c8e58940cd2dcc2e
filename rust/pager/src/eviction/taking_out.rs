//! Moves pages between the window and staging, and finds out which of them are modified.

use std::cell::LazyCell;
use std::io;
use std::time::Duration;

use weft_page_removal::{EvictionMethod, Pages, Source, Taken};
use weft_paging::PAGE_BYTES;
use weft_paging::mapped_addresses::Window;
use weft_paging::page_bits::{bits_between, bits_of, first_of, runs_of};
use weft_paging::residency::BLOCK_PAGES;
use weft_sys::clock;
use weft_sys::memory::Span;
use weft_sys::pagemap::Pagemap;
use weft_sys::uffd::{Halt, Why};

use crate::eviction::entering::Staged;
use crate::eviction::evictor::{Evictor, mapped};
use crate::page_operations::Installer;
use crate::residency::pages_in_transit::Staging;
use crate::residency::protected_pages::ProtectedPages;
use crate::window::backend::Backend;
use crate::window::local_memory::LocalMemory;

/// How long the kernel may lack the memory to map a page. Its OOM killer acts much sooner.
const SHORTAGE_MAX: Duration = Duration::from_mins(1);

/// Pages of a block that may be evicted.
pub(super) struct Victim {
    pub block: u32,
    pub pages: u64,
    /// Those whose checksum was known when they arrived.
    pub known: u64,
    /// Others that may be unchanged, with their checksums.
    pub unwritten: u64,
    pub sums: [u64; BLOCK_PAGES as usize],
}

impl Evictor {
    /// Moves the pages of a block out of the window. Unless it `sends` changed pages, only unchanged ones are evicted.
    pub(super) fn take_out(
        &self,
        local: &LocalMemory,
        staging: &Staging,
        victim: &Victim,
        sends: bool,
    ) -> io::Result<Staged> {
        let (block, slot) = (victim.block, staging.slot()?);
        let first = u64::from(block) * BLOCK_PAGES;
        let mut unwritten = victim.unwritten;
        let moved = self.take_to(
            staging,
            slot,
            block,
            if sends { victim.pages } else { victim.known | unwritten },
            |window| {
                unwritten &= !self.written(window, first, unwritten)?;
                Ok(if sends { victim.pages } else { victim.known | unwritten })
            },
        )?;
        let (mut known, mut sums) = (0, victim.sums);
        local.home_checksums.take(first, moved, |index, sum| {
            sums[index as usize] = sum;
            known |= 1 << index;
        });
        let is_unchanged = |index: &u32| staging.checksum(staging.page(slot, *index)) == sums[*index as usize];
        let unchanged =
            bits_of(moved & (known | unwritten)).filter(is_unchanged).fold(0, |bits, index| bits | 1 << index);
        let changed = moved & !unchanged;
        // A flush that has taken them need not send them.
        let mut unsent = self.target.unsent();
        if !unsent.is_empty() {
            for (index, count) in runs_of(unchanged) {
                let start = first + u64::from(index);
                unsent.remove(start * PAGE_BYTES, (start + u64::from(count)) * PAGE_BYTES);
            }
        }
        drop(unsent);
        // New pages are always dirty, and say nothing about those that return. Readahead installs them as watched zeros.
        let was_zero = |index: &u32| sums[*index as usize] == staging.zeros_checksum;
        let filled = bits_of(changed).filter(was_zero).fold(0, |bits, index| bits | 1 << index);
        let watched = moved & (known | unwritten) & !filled;
        local.forecast.evicted(block, watched.count_ones(), (changed & watched).count_ones());
        Ok(Staged { block, slot, pages: moved, changed })
    }

    /// Takes `pages` of a block to an empty slot, as far as `evictable` still names them once the window is locked. Returns
    /// those that have been evicted. The slot is freed if that fails.
    fn take_to(
        &self,
        staging: &Staging,
        slot: usize,
        block: u32,
        pages: u64,
        mut evictable: impl FnMut(&Window) -> io::Result<u64>,
    ) -> io::Result<u64> {
        if let Backend::Signals(memory) = self.target.backend() {
            let taken = self.take_protected(memory, staging, slot, block, pages);
            return taken.or_else(|error| staging.free(1 << slot).and(Err(error)));
        }
        let window = self.target.settled(|| self.target.addresses());
        let parts = parts_of(&window, block, pages);
        // The kernel gives up pages only from writable memory.
        let unlocked = parts.iter().flat_map(|part| part.spans()).filter(|_| self.target.is_read_only());
        let unlocked: Vec<_> = unlocked.filter(|span| span.allow_writing().is_ok()).collect();
        drop(window);
        let mut moved = 0;
        let result = parts.into_iter().try_for_each(|part| {
            staging.prepare(part, self.target.pagemap());
            self.take_part(staging, slot, block, part, &mut evictable).map(|taken| moved |= taken)
        });
        // If this fails, a write here is not refused any more. The pages that were taken must go on.
        unlocked.into_iter().for_each(|span| drop(span.make_read_only()));
        match result {
            Err(error) if moved == 0 => staging.free(1 << slot).and(Err(error)),
            _ => Ok(moved),
        }
    }

    /// The same without userfaultfd, where the window never moves and no event is read.
    fn take_protected(
        &self,
        memory: &ProtectedPages,
        staging: &Staging,
        slot: usize,
        block: u32,
        pages: u64,
    ) -> io::Result<u64> {
        let (target, window) = (&self.target, self.target.addresses_mut());
        let Some(part) = parts_of(&window, block, pages & target.share().bits(block)).pop() else { return Ok(0) };
        let mut in_flight = target.in_flight();
        let taken = memory.take(part, staging.pages(slot, 0, BLOCK_PAGES as u32))?;
        in_flight.begin_eviction(first_of(block), taken, slot);
        target.share().remove(block, taken);
        Ok(taken)
    }

    fn take_part(
        &self,
        staging: &Staging,
        slot: usize,
        block: u32,
        part: Pages,
        evictable: &mut impl FnMut(&Window) -> io::Result<u64>,
    ) -> io::Result<u64> {
        // No page may be installed between these steps, so the window is locked against it.
        let (target, mut window) = (&self.target, self.target.settled(|| self.target.addresses_mut()));
        // The program may have moved or dropped some since they were chosen. The kernel is about to remove dropped ones.
        let wanted = part.bits & evictable(&window)? & target.share().bits(block);
        let now = parts_of(&window, block, wanted).into_iter().find(|now| now.base == part.base);
        let mut in_flight = target.in_flight();
        let (uffd, ranges) = (target.uffd(), part.ranges());
        let has_moved = &|| target.collector().has_seen_move(uffd, ranges[0].start..ranges[ranges.len() - 1].end);
        let repeated = &|pages: Pages| pages.repeated_in(target.collector().seen());
        let source = Source { uffd: Some(uffd), pagemap: target.pagemap(), has_moved, repeated, gaps: 0 };
        let take = || staging.take(now.unwrap_or(part.with(0)), slot, source);
        let is_reported = target.method() == Some(EvictionMethod::Copy);
        let (taken, messages) = if is_reported { target.collector().during(take) } else { (take(), Vec::new()) };
        let Taken { pages, reported } = taken.as_ref().copied().unwrap_or_default();
        in_flight.begin_eviction(first_of(block), pages, slot);
        target.share().remove(block, pages);
        drop(in_flight);
        target.handle_messages(&mut window, part.with(reported).subtract_from(messages));
        taken.map(|_| pages)
    }

    /// Finds the pages that were not written since their home nodes had them, and takes their checksums if they are not
    /// known.
    pub(super) fn compare(
        &self,
        local: &LocalMemory,
        victim: &mut Victim,
        tracked: &LazyCell<bool, impl FnOnce() -> bool>,
    ) -> io::Result<()> {
        let first = u64::from(victim.block) * BLOCK_PAGES;
        victim.known = victim.pages & local.home_checksums.bits(first);
        let unknown = victim.pages & !victim.known;
        if unknown == 0 || !self.target.tracks_writes() {
            return Ok(());
        }
        let window = self.target.settled(|| self.target.addresses());
        let written = self.written(&window, first, unknown)?;
        drop(window);
        let pinned = self.target.pinned_writes().bits(first);
        let unsent = {
            let unsent = self.target.unsent();
            let parts = unsent.within(first * PAGE_BYTES, (first + BLOCK_PAGES) * PAGE_BYTES);
            parts
                .fold(0, |bits, (start, end)| bits | bits_between(start / PAGE_BYTES - first, end / PAGE_BYTES - first))
        };
        let unwritten = unknown & !written & !pinned & !unsent;
        if unwritten == 0 || !**tracked {
            return Ok(());
        }
        for index in bits_of(unwritten) {
            // If the program unmaps the page just now, it cannot be compared, and counts as changed.
            if let Some(sum) = self.target.read_checksum(local, first + u64::from(index)) {
                victim.sums[index as usize] = sum;
                victim.unwritten |= 1 << index;
            }
        }
        Ok(())
    }

    /// Which of these pages of a block were written since they were last protected.
    fn written(&self, window: &Window, first: u64, pages: u64) -> io::Result<u64> {
        let mut bits = 0;
        for (index, count) in runs_of(pages) {
            for (address, page, count) in mapped(window, first + u64::from(index), count) {
                self.target.pagemap().written(address, address + u64::from(count) * PAGE_BYTES, |from, to| {
                    let base = page - first;
                    bits |= bits_between(base + (from - address) / PAGE_BYTES, base + (to - address) / PAGE_BYTES);
                })?;
            }
        }
        Ok(bits)
    }

    /// Moves pages of a block out of the window and back, where they count as written. Returns those that moved, as bits: a
    /// pinned page does not. The sink must be locked.
    ///
    /// # Errors
    /// The kernel's.
    pub fn move_out_and_back(&self, staging: &Staging, block: u32, pages: u64) -> io::Result<u64> {
        let (slot, first) = (staging.slot()?, u64::from(block) * BLOCK_PAGES);
        let moved = self.take_to(staging, slot, block, pages, |_| Ok(pages))?;
        self.put_back(staging, &Staged { block, slot, pages: moved, changed: 0 }, moved);
        self.target.in_flight().end_eviction(first);
        if let Some(local) = self.target.local() {
            local.budget.give_back(u64::from(moved.count_ones()));
        }
        staging.free(1 << slot)?;
        Ok(moved)
    }

    /// Moves pages from staging back into the window, where they count as written.
    pub(super) fn put_back(&self, staging: &Staging, from: &Staged, pages: u64) {
        let first = u64::from(from.block) * BLOCK_PAGES;
        for index in bits_of(pages) {
            let page = first + u64::from(index);
            let (mut tries, began) = (0, clock::now());
            loop {
                let window = self.target.addresses();
                let mut in_flight = self.target.in_flight();
                // Dropped or unmapped by the program, or copied back by a fault since.
                let (Some(_), Some((address, _))) = (in_flight.evicting(page), window.address_of(page * PAGE_BYTES))
                else {
                    break;
                };
                let content = staging.page(from.slot, index);
                match move_or_copy(self.target.installer(), address, content, || self.target.pagemap().as_ref()) {
                    Err(halt) if is_temporary(&halt.why, clock::since(began)) => {}
                    // Unless the window is closed, the next access would read the lender's older content.
                    Err(Halt { why: Why::Failed(error), .. }) if error.kind() != io::ErrorKind::NotConnected => {
                        self.target.lost().announcer().warn(&format!(
                            "the program is aborted: the kernel refuses to map one of its modified pages again ({error}). \
                             Give it more memory, or lower the local memory limit"
                        ));
                        std::process::abort();
                    }
                    moved => {
                        in_flight.stay(page);
                        if moved.is_ok() {
                            self.target.arrived(page, 1, None);
                        }
                        break;
                    }
                }
                drop(in_flight);
                drop(window);
                self.target.await_change(&mut tries);
            }
        }
    }
}

/// Whether to try again. Staging may have the only copy of a page, so it keeps the page while memory is short.
fn is_temporary(why: &Why, waited: Duration) -> bool {
    match why {
        Why::Changing => true,
        // Without userfaultfd, the page is written to a memfd, which may be full instead.
        Why::Failed(error) => {
            matches!(error.kind(), io::ErrorKind::OutOfMemory | io::ErrorKind::StorageFull) && waited < SHORTAGE_MAX
        }
        _ => false,
    }
}

/// Installs one page of staging at `address`. Only an installer that can move pages has a `pagemap`.
fn move_or_copy<'a>(
    installer: &dyn Installer,
    address: u64,
    content: Span,
    pagemap: impl Fn() -> &'a Pagemap,
) -> Result<(), Halt> {
    let Err(halt) = installer.move_in(address, content) else { return Ok(()) };
    let has_left =
        || pagemap().resident_bits(content.base() as u64).expect("the page map is open, so it can be read") & 1 == 0;
    match halt.why {
        Why::Changing => Err(halt),
        // Linux 6.18 may repeat a move that has succeeded. A write-protection mark causes the same error, without a move.
        Why::Present if has_left() => Ok(()),
        // Memory that the program has locked or protected meanwhile takes no moved pages, but copies.
        _ => installer.copy(address, content, false),
    }
}

/// The mapped ones among pages of a block: one part, unless the program has moved some.
fn parts_of(window: &Window, block: u32, pages: u64) -> Vec<Pages> {
    let (first, mut parts) = (first_of(block), Vec::<Pages>::new());
    for (address, page, count) in mapped(window, first, BLOCK_PAGES as u32) {
        let (base, index) = (address.wrapping_sub((page - first) * PAGE_BYTES), page - first);
        let bits = pages & bits_between(index, index + u64::from(count));
        match parts.iter_mut().find(|part| part.base == base) {
            Some(part) => part.bits |= bits,
            None => parts.extend((bits != 0).then_some(Pages { base, bits })),
        }
    }
    parts
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use weft_sys::memory::{Mapping, PAGE_BYTES as PAGE};
    use weft_sys::skipped_tests::with_features;
    use weft_sys::uffd::Features;

    use super::*;
    use crate::page_operations::SameProcess;

    #[test]
    fn page_stays_in_staging_while_memory_is_short() {
        let failed = |code| Why::Failed(io::Error::from_raw_os_error(code));
        assert!(is_temporary(&failed(libc::ENOMEM), Duration::ZERO));
        assert!(is_temporary(&failed(libc::ENOSPC), Duration::ZERO));
        assert!(!is_temporary(&failed(libc::ENOMEM), SHORTAGE_MAX));
        assert!(!is_temporary(&failed(libc::EINVAL), Duration::ZERO));
        assert!(!is_temporary(&Why::Exited, Duration::ZERO));
    }

    #[test]
    fn move_that_the_kernel_repeats_has_succeeded() {
        let Some(uffd) = with_features(Features::MOVE) else { return };
        let [window, staging] = [(); 2].map(|()| Mapping::anonymous(64 * PAGE, true).expect("mapping"));
        uffd.register(window.span(), false).expect("register");
        let (installer, pagemap) = (SameProcess::new(Arc::new(uffd)), Pagemap::open().expect("page map"));
        let (address, content) = (window.base() as u64, staging.span().part(0, PAGE).expect("a page"));
        content.copy_from(&[7; PAGE]);
        installer.move_in(address, content).expect("the kernel's first try");
        move_or_copy(&installer, address, content, || &pagemap).expect("the page is in the window");
        content.copy_from(&[8; PAGE]);
        move_or_copy(&installer, address, content, || &pagemap).expect_err("this one is still in staging");
    }
}
