//! What the tier knows of each page of its window.

use weft_page_store::{Entry, Index};

/// Pages whose records are allocated together. Allocators map so much memory by itself, and it takes none until it is written.
const CHUNK_PAGES: u64 = 32_768;

/// One page's record.
#[derive(Clone, Copy, Default)]
pub(super) struct Record {
    /// Where the page is in the tier, if it is.
    pub entry: Option<Entry>,
    /// For a page that is in the tier or `has_passed` it by, how many had been evicted from the window before it. For one that
    /// was evicted from the tier for a lender, how many had been before it; 0 if it never was. Both wrap around, which at
    /// worst misleads the tier's size for one fault.
    pub stamp: u32,
    pub has_passed: bool,
    /// Whether the page last returned to the window alone, and not by readahead.
    pub has_faulted: bool,
}

/// A record for every page. It takes memory only where pages have entered, because a window may be far larger than the
/// machine's memory.
#[derive(Default)]
pub(super) struct Records(Vec<Vec<[u32; 3]>>);

impl Records {
    pub fn get(&self, page: u64) -> Record {
        let words =
            self.0.get((page / CHUNK_PAGES) as usize).and_then(|chunk| chunk.get((page % CHUNK_PAGES) as usize));
        let [index, len, stamp] = words.copied().unwrap_or_default();
        let entry = (len != 0).then_some(Entry { index, len: len as u16 });
        let flags = if entry.is_none() { index } else { 0 };
        Record { entry, stamp, has_passed: flags & 1 != 0, has_faulted: flags & 2 != 0 }
    }

    pub fn set(&mut self, page: u64, Record { entry, stamp, has_passed, has_faulted }: Record) {
        let index = (page / CHUNK_PAGES) as usize;
        if self.0.len() <= index {
            self.0.resize(index + 1, Vec::new());
        }
        if self.0[index].is_empty() {
            self.0[index] = vec![[0; 3]; CHUNK_PAGES as usize];
        }
        self.0[index][(page % CHUNK_PAGES) as usize] = match entry {
            Some(entry) => [entry.index, entry.len.into(), stamp],
            None => [u32::from(has_passed) | u32::from(has_faulted) << 1, 0, stamp],
        };
    }

    /// No page from this one on has a record.
    pub fn end(&self) -> u64 {
        self.0.len() as u64 * CHUNK_PAGES
    }
}

impl Index for Records {
    fn entry(&self, page: u64) -> Option<Entry> {
        self.get(page).entry
    }

    fn moved(&mut self, page: u64, index: u32) {
        let record = self.get(page);
        self.set(page, Record { entry: record.entry.map(|entry| Entry { index, ..entry }), ..record });
    }
}
