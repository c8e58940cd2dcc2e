//! Stores the runs of a write with a [`Stride`]. The bytes between them are never written, because other writers own them.

use weft_wire::{Range, Refusal, Stride};

use super::incoming_writes::{Landed, Target};

/// The payload of a strided write, being received. Only whole runs are stored.
pub struct StridedLanding {
    target: Target,
    stride: Stride,
    range: usize,
    /// Always whole runs.
    done_in_range: u64,
    /// The part of the next run that has arrived.
    stage: Vec<u8>,
    left: u64,
}

impl StridedLanding {
    /// Starts with nothing received.
    pub fn new(target: Target, stride: Stride) -> Self {
        let left = target.ranges.iter().map(|range| range.length).sum();
        Self { target, stride, range: 0, done_in_range: 0, stage: Vec::new(), left }
    }

    /// The number of bytes still to come.
    pub fn left(&self) -> u64 {
        self.left
    }

    /// Uses received bytes. Returns how many.
    pub fn take(&mut self, bytes: &[u8]) -> (usize, Landed) {
        let (mut used, run_bytes) = (0, self.stride.run_bytes() as usize);
        while used < bytes.len() && self.left > 0 {
            let (rest, wanted) = (&bytes[used..], self.current().length as usize);
            let whole = if rest.len() >= wanted { wanted } else { rest.len() - rest.len() % run_bytes };
            let (taken, landed) = if self.stage.is_empty() && whole > 0 {
                (whole, self.land(&rest[..whole]))
            } else {
                self.stage_run(rest, wanted.min(run_bytes))
            };
            used += taken;
            self.left -= taken as u64;
            if let Err(refusal) = landed {
                return (used, Landed::Refused(refusal));
            }
        }
        (used, if self.left == 0 { Landed::All } else { Landed::Partial })
    }

    /// Stores a repeated pattern instead of a payload; see [`weft_wire::Flags::FILL`].
    pub fn fill(mut self, pattern: [u8; 8]) -> Result<(), Refusal> {
        while self.range < self.target.ranges.len() {
            let (range, extent) = (self.current(), &self.target.extent);
            // A copy's unwritten pages are not zeros, but unknown.
            if pattern == [0; 8] && !extent.is_incomplete() && extent.is_zero(self.stride.covered(range)) {
                self.range += 1;
                continue;
            }
            // After eight runs, the offsets are the same modulo eight.
            let offsets = (0..8 * self.stride.run_bytes()).map(|byte| range.offset + self.stride.offset_of(byte));
            let period: Vec<u8> = offsets.map(|offset| pattern[offset as usize % 8]).collect();
            let length = range.length as usize;
            self.land(&period.repeat(length.div_ceil(period.len()))[..length])?;
        }
        Ok(())
    }

    /// The rest of the current range.
    fn current(&self) -> Range {
        let (range, done) = (self.target.ranges[self.range], self.done_in_range);
        Range { offset: range.offset + self.stride.offset_of(done), length: range.length - done }
    }

    /// Collects a run that arrives in parts, and stores it once it is complete. Returns how many bytes it has used.
    fn stage_run(&mut self, bytes: &[u8], run_bytes: usize) -> (usize, Result<(), Refusal>) {
        let taken = bytes.len().min(run_bytes - self.stage.len());
        self.stage.extend(&bytes[..taken]);
        if self.stage.len() < run_bytes {
            return (taken, Ok(()));
        }
        let run = std::mem::take(&mut self.stage);
        (taken, self.land(&run))
    }

    fn land(&mut self, runs: &[u8]) -> Result<(), Refusal> {
        let stored = Range { length: runs.len() as u64, ..self.current() };
        self.target.store(self.stride.covered(stored), |extent| extent.store_runs(stored.offset, self.stride, runs))?;
        self.done_in_range += stored.length;
        if self.done_in_range == self.target.ranges[self.range].length {
            self.range += 1;
            self.done_in_range = 0;
        }
        Ok(())
    }
}
