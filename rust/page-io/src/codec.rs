//! Compresses single pages by [`bit_packing`] or with LZ4.

use lz4::block;
use weft_sys::memory::PAGE_BYTES as PAGE;

use super::bit_packing::{self, MARK, PACKED_BYTES_MAX};

/// The longest compressed page that is kept. With what is stored beside it, it saves a quarter.
pub const COMPRESSED_BYTES_MAX: usize = 3 * PAGE / 4 - 8;
/// Where bit packing is about as good as LZ4, that is tried on one of so many pages. It is a prime number, so that samples do not keep
/// to one column of an array.
const SAMPLE_PAGES: u32 = 31;

/// A buffer for a compressed page.
pub type CopyBuffer = [u8; COMPRESSED_BYTES_MAX];

/// Compresses one page after the other.
pub struct Compressor {
    /// More than any page needs, so that LZ4 leaves out its checks of the end.
    buffer: Vec<u8>,
    packed: Vec<u8>,
    /// The packed length of the last page on which LZ4 did not pay, and for how many similar pages it is not tried.
    column: (usize, u32),
}

impl Default for Compressor {
    fn default() -> Self {
        Self { buffer: vec![0; 2 * PAGE], packed: vec![0; PACKED_BYTES_MAX], column: (0, 0) }
    }
}

impl Compressor {
    /// The compressed page; `None` if that saves too little.
    pub fn compress(&mut self, page: &[u8]) -> Option<&[u8]> {
        let packed = self.pack(page).map(<[u8]>::len);
        if let Some(len) = packed.filter(|len| self.column.1 > 0 && len.abs_diff(self.column.0) <= len / 8) {
            self.column.1 -= 1;
            return Some(&self.packed[..len]);
        }
        let len = block::compress_to_buffer(page, None, false, &mut self.buffer).ok()?;
        if let Some(packed) = packed.filter(|packed| *packed <= len + len / 8) {
            self.column = (packed, SAMPLE_PAGES - 1);
            return Some(&self.packed[..packed]);
        }
        (len <= COMPRESSED_BYTES_MAX).then(|| &self.buffer[..len])
    }

    /// The same without LZ4. This costs less than sending the bytes that it saves, on any link.
    pub fn pack(&mut self, page: &[u8]) -> Option<&[u8]> {
        let len = bit_packing::pack(page, &mut self.packed)?;
        Some(&self.packed[..len])
    }
}

/// Decompresses a page. Returns `false` if the bytes are not one.
#[must_use]
pub fn decompress(compressed: &[u8], page: &mut [u8]) -> bool {
    match compressed {
        [MARK, packed @ ..] => bit_packing::unpack(packed, &mut page[..PAGE]).is_some(),
        _ => block::decompress_to_buffer(compressed, Some(PAGE as i32), &mut page[..PAGE]).is_ok_and(|len| len == PAGE),
    }
}

/// Decompresses a page that never left this process.
///
/// # Panics
/// Something has overwritten it. Ending the process is better than wrong content.
pub fn decompress_own(compressed: &[u8], page: &mut [u8]) {
    assert!(decompress(compressed, page), "a compressed page was overwritten: does the program write out of bounds?");
}

#[cfg(test)]
mod tests {
    use super::*;

    fn page_of(word: impl Fn(u64, u64) -> u64) -> Vec<u8> {
        let random = |index: u64| twox_hash::XxHash3_64::oneshot(&index.to_le_bytes());
        (0..PAGE as u64 / 8).flat_map(|index| word(index, random(index)).to_le_bytes()).collect()
    }

    /// Also checks that the page is restored.
    fn compressed_len(compressor: &mut Compressor, page: &[u8]) -> Option<usize> {
        let (compressed, mut restored) = (compressor.compress(page)?, [1; PAGE]);
        assert!(decompress(compressed, &mut restored) && restored == page);
        Some(compressed.len())
    }

    #[test]
    fn integers_take_only_the_bits_that_they_use() {
        for (bits, smallest) in (1..30).flat_map(|bits| [0, u64::MAX, 1 << 32, (1 << 40) - 9].map(|it| (bits, it))) {
            let page = page_of(|_, random| smallest.wrapping_add(random >> (64 - bits)));
            assert!(compressed_len(&mut Compressor::default(), &page).unwrap() <= 41 + 64 * (bits + 1));
        }
    }

    #[test]
    fn halves_of_all_widths_are_restored() {
        let mut compressor = Compressor::default();
        for (low, high) in (0..=32).flat_map(|low| (0..=32).map(move |high| (low, high))) {
            let page = page_of(|_, random| (random % (1 << low)) | ((random >> 32) % (1 << high)) << 32);
            assert_eq!(compressor.pack(&page).is_some(), low + high < 32);
            assert!(compressed_len(&mut compressor, &page).is_some() || low + high >= 32);
        }
    }

    #[test]
    fn lz4_is_chosen_again_after_a_column() {
        let mut compressor = Compressor::default();
        assert_eq!(compressed_len(&mut compressor, &page_of(|_, random| random >> 44)), Some(1321));
        let [other, similar] = [29, 19].map(|bit| page_of(|index, _| (index % 2) << bit));
        assert!(compressed_len(&mut compressor, &other).unwrap() < 64);
        assert!((0..SAMPLE_PAGES).any(|_| compressed_len(&mut compressor, &similar).unwrap() < 64));
    }

    #[test]
    fn malformed_packed_page_is_refused() {
        let packed = Compressor::default().pack(&page_of(|_, random| random >> 44)).unwrap().to_vec();
        assert!((0..packed.len()).all(|len| !decompress(&packed[..len], &mut [0; PAGE])));
        assert!(!decompress(&[&packed[..], &[0]].concat(), &mut [0; PAGE]));
        assert!(!decompress(&[&packed[..5], &[33], &packed[6..]].concat(), &mut [0; PAGE]));
    }

    #[test]
    fn fuzz_compressed_pages() {
        let column: Vec<u8> = (0..PAGE as u32 / 4).flat_map(|number| (number * 7).to_le_bytes()).collect();
        let packed = Compressor::default().pack(&column).expect("small numbers").to_vec();
        let text = block::compress(&b"a page of text. ".repeat(PAGE / 16), None, false).expect("a page");
        let mut page = vec![0; PAGE];
        weft_fuzz::fuzz(&[packed, text], |bytes| _ = decompress(bytes, &mut page));
    }
}
