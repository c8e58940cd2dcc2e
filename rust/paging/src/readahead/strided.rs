//! Also detects strided scans, which touch every k-th page: four faults at equal distances open a window.
//!
//! A row of pages costs one request, and single pages cost one each. So a scan that skips few pages is fetched like a
//! sequential one, with the pages in between. Of any other, just the touched pages are fetched, each by a request of
//! its own, with several in flight.

use super::sequential::{Direction, SequentialReadahead};
use super::{Advice, Ahead, Prefetcher, Run, SINGLES_AHEAD_MAX, Touch};

/// The widest stride for which the pages in between are fetched too. Four pages in a row cost less than a request.
const STRIDE_IN_ROW_MAX: u64 = 4;
/// The widest stride followed: a column of a matrix with rows of 4 MiB.
const STRIDE_MAX: u64 = 1024;
/// Recent faults among which a stride is looked for.
const RECENT_MAX: usize = 16;
/// Strided scans followed at a time.
const SCANS_MAX: usize = 4;

#[derive(Clone, Copy, Debug, Default)]
struct Scan {
    /// The page of its last fault.
    last: u64,
    /// 0 if there is no such scan yet.
    stride: i64,
    /// Pages after `last` that were already requested.
    ahead: u32,
    /// Pages in the next batch.
    window: u32,
    /// When it was last followed, counted in faults.
    at: u64,
}

impl Scan {
    /// How many strides after its last fault `page` lies, if it continues the scan: a page that was requested ahead, or
    /// the one after them.
    fn continued_by(&self, page: u64) -> Option<u32> {
        let distance = page.wrapping_sub(self.last) as i64;
        if self.stride == 0 || distance % self.stride != 0 {
            return None;
        }
        u32::try_from(distance / self.stride).ok().filter(|strides| (1..=self.ahead + 1).contains(strides))
    }

    /// What to fetch for a fault on `page`, of which `left` strides after it are already requested.
    fn advise(&mut self, page: u64, left: u32, limit: &dyn Fn(u64) -> u32) -> Advice {
        self.last = page;
        self.window = (2 * self.window).clamp(SINGLES_AHEAD_MAX / 4, SINGLES_AHEAD_MAX);
        let next = |strides: u32| page.checked_add_signed(self.stride * i64::from(strides));
        let pages = (left + 1..=left + self.window).map_while(next).take_while(|page| limit(*page) > 0);
        let ahead = Ahead::of(pages.map(|first| Run { first, count: 1 }));
        self.ahead = left + ahead.runs().count() as u32;
        Advice { now: 1, ahead }
    }
}

/// Read-ahead for sequential and strided scans, in both directions.
#[derive(Clone, Debug, Default)]
pub struct StridedReadahead {
    sequential: SequentialReadahead,
    scans: [Scan; SCANS_MAX],
    /// The last faults that continued no scan, in a ring.
    recent: [Option<u64>; RECENT_MAX],
    faults: u64,
}

impl StridedReadahead {
    pub(super) fn skip_resident(&mut self, touch: &Touch<'_>) {
        self.sequential.skip_resident(touch);
    }

    /// The shortest stride at which `page` and three recent faults follow each other. With two, random accesses would
    /// be taken for a scan now and then.
    fn stride_to(&self, page: u64) -> Option<i64> {
        let earlier = |stride: i64, times: i64| page.checked_add_signed(-stride * times).map(Some);
        let strides = self.recent.iter().flatten().map(|&last| page.wrapping_sub(last) as i64);
        strides
            .filter(|stride| (2..=STRIDE_MAX).contains(&stride.unsigned_abs()))
            .filter(|&stride| {
                (2..=3).all(|times| earlier(stride, times).is_some_and(|page| self.recent.contains(&page)))
            })
            .min_by_key(|stride| stride.unsigned_abs())
    }
}

impl Prefetcher for StridedReadahead {
    fn advise(&mut self, page: u64, under_way: bool, limit: &dyn Fn(u64) -> u32) -> Advice {
        self.faults += 1;
        if let Some((strides, scan)) = self.scans.iter_mut().find_map(|scan| Some((scan.continued_by(page)?, scan))) {
            scan.at = self.faults;
            let left = if under_way { scan.ahead.saturating_sub(strides) } else { 0 };
            return scan.advise(page, left, limit);
        }
        if let Some(advice) = self.sequential.follow(page, under_way, limit) {
            return advice;
        }
        let stride = self.stride_to(page);
        self.recent[self.faults as usize % RECENT_MAX] = Some(page);
        let Some(stride) = stride else { return Advice::ONE };
        if stride.unsigned_abs() <= STRIDE_IN_ROW_MAX {
            let direction = if stride > 0 { Direction::Forwards } else { Direction::Backwards };
            return self.sequential.open(page, direction, stride.unsigned_abs() - 1, limit);
        }
        let oldest = self.scans.iter_mut().min_by_key(|scan| scan.at).expect("some");
        *oldest = Scan { stride, at: self.faults, ..Scan::default() };
        oldest.advise(page, 0, limit)
    }

    fn set_batches_ahead(&mut self, batches: usize) {
        self.sequential.set_batches_ahead(batches);
    }
}
