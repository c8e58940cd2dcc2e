//! What the tier knows of each page of its window.

/// Pages whose records are allocated together. Allocators map so much memory by itself, and it takes none until it is written.
const CHUNK_PAGES: u64 = 32_768;

/// One page's record.
#[derive(Clone, Copy, Default)]
pub(super) struct Record {
    /// Where the page is in the tier, if it is.
    pub entry: Option<Entry>,
    /// For a page that is in the tier or `has_passed` it by, how many had left the window before it. For one that left the tier
    /// for a lender, how many had done so before it; 0 if it never did. Both wrap around, which at worst misleads the tier's
    /// size for one fault.
    pub stamp: u32,
    pub has_passed: bool,
    /// Whether the page last returned to the window alone, and not by readahead.
    pub has_faulted: bool,
}

/// A compressed page.
#[derive(Clone, Copy)]
pub(super) struct Entry {
    pub slot: u32,
    pub len: u16,
    /// Whether its lenders do not have this content.
    pub is_changed: bool,
}

/// A record for every page. It takes memory only where pages have entered, because a window may be far larger than the
/// machine's memory.
#[derive(Default)]
pub(super) struct Records(Vec<Vec<[u32; 3]>>);

impl Records {
    pub fn get(&self, page: u64) -> Record {
        let words =
            self.0.get((page / CHUNK_PAGES) as usize).and_then(|chunk| chunk.get((page % CHUNK_PAGES) as usize));
        let [slot, len, stamp] = words.copied().unwrap_or_default();
        Record {
            entry: (len != 0).then_some(Entry { slot, len: (len >> 1) as u16, is_changed: len & 1 == 1 }),
            stamp,
            has_passed: len == 0 && slot & 1 != 0,
            has_faulted: len == 0 && slot & 2 != 0,
        }
    }

    pub fn set(&mut self, page: u64, Record { entry, stamp, has_passed, has_faulted }: Record) {
        let index = (page / CHUNK_PAGES) as usize;
        if self.0.len() <= index {
            self.0.resize(index + 1, Vec::new());
        }
        if self.0[index].is_empty() {
            self.0[index] = vec![[0; 3]; CHUNK_PAGES as usize];
        }
        let (slot, len) = entry.map_or((u32::from(has_passed) | u32::from(has_faulted) << 1, 0), |entry| {
            (entry.slot, u32::from(entry.len) << 1 | u32::from(entry.is_changed))
        });
        self.0[index][(page % CHUNK_PAGES) as usize] = [slot, len, stamp];
    }

    /// Changes the entry of a page that is in the tier.
    pub fn change(&mut self, page: u64, changed: impl FnOnce(Entry) -> Entry) {
        let record = self.get(page);
        self.set(page, Record { entry: Some(changed(record.entry.expect("the page is in the tier"))), ..record });
    }

    /// No page from this one on has a record.
    pub fn end(&self) -> u64 {
        self.0.len() as u64 * CHUNK_PAGES
    }
}
