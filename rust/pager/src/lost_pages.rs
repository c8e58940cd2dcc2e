//! The record of the pages that were given up.
//!
//! A page is lost when a thread waits for it and its home node does not return it by the deadline. The thread must
//! continue, but not with zeros. So the page is poisoned: every touch raises SIGBUS. The message on standard error
//! comes first, because the signal usually ends the process. Later calls for the page (`read`, `prefetch`) return
//! [`PageUnavailable`] from this record.
//!
//! A lost page becomes an ordinary page again when its home node returns it after all (by read-ahead, or because the
//! node answers again and is asked once more), when `madvise(MADV_DONTNEED)` drops it, or when it is overwritten whole.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use weft_page_io::FetchError;
use weft_paging::PAGE_BYTES;
use weft_sys::lock::MutexExt;
use weft_sys::lost_memory::EmptyFile;

use crate::announcer::Announcer;
use crate::error_messages::PageUnavailable;

/// A lost page.
#[derive(Debug)]
struct Lost {
    error: Arc<FetchError>,
    /// Whether its home node was asked again since.
    asked_again: bool,
}

/// Lost pages by number. Bounded by the window's pages, and each one cost a thread a fault and a deadline.
#[derive(Debug)]
pub struct LostPages {
    announcer: Arc<Announcer>,
    pages: Mutex<BTreeMap<u64, Lost>>,
    /// The size of the map, so that the common case, no lost pages, takes no lock.
    count: AtomicUsize,
}

impl LostPages {
    /// Creates an empty record.
    pub fn new(announcer: Arc<Announcer>) -> Self {
        Self { announcer, pages: Mutex::default(), count: AtomicUsize::new(0) }
    }

    /// The region's name.
    pub fn region(&self) -> &str {
        self.announcer.region()
    }

    /// Prints the window's messages.
    pub fn announcer(&self) -> &Announcer {
        &self.announcer
    }

    /// Whether no page is lost.
    pub fn is_empty(&self) -> bool {
        self.count.load(Ordering::Acquire) == 0
    }

    /// Records that `page` is lost; returns `false` if it was recorded already.
    pub fn insert(&self, page: u64, error: &Arc<FetchError>) -> bool {
        let mut pages = self.pages.lock_unpoisoned();
        let new = pages.insert(page, Lost { error: Arc::clone(error), asked_again: false }).is_none();
        self.count.store(pages.len(), Ordering::Release);
        new
    }

    /// Forgets the loss of pages `first..end`: they are ordinary pages again.
    pub fn remove(&self, first: u64, end: u64) {
        if self.is_empty() {
            return;
        }
        let mut pages = self.pages.lock_unpoisoned();
        pages.retain(|page, _| !(first..end).contains(page));
        self.count.store(pages.len(), Ordering::Release);
    }

    /// Splits the lost pages of `first..end` into those lost for good and those that their home node may return now.
    pub fn split(&self, first: u64, end: u64) -> (Vec<u64>, Vec<u64>) {
        if self.is_empty() || first >= end {
            return (Vec::new(), Vec::new());
        }
        let pages = self.pages.lock_unpoisoned();
        let (passing, final_): (Vec<_>, Vec<_>) = pages.range(first..end).partition(|(_, lost)| lost.error.temporary);
        let numbers = |found: Vec<(&u64, &Lost)>| found.into_iter().map(|(page, _)| *page).collect();
        (numbers(final_), numbers(passing))
    }

    /// The first lost page of `first..end`.
    pub fn first_in(&self, first: u64, end: u64) -> Option<u64> {
        if self.is_empty() || first >= end {
            return None;
        }
        self.pages.lock_unpoisoned().range(first..end).next().map(|(page, _)| *page)
    }

    /// The next consecutive pages, at most `count_max`, that were lost to a temporary failure of `node`, which answers
    /// again. Each page is returned once.
    pub fn recoverable(&self, node: &str, count_max: u32) -> Option<(u64, u32)> {
        if self.is_empty() {
            return None;
        }
        let mut pages = self.pages.lock_unpoisoned();
        let mut found: Option<(u64, u32)> = None;
        for (page, lost) in pages.iter_mut() {
            let is_next = found.is_none_or(|(first, count)| *page == first + u64::from(count) && count < count_max);
            if lost.asked_again || !lost.error.temporary || lost.error.node != node || !is_next {
                if found.is_some() {
                    break;
                }
                continue;
            }
            lost.asked_again = true;
            found = Some(found.map_or((*page, 1), |(first, count)| (first, count + 1)));
        }
        found
    }

    /// Calls `found` for every lost page.
    pub fn each(&self, found: impl FnMut(u64)) {
        if self.count.load(Ordering::Acquire) > 0 {
            self.pages.lock_unpoisoned().keys().copied().for_each(found);
        }
    }

    /// The error of `page`, if it is lost.
    pub fn unavailable(&self, page: u64) -> Option<PageUnavailable> {
        let error = self.pages.lock_unpoisoned().get(&page).map(|lost| Arc::clone(&lost.error))?;
        Some(self.describe(page, &error))
    }

    /// Turns a home node's error into the error for `page`.
    pub fn describe(&self, page: u64, error: &FetchError) -> PageUnavailable {
        PageUnavailable {
            region: self.region().to_owned(),
            offset: page * PAGE_BYTES,
            node: error.node.clone(),
            code: error.code,
            reason: error.detail.clone(),
            temporary: error.temporary,
        }
    }
}

/// What stands in for poison.
pub(crate) struct Covers {
    pub file: EmptyFile,
    /// The pages that it is mapped over.
    pub pages: Mutex<BTreeSet<u64>>,
}

impl Covers {
    pub fn new() -> io::Result<Self> {
        Ok(Self { file: EmptyFile::new()?, pages: Mutex::default() })
    }
}
