//! The spacing of a write with [`Flags::STRIDED`](crate::Flags::STRIDED), which its header has in place of an offset.
//!
//! ```text
//! 0 run u32   4 step u32
//! ```
//!
//! A range's length then counts the bytes that are stored. They form runs from its offset on, and the last may be shorter:
//!
//! ```text
//! run 2, step 5, length 5:   ##...##...#
//! ```

use crate::{Range, WireError};

/// Runs of equal size at equal distances, with gaps between them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stride {
    run_bytes: u64,
    step_bytes: u64,
}

impl Stride {
    /// The largest step. A replica forwards the gaps too, and longer ones would cost more than a range for each run.
    pub const STEP_BYTES_MAX: u64 = 256;

    /// `None` if the runs are empty, have no gaps, or are too far apart.
    pub fn new(run_bytes: u64, step_bytes: u64) -> Option<Self> {
        ((1..step_bytes).contains(&run_bytes) && step_bytes <= Self::STEP_BYTES_MAX)
            .then_some(Self { run_bytes, step_bytes })
    }

    /// Encodes it as the header's `offset`.
    pub const fn encode(self) -> u64 {
        self.step_bytes << 32 | self.run_bytes
    }

    /// Decodes the header's `offset`.
    ///
    /// # Errors
    /// [`new`](Self::new) refuses its numbers.
    pub fn decode(field: u64) -> Result<Self, WireError> {
        Self::new(field & u64::from(u32::MAX), field >> 32).ok_or(WireError::Payload("the stride is invalid"))
    }

    /// The size of a run.
    pub const fn run_bytes(self) -> u64 {
        self.run_bytes
    }

    /// The distance of a stored byte from the first one.
    pub const fn offset_of(self, byte: u64) -> u64 {
        byte / self.run_bytes * self.step_bytes + byte % self.run_bytes
    }

    /// How many bytes are stored within `span_bytes` from the start of a run.
    pub fn bytes_within(self, span_bytes: u64) -> u64 {
        span_bytes / self.step_bytes * self.run_bytes + self.run_bytes.min(span_bytes % self.step_bytes)
    }

    /// The bytes from the first to the last of a strided range that is not empty, with the gaps.
    pub const fn covered(self, range: Range) -> Range {
        Range { offset: range.offset, length: self.offset_of(range.length - 1) + 1 }
    }

    /// The distance of each run from the first, with its part of `bytes`.
    pub fn runs(self, bytes: &[u8]) -> impl Iterator<Item = (usize, &[u8])> {
        (0..).step_by(self.step_bytes as usize).zip(bytes.chunks(self.run_bytes as usize))
    }
}
