//! Sets of pages in one block, as the bits of a word.

use crate::residency::BLOCK_PAGES;

/// The first page of a block.
pub fn first_of(block: u32) -> u64 {
    u64::from(block) * BLOCK_PAGES
}

/// Bits `from..to`.
pub fn bits_between(from: u64, to: u64) -> u64 {
    let below = |count: u64| if count >= 64 { u64::MAX } else { (1 << count) - 1 };
    below(to) & !below(from)
}

/// The runs of set bits, as first bit and count.
pub fn runs_of(mut bits: u64) -> impl Iterator<Item = (u32, u32)> {
    let mut base = 0;
    std::iter::from_fn(move || {
        if bits == 0 {
            return None;
        }
        let skip = bits.trailing_zeros();
        let count = (bits >> skip).trailing_ones();
        let first = base + skip;
        bits = (bits >> skip).checked_shr(count).unwrap_or(0);
        base = first + count;
        Some((first, count))
    })
}

/// The indices of the set bits.
pub fn bits_of(bits: u64) -> impl Iterator<Item = u32> {
    runs_of(bits).flat_map(|(first, count)| first..first + count)
}

/// Calls `attempt` with the first bit and the count of each run, and again for each page of a run that fails. Returns the pages
/// for which it succeeded. One system call often covers only one mapping of the kernel.
pub fn where_possible(pages: u64, mut attempt: impl FnMut(u32, u32) -> bool) -> u64 {
    let mut done = 0;
    for (first, count) in runs_of(pages) {
        if attempt(first, count) {
            done |= bits_between(first.into(), (first + count).into());
        } else if count > 1 {
            (first..first + count).filter(|index| attempt(*index, 1)).for_each(|index| done |= 1 << index);
        }
    }
    done
}

/// `pages`, and the runs of `gaps` that have one of them on both sides.
pub fn bridged(pages: u64, gaps: u64) -> u64 {
    let bridges = runs_of(gaps & !pages).map(|(first, count)| bits_between(first.into(), (first + count).into()));
    bridges
        .filter(|bridge| ((bridge << 1 | bridge >> 1) & pages).count_ones() == 2)
        .fold(pages, |all, bridge| all | bridge)
}

/// Ascending pages as runs.
pub fn runs_in(pages: impl Iterator<Item = u64>) -> Vec<std::ops::Range<u64>> {
    let mut runs = Vec::<std::ops::Range<u64>>::new();
    for page in pages {
        match runs.last_mut() {
            Some(run) if run.end == page => run.end += 1,
            _ => runs.push(page..page + 1),
        }
    }
    runs
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_whole_gaps_between_pages_are_bridged() {
        assert_eq!(bridged(0b0100_1010, u64::MAX), 0b0111_1110);
        assert_eq!(bridged(0b0100_1010, 0b1001_0101), 0b0100_1110);
    }

    #[test]
    fn failed_runs_are_tried_page_by_page() {
        assert_eq!(where_possible(0b1101_1100, |first, count| !(first..first + count).contains(&3)), 0b1101_0100);
    }

    #[test]
    fn runs_cover_the_set_bits() {
        let runs = |bits| runs_of(bits).collect::<Vec<_>>();
        assert_eq!(runs(0), []);
        assert_eq!(runs(u64::MAX), [(0, 64)]);
        assert_eq!(runs(0b0110_1000 | 1 << 63), [(3, 1), (5, 2), (63, 1)]);
        assert_eq!((bits_between(3, 5), bits_between(0, 64), bits_between(7, 7)), (0b11000, u64::MAX, 0));
    }
}
