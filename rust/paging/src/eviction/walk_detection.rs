//! The walks of a program through its pages, as far as blocks that arrive show them.

use super::block_set::BlockSet;

/// Walks followed at a time: a quicksort has two, a loop over columns one for each.
const WALKS_MAX: usize = 4;
/// Blocks that arrive in order before they count as a walk.
const BLOCKS_MIN: u32 = 3;
/// How far apart they may be: read-ahead may have brought the one in between.
const STEP_MAX: u32 = 2;
/// A walk has ended when this many blocks arrived since it last moved.
const PAUSE_MAX: u32 = 32;
/// A read-only scan passes a few dirty blocks too, such as those that return from the compressed tier.
const DIRTY_BEHIND_MAX: u32 = 16;

/// Blocks that arrived in order, forwards or backwards.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Walk {
    /// The last of them.
    pub at: u32,
    pub backwards: bool,
    /// How many there were.
    blocks: u32,
    /// How many of them had been here before, plus the resident blocks that it crossed on its way to those.
    pub repeated: u32,
    /// How many blocks had arrived at all when it last moved.
    moved: u32,
    pub pass: Pass,
    /// Its pass before it last wrapped around, and the last block of that.
    pub previous: Pass,
    wrapped_at: u32,
}

impl Walk {
    /// Whether its previous pass went as far as `block`.
    pub fn reached_before(self, block: u32) -> bool {
        if self.backwards { block >= self.wrapped_at } else { block <= self.wrapped_at }
    }
}

/// What a walk has shown since it began or last wrapped around.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Pass {
    /// How many blocks it has refetched.
    pub refetched: u32,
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

/// The latest walks, and the blocks that they may bring back.
#[derive(Debug)]
pub(super) struct Walks {
    /// The one that moved last is the last.
    walks: [Walk; WALKS_MAX],
    /// Blocks that left and have not come back.
    away: BlockSet,
    /// The last block of the window.
    end: u32,
    /// How many blocks have arrived.
    arrivals: u32,
}

impl Walks {
    /// No walks, in a window of `blocks` blocks.
    pub fn new(blocks: u64) -> Self {
        let end = u32::try_from(blocks).expect("a window has fewer than 2^32 blocks").saturating_sub(1);
        Self { walks: Default::default(), away: BlockSet::default(), end, arrivals: 0 }
    }

    /// Records that a block left.
    pub fn left(&mut self, block: u32) {
        self.away.insert(block);
    }

    /// Records whether an evicted block was dirty.
    pub fn evicted(&mut self, block: u32, is_dirty: bool) {
        for walk in &mut self.walks {
            if (block < walk.at) == walk.backwards {
                walk.pass.is_dirty_ahead = is_dirty;
            } else {
                walk.pass.dirty_behind = walk.pass.dirty_behind.saturating_add_signed(if is_dirty { 1 } else { -1 });
            }
        }
    }

    /// Records that a block did not leave after all.
    pub fn stayed(&mut self, block: u32) {
        self.away.remove(block);
    }

    /// Records that a block arrived beside the `resident` ones. Returns `false` if it came back, and not because a walk
    /// reached it.
    pub fn arrived(&mut self, block: u32, resident: &BlockSet) -> bool {
        let direction = |walk: &Walk| self.direction(*walk, block);
        let found = self.walks.iter().enumerate().rev().find_map(|(index, walk)| Some((index, direction(walk)?)));
        let came_back = self.away.remove(block);
        let (index, mut walk) = match found {
            Some((index, backwards)) => (index, Walk { backwards, ..self.walks[index] }),
            None => (0, Walk::default()),
        };
        self.arrivals = self.arrivals.wrapping_add(1);
        let has_wrapped = (block < walk.at) != walk.backwards;
        if has_wrapped {
            (walk.previous, walk.wrapped_at) = (std::mem::take(&mut walk.pass), walk.at);
        }
        let has_crossed = found.is_some() && came_back && !has_wrapped;
        let crossed = if has_crossed { resident.count(walk.at.min(block) + 1..walk.at.max(block)) } else { 0 };
        self.walks[index] = Walk {
            at: block,
            blocks: walk.blocks.saturating_add(1),
            repeated: walk.repeated.saturating_add(u32::from(came_back) + crossed),
            moved: self.arrivals,
            pass: Pass { refetched: walk.pass.refetched.saturating_add(u32::from(came_back)), ..walk.pass },
            ..walk
        };
        self.walks[index..].rotate_left(1);
        found.is_some() || !came_back
    }

    /// The walks that go on, the latest first.
    pub fn active(&self) -> impl Iterator<Item = Walk> {
        let goes_on = |walk: &&Walk| walk.blocks >= BLOCKS_MIN && self.arrivals.wrapping_sub(walk.moved) < PAUSE_MAX;
        self.walks.iter().rev().filter(goes_on).copied()
    }

    /// How many blocks the nearest walk still has to go to `block`; `None` if it is ahead of none.
    pub fn distance(&self, block: u32) -> Option<u32> {
        let is_ahead = |walk: &Walk| block != walk.at && (block < walk.at) == walk.backwards;
        self.active().filter(is_ahead).map(|walk| walk.at.abs_diff(block)).min()
    }

    /// Whether another walk comes behind this one, in the same direction.
    pub fn is_followed(&self, walk: Walk) -> bool {
        let is_behind = |other: Walk| other.at != walk.at && (other.at > walk.at) == walk.backwards;
        self.active().any(|other| other.backwards == walk.backwards && is_behind(other))
    }

    /// The last block of the window that a walk reaches.
    pub fn end_of(&self, walk: Walk) -> u32 {
        if walk.backwards { 0 } else { self.end }
    }

    /// Whether `walk` goes backwards with `block` as its next one; `None` if that is not the next.
    fn direction(&self, walk: Walk, block: u32) -> Option<bool> {
        let backwards = block < walk.at;
        let is_near = (1..=STEP_MAX).contains(&walk.at.abs_diff(block));
        match walk.blocks {
            0 => None,
            1 => is_near.then_some(backwards),
            _ if is_near && backwards == walk.backwards => Some(backwards),
            _ => (self.next_away(walk) == Some(block)).then_some(walk.backwards),
        }
    }

    /// The block that this walk misses next: the program passes those that are here. At the window's end, it begins anew.
    fn next_away(&self, walk: Walk) -> Option<u32> {
        let (next, start) = if walk.backwards { (walk.at.checked_sub(1), self.end) } else { (Some(walk.at + 1), 0) };
        next.and_then(|next| self.away.nearest(next, walk.backwards))
            .or_else(|| self.away.nearest(start, walk.backwards))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn interleaved_walks_are_told_apart() {
        let (mut walks, resident) = (Walks::new(1000), BlockSet::default());
        for step in 0..10 {
            assert!([step, 100 - step, 200 + 2 * step].into_iter().all(|block| walks.arrived(block, &resident)));
        }
        let active: Vec<_> = walks.active().map(|walk| (walk.at, walk.backwards)).collect();
        assert_eq!(active, [(218, false), (91, true), (9, false)]);
        assert_eq!(
            [30, 80, 95, 300, 5].map(|block| walks.distance(block)),
            [Some(21), Some(11), Some(86), Some(82), Some(86)]
        );
        (0..PAUSE_MAX).for_each(|step| {
            walks.arrived(300 + 10 * step, &resident);
        });
        assert_eq!((walks.active().count(), walks.distance(300)), (0, None));
    }

    #[test]
    fn walk_goes_on_behind_blocks_that_are_here() {
        let (mut walks, resident) = (Walks::new(1000), BlockSet::default());
        [10, 500, 700].into_iter().for_each(|block| walks.left(block));
        for (block, expected) in [(0, true), (1, true), (2, true), (700, false), (10, true), (500, true)] {
            assert_eq!(walks.arrived(block, &resident), expected, "{block}");
        }
        // After the last missing block of the window, the walk begins anew.
        walks.left(3);
        assert!(walks.arrived(3, &resident));
        assert_eq!(walks.active().next().map(|walk| walk.repeated), Some(3));
    }
}
