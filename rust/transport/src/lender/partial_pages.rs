//! Merges writes of less than a page with the content that a copy fetches from another replica.
//!
//! A copy is filled in order, one part at a time. Array writers write to it only after every replica has their bytes:
//!
//! ```text
//! | filled: store the bytes | being fetched: store them, and record which | later: ignore them, the fetch brings them |
//! ```

use std::collections::HashMap;

use weft_sys::memory::PAGE_BYTES;

/// The most that a copy fetches at a time. It bounds the records to an eighth of this.
pub const FILL_BYTES_MAX: u64 = 4 << 20;

/// One bit for each byte of a page.
type Written = [u64; PAGE_BYTES / 64];

/// The pages of one copy that writers have written in part, and that are not filled yet.
#[derive(Debug, Default)]
pub(crate) struct PartialPages {
    filled_pages: u64,
    written: HashMap<u64, Box<Written>>,
}

impl PartialPages {
    /// Records a write of `length` bytes within one page. Returns whether they are to be stored. The page `is_new` if
    /// nothing was stored in it yet.
    pub fn admit(&mut self, offset: u64, length: usize, is_new: bool) -> bool {
        let (page, first) = (offset / PAGE_BYTES as u64, offset as usize % PAGE_BYTES);
        if length == PAGE_BYTES {
            self.written.remove(&page);
            return true;
        }
        if is_new && page >= self.filled_pages {
            if page >= self.filled_pages + FILL_BYTES_MAX / PAGE_BYTES as u64 {
                return false;
            }
            self.written.insert(page, Box::new([0; PAGE_BYTES / 64]));
        }
        if let Some(written) = self.written.get_mut(&page) {
            (first..first + length).for_each(|byte| written[byte / 64] |= 1 << (byte % 64));
        }
        true
    }

    /// Records that a page is being filled. If it was written in part, returns which of its bytes were not.
    pub fn fill(&mut self, page: u64) -> Option<impl Iterator<Item = usize> + use<>> {
        self.filled_pages = self.filled_pages.max(page + 1);
        let written = self.written.remove(&page)?;
        Some((0..PAGE_BYTES).filter(move |byte| written[byte / 64] >> (byte % 64) & 1 == 0))
    }
}
