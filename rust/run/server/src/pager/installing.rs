//! Puts pages into a process, and records them.
//!
//! Reading an event lets the program's `madvise` or `mremap` proceed, after which an install could bring stale content back. So the
//! event loop waits for the shards, and no install is in flight while it reads.

use std::ops::Range;

use weft_paging::PAGE_BYTES;
use weft_run_policy::{Pages, SpaceId};
use weft_sys::memory::{PAGE_BYTES as PAGE, Span};
use weft_sys::uffd::{Halt, Why};

use super::Pager;

/// Fewer pages take less time than waking other threads.
const SHARDED_PAGES_MIN: usize = 128;

/// Where content comes from.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Origin {
    Zeros,
    Local,
    Remote,
}

/// Content for the pages from `first` on.
#[derive(Clone, Copy)]
pub struct Install {
    pub space: SpaceId,
    pub first: u64,
    pub content: Span,
    pub origin: Origin,
}

impl Install {
    pub fn pages(&self) -> Range<u64> {
        self.first..self.first + (self.content.len() / PAGE) as u64
    }

    /// The install of some of its pages.
    pub fn part(self, pages: Range<u64>) -> Self {
        let [offset, len] = [pages.start - self.first, pages.end - pages.start].map(|count| count as usize * PAGE);
        Self { first: pages.start, content: self.content.part(offset, len).expect("they are its pages"), ..self }
    }
}

impl Pager {
    /// Installs as many pages as the kernel takes in one call.
    pub(super) fn install(&mut self, install: Install) -> Result<(), Halt> {
        let result = self.processes[&install.space].uffd.copy(install.first * PAGE_BYTES, install.content, false);
        self.record(install, &result);
        result
    }

    /// Divides the installs among the shards by address, if that pays. Whatever is missing afterwards is left to the caller.
    pub(super) fn install_in_shards(&mut self, collect: impl FnOnce(&Self) -> Vec<Install>) {
        let mut installs = if self.shards.thread_count() > 1 { collect(self) } else { return };
        if installs.iter().map(|install| install.content.len() / PAGE).sum::<usize>() < SHARDED_PAGES_MIN {
            return;
        }
        installs.sort_by_key(|install| (install.space, install.first));
        let mut calls: Vec<_> = installs.iter().map(|it| (it, &*self.processes[&it.space].uffd, Ok(()))).collect();
        self.shards
            .for_each(&mut calls, |(it, uffd, result)| *result = uffd.copy(it.first * PAGE_BYTES, it.content, false));
        for (install, result) in calls.into_iter().map(|(it, _, result)| (*it, result)).collect::<Vec<_>>() {
            self.record(install, &result);
        }
    }

    fn record(&mut self, Install { space, first, content, origin }: Install, result: &Result<(), Halt>) {
        let count = (result.as_ref().map_or_else(|halt| halt.done, |()| content.len()) / PAGE) as u64;
        let counts = &mut self.faults.counts;
        counts.install_calls += 1;
        *if origin == Origin::Zeros { &mut counts.new_pages } else { &mut counts.restored_pages } += count;
        self.process(space).must_retry |= matches!(result, Err(Halt { why: Why::Changing, .. }));
        self.faults.resolve(space, &(first..first + count));
        for pages in Pages::of(first..first + count) {
            self.job.installed(space, pages, origin == Origin::Remote && self.storage.keeps_copies);
            for child in self.unborn_of(space) {
                *child.installed.entry(pages.block).or_default() |= pages.bits;
            }
        }
    }

    /// Lets the threads that wait in a range try again.
    pub(super) fn wake(&mut self, id: SpaceId, pages: Range<u64>) {
        if self.faults.resolve(id, &pages) {
            let _ = self.processes[&id].uffd.wake(pages.start * PAGE_BYTES, (pages.end - pages.start) as usize * PAGE);
        }
    }
}
