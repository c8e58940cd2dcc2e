//! The order in which a program first touched its pages, for a later run of the same program.
//!
//! It is kept as the runs of pages that were fetched, by a touch or ahead of it. At most [`RUNS_MAX`] are kept, the first
//! ones. Recording allocates nothing, because fault threads do it.
//!
//! As bytes: [`MAGIC`], then 8 bytes a run, little-endian: its first page times 256, plus its number of pages.

use crate::readahead::{Run, WINDOW_PAGES_MAX};
use crate::residency::{Residency, blocks_of};

/// Most runs that are recorded: 8 MiB.
pub const RUNS_MAX: usize = 1 << 20;
/// How the bytes begin. The number is that of the format.
pub const MAGIC: &[u8; 8] = b"touches1";

/// Records the first touches of one window.
#[derive(Debug)]
pub struct TouchRecorder {
    seen: Residency,
    runs: Vec<Run>,
}

impl TouchRecorder {
    /// For a window of `pages` pages.
    pub fn new(pages: u64) -> Self {
        let runs = usize::try_from(pages).unwrap_or(RUNS_MAX).min(RUNS_MAX);
        Self { seen: Residency::new(pages), runs: Vec::with_capacity(runs) }
    }

    /// The pages of `run` were fetched together.
    pub fn fetched(&mut self, run: Run) {
        let mut new = 0;
        for (block, bits) in blocks_of(run.first, run.first + u64::from(run.count)) {
            new += self.seen.add(block, bits);
        }
        if new > 0 && self.runs.len() < self.runs.capacity() {
            self.runs.push(run);
        }
    }

    /// What was recorded so far.
    pub fn to_bytes(&self) -> Vec<u8> {
        let words = self.runs.iter().flat_map(|run| (run.first << 8 | u64::from(run.count)).to_le_bytes());
        MAGIC.iter().copied().chain(words).collect()
    }
}

/// Reads an order from its bytes; `None` if they are not one.
pub fn parse(bytes: &[u8]) -> Option<Vec<Run>> {
    let (words, rest) = bytes.strip_prefix(MAGIC).filter(|words| words.len() <= 8 * RUNS_MAX)?.as_chunks();
    let runs = words.iter().map(|word| {
        let word = u64::from_le_bytes(*word);
        let run = Run { first: word >> 8, count: (word & 0xFF) as u32 };
        (1..=WINDOW_PAGES_MAX).contains(&run.count).then_some(run)
    });
    rest.is_empty().then(|| runs.collect())?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_touches_are_recorded_and_read_back() {
        let mut recorder = TouchRecorder::new(1000);
        let runs = [Run { first: 900, count: 64 }, Run { first: 3, count: 1 }, Run { first: 0, count: 8 }];
        for run in [runs[0], runs[1], Run { first: 910, count: 4 }, runs[2], runs[1]] {
            recorder.fetched(run);
        }
        let bytes = recorder.to_bytes();
        assert_eq!(parse(&bytes).expect("an order"), runs);
        assert_eq!(parse(&bytes[..bytes.len() - 1]), None);
        assert_eq!(parse(&bytes[1..]), None);
        assert_eq!(parse(&[MAGIC.as_slice(), &[65, 0, 0, 0, 0, 0, 0, 0]].concat()), None);
    }

    #[test]
    fn fuzz_orders() {
        let mut recorder = TouchRecorder::new(1000);
        recorder.fetched(Run { first: 900, count: 64 });
        weft_fuzz::fuzz(&[recorder.to_bytes()], |bytes| {
            assert!(parse(bytes).unwrap_or_default().iter().all(|run| run.count <= WINDOW_PAGES_MAX));
        });
    }
}
