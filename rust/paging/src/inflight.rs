//! Tracks which pages of the reads in flight have become stale, so that old content is never installed.
//!
//! A read is a *run* of up to 64 pages in a slot. Its owner checks [`InFlight::keep`] before it installs.
//! * Content that the program dropped (`MADV_DONTNEED`) while it was being fetched must not return:
//!   [`InFlight::drop_range`] marks such pages.
//! * An evicted page is written to its lender, and until that has acknowledged it, a read may still bring the old content.
//!   [`InFlight::begin_eviction`] marks the page in every run under way and in every run that begins meanwhile.

/// Most pages in a run: one bit each in its bitmaps.
pub const RUN_PAGES_MAX: u32 = 64;

/// Identifies one run in the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Slot(usize);

#[derive(Clone, Copy, Debug)]
struct Run {
    first: u64,
    count: u32,
    /// Pages whose content has changed since they were requested.
    dropped: u64,
}

/// The low `count` bits.
pub const fn low_bits(count: u32) -> u64 {
    if count >= 64 { u64::MAX } else { (1 << count) - 1 }
}

/// The runs being fetched. Their number is bounded by the buffers of those that fetch them.
#[derive(Debug, Default)]
pub struct InFlight {
    slots: Vec<Option<Run>>,
    free: Vec<Slot>,
    evictions: Vec<Eviction>,
}

/// Pages on their way to their home nodes.
#[derive(Clone, Copy, Debug)]
struct Eviction {
    first: u64,
    pages: u64,
    /// Where their content is until they have arrived.
    staging_slot: usize,
}

impl InFlight {
    /// Records that `count` pages from `first` on are requested.
    pub fn begin(&mut self, first: u64, count: u32) -> Slot {
        assert!((1..=RUN_PAGES_MAX).contains(&count), "a run has 1 to {RUN_PAGES_MAX} pages, not {count}");
        let dropped =
            self.evictions.iter().fold(0, |bits, eviction| bits | overlap(first, eviction.first, eviction.pages));
        let slot = self.free.pop().unwrap_or_else(|| {
            self.slots.push(None);
            Slot(self.slots.len() - 1)
        });
        self.slots[slot.0] = Some(Run { first, count, dropped });
        slot
    }

    /// Whether the content that a run brings for `page` must not be installed.
    pub fn is_stale(&self, slot: Slot, page: u64) -> bool {
        let run = self.run(slot);
        run.dropped >> (page - run.first) & 1 == 1
    }

    /// Which of the `count` pages from `index` on may be installed, as bits from bit 0 up.
    pub fn keep(&self, slot: Slot, index: u32, count: u32) -> u64 {
        !(self.run(slot).dropped >> index) & low_bits(count)
    }

    /// Ends the run.
    pub fn end(&mut self, slot: Slot) {
        self.slots[slot.0].take().expect("a slot is ended once");
        self.free.push(slot);
    }

    /// Marks pages `first..end` as dropped: content being fetched for them is stale.
    pub fn drop_range(&mut self, first: u64, end: u64) {
        for run in self.slots.iter_mut().flatten() {
            let from = first.clamp(run.first, run.first + u64::from(run.count)) - run.first;
            let to = end.clamp(run.first, run.first + u64::from(run.count)) - run.first;
            run.dropped |= low_bits(to as u32) & !low_bits(from as u32);
        }
    }

    /// Marks pages of one run as dropped; bit 0 of `pages` is its first page.
    pub fn drop_pages(&mut self, slot: Slot, pages: u64) {
        self.slots[slot.0].as_mut().expect("a slot is used until it is ended").dropped |= pages;
    }

    /// Marks pages as being evicted; bit 0 of `pages` is page `first`. `staging_slot` is where their content is meanwhile,
    /// a number of the caller's choice.
    pub fn begin_eviction(&mut self, first: u64, pages: u64, staging_slot: usize) {
        self.evictions.push(Eviction { first, pages, staging_slot });
        for run in self.slots.iter_mut().flatten() {
            run.dropped |= overlap(run.first, first, pages);
        }
    }

    /// Takes back the mark of one page: it was not evicted, or its content is of no use any more.
    pub fn stay(&mut self, page: u64) {
        self.stay_all(page, page + 1);
    }

    /// As [`stay`](Self::stay), for pages `first..end`.
    pub fn stay_all(&mut self, first: u64, end: u64) {
        for eviction in &mut self.evictions {
            let from = first.clamp(eviction.first, eviction.first + 64) - eviction.first;
            let to = end.clamp(eviction.first, eviction.first + 64) - eviction.first;
            eviction.pages &= !(low_bits(to as u32) & !low_bits(from as u32));
        }
    }

    /// Where the content of `page` is while it is being evicted: the staging slot, and the page's index in it.
    pub fn evicting(&self, page: u64) -> Option<(usize, u32)> {
        self.evictions.iter().find_map(|eviction| {
            let index = page.checked_sub(eviction.first).filter(|index| *index < 64)?;
            (eviction.pages >> index & 1 == 1).then_some((eviction.staging_slot, index as u32))
        })
    }

    /// The pages that are still being evicted with page `first` as bit 0.
    pub fn evicting_from(&self, first: u64) -> u64 {
        self.evictions.iter().filter(|eviction| eviction.first == first).fold(0, |bits, eviction| bits | eviction.pages)
    }

    /// The pages whose eviction began with page `first` as bit 0 have arrived, and may be fetched again.
    pub fn end_eviction(&mut self, first: u64) {
        self.evictions.retain(|eviction| eviction.first != first);
    }

    fn run(&self, slot: Slot) -> &Run {
        self.slots[slot.0].as_ref().expect("a slot is used until it is ended")
    }
}

/// The bits of `pages`, whose bit 0 is page `first`, as bits from page `base` on.
fn overlap(base: u64, first: u64, pages: u64) -> u64 {
    if first >= base {
        u32::try_from(first - base).ok().and_then(|shift| pages.checked_shl(shift)).unwrap_or(0)
    } else {
        u32::try_from(base - first).ok().and_then(|shift| pages.checked_shr(shift)).unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dropped_pages_are_not_kept() {
        let mut in_flight = InFlight::default();
        let slot = in_flight.begin(10, 8);
        in_flight.drop_range(8, 12);
        in_flight.drop_range(16, 99);
        assert_eq!(in_flight.keep(slot, 0, 8), 0b0011_1100);
        assert_eq!(in_flight.keep(slot, 1, 4), 0b1110);
        assert!(in_flight.is_stale(slot, 11) && !in_flight.is_stale(slot, 12));
    }

    #[test]
    fn pages_being_evicted_are_not_fetched() {
        let mut in_flight = InFlight::default();
        let before = in_flight.begin(60, 8);
        in_flight.begin_eviction(64, 0b1011, 5);
        let meanwhile = in_flight.begin(65, 8);
        assert_eq!((in_flight.keep(before, 0, 8), in_flight.keep(meanwhile, 0, 8)), (0b0100_1111, 0b1111_1010));
        assert_eq!(
            (in_flight.evicting(67), in_flight.evicting(66), in_flight.evicting(63)),
            (Some((5, 3)), None, None)
        );
        in_flight.stay(67);
        in_flight.stay_all(0, 66);
        assert_eq!((in_flight.evicting(67), in_flight.evicting(64)), (None, None));
        in_flight.end_eviction(64);
        let after = in_flight.begin(64, 8);
        assert_eq!((in_flight.keep(before, 0, 8), in_flight.keep(after, 0, 8)), (0b0100_1111, 0xff));
        assert_eq!(in_flight.evicting(64), None);
    }
}
