//! The bytes of a region that an array index selects, in the order of the result.

use weft_wire::{Range, Stride};

/// One axis of a result, as the byte offset that each position adds.
#[derive(Clone, Copy, Debug)]
pub enum Axis<'a> {
    /// A slice.
    Strided {
        /// The number of positions.
        count: u64,
        /// The bytes between two of them.
        stride: i64,
    },
    /// An index array, whose offsets are native-endian `i64`.
    Listed(&'a [[u8; 8]]),
}

impl Axis<'_> {
    fn count(self) -> u64 {
        match self {
            Self::Strided { count, .. } => count,
            Self::Listed(offsets) => offsets.len() as u64,
        }
    }

    fn offset(self, position: u64) -> i64 {
        match self {
            Self::Strided { stride, .. } => stride.wrapping_mul(position.cast_signed()),
            Self::Listed(offsets) => i64::from_ne_bytes(offsets[position as usize]),
        }
    }
}

/// A run of `run_bytes` for each combination of positions, the last axis changing fastest.
#[derive(Clone, Copy, Debug)]
pub struct Selection<'a> {
    /// The offset in the region to which the axes add theirs.
    pub base: u64,
    /// The axes that are not contiguous.
    pub axes: &'a [Axis<'a>],
    /// The size of each run.
    pub run_bytes: u64,
}

impl<'a> Selection<'a> {
    /// The spacing of the runs along the last axis, if they are ascending and close together.
    pub fn stride(self) -> Option<Stride> {
        let Axis::Strided { count: 2.., stride } = self.axes.last()? else { return None };
        Stride::new(self.run_bytes, u64::try_from(*stride).ok()?)
    }

    /// As [`ranges`](Self::ranges), with one range of its [`stride`](Self::stride) for all runs along the last axis.
    pub fn strided_ranges(self, stride: Stride, start: u64, length: u64) -> Option<impl Iterator<Item = Range>> {
        let (last, axes) = self.axes.split_last()?;
        let rows = Selection { axes, run_bytes: self.run_bytes.checked_mul(last.count())?, ..self };
        let mut rows_of_range = rows.ranges(start, length)?;
        // Only the first row may lack its start, and then also the start of a run.
        let (first, skipped) = (rows_of_range.next()?, start % rows.run_bytes);
        let row_offset = first.offset.wrapping_sub(skipped);
        let part = |from, length| Range { offset: row_offset.wrapping_add(stride.offset_of(from)), length };
        let rest_of_run = first.length.min(skipped.next_multiple_of(self.run_bytes) - skipped);
        let parts = [part(skipped, rest_of_run), part(skipped + rest_of_run, first.length - rest_of_run)];
        Some(parts.into_iter().filter(|part| part.length > 0).chain(rows_of_range))
    }

    /// The region's ranges for `length` bytes of the result, from its byte `start` on; `None` if it has fewer.
    pub fn ranges(self, start: u64, length: u64) -> Option<Ranges<'a>> {
        let bytes = self.axes.iter().try_fold(self.run_bytes, |bytes, axis| bytes.checked_mul(axis.count()))?;
        if length == 0 || start.checked_add(length)? > bytes {
            return None;
        }
        let (mut run, mut positions) = (start / self.run_bytes, vec![0; self.axes.len()]);
        for (position, axis) in positions.iter_mut().zip(self.axes).rev() {
            (run, *position) = (run / axis.count(), run % axis.count());
        }
        Some(Ranges { selection: self, positions, skipped: start % self.run_bytes, left: length })
    }
}

/// See [`Selection::ranges`].
#[derive(Clone, Debug)]
pub struct Ranges<'a> {
    selection: Selection<'a>,
    positions: Vec<u64>,
    /// The bytes of the next run that precede the wanted ones.
    skipped: u64,
    left: u64,
}

impl Iterator for Ranges<'_> {
    type Item = Range;

    fn next(&mut self) -> Option<Range> {
        if self.left == 0 {
            return None;
        }
        let Selection { base, axes, run_bytes } = self.selection;
        let skipped = std::mem::take(&mut self.skipped);
        let offsets = axes.iter().zip(&self.positions).map(|(axis, position)| axis.offset(*position));
        let offset = offsets.fold(base.wrapping_add(skipped), u64::wrapping_add_signed);
        let length = self.left.min(run_bytes - skipped);
        self.left -= length;
        for (position, axis) in self.positions.iter_mut().zip(axes).rev() {
            *position += 1;
            if *position < axis.count() {
                break;
            }
            *position = 0;
        }
        Some(Range { offset, length })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_part_of_a_selection_names_the_bytes_of_the_whole() {
        let listed = [700, 0, 300].map(i64::to_ne_bytes);
        let axes = [Axis::Listed(&listed), Axis::Strided { count: 2, stride: -10 }];
        let selection = Selection { base: 50, axes: &axes, run_bytes: 3 };
        let whole: Vec<u64> = [750, 740, 50, 40, 350, 340].into_iter().flat_map(|first| first..first + 3).collect();
        for start in 0..whole.len() {
            for end in start + 1..=whole.len() {
                let ranges = selection.ranges(start as u64, (end - start) as u64).expect("they are selected");
                let bytes: Vec<u64> = ranges.flat_map(|range| range.offset..range.offset + range.length).collect();
                assert_eq!(bytes, whole[start..end]);
            }
        }
        assert!(selection.ranges(1, whole.len() as u64).is_none());
    }
}
