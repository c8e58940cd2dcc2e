//! Detects sequential scans, forwards and backwards: two faults in a row that each continue the previous one open a
//! window, which doubles with every further one.
//!
//! The state is a few *scans*, each with the page it expects next. A fault that no scan expects replaces the scan that
//! was followed longest ago, preferring those without a window. So random accesses in between do not end a scan. Alone
//! they never open a window, because they would have to hit the next page of a recent fault twice in a row.
//!
//! ```text
//! fault at    7        8        9 ─ opens       13               21
//! fetch now   7        8        9..13           13..21           21..37
//! ahead                         13..21          21..37           37..69    (to 64 pages each)
//! ```
//!
//! Once the window has its full size, two batches are ahead of a scan that is followed alone. Of several scans, each has
//! one: while the program is busy with another, its next batch has time to arrive. Far home nodes get more.

use super::{Advice, Ahead, BATCHES_AHEAD, Prefetcher, Run, Touch, WINDOW_PAGES_MAX};

/// Most scans followed at a time: as many arrays as one loop is likely to read side by side.
const SCANS_MAX: usize = 8;
/// How many faults elsewhere an open scan survives. With a full window it faults once in 64 pages, and random accesses
/// in between must not end it.
const TIMEOUT_FAULTS: u64 = 512;
/// The longest range of resident pages that a scan may cross without starting anew: 16 MiB.
const RESIDENT_PAGES_MAX: u64 = 4096;
/// The first size of a window, in pages.
const WINDOW_PAGES_FIRST: u32 = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Direction {
    Forwards,
    Backwards,
}

impl Direction {
    /// The page `count` pages after `page`; `None` before the window's first page.
    fn after(self, page: u64, count: u64) -> Option<u64> {
        match self {
            Self::Forwards => page.checked_add(count),
            Self::Backwards => page.checked_sub(count),
        }
    }

    /// How many pages `page` lies after `from`; `None` if it lies before it.
    fn distance(self, from: u64, page: u64) -> Option<u64> {
        match self {
            Self::Forwards => page.checked_sub(from),
            Self::Backwards => from.checked_sub(page),
        }
    }

    /// Up to `count` pages from `page` on that one request may fetch; none outside the window.
    fn run(self, page: u64, count: u32, limit: &dyn Fn(u64) -> u32) -> Run {
        if self == Self::Forwards {
            return Run { first: page, count: count.min(limit(page)) };
        }
        let end = page + 1;
        let mut first = end.saturating_sub(count.into());
        // A request that would stop before `page` begins after that place instead.
        while first < end && first + u64::from(limit(first)) < end {
            first += u64::from(limit(first).max(1));
        }
        Run { first, count: (end - first) as u32 }
    }
}

#[derive(Clone, Copy, Debug, Default)]
struct Scan {
    /// The page of its last fault.
    last: u64,
    /// Unknown until a second fault follows the first.
    direction: Option<Direction>,
    /// The scan may skip this many pages at a time.
    skips: u64,
    /// Pages after `last` that were already requested.
    ahead: u32,
    /// Pages in the next batch, if that many are available; 0 until the window opens.
    window: u32,
    /// Consecutive faults that continued it.
    followed: u32,
    /// When it was last followed, counted in faults; 0 if there is no such scan yet.
    at: u64,
}

impl Scan {
    /// Whether it has a window and was followed recently, as of `faults` faults.
    fn is_open(&self, faults: u64) -> bool {
        self.followed >= 2 && faults - self.at < TIMEOUT_FAULTS
    }

    /// The direction in which a fault on `page` continues it, and how many pages were left out in between. The page is
    /// the expected one, among those requested ahead, or right after them. The last happens if the program is so slow
    /// that they were all installed before it touched them.
    fn continued_by(&self, page: u64) -> Option<(Direction, u32)> {
        let directions = [Direction::Forwards, Direction::Backwards].into_iter().filter(|_| self.at > 0);
        directions.filter(|&direction| self.direction.is_none_or(|own| own == direction)).find_map(|direction| {
            let passed = direction.distance(direction.after(self.last, 1)?, page)?;
            (passed <= u64::from(self.ahead) + self.skips).then_some((direction, passed as u32))
        })
    }

    /// What to fetch for a fault on `page`, from which on `rest` pages are already under way, so that `batches` are ahead of
    /// the one with this page.
    fn advise(
        &mut self,
        direction: Direction,
        page: u64,
        rest: u32,
        batches: usize,
        limit: &dyn Fn(u64) -> u32,
    ) -> Advice {
        let mut now = rest.min(WINDOW_PAGES_MAX);
        if rest == 0 {
            self.window = self.window.max(WINDOW_PAGES_FIRST);
            // A request begins with the touched page, so the pages before it need another.
            // The touched page counts even if it has just become one that no request may fetch.
            now = if direction == Direction::Forwards { self.window.min(limit(page)).max(1) } else { 1 };
        }
        self.window = (2 * self.window).min(WINDOW_PAGES_MAX);
        let batches = if self.window == WINDOW_PAGES_MAX { batches } else { 1 };
        let mut requested = rest.max(now);
        // A smaller rest is left for the next time, so that batches stay large.
        let enough = now + batches as u32 * self.window - self.window / 2;
        let runs = std::iter::from_fn(|| {
            let next = direction.after(page, requested.into()).filter(|_| requested < enough)?;
            let run = direction.run(next, self.window, limit);
            requested += run.count;
            (run.count > 0).then_some(run)
        });
        let ahead = Ahead::of(runs.take(batches));
        self.last = page;
        self.ahead = requested - 1;
        Advice { now: if direction == Direction::Forwards { now } else { 1 }, ahead }
    }
}

/// Read-ahead that doubles from 4 pages to 64, with one or more batches in flight.
#[derive(Clone, Debug)]
pub struct SequentialReadahead {
    scans: [Scan; SCANS_MAX],
    faults: u64,
    batches_ahead: usize,
}

impl Default for SequentialReadahead {
    fn default() -> Self {
        Self { scans: Default::default(), faults: 0, batches_ahead: BATCHES_AHEAD }
    }
}

impl SequentialReadahead {
    /// The advice for a fault on `page`, if it continues a scan; else a new scan may begin there.
    pub(super) fn follow(&mut self, page: u64, under_way: bool, limit: &dyn Fn(u64) -> u32) -> Option<Advice> {
        self.faults += 1;
        let continued = self.scans.iter_mut().find_map(|scan| Some((scan.continued_by(page)?, scan)));
        let Some(((direction, passed), scan)) = continued else {
            self.begin(page, None, 0);
            return None;
        };
        let is_alone = scan.at + 1 == self.faults;
        scan.at = self.faults;
        scan.followed += 1;
        scan.direction = Some(direction);
        if scan.followed < 2 {
            scan.last = page;
            return Some(Advice::ONE);
        }
        // What was requested ahead is this fault's batch. It may be lacking, if there was no capacity for it.
        let rest = if under_way { scan.ahead.saturating_sub(passed) } else { 0 };
        let batches = if is_alone { self.batches_ahead } else { (self.batches_ahead / 2).max(1) };
        Some(scan.advise(direction, page, rest, batches, limit))
    }

    /// Moves a scan up to the touched page, if it has reached that page over resident ones, which caused no fault.
    pub(super) fn skip_resident(&mut self, touch: &Touch<'_>) {
        for scan in &mut self.scans {
            let direction = scan.direction.unwrap_or(Direction::Forwards);
            let gap_max = if scan.direction.is_some() { RESIDENT_PAGES_MAX } else { WINDOW_PAGES_MAX.into() };
            let Some(distance) = direction.distance(scan.last, touch.page) else { continue };
            let gap = distance.saturating_sub(u64::from(scan.ahead) + 1);
            if scan.at == 0 || !(1..=gap_max).contains(&gap) {
                continue;
            }
            let first = if direction == Direction::Forwards { touch.page - gap } else { touch.page + 1 };
            if (touch.is_resident)(first..first + gap) {
                scan.ahead += gap as u32;
                return;
            }
        }
    }

    /// Opens a scan that was recognised elsewhere, and that touches a page and skips the next `skips`.
    pub(super) fn open(&mut self, page: u64, direction: Direction, skips: u64, limit: &dyn Fn(u64) -> u32) -> Advice {
        let scan = self.begin(page, Some(direction), skips);
        scan.followed = 2;
        scan.advise(direction, page, 0, 1, limit)
    }

    /// Begins a scan in place of the one that matters least.
    fn begin(&mut self, page: u64, direction: Option<Direction>, skips: u64) -> &mut Scan {
        let at = self.faults;
        let least = self.scans.iter_mut().min_by_key(|scan| (scan.is_open(at), scan.at)).expect("some");
        *least = Scan { last: page, direction, skips, at, ..Scan::default() };
        least
    }
}

impl Prefetcher for SequentialReadahead {
    fn advise(&mut self, page: u64, under_way: bool, limit: &dyn Fn(u64) -> u32) -> Advice {
        self.follow(page, under_way, limit).unwrap_or(Advice::ONE)
    }

    fn set_batches_ahead(&mut self, batches: usize) {
        self.batches_ahead = batches;
    }
}
