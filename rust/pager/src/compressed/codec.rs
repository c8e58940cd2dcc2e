//! Compresses single pages with LZ4, and gives up early on content that does not compress.

use lz4::block;
use weft_sys::memory::PAGE_BYTES as PAGE;

/// The longest compressed page that is kept. With what is stored beside it, it saves a quarter.
pub(crate) const COMPRESSED_BYTES_MAX: usize = 3 * PAGE / 4 - 8;
/// Pages in a row that did not compress, after which only samples are tried.
const MISSES_MAX: u32 = 8;
/// One of so many pages is a sample then, which costs random content less than a hundredth of its time. It is a prime
/// number, so that samples do not keep to one column of an array.
const SAMPLE_PAGES: u32 = 31;

/// Room for a compressed page.
pub(crate) type CopyRoom = [u8; COMPRESSED_BYTES_MAX];

/// Compresses one page after the other.
pub struct Compressor {
    /// More than any page needs, so that LZ4 leaves out its checks of the end.
    room: Vec<u8>,
    /// Pages since the last one that compressed.
    misses: u32,
}

impl Default for Compressor {
    fn default() -> Self {
        Self { room: vec![0; 2 * PAGE], misses: 0 }
    }
}

impl Compressor {
    /// Whether the next page is worth a try.
    pub fn tries_next(&mut self) -> bool {
        let tries = self.misses < MISSES_MAX || self.misses.is_multiple_of(SAMPLE_PAGES);
        self.misses = self.misses.wrapping_add(1);
        tries
    }

    /// The compressed page; `None` if that saves too little.
    pub fn compress(&mut self, page: &[u8]) -> Option<&[u8]> {
        let len = block::compress_to_buffer(page, None, false, &mut self.room).ok()?;
        (len <= COMPRESSED_BYTES_MAX).then(|| {
            self.misses = 0;
            &self.room[..len]
        })
    }
}

/// Decompresses a page. Returns `false` if the bytes are not one.
#[must_use]
pub fn decompress(compressed: &[u8], page: &mut [u8]) -> bool {
    block::decompress_to_buffer(compressed, Some(PAGE as i32), &mut page[..PAGE]).is_ok_and(|len| len == PAGE)
}

/// Decompresses a page that never left this process.
///
/// # Panics
/// Something has overwritten it. Ending the process is better than wrong content.
pub(crate) fn decompress_own(compressed: &[u8], page: &mut [u8]) {
    assert!(decompress(compressed, page), "a compressed page was overwritten: does the program write out of bounds?");
}
