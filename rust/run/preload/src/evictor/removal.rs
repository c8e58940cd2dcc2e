//! Takes pages out of this process, into the mailbox, without losing a write.

use std::io;
use std::sync::atomic::Ordering;

use weft_page_removal::{Copier, Pages, Remover as _, Source, Taken};
use weft_paging::page_bits::{runs_of, where_possible};
use weft_run_protocol::{Method, Outcome, Report};
use weft_sys::call_pins::Eviction;
use weft_sys::fork_join::ForkJoin;
use weft_sys::memory::PAGE_BYTES as PAGE;
use weft_sys::pagemap::Pagemap;
use weft_sys::uffd::{Halt, Why};

use super::joining::Link;
use crate::job::state::{STATE, job};
use crate::runtime::own_mappings;
use crate::runtime::threads::{Stack, Thread};

/// How often a move is repeated while an event is pending. If that is still unread, it stays so until the move is given
/// up.
const TRIES: u32 = 8;

/// Removes batches of blocks, and divides each among its threads.
pub struct Remover<'a> {
    link: &'a Link,
    /// Without these files, no page is removed. Each position in a batch has its own copier.
    pagemap: Option<Pagemap>,
    copiers: Vec<Copier>,
    /// For each block of the batch, the pages that are ready and those that are absent.
    prepared: Vec<(Pages, u64)>,
    /// How many blocks of the staging memory are in use.
    staged: usize,
    evictors: ForkJoin,
    /// Those besides the eviction thread; `None` for one that could not be started.
    threads: Vec<Option<Thread>>,
}

impl Drop for Remover<'_> {
    fn drop(&mut self) {
        self.evictors = ForkJoin::default();
        self.threads.drain(..).flatten().for_each(Thread::join);
    }
}

impl<'a> Remover<'a> {
    pub fn new(link: &'a Link) -> Self {
        let copier = (link.method != Method::Move).then(|| Copier::for_inherited_memory(link.calls_never_wait));
        let copiers = copier.into_iter().flatten().collect();
        let (prepared, evictors, threads) = Default::default();
        Self { link, pagemap: Pagemap::open().ok(), copiers, prepared, staged: 0, evictors, threads }
    }

    /// Tries to have `count` threads in all, and closes the pipes that batches of so many `blocks` do not need.
    pub fn resize(&mut self, count: usize, blocks: usize) {
        self.copiers.truncate(blocks);
        while self.threads.len() + 1 < count {
            let stack = Stack::kept_in(&job().evictor_stacks[self.threads.len()], job().thread_local_bytes);
            let start = |body| Thread::start(c"weft-evictor", stack?, body);
            self.threads.push(self.evictors.add(start).ok());
        }
    }

    /// This stays in the eviction thread itself, whose faults never wait for an eviction.
    pub fn prepare(&mut self, batch: &[(u64, u64)]) -> Report {
        while (1..batch.len()).contains(&self.copiers.len()) {
            self.copiers.push(self.copiers[0].sibling());
        }
        self.prepared.clear();
        for (position, &(base, bits)) in batch.iter().enumerate() {
            let present = self.pagemap.as_ref().and_then(|pagemap| pagemap.resident_bits(base).ok());
            let mut pages = Pages { base, bits: bits & present.unwrap_or(0) };
            match self.copiers.get(position).zip(self.pagemap.as_ref()) {
                Some((copier, pagemap)) => copier.prepare(pages, pagemap),
                // The kernel moves no page that was ever shared by a fork, until it is written.
                None => pages.bits = where_possible(pages.bits, |at, count| pages.span(at, count).unshare().is_ok()),
            }
            self.prepared.push((pages, bits & !present.unwrap_or(u64::MAX)));
        }
        Report::Prepared
    }

    /// After an error, content may be lost.
    pub fn remove(&mut self, batch: &[(u64, u64)]) -> io::Result<Report> {
        let mut outcomes: Vec<_> = (0..batch.len()).map(|position| (position, Ok(Outcome::default()))).collect();
        let mut evictors = std::mem::take(&mut self.evictors);
        evictors
            .for_each(&mut outcomes, |(position, outcome)| *outcome = self.remove_block(*position, batch[*position]));
        self.evictors = evictors;
        self.staged += if self.link.method == Method::Move { batch.len() } else { 0 };
        outcomes.into_iter().map(|(_, outcome)| outcome).collect::<io::Result<_>>().map(Report::Removed)
    }

    fn remove_block(&self, position: usize, (bits, gaps): (u64, u64)) -> io::Result<Outcome> {
        let (ready, absent) = self.prepared[position];
        let (_eviction, pinned) = Eviction::begin(ready.base);
        let pages = ready.with(ready.bits & bits & !pinned);
        let taken = match &self.pagemap {
            Some(pagemap) if !self.copiers.is_empty() => self.copy(position, pages, gaps, pagemap),
            Some(pagemap) if self.link.method == Method::Move => self.shift(position, pages, pagemap)?,
            _ => Taken::default(),
        };
        Ok(Outcome { removed: taken.pages, caused: taken.reported, absent })
    }

    /// Frees the moved pages. That is an event, for which the pager must be listening.
    pub fn end_round(&mut self) -> io::Result<()> {
        let used = job().control_area.staging(0)..job().control_area.staging(std::mem::take(&mut self.staged));
        if used.is_empty() { Ok(()) } else { own_mappings::span(&used).unlock_and_discard() }
    }

    fn shift(&self, position: usize, pages: Pages, pagemap: &Pagemap) -> io::Result<Taken> {
        let area = job().control_area;
        let staging = area.staging(self.staged + position)..area.staging(self.staged + position + 1);
        let mut moved = self.move_to(staging.start, pages, pagemap)?;
        // The kernel moves pages only between mappings with equal permissions.
        if moved.bits != pages.bits
            && STATE.has_writable_code.load(Ordering::Relaxed)
            && own_mappings::set_executable(&staging, true)
        {
            moved.bits |= self.move_to(staging.start, pages.with(pages.bits & !moved.bits), pagemap)?.bits;
            own_mappings::set_executable(&staging, false);
        }
        let shared = Pages { base: job().mailbox().block(position).base() as u64, ..moved };
        moved.spans().zip(shared.spans()).for_each(|(from, to)| from.copy_span_to(to));
        Ok(Taken { pages: moved.bits, reported: 0 })
    }

    /// Returns the pages that are in the staging memory now. That has the same userfaultfd, so the kernel refuses the move if a
    /// raw system call has replaced the mapping.
    fn move_to(&self, staging: u64, pages: Pages, pagemap: &Pagemap) -> io::Result<Pages> {
        let mut tries = 0;
        for (index, count) in runs_of(pages.bits) {
            let (mut at, end, mut step) = (index as usize * PAGE, (index + count) as usize * PAGE, usize::MAX);
            while at < end && tries < TRIES {
                step = step.min(end - at);
                match self.link.uffd.shift_some(staging + at as u64, pages.base + at as u64, step) {
                    Ok(()) => at += step,
                    Err(Halt { done, why: Why::Changing }) => {
                        (at, tries) = (at + done, tries + 1);
                        std::thread::yield_now();
                    }
                    // One call covers one mapping, and only one that is writable and not locked.
                    Err(Halt { done: 0, why: Why::Failed(_) | Why::Unregistered }) if step > PAGE => step = PAGE,
                    Err(halt) => at += halt.done + PAGE,
                }
            }
        }
        // Linux 6.18 may move more pages than it reports.
        Ok(Pages { base: staging, bits: pages.bits & pagemap.resident_bits(staging)? })
    }

    fn copy(&self, position: usize, pages: Pages, gaps: u64, pagemap: &Pagemap) -> Taken {
        let (uffd, mailbox) = (&self.link.uffd, job().mailbox());
        let repeated = &|_| mailbox.changes(position).0;
        let has_moved = &|| {
            while matches!(uffd.probe(job().control_area.mailbox()), Why::Changing) {
                std::thread::yield_now();
            }
            mailbox.changes(position).1
        };
        let source = Source { uffd: Some(uffd), pagemap, has_moved, repeated, gaps };
        self.copiers[position].take(pages, mailbox.block(position), source).unwrap_or_default()
    }
}
