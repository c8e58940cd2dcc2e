//! Tracks the pages being fetched, so that several faults on a page cause one fetch.
//!
//! A fetch is a *run* of up to 64 pages in a slot, owned by the thread that requested it. A fault on a page of a run
//! joins it: the owner wakes all waiting threads when the page has arrived, so the thread that read the second fault
//! need not do anything. (If the owner itself waits for faults, it must be told that the run is wanted.)
//!
//! Three races determine the order of the calls.
//! * A joined fault is never forgotten: [`InFlight::finish`] returns which of the finished pages were joined, and the
//!   owner wakes their threads *after* installing. A page stays in its run until then, so a fault that is read while
//!   its page is being installed joins and is woken; at worst it faults again.
//! * Content that the program dropped (`MADV_DONTNEED`) while it was being fetched must not return:
//!   [`InFlight::drop_range`] marks such pages, and the owner checks [`InFlight::keep`] before it installs.
//! * A page that leaves local memory is written to its home node, and until that has acknowledged it, a fetch may still
//!   bring the old content. [`InFlight::leave`] marks the page in every run under way and in every run that begins
//!   meanwhile.
//! * A run can be taken from a stuck owner: [`InFlight::abandon`] marks all of it dropped, so that the owner, if it
//!   ever returns, does not overwrite what was decided meanwhile.

/// Most pages in a run: one bit each in its bitmaps.
pub const RUN_PAGES_MAX: u32 = 64;

/// Identifies one run in the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Slot(usize);

#[derive(Clone, Copy, Debug)]
struct Run {
    first: u64,
    count: u32,
    owner: usize,
    /// Whether it was requested ahead and none of its pages has been touched yet.
    untouched: bool,
    /// Pages for which other threads' faults wait.
    wanted: u64,
    /// Pages whose content was dropped since they were requested.
    dropped: u64,
    /// Pages that are finished.
    done: u64,
}

impl Run {
    fn bit_of(&self, page: u64) -> Option<u64> {
        let index = page.checked_sub(self.first)?;
        (index < u64::from(self.count)).then(|| 1 << index)
    }
}

/// A fault has joined a run that will bring its page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Joined {
    /// The owner of the run.
    pub owner: usize,
    /// Whether the run was requested ahead and this is its first touch.
    pub is_first: bool,
}

/// The low `count` bits.
pub const fn low_bits(count: u32) -> u64 {
    if count >= 64 { u64::MAX } else { (1 << count) - 1 }
}

/// The runs being fetched. The size is fixed: without a free slot there is no run, and other faults cannot join the
/// fetch.
#[derive(Debug)]
pub struct InFlight {
    slots: Box<[Option<Run>]>,
    leaving: Vec<Leaving>,
}

/// Pages on their way to their home nodes.
#[derive(Clone, Copy, Debug)]
struct Leaving {
    first: u64,
    pages: u64,
    /// Where their content is until they have arrived.
    place: usize,
}

impl InFlight {
    /// Room for `slots` runs.
    pub fn new(slots: usize) -> Self {
        Self { slots: vec![None; slots].into_boxed_slice(), leaving: Vec::new() }
    }

    /// Records that `owner` requested `count` pages from `first` on. `None` if every slot is taken.
    pub fn begin(&mut self, first: u64, count: u32, owner: usize) -> Option<Slot> {
        self.take_slot(Run { first, count, owner, untouched: false, wanted: 0, dropped: 0, done: 0 })
    }

    /// As [`begin`](Self::begin), for pages requested ahead of any touch; the first fault that joins the run is told
    /// so.
    pub fn begin_ahead(&mut self, first: u64, count: u32, owner: usize) -> Option<Slot> {
        self.take_slot(Run { first, count, owner, untouched: true, wanted: 0, dropped: 0, done: 0 })
    }

    /// As [`begin`](Self::begin), but also `None` if `owner` already has `most` runs; for owners that can wait.
    pub fn begin_few(&mut self, first: u64, count: u32, owner: usize, most: usize) -> Option<Slot> {
        let runs = self.slots.iter().flatten().filter(|run| run.owner == owner).count();
        if runs < most { self.begin(first, count, owner) } else { None }
    }

    /// Looks for a run that will bring `page`, for a fault read by `reader`. If it belongs to another thread, the fault
    /// joins it, so that the owner knows that the page is wanted.
    pub fn join(&mut self, page: u64, reader: usize) -> Option<Joined> {
        self.slots.iter_mut().flatten().find_map(|run| {
            let bit = run.bit_of(page).filter(|bit| bit & (run.done | run.dropped) == 0)?;
            if run.owner != reader {
                run.wanted |= bit;
            }
            let is_first = std::mem::take(&mut run.untouched);
            Some(Joined { owner: run.owner, is_first })
        })
    }

    /// Whether a run will bring `page`.
    pub fn covers(&self, page: u64) -> bool {
        self.slots.iter().flatten().any(|run| run.bit_of(page).is_some_and(|bit| bit & (run.done | run.dropped) == 0))
    }

    /// Which of the `count` pages from `index` on may be installed, as bits from bit 0 up.
    pub fn keep(&self, slot: Slot, index: u32, count: u32) -> u64 {
        !(self.run(slot).dropped >> index) & low_bits(count)
    }

    /// Marks the `count` pages from `index` on as finished, installed or not. Returns which of them other threads wait
    /// for, as bits from bit 0 up.
    pub fn finish(&mut self, slot: Slot, index: u32, count: u32) -> u64 {
        let run = self.slots[slot.0].as_mut().expect("a slot is used until it is ended");
        let pages = low_bits(count) << index;
        run.done |= pages;
        (run.wanted & pages) >> index
    }

    /// Ends the run. Returns the unfinished pages for which threads wait, as bits from the run's first page.
    pub fn end(&mut self, slot: Slot) -> u64 {
        let run = self.slots[slot.0].take().expect("a slot is ended once");
        run.wanted & !run.done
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

    /// Marks pages as leaving; bit 0 of `pages` is page `first`. `place` is where their content is meanwhile, a number of
    /// the caller's choice.
    pub fn leave(&mut self, first: u64, pages: u64, place: usize) {
        self.leaving.push(Leaving { first, pages, place });
        for run in self.slots.iter_mut().flatten() {
            run.dropped |= overlap(run.first, first, pages);
        }
    }

    /// Takes back the mark of one page: it did not leave, or its content is of no use any more.
    pub fn stay(&mut self, page: u64) {
        self.stay_all(page, page + 1);
    }

    /// As [`stay`](Self::stay), for pages `first..end`.
    pub fn stay_all(&mut self, first: u64, end: u64) {
        for leaving in &mut self.leaving {
            let from = first.clamp(leaving.first, leaving.first + 64) - leaving.first;
            let to = end.clamp(leaving.first, leaving.first + 64) - leaving.first;
            leaving.pages &= !(low_bits(to as u32) & !low_bits(from as u32));
        }
    }

    /// Where the content of `page` is while it leaves: the place, and the page's index in it.
    pub fn leaving(&self, page: u64) -> Option<(usize, u32)> {
        self.leaving.iter().find_map(|leaving| {
            let index = page.checked_sub(leaving.first).filter(|index| *index < 64)?;
            (leaving.pages >> index & 1 == 1).then_some((leaving.place, index as u32))
        })
    }

    /// Calls `each` for every leaving page, with its place and its index there.
    pub fn each_leaving(&self, mut each: impl FnMut(u64, usize, u32)) {
        for leaving in &self.leaving {
            for index in (0..64).filter(|index| leaving.pages >> index & 1 == 1) {
                each(leaving.first + u64::from(index), leaving.place, index);
            }
        }
    }

    /// Every leaving page has arrived, and may be fetched again.
    pub fn all_left(&mut self) {
        self.leaving.clear();
    }

    /// Takes the run that brings `page` away from `owner`: nothing more of it will be installed. Calls `waiting(page)`
    /// for each page for which another thread waits.
    pub fn abandon(&mut self, owner: usize, page: u64, mut waiting: impl FnMut(u64)) {
        let taken = |run: &&mut Run| run.owner == owner && run.bit_of(page).is_some();
        for run in self.slots.iter_mut().flatten().filter(taken) {
            let mut pages = run.wanted & !run.done;
            run.wanted &= run.done;
            run.dropped = u64::MAX;
            while pages != 0 {
                waiting(run.first + u64::from(pages.trailing_zeros()));
                pages &= pages - 1;
            }
        }
    }

    fn take_slot(&mut self, mut run: Run) -> Option<Slot> {
        let count = run.count;
        assert!((1..=RUN_PAGES_MAX).contains(&count), "a run has 1 to {RUN_PAGES_MAX} pages, not {count}");
        let free = self.slots.iter().position(Option::is_none)?;
        run.dropped =
            self.leaving.iter().fold(0, |bits, leaving| bits | overlap(run.first, leaving.first, leaving.pages));
        self.slots[free] = Some(run);
        Some(Slot(free))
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
    use proptest::prelude::*;

    /// A thread that owns none of the runs.
    const READER: usize = 9;

    /// What joining a run of this owner returns, if it was touched before.
    fn again(owner: usize) -> Option<Joined> {
        Some(Joined { owner, is_first: false })
    }

    #[test]
    fn fault_joins_a_run_of_its_page() {
        let mut in_flight = InFlight::new(2);
        let slot = in_flight.begin(10, 8, 1).expect("room");
        assert_eq!(in_flight.join(13, READER), again(1));
        assert_eq!(in_flight.join(18, READER), None);
        assert_eq!(in_flight.finish(slot, 0, 2), 0);
        assert_eq!(in_flight.finish(slot, 2, 4), 0b10);
        assert_eq!(in_flight.end(slot), 0);
    }

    #[test]
    fn owner_does_not_join_its_own_run() {
        let mut in_flight = InFlight::new(2);
        let slot = in_flight.begin(10, 8, 1).expect("room");
        assert_eq!(in_flight.join(10, 1), again(1));
        assert_eq!(in_flight.finish(slot, 0, 8), 0);
    }

    #[test]
    fn first_touch_of_read_ahead_is_reported_once() {
        let mut in_flight = InFlight::new(2);
        in_flight.begin_ahead(10, 8, 1).expect("room");
        assert_eq!(in_flight.join(12, READER), Some(Joined { owner: 1, is_first: true }));
        assert_eq!(in_flight.join(10, READER), again(1));
    }

    #[test]
    fn finished_page_is_not_joined() {
        let mut in_flight = InFlight::new(2);
        let slot = in_flight.begin(10, 8, 1).expect("room");
        in_flight.finish(slot, 0, 1);
        assert_eq!(in_flight.join(10, READER), None);
        assert_eq!(in_flight.join(11, READER), again(1));
    }

    #[test]
    fn ended_run_reports_waiting_pages() {
        let mut in_flight = InFlight::new(2);
        let slot = in_flight.begin(10, 64, 0).expect("room");
        in_flight.join(10, READER);
        in_flight.join(73, READER);
        in_flight.finish(slot, 0, 1);
        assert_eq!(in_flight.end(slot), 1 << 63);
    }

    #[test]
    fn dropped_pages_are_not_kept_or_joined() {
        let mut in_flight = InFlight::new(2);
        let slot = in_flight.begin(10, 8, 0).expect("room");
        in_flight.drop_range(8, 12);
        in_flight.drop_range(16, 99);
        assert_eq!(in_flight.keep(slot, 0, 8), 0b0011_1100);
        assert_eq!(in_flight.keep(slot, 1, 4), 0b1110);
        assert_eq!(in_flight.join(11, READER), None);
        assert_eq!(in_flight.join(12, READER), again(0));
    }

    #[test]
    fn leaving_pages_are_not_brought_back() {
        let mut in_flight = InFlight::new(3);
        let before = in_flight.begin(60, 8, 0).expect("room");
        in_flight.leave(64, 0b1011, 5);
        let meanwhile = in_flight.begin(65, 8, 0).expect("room");
        assert_eq!((in_flight.keep(before, 0, 8), in_flight.keep(meanwhile, 0, 8)), (0b0100_1111, 0b1111_1010));
        assert_eq!((in_flight.leaving(67), in_flight.leaving(66), in_flight.leaving(63)), (Some((5, 3)), None, None));
        in_flight.stay(67);
        in_flight.stay_all(0, 66);
        assert_eq!((in_flight.leaving(67), in_flight.leaving(64)), (None, None));
        in_flight.all_left();
        let after = in_flight.begin(64, 8, 0).expect("room");
        assert_eq!((in_flight.keep(before, 0, 8), in_flight.keep(after, 0, 8)), (0b0100_1111, 0xff));
        assert_eq!(in_flight.leaving(64), None);
    }

    #[test]
    fn abandoned_run_installs_nothing() {
        let mut in_flight = InFlight::new(2);
        let slot = in_flight.begin(10, 8, 3).expect("room");
        in_flight.join(12, READER);
        let mut waiting = Vec::new();
        in_flight.abandon(3, 10, |page| waiting.push(page));
        assert_eq!(waiting, [12]);
        assert_eq!(in_flight.keep(slot, 0, 8), 0);
        assert_eq!(in_flight.join(12, READER), None);
        assert_eq!(in_flight.end(slot), 0);
    }

    #[test]
    fn runs_need_a_free_slot() {
        let mut in_flight = InFlight::new(1);
        let slot = in_flight.begin(0, 1, 0).expect("room");
        assert_eq!(in_flight.begin(1, 1, 0), None);
        in_flight.end(slot);
        assert!(in_flight.begin(1, 1, 0).is_some());
    }

    proptest! {
        #[test]
        fn joined_pages_are_woken_once(
            count in 1u32..=64,
            joins in prop::collection::vec(0u64..64, 0..20),
            chunk in 1u32..20,
            stop in 0u32..64,
        ) {
            let mut in_flight = InFlight::new(1);
            let slot = in_flight.begin(100, count, 0).expect("room");
            let mut joined: Vec<u64> =
                joins.into_iter().filter(|page| in_flight.join(100 + page, READER).is_some()).collect();
            joined.sort_unstable();
            joined.dedup();
            let mut answered = Vec::new();
            let mut answer = |base: u32, bits: u64| answered.extend((0..64u64).filter(|bit| bits >> bit & 1 == 1).map(|bit| bit + u64::from(base)));
            let mut index = 0;
            while index < stop.min(count) {
                let part = chunk.min(count - index);
                answer(index, in_flight.finish(slot, index, part));
                index += part;
            }
            answer(0, in_flight.end(slot));
            answered.sort_unstable();
            prop_assert_eq!(answered, joined);
        }
    }
}
