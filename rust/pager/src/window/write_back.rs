//! Writes changed pages of the tier to their lenders.

use std::io;
use std::ops::Range;

use weft_page_io::codec::{COMPRESSED_BYTES_MAX, decompress_own};
use weft_page_io::page_source::PAGE;
use weft_paging::PAGE_BYTES;
use weft_paging::page_bits::{bits_of, first_of};
use weft_sys::memory::Span;

use crate::options::RegionMode;
use crate::window::window_state::{WindowState, pages_of};

/// Most pages that are written at a time: 4 MiB, so that the round trip hardly counts.
pub(crate) const WRITTEN_PAGES_MAX: u64 = 1024;

/// Ranges of the region, each with its content.
type Writes = Vec<(u64, Span)>;

/// Copies of changed pages of the tier, ascending. Its memory is used again, so that write-back causes no page faults.
#[derive(Default)]
pub(crate) struct Outgoing {
    bytes: Vec<u8>,
    /// Each page's number, and where it is in `bytes`.
    pages: Vec<(u64, Range<usize>)>,
    /// Where they are decompressed.
    uncompressed: Vec<u8>,
}

impl Outgoing {
    /// The runs of pages.
    pub fn pages(&self) -> Vec<Range<u64>> {
        let runs = self.pages.chunk_by(|(page, _), (next, _)| page + 1 == *next);
        runs.map(|run| run[0].0..run[0].0 + run.len() as u64).collect()
    }

    /// Each page's number, and its compressed content.
    pub fn compressed(&self) -> Vec<(u64, &[u8])> {
        self.pages.iter().map(|(page, bytes)| (*page, &self.bytes[bytes.clone()])).collect()
    }

    /// How many bytes they take.
    pub fn compressed_bytes(&self) -> u64 {
        self.bytes.len() as u64
    }

    /// Decompresses them for `send`, which returns what has arrived. Returns the same, as runs of pages.
    ///
    /// # Errors
    /// There is no memory to decompress them into.
    pub fn send_uncompressed(&mut self, send: impl FnOnce(Writes) -> Writes) -> io::Result<Vec<Range<u64>>> {
        let len = self.uncompressed.len().max(self.pages.len() * PAGE);
        self.uncompressed.try_reserve_exact(len - self.uncompressed.len()).map_err(io::Error::other)?;
        self.uncompressed.resize(len, 0);
        for ((_, bytes), into) in self.pages.iter().zip(self.uncompressed.as_chunks_mut::<PAGE>().0) {
            decompress_own(&self.bytes[bytes.clone()], into);
        }
        let part = |index: usize, count: usize| Span::of_const(&self.uncompressed[index * PAGE..][..count * PAGE]);
        let mut done = 0;
        let write_of = |pages: Range<u64>| {
            let count = (pages.end - pages.start) as usize;
            done += count;
            (pages.start * PAGE_BYTES, part(done - count, count))
        };
        Ok(pages_of(&send(self.pages().into_iter().map(write_of).collect())).collect())
    }
}

impl WindowState {
    /// Writes the changed ones among these pages of the tier through `send`, which returns those that have arrived. They stay
    /// in the tier, as unchanged pages. The blocks must be ascending, and the sink must be locked.
    ///
    /// # Errors
    /// That of `send`.
    pub fn write_back(
        &self,
        blocks: &[(u32, u64)],
        outgoing: &mut Outgoing,
        send: impl FnOnce(&mut Outgoing) -> io::Result<Vec<Range<u64>>>,
    ) -> io::Result<()> {
        outgoing.bytes.clear();
        outgoing.pages.clear();
        let mut buffer = [0; COMPRESSED_BYTES_MAX];
        for &(block, pages) in blocks {
            let Some(mut tier) = self.tier() else { break };
            for page in bits_of(tier.begin_sending(block, pages)).map(|index| first_of(block) + u64::from(index)) {
                let compressed = tier.copy(page, &mut buffer).expect("only pages of the tier are sent").bytes;
                outgoing.pages.push((page, outgoing.bytes.len()..outgoing.bytes.len() + compressed.len()));
                outgoing.bytes.extend_from_slice(compressed);
            }
        }
        if outgoing.pages.is_empty() {
            return Ok(());
        }
        let arrived = send(outgoing);
        self.forget_homes(outgoing.pages());
        if let Some(mut tier) = self.tier() {
            arrived.iter().flatten().for_each(|pages| tier.sent(pages.start, pages.end));
        }
        self.end_sending();
        arrived.map(drop)
    }

    /// In a private window, a page that the program dropped shows the region's content again, also if it was dropped while it
    /// was sent.
    fn end_sending(&self) {
        // No page is dropped meanwhile.
        let _window = self.addresses();
        let dropped = self.tier().map(|tier| tier.dropped_while_sent()).unwrap_or_default();
        if let Some(source) = self.origin().source().filter(|_| self.mode() == RegionMode::Private) {
            dropped.into_iter().for_each(|page| source.dropped(page, page + 1));
        }
        if let Some(mut tier) = self.tier() {
            tier.end_sending();
        }
    }
}
