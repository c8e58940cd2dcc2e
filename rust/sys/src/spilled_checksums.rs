//! A checksum for each page that is on the disk, so that what a disk has corrupted is never served.
//!
//! They stay in memory, and take a 1,024th of what has spilled. Stores hold the lock for writing, so that a page and its
//! checksum change together.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::RwLock;
use std::sync::atomic::{AtomicUsize, Ordering};

use twox_hash::XxHash3_64;

use crate::lock::RwLockExt;
use crate::memory::{PAGE_BYTES, Span};
use crate::parcel::{Parcel, Unpacking, malformed};

/// How much spills at once. Stores wait for that long: a few milliseconds.
pub const PIECE_BYTES: usize = 4 << 20;
const PIECE_PAGES: usize = PIECE_BYTES / PAGE_BYTES;
/// Stands for a page that was never written, which is not read either.
const UNWRITTEN: u32 = 0;
/// Matches no content.
const UNREADABLE: u32 = 1;

type Pieces = BTreeMap<usize, Vec<u32>>;

/// The checksums of one extent, by piece. All ranges are bytes of its `content`.
#[derive(Debug)]
pub(crate) struct SpilledChecksums {
    pieces: RwLock<Pieces>,
    /// Where the first of them begins. Earlier ranges need no lock.
    start: AtomicUsize,
}

impl SpilledChecksums {
    pub fn new() -> Self {
        Self { pieces: RwLock::default(), start: AtomicUsize::new(usize::MAX) }
    }

    pub fn pack(&self, parcel: &mut Parcel) {
        parcel.list(self.pieces.read_unpoisoned().iter(), |(piece, sums), parcel| {
            parcel.size(*piece);
            parcel.list(sums.iter(), |sum, parcel| parcel.number((*sum).into()));
        });
    }

    pub fn unpack(parcel: &mut Unpacking<'_>) -> io::Result<Self> {
        let pieces: Pieces = parcel.list(|parcel| Ok((parcel.number()?, parcel.list(Unpacking::number::<u32>)?)))?;
        if pieces.keys().any(|piece| piece.checked_mul(PIECE_BYTES).is_none()) {
            return Err(malformed());
        }
        Ok(Self { start: start_of(&pieces).into(), pieces: pieces.into() })
    }

    /// Adds a piece that spills. The caller keeps stores out.
    pub fn add(&self, content: Span, piece: &Range<usize>, is_written: impl Fn(usize) -> bool) {
        let sums = pages_of(piece)
            .map(|page| if is_written(page) { checksum(content, page).unwrap_or(UNREADABLE) } else { UNWRITTEN });
        let sums = sums.collect();
        self.pieces.write_unpoisoned().insert(piece.start / PIECE_BYTES, sums);
        self.start.store(piece.start, Ordering::Relaxed);
    }

    /// Adds the missing pieces of a content that is on the disk from the start. Their pages are checked once they are stored.
    pub fn cover(&self, content_bytes: usize) {
        let mut pieces = self.pieces.write_unpoisoned();
        for start in (0..content_bytes).step_by(PIECE_BYTES) {
            let pages = PIECE_BYTES.min(content_bytes - start) / PAGE_BYTES;
            pieces.entry(start / PIECE_BYTES).or_insert_with(|| vec![UNWRITTEN; pages]);
        }
        self.start.store(start_of(&pieces), Ordering::Relaxed);
    }

    /// Removes a piece that is in memory again. The caller keeps stores out.
    pub fn remove(&self, piece: &Range<usize>) {
        let mut pieces = self.pieces.write_unpoisoned();
        pieces.remove(&(piece.start / PIECE_BYTES));
        self.start.store(start_of(&pieces), Ordering::Relaxed);
    }

    /// Whether the spilled pages of a range have the content that was stored.
    pub fn verify(&self, content: Span, range: &Range<usize>) -> bool {
        if range.end <= self.start.load(Ordering::Relaxed) {
            return true;
        }
        let pieces = self.pieces.read_unpoisoned();
        pages_of(range).all(|page| is_intact(&pieces, content, page))
    }

    /// Lets `store` change a range. Also returns whether the pages that it covers only partly were intact before.
    pub fn change<T>(&self, content: Span, range: &Range<usize>, store: impl FnOnce() -> T) -> (T, bool) {
        if range.end <= self.start.load(Ordering::Relaxed) {
            return (store(), true);
        }
        let mut pieces = self.pieces.write_unpoisoned();
        let mut edges = [range.start, range.end].into_iter().filter(|edge| edge % PAGE_BYTES != 0);
        let was_intact = edges.all(|edge| is_intact(&pieces, content, edge / PAGE_BYTES));
        let result = store();
        for page in pages_of(range) {
            if let Some(sum) = pieces.get_mut(&(page / PIECE_PAGES)).and_then(|sums| sums.get_mut(page % PIECE_PAGES)) {
                *sum = checksum(content, page).unwrap_or(UNREADABLE);
            }
        }
        (result, was_intact)
    }
}

fn start_of(pieces: &Pieces) -> usize {
    pieces.keys().next().map_or(usize::MAX, |first| first * PIECE_BYTES)
}

fn is_intact(pieces: &Pieces, content: Span, page: usize) -> bool {
    let sum = pieces.get(&(page / PIECE_PAGES)).and_then(|sums| sums.get(page % PIECE_PAGES));
    sum.is_none_or(|sum| *sum == UNWRITTEN || Some(*sum) == checksum(content, page))
}

fn pages_of(range: &Range<usize>) -> Range<usize> {
    range.start / PAGE_BYTES..range.end.div_ceil(PAGE_BYTES)
}

/// `None` if the disk cannot read the page.
fn checksum(content: Span, page: usize) -> Option<u32> {
    let mut bytes = [0; PAGE_BYTES];
    content.part(page * PAGE_BYTES, PAGE_BYTES).expect("only whole pages spill").try_copy_to(&mut bytes).ok()?;
    Some((XxHash3_64::oneshot(&bytes) as u32).max(UNREADABLE + 1))
}
