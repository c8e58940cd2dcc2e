//! What is computed from a page's content: its checksum, and its compressed form. Any thread can do that.

use std::hash::{BuildHasher, RandomState};
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use twox_hash::XxHash3_64;
use weft_page_io::codec::{Compressor, decompress};
use weft_sys::memory::PAGE_BYTES as PAGE;

/// Where LZ4 does not pay, it is tried on one page in so many. The period is prime, so that it follows no column.
const SAMPLE_PAGES: u32 = 31;

/// The checksum of a page, compressed or not. It never leaves this process.
pub fn checksum(page: &[u8]) -> u64 {
    XxHash3_64::oneshot_with_seed(seed(), page)
}

/// Checksums decide whether pages are equal, so a program's input must not be able to choose collisions. A `OnceLock` could stay
/// locked in a forked child.
fn seed() -> u64 {
    static SEED: AtomicU64 = AtomicU64::new(0);
    if SEED.load(Relaxed) == 0 {
        let _ = SEED.compare_exchange(0, RandomState::new().hash_one(0) | 1, Relaxed, Relaxed);
    }
    SEED.load(Relaxed)
}

/// Which pages are compressed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Admission {
    /// None.
    None,
    /// Those that can be bit-packed, and those that LZ4 shrinks enough.
    Sampled {
        /// What is enough.
        bytes_max: usize,
        /// After so many pages in a row on which LZ4 did not pay, it is tried only on samples.
        misses_max: u32,
    },
    /// All that shrink.
    All,
}

impl Admission {
    /// Nearly all that shrink, at little cost for content that does not.
    pub const COMPRESSIBLE: Self = Self::up_to(PAGE);

    /// A few pages that do not compress must not keep LZ4 from their neighbours. Trying it on 16 costs as much as a round trip.
    pub(crate) const fn up_to(bytes_max: usize) -> Self {
        Self::Sampled { bytes_max, misses_max: 16 }
    }
}

/// Compresses one block at a time.
#[derive(Default)]
pub struct BlockCompressor {
    compressor: Compressor,
    /// Pages since the last one on which LZ4 paid.
    misses: u32,
    bytes: Vec<u8>,
    pages: Vec<(usize, Range<usize>)>,
}

impl BlockCompressor {
    /// Begins a block, and adds these pages with their indices.
    pub fn compress<'a>(&mut self, pages: impl Iterator<Item = (usize, &'a [u8])>, admission: Admission) {
        self.clear();
        pages.for_each(|(index, page)| self.add(index, page, admission));
    }

    /// Begins a block.
    pub fn clear(&mut self) {
        self.bytes.clear();
        self.pages.clear();
    }

    /// Adds a page of the block, if it is admitted.
    pub fn add(&mut self, index: usize, page: &[u8], admission: Admission) {
        let misses = self.misses;
        self.misses = misses.wrapping_add(1);
        let compressed = match admission {
            Admission::None => None,
            Admission::All => self.compressor.compress(page),
            Admission::Sampled { misses_max, .. } if misses >= misses_max && !misses.is_multiple_of(SAMPLE_PAGES) => {
                self.compressor.pack(page)
            }
            Admission::Sampled { bytes_max, .. } => match self.compressor.compress(page) {
                Some(bytes) if bytes.len() <= bytes_max => {
                    self.misses = 0;
                    Some(bytes)
                }
                _ => self.compressor.pack(page),
            },
        };
        if let Some(bytes) = compressed {
            self.pages.push((index, self.bytes.len()..self.bytes.len() + bytes.len()));
            self.bytes.extend_from_slice(bytes);
        }
    }

    /// The pages that were admitted, compressed.
    pub fn admitted(&self) -> impl Iterator<Item = (usize, &[u8])> {
        self.pages.iter().map(|(index, bytes)| (*index, &self.bytes[bytes.clone()]))
    }
}

/// Turns stored bytes into their page. Returns `false` if they are damaged.
pub fn expand(stored: &[u8], page: &mut [u8]) -> bool {
    if stored.len() == PAGE {
        page.copy_from_slice(stored);
    }
    stored.len() == PAGE || decompress(stored, page)
}
