//! The scans of a program through its pages, as far as blocks that arrive show them.
//!
//! A window holds one array, so a scan begins anew at the window's start. A *heap* holds many, and small objects between them. There,
//! stray faults must not displace the scans, and a scan begins anew where it first began.

use super::block_set::BlockSet;

/// Scans followed at a time: a quicksort has two, a loop over columns one for each.
const SCANS_MAX: usize = 4;
/// In a heap, so many are. A few of the longest are kept however long they pause, because a program returns to its large arrays.
const HEAP_SCANS_MAX: usize = 16;
const LONGEST_KEPT: usize = 4;
/// With fewer blocks, a scan may be chance. It resumes only after about as many other blocks as it has, and a few more.
const LONG_BLOCKS: u32 = 64;
const SHORT_PAUSE_MAX: u32 = 6;
/// While a long scan crosses resident blocks, nothing shows where it is. So up to so many of them may be evicted behind it.
const SKIPPED_MAX: u32 = 12;
/// Blocks that arrive in order before they count as a scan.
const BLOCKS_MIN: u32 = 3;
/// How far apart they may be: read-ahead may have brought the one in between.
const STEP_MAX: u32 = 2;
/// A scan has ended when this many blocks arrived since it last moved.
const PAUSE_MAX: u32 = 32;
const HEAP_PAUSE_MAX: u32 = 64;
/// A read-only scan passes a few dirty blocks too, such as those that return from the compressed tier.
const DIRTY_BEHIND_MAX: u32 = 16;

/// Blocks that arrived in order, forwards or backwards.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Scan {
    /// The last of them.
    pub at: u32,
    pub backwards: bool,
    /// The first of them.
    start: u32,
    /// How many there were.
    blocks: u32,
    /// How many of them had been here before, plus the resident blocks that it crossed on its way to those. In a heap, this is only
    /// the longer of its last two passes: a sum would make a loop that fits look like one that does not.
    pub repeated: u32,
    /// How many blocks had arrived at all when it last moved.
    moved: u32,
    pub pass: Pass,
    /// Its pass before it last wrapped around, and the last block of that.
    pub previous: Pass,
    wrapped_at: u32,
}

impl Scan {
    /// Whether its previous pass went as far as `block`.
    pub fn reached_before(self, block: u32) -> bool {
        if self.backwards { block >= self.wrapped_at } else { block <= self.wrapped_at }
    }
}

/// What a scan has shown since it began or last wrapped around.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Pass {
    /// How many blocks it has refetched.
    pub refetched: u32,
    /// Those, and the resident blocks that it has crossed.
    pub covered: u32,
    /// Whether the block that was last evicted ahead of it was dirty.
    pub is_dirty_ahead: bool,
    /// Of the blocks lately evicted behind it, how many more were dirty than clean.
    dirty_behind: u32,
}

impl Pass {
    /// Whether it seems to modify nothing.
    pub fn is_read_only(self) -> bool {
        self.dirty_behind <= DIRTY_BEHIND_MAX
    }
}

/// The latest scans, and the blocks that they may fetch again.
#[derive(Debug)]
pub(super) struct Scans {
    /// The one that moved last is the last.
    scans: Vec<Scan>,
    pub is_heap: bool,
    /// Blocks that were evicted and have not refaulted.
    away: BlockSet,
    /// The last block of the window.
    end: u32,
    /// How many blocks have arrived.
    arrivals: u32,
}

impl Scans {
    /// No scans, in a window or heap of `blocks` blocks.
    pub fn new(blocks: u64, is_heap: bool) -> Self {
        let end = u32::try_from(blocks).expect("a window has fewer than 2^32 blocks").saturating_sub(1);
        let scans = vec![Scan::default(); if is_heap { HEAP_SCANS_MAX } else { SCANS_MAX }];
        Self { scans, is_heap, away: BlockSet::default(), end, arrivals: 0 }
    }

    /// Records that a block was evicted.
    pub fn note_away(&mut self, block: u32) {
        self.away.insert(block);
    }

    /// Records whether an evicted block was dirty.
    pub fn evicted(&mut self, block: u32, is_dirty: bool) {
        for scan in &mut self.scans {
            if (block < scan.at) == scan.backwards {
                scan.pass.is_dirty_ahead = is_dirty;
            } else {
                scan.pass.dirty_behind = scan.pass.dirty_behind.saturating_add_signed(if is_dirty { 1 } else { -1 });
            }
        }
    }

    /// Records that a block was not evicted after all.
    pub fn stayed(&mut self, block: u32) {
        self.away.remove(block);
    }

    /// Records that a block arrived beside the `resident` ones. Returns `false` if it refaulted, and not because a scan
    /// reached it.
    pub fn arrived(&mut self, block: u32, resident: &BlockSet) -> bool {
        let direction = |scan: &Scan| self.direction(*scan, block);
        let found = self.scans.iter().enumerate().rev().find_map(|(index, scan)| Some((index, direction(scan)?)));
        let refaulted = self.away.remove(block);
        let (index, mut scan) = match found {
            Some((index, backwards)) => (index, Scan { backwards, ..self.scans[index] }),
            None => (self.least_useful(), Scan { start: block, ..Scan::default() }),
        };
        self.arrivals = self.arrivals.wrapping_add(1);
        let has_wrapped = (block < scan.at) != scan.backwards;
        if has_wrapped {
            (scan.previous, scan.wrapped_at) = (std::mem::take(&mut scan.pass), scan.at);
        }
        let from = if has_wrapped && self.is_heap { scan.start } else { scan.at };
        let has_crossed = found.is_some() && refaulted && block != from && (block < from) == scan.backwards;
        let crossed = if has_crossed { resident.count(from.min(block) + 1..from.max(block)) } else { 0 };
        scan.pass.refetched = scan.pass.refetched.saturating_add(u32::from(refaulted));
        scan.pass.covered = scan.pass.covered.saturating_add(u32::from(refaulted) + crossed);
        scan.repeated = match self.is_heap {
            true => scan.pass.covered.max(scan.previous.covered),
            false => scan.repeated.saturating_add(u32::from(refaulted) + crossed),
        };
        self.scans[index] = Scan { at: block, blocks: scan.blocks.saturating_add(1), moved: self.arrivals, ..scan };
        self.scans[index..].rotate_left(1);
        found.is_some() || !refaulted
    }

    /// The scans that go on, the latest first.
    pub fn active(&self) -> impl Iterator<Item = Scan> {
        let pause_max = if self.is_heap { HEAP_PAUSE_MAX } else { PAUSE_MAX };
        let goes_on = move |scan: &&Scan| scan.blocks >= BLOCKS_MIN && self.pause_of(**scan) < pause_max;
        self.scans.iter().rev().filter(goes_on).copied()
    }

    /// How many blocks have arrived since a scan last moved.
    fn pause_of(&self, scan: Scan) -> u32 {
        self.arrivals.wrapping_sub(scan.moved)
    }

    /// The index of the scan that a new one replaces.
    fn least_useful(&self) -> usize {
        let rank = |scan: &Scan| self.scans.iter().filter(|other| other.blocks >= scan.blocks).count();
        self.scans.iter().position(|scan| !self.is_heap || rank(scan) > LONGEST_KEPT).expect("not all are kept")
    }

    /// How many blocks the nearest scan still has to go to `block`; `None` if it is ahead of none.
    pub fn distance(&self, block: u32) -> Option<u32> {
        let is_ahead = |scan: &Scan| block != scan.at && (block < scan.at) == scan.backwards;
        self.active().filter(is_ahead).map(|scan| scan.at.abs_diff(block)).min()
    }

    /// Whether another scan comes behind this one, in the same direction.
    pub fn is_followed(&self, scan: Scan) -> bool {
        let is_behind = |other: Scan| other.at != scan.at && (other.at > scan.at) == scan.backwards;
        self.active().any(|other| other.backwards == scan.backwards && is_behind(other))
    }

    /// The last block of the window that a scan reaches.
    pub fn end_of(&self, scan: Scan) -> u32 {
        if scan.backwards { 0 } else { self.end }
    }

    /// Whether `scan` goes backwards with `block` as its next one; `None` if that is not the next.
    fn direction(&self, scan: Scan, block: u32) -> Option<bool> {
        let backwards = block < scan.at;
        let is_near = (1..=STEP_MAX).contains(&scan.at.abs_diff(block));
        match scan.blocks {
            0 => None,
            ..LONG_BLOCKS if self.is_heap && self.pause_of(scan) >= SHORT_PAUSE_MAX + scan.blocks => None,
            1 => is_near.then_some(backwards),
            _ if is_near && backwards == scan.backwards => Some(backwards),
            LONG_BLOCKS.. if self.is_heap && self.resumes_in_heap(scan, block) => Some(scan.backwards),
            _ => (self.next_away(scan) == Some(block)).then_some(scan.backwards),
        }
    }

    /// Whether a long scan misses this block after it has begun anew, or after it has crossed resident blocks.
    fn resumes_in_heap(&self, scan: Scan, block: u32) -> bool {
        if (block < scan.at) != scan.backwards {
            return self.away.nearest(scan.start, scan.backwards) == Some(block);
        }
        self.next_away(scan)
            .is_some_and(|next| scan.at.abs_diff(next) > SKIPPED_MAX && next.abs_diff(block) <= SKIPPED_MAX)
    }

    /// The block that this scan misses next: the program passes those that are here. At the window's end, it begins anew.
    fn next_away(&self, scan: Scan) -> Option<u32> {
        let (next, start) = if scan.backwards { (scan.at.checked_sub(1), self.end) } else { (Some(scan.at + 1), 0) };
        next.and_then(|next| self.away.nearest(next, scan.backwards))
            .or_else(|| self.away.nearest(start, scan.backwards))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn interleaved_scans_are_told_apart() {
        let (mut scans, resident) = (Scans::new(1000, false), BlockSet::default());
        for step in 0..10 {
            assert!([step, 100 - step, 200 + 2 * step].into_iter().all(|block| scans.arrived(block, &resident)));
        }
        let active: Vec<_> = scans.active().map(|scan| (scan.at, scan.backwards)).collect();
        assert_eq!(active, [(218, false), (91, true), (9, false)]);
        assert_eq!(
            [30, 80, 95, 300, 5].map(|block| scans.distance(block)),
            [Some(21), Some(11), Some(86), Some(82), Some(86)]
        );
        (0..PAUSE_MAX).for_each(|step| {
            scans.arrived(300 + 10 * step, &resident);
        });
        assert_eq!((scans.active().count(), scans.distance(300)), (0, None));
    }

    #[test]
    fn scan_goes_on_behind_blocks_that_are_here() {
        let (mut scans, resident) = (Scans::new(1000, false), BlockSet::default());
        [10, 500, 700].into_iter().for_each(|block| scans.note_away(block));
        for (block, expected) in [(0, true), (1, true), (2, true), (700, false), (10, true), (500, true)] {
            assert_eq!(scans.arrived(block, &resident), expected, "{block}");
        }
        // After the last missing block of the window, the scan begins anew.
        scans.note_away(3);
        assert!(scans.arrived(3, &resident));
        assert_eq!(scans.active().next().map(|scan| scan.repeated), Some(3));
    }
}
