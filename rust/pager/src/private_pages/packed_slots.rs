//! Slots that hold several compressed pages, so that lenders keep them as they leave the compressed tier.
//!
//! A lender knows nothing of this: it stores 4 KiB as for any page. Only the process that wrote a slot reads it.
//!
//! ```text
//! page << 16 | length  u64   checksum u32   that many compressed bytes   page << 16 | length  u64   ...   zeros
//! ```
//!
//! The codecs have no checksum of their own. This one also covers the page's number, and the time in the lender's memory.

use weft_page_io::codec::decompress;
use weft_page_io::page_source::PAGE;

use crate::page_hash::checksum;

const HEADER_BYTES: usize = size_of::<u64>() + size_of::<u32>();
const LENGTH_BITS: u32 = 16;

/// Compressed pages, in order, packed into as many slots as they need.
#[derive(Default)]
pub(crate) struct Packed {
    bytes: Vec<u8>,
    /// All pages, and how many of them are in each slot.
    pages: Vec<u64>,
    counts: Vec<usize>,
    /// How much of the last slot is used.
    used: usize,
}

impl Packed {
    /// Adds a compressed page.
    pub fn push(&mut self, page: u64, compressed: &[u8]) {
        let len = HEADER_BYTES + compressed.len();
        if self.counts.is_empty() || self.used + len > PAGE {
            self.bytes.resize(self.bytes.len() + PAGE, 0);
            self.counts.push(0);
            self.used = 0;
        }
        let start = self.bytes.len() - PAGE + self.used;
        let (header, content) = self.bytes[start..start + len].split_at_mut(HEADER_BYTES);
        header[..8].copy_from_slice(&(page << LENGTH_BITS | compressed.len() as u64).to_le_bytes());
        header[8..].copy_from_slice(&checksum_of(page, compressed));
        content.copy_from_slice(compressed);
        self.used += len;
        self.pages.push(page);
        *self.counts.last_mut().expect("added above") += 1;
    }

    /// Removes all pages, and keeps the memory.
    pub fn clear(&mut self) {
        self.bytes.clear();
        self.pages.clear();
        self.counts.clear();
    }

    /// The content of all slots.
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// The pages of each slot.
    pub fn members(&self) -> impl Iterator<Item = &[u64]> {
        let mut rest = self.pages.as_slice();
        self.counts.iter().map(move |count| rest.split_off(..*count).expect("each page is counted once"))
    }
}

/// Decompresses `page` out of the content of a slot. Returns `false` if it is not there, or is damaged.
#[must_use]
pub(crate) fn unpack(mut slot: &[u8], page: u64, into: &mut [u8]) -> bool {
    while let Some((header, rest)) = slot.split_first_chunk::<HEADER_BYTES>() {
        let (header, sum) = header.split_first_chunk().expect("the checksum follows");
        let header = u64::from_le_bytes(*header);
        let len = (header & ((1 << LENGTH_BITS) - 1)) as usize;
        match rest.split_at_checked(len).filter(|_| len > 0) {
            Some((compressed, _)) if header >> LENGTH_BITS == page => {
                return sum == checksum_of(page, compressed) && decompress(compressed, into);
            }
            Some((_, rest)) => slot = rest,
            None => break,
        }
    }
    false
}

fn checksum_of(page: u64, compressed: &[u8]) -> [u8; 4] {
    ((checksum(compressed) ^ page) as u32).to_le_bytes()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]
        #[test]
        fn pages_are_found_in_their_slots_only(lengths in prop::collection::vec(0usize..2900, 1..12)) {
            let content = |len: usize| (0..PAGE).map(|at| if at < len { ((at * at * 7919) >> 7) as u8 } else { 1 }).collect::<Vec<_>>();
            let compressed: Vec<_> = lengths.iter().map(|len| lz4::block::compress(&content(*len), None, false).expect("a page")).collect();
            let mut packed = Packed::default();
            (0..).zip(&compressed).for_each(|(page, bytes)| packed.push(page, bytes));
            let mut into = [0; PAGE];
            for (members, slot) in packed.members().zip(packed.bytes().chunks(PAGE)) {
                for (page, len) in (0..).zip(&lengths) {
                    prop_assert_eq!(unpack(slot, page, &mut into), members.contains(&page));
                    prop_assert!(!members.contains(&page) || into[..] == content(*len));
                }
            }
        }

        #[test]
        fn changed_byte_never_gives_other_content(at in any::<prop::sample::Index>(), change in 1u8..) {
            let content: Vec<_> = (0..PAGE).map(|at| (at % 251) as u8).collect();
            let mut packed = Packed::default();
            packed.push(7, &lz4::block::compress(&content, None, false).expect("a page"));
            let mut slot = packed.bytes().to_vec();
            slot[at.index(packed.used)] ^= change;
            prop_assert!((0..300).all(|page| !unpack(&slot, page, &mut [0; PAGE])));
        }

        #[test]
        fn any_bytes_can_be_looked_at(mut slot in prop::collection::vec(any::<u8>(), 8..200), len in 0u64..300) {
            slot[..8].copy_from_slice(&len.to_le_bytes());
            let _ = unpack(&slot, 0, &mut [0; PAGE]);
        }
    }

    #[test]
    fn fuzz_slots() {
        let compressed = lz4::block::compress(&[1; PAGE], None, false).expect("a page");
        let mut packed = Packed::default();
        (0..3).for_each(|page| packed.push(page, &compressed));
        let mut into = [0; PAGE];
        weft_fuzz::fuzz(&[packed.bytes()[..packed.used].to_vec()], |slot| _ = unpack(slot, 2, &mut into));
    }
}
