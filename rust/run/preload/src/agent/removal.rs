//! Takes pages out of this process, into the mailbox, without losing a write.

use std::io;

use weft_pager::Copier;
use weft_pager::removal::{Pages, Remover as _, Source, Taken};
use weft_paging::page_bits::{runs_of, where_possible};
use weft_run_protocol::{Events, Method, Order, Report};
use weft_sys::call_pins::Eviction;
use weft_sys::memory::PAGE_BYTES as PAGE;
use weft_sys::pagemap::Pagemap;
use weft_sys::uffd::{Halt, Why};

use super::joining::Link;
use crate::job::state::job;
use crate::runtime::own_mappings;

/// How often a move is repeated while an event is pending. If that is still unread, it stays so until the move is given up.
const TRIES: u32 = 8;

pub struct Remover<'a> {
    link: &'a Link,
    /// Without these files, no page is removed.
    pagemap: Option<Pagemap>,
    copier: Option<Copier>,
    /// The prepared pages that are present.
    present: Pages,
    absent: u64,
    /// How many blocks of the staging memory are in use.
    staged: usize,
}

impl<'a> Remover<'a> {
    pub fn new(link: &'a Link) -> Self {
        let copier = (link.method != Method::Move).then(Copier::new).and_then(Result::ok);
        Self { link, pagemap: Pagemap::open().ok(), copier, present: Pages::default(), absent: 0, staged: 0 }
    }

    pub fn prepare(&mut self, base: u64, bits: u64) -> Report {
        let present = self.pagemap.as_ref().and_then(|pagemap| pagemap.resident_bits(base).ok());
        self.present = Pages { base, bits: bits & present.unwrap_or(0) };
        self.absent = bits & !present.unwrap_or(u64::MAX);
        match self.copier.as_ref().zip(self.pagemap.as_ref()) {
            Some((copier, pagemap)) => copier.prepare(self.present, pagemap),
            // The kernel moves no page that was ever shared by a fork, until it is written.
            None => {
                self.present.bits =
                    where_possible(self.present.bits, |at, count| self.present.span(at, count).unshare().is_ok())
            }
        }
        Report::Prepared
    }

    /// After an error, content may be lost.
    pub fn remove(&mut self, bits: u64) -> io::Result<Report> {
        let (_eviction, pinned) = Eviction::begin(self.present.base);
        let pages = self.present.with(self.present.bits & bits & !pinned);
        let taken = match (&self.pagemap, &self.copier) {
            (Some(pagemap), Some(copier)) => self.copy(pages, copier, pagemap),
            (Some(pagemap), None) if self.link.method == Method::Move && pages.bits != 0 => {
                self.staged += 1;
                self.shift(pages, pagemap)?
            }
            _ => Taken::default(),
        };
        Ok(Report::Removed { removed: taken.pages, caused: taken.reported, absent: self.absent })
    }

    /// Frees the moved pages. That is an event, for which the pager must be listening.
    pub fn end_batch(&mut self) -> io::Result<()> {
        let used = job().control_area.staging(0)..job().control_area.staging(std::mem::take(&mut self.staged));
        if used.is_empty() { Ok(()) } else { own_mappings::span(&used).unlock_and_discard() }
    }

    /// The staging memory has the same userfaultfd, so the kernel refuses the move if a raw system call has replaced the mapping.
    fn shift(&self, pages: Pages, pagemap: &Pagemap) -> io::Result<Taken> {
        let (staging, mut tries) = (job().control_area.staging(self.staged - 1), 0);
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
        let moved = Pages { base: staging, bits: pages.bits & pagemap.resident_bits(staging)? };
        let shared = Pages { base: job().mailbox().block().base() as u64, ..moved };
        moved.spans().zip(shared.spans()).for_each(|(from, to)| from.copy_span_to(to));
        Ok(Taken { pages: moved.bits, reported: 0 })
    }

    fn copy(&self, pages: Pages, copier: &Copier, pagemap: &Pagemap) -> Taken {
        let (Link { connection, uffd, .. }, mailbox) = (self.link, job().mailbox());
        let repeated = &|marked: Pages| match connection.send(Report::Marked, &[]).and_then(|()| connection.receive()) {
            Ok((Order::Spare { pages }, _)) => pages,
            _ => marked.bits,
        };
        let has_moved = &|| {
            while matches!(uffd.probe(job().control_area.mailbox()), Why::Changing)
                || mailbox.events() == Events::Reading
            {
                std::thread::yield_now();
            }
            mailbox.events() == Events::Moved
        };
        copier.take(pages, mailbox.block(), Source { uffd, pagemap, has_moved, repeated }).unwrap_or_default()
    }
}
