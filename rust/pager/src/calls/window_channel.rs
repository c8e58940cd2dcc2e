//! Reads a window's content without blocking and without installing it, for a guest whose home the window is.
//!
//! The caller must not write a page while it reads it. Then the lenders have the current content of every page that is
//! neither resident, nor compressed, nor being evicted.

use std::sync::Arc;

use weft_page_io::codec::{COMPRESSED_BYTES_MAX, decompress_own};
use weft_page_io::page_source::{Completion, PAGE, PageChannel, PageRead, Refusing};
use weft_page_io::{FetchError, Reactor};
use weft_paging::PAGE_BYTES;
use weft_paging::inflight::low_bits;
use weft_paging::page_bits::{bits_of, runs_of};
use weft_paging::readahead::Run;
use weft_sys::memory::Span;

use crate::calls::pager::Pager;
use crate::error_messages::PagerError;
use crate::split_reads::SplitReads;

struct WindowChannel {
    pager: Arc<Pager>,
    lenders: Box<dyn PageChannel>,
    reads: SplitReads,
    here: Arc<str>,
    done: Vec<Completion>,
}

impl Pager {
    /// A channel that reads any run of this window's pages, wherever they are. No page may be written during its read.
    pub fn channel(self: &Arc<Self>) -> Box<dyn PageChannel> {
        let Some(source) = self.target.origin().source() else {
            return Refusing::channel(refusal(&PagerError::Closed));
        };
        let (pager, lenders) = (Arc::clone(self), source.channel());
        Box::new(WindowChannel { pager, lenders, reads: SplitReads::new(), here: "here".into(), done: Vec::new() })
    }

    /// Copies the pages of a run that this process has, and returns them as bits.
    fn copy_local(&self, run: Run, into: Span) -> Result<u64, PagerError> {
        let _inside = self.gate.enter()?;
        self.check_range(run.first * PAGE_BYTES, into.len() as u64)?;
        let page_of = |index: u32| into.part(index as usize * PAGE, PAGE).expect("as long as the run");
        let (mut compressed, mut mapped) = (0, 0);
        {
            // Under these locks a page moves only from the tier into the window, so the tier is looked at first.
            let (_window, in_flight) = (self.target.addresses(), self.target.in_flight());
            let (mut buffer, mut content) = ([0; COMPRESSED_BYTES_MAX], [0; PAGE]);
            for (index, page) in (0..).zip(run.pages()) {
                if let Some(copied) = self.target.tier().and_then(|tier| tier.copy(page, &mut buffer)) {
                    decompress_own(copied.bytes, &mut content);
                    page_of(index).copy_from(&content);
                    compressed |= 1 << index;
                } else if self.target.share().has(page) || in_flight.evicting(page).is_some() {
                    mapped |= 1 << index;
                }
            }
        }
        // A page that is evicted in between faults, like any other touch of the window.
        for index in bits_of(mapped) {
            self.mapped((run.first + u64::from(index)) * PAGE_BYTES, PAGE_BYTES)?.copy_span_to(page_of(index));
        }
        Ok(compressed | mapped)
    }
}

impl PageChannel for WindowChannel {
    fn submit(&mut self, read: PageRead) {
        self.reads.open(&read, &self.here);
        match self.pager.copy_local(Run { first: read.page, count: read.count }, read.into) {
            Ok(local) => {
                for (mut index, count) in runs_of(!local & low_bits(read.count)) {
                    let end = index + count;
                    while index < end {
                        let page = read.page + u64::from(index);
                        let count = self.pager.target.run_at(page).clamp(1, end - index);
                        self.lenders.submit(self.reads.part(&read, index, page, count));
                        index += count;
                    }
                }
            }
            Err(error) => self.done.push((self.reads.part(&read, 0, read.page, 0).id, Err(refusal(&error)))),
        }
        self.reads.close(read.id);
    }

    fn advance(&mut self, reactor: &mut Reactor, done: &mut Vec<Completion>) {
        self.lenders.advance(reactor, &mut self.done);
        for completion in self.done.drain(..) {
            self.reads.complete(completion, |reply| {
                self.pager.target.tally().count_fetched(&reply.home, reply.bytes as u64);
                Ok(reply)
            });
        }
        self.reads.take_done(done);
    }

    fn shares_cpu(&self) -> bool {
        self.lenders.shares_cpu()
    }

    fn last_lender(&self) -> usize {
        self.lenders.last_lender()
    }
}

fn refusal(error: &PagerError) -> FetchError {
    FetchError { node: "here".to_owned(), code: "closed", detail: error.to_string(), temporary: false }
}
