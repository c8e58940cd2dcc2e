//! What an array's writers have stored in the first replica of an extent, and the other replicas do not have yet.
//!
//! A backlog has ranges, not bytes. Whoever forwards it sends what the ranges hold at that time, so the last write to
//! arrive here is the last one everywhere. `docs/internals/decisions/0047-the-first-replica-orders-writes.md` has the
//! protocol.

use weft_wire::Range;

/// Most ranges of one backlog, which take 1 MiB. Beyond that, the closest ones are joined with the bytes between them.
const RANGES_MAX: usize = 1 << 16;

/// The backlog of one extent.
#[derive(Debug, Default)]
pub(crate) struct Backlog {
    ranges: Vec<Range>,
    /// How many ranges were ever added, and how many of those every replica has.
    pub added: u64,
    pub forwarded: u64,
    /// The newest generation of a writer. An older layout may lack replicas that this writer counts on.
    pub generation: u64,
    /// Whether it is among the due ones, or was taken from them and is not finished.
    pub is_scheduled: bool,
}

/// Ranges that are being forwarded: ascending, and apart from each other.
pub(crate) struct Round {
    pub ranges: Vec<Range>,
    pub mark: u64,
}

impl Backlog {
    pub fn add(&mut self, range: Range) {
        match self.ranges.last_mut() {
            Some(last) if last.offset + last.length == range.offset => last.length += range.length,
            _ => self.ranges.push(range),
        }
        if self.ranges.len() > RANGES_MAX {
            let mut gap = 0;
            while self.ranges.len() > RANGES_MAX / 2 {
                join(&mut self.ranges, gap);
                gap = (4 * gap).max(16);
            }
        }
    }

    /// Takes all ranges, unless a writer had a newer layout than that of `generation`.
    pub fn begin(&mut self, generation: u64) -> Option<Round> {
        if self.generation > generation {
            return None;
        }
        let mut ranges = std::mem::take(&mut self.ranges);
        join(&mut ranges, 0);
        Some(Round { ranges, mark: self.added })
    }

    /// Takes back the ranges of a round that has failed.
    pub fn put_back(&mut self, round: Round) {
        round.ranges.into_iter().for_each(|range| self.add(range));
    }

    pub fn is_empty(&self) -> bool {
        self.forwarded == self.added
    }
}

/// Sorts ranges, and joins those that are at most `gap` bytes apart.
fn join(ranges: &mut Vec<Range>, gap: u64) {
    ranges.sort_unstable_by_key(|range| range.offset);
    ranges.dedup_by(|next, last| {
        let is_near = next.offset <= (last.offset + last.length).saturating_add(gap);
        if is_near {
            last.length = last.length.max(next.offset + next.length - last.offset);
        }
        is_near
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range(offset: u64, length: u64) -> Range {
        Range { offset, length }
    }

    #[test]
    fn a_round_has_every_byte_once() {
        let mut backlog = Backlog::default();
        [range(50, 10), range(0, 8), range(8, 8), range(52, 3), range(58, 4)]
            .into_iter()
            .for_each(|it| backlog.add(it));
        assert_eq!(backlog.begin(0).unwrap().ranges, [range(0, 16), range(50, 12)]);
    }

    #[test]
    fn many_ranges_are_joined_and_stay_covered() {
        let (mut backlog, count) = (Backlog::default(), 5 * RANGES_MAX as u64);
        for row in 0..count {
            backlog.add(range(row * 1000, 8));
            assert!(backlog.ranges.len() <= RANGES_MAX);
        }
        let ranges = backlog.begin(0).unwrap().ranges;
        for offset in (0..count).map(|row| row * 1000) {
            let covering = ranges[ranges.partition_point(|it| it.offset <= offset) - 1];
            assert!(offset + 8 <= covering.offset + covering.length);
        }
    }

    #[test]
    fn an_older_layout_takes_nothing() {
        let mut backlog = Backlog { generation: 3, ..Backlog::default() };
        backlog.add(range(0, 1));
        assert!(backlog.begin(2).is_none());
        assert_eq!(backlog.begin(3).unwrap().ranges, [range(0, 1)]);
    }
}
