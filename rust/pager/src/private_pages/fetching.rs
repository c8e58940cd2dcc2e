//! Fetches the pages of a private window: a changed page from where it is stored, any other from the region.

use std::sync::Arc;

use weft_page_io::page_source::{Completion, PAGE, PageChannel, PageRead, PageReply};
use weft_page_io::{FetchError, Reactor};
use weft_paging::inflight::low_bits;
use weft_sys::lock::MutexExt;
use weft_sys::memory::Span;

use crate::private_pages::packed_slots::unpack;
use crate::private_pages::slots::{Packing, Part};
use crate::private_pages::space_on_lenders::PrivatePages;
use crate::split_reads::SplitReads;

/// Splits each read into parts, one for each stretch of the region or of a place.
pub(crate) struct PrivateChannel {
    pages: Arc<PrivatePages>,
    /// To the region, then to each place; opened when first used.
    channels: Vec<Option<Box<dyn PageChannel>>>,
    /// With each part, the memory of the pages that it unpacks to.
    reads: SplitReads<(Part, Span)>,
    here: Arc<str>,
    done: Vec<Completion>,
    /// The channel that was used last.
    last: usize,
}

impl PrivateChannel {
    pub fn new(pages: Arc<PrivatePages>) -> Self {
        // The first channel of a region takes over the connections that attaching has made.
        let channels = vec![Some(pages.channel_to(None))];
        Self { pages, channels, reads: SplitReads::new(), here: "here".into(), done: Vec::new(), last: 0 }
    }
}

impl PageChannel for PrivateChannel {
    fn submit(&mut self, read: PageRead) {
        self.reads.open(&read, &self.here);
        let mut index = 0;
        while index < read.count {
            let part = self.pages.locate(read.page + u64::from(index), read.count - index);
            let pages = read.into.part(index as usize * PAGE, part.pages as usize * PAGE).expect("a part of the read");
            self.last = part.place.map_or(0, |place| place + 1);
            if self.channels.len() <= self.last {
                self.channels.resize_with(self.last + 1, || None);
            }
            let channel = self.channels[self.last].get_or_insert_with(|| self.pages.channel_to(part.place));
            channel.submit(self.reads.part(&read, index, part.first, part.count, (part, pages)));
            index += part.pages;
        }
        self.reads.close(read.id);
    }

    fn advance(&mut self, reactor: &mut Reactor, done: &mut Vec<Completion>) {
        self.channels.iter_mut().flatten().for_each(|channel| channel.advance(reactor, &mut self.done));
        for completion in self.done.drain(..) {
            self.reads.complete(completion, |(part, pages), reply| self.pages.unpack(part, reply, pages));
        }
        self.reads.take_done(done);
    }

    fn shares_cpu(&self) -> bool {
        self.channels[self.last].as_ref().is_none_or(|channel| channel.shares_cpu())
    }

    fn last_lender(&self) -> usize {
        self.channels[self.last].as_ref().map_or(0, |channel| channel.last_lender())
    }
}

impl PrivatePages {
    /// Turns the reply to a part into its pages, if it is one of packed slots. `into` begins with the reply, and has capacity for
    /// the pages.
    ///
    /// # Errors
    /// A slot does not hold what was written there.
    fn unpack(&self, part: Part, reply: PageReply, into: Span) -> Result<PageReply, FetchError> {
        let Some(Packing { starts, .. }) = part.packing else { return Ok(reply) };
        let page_of = |index: u32| into.part(index as usize * PAGE, PAGE).expect("as long as the request");
        let (mut slot, mut content) = ([0; PAGE], [0; PAGE]);
        let mut copied = None;
        // From the end, so that no page overwrites a slot that is still needed.
        for index in (0..part.pages).rev() {
            let number = (starts & low_bits(index + 1)).count_ones() - 1;
            match copied.replace(number) {
                Some(before) if before == number => {}
                _ if reply.zero_map >> number & 1 == 1 => slot.fill(0),
                _ => page_of(number).copy_to(&mut slot),
            }
            let page = part.page + u64::from(index);
            if !unpack(&slot, page, &mut content) && !self.is_stale(part, number) {
                return Err(self.damaged(page));
            }
            page_of(index).copy_from(&content);
        }
        Ok(PageReply { pages: into, zero_map: 0, bytes: into.len(), home: reply.home })
    }

    /// Whether a slot of a part was freed after it was requested. All its pages have changed or were dropped then, and the
    /// pager installs none of them.
    fn is_stale(&self, part: Part, number: u32) -> bool {
        part.packing.is_some_and(|packing| {
            self.slots.lock_unpoisoned().was_freed(packing.slot + u64::from(number), packing.frees)
        })
    }

    fn damaged(&self, page: u64) -> FetchError {
        let detail = "it returned different data than the compressed page that was stored".to_owned();
        FetchError { node: self.home(page).to_string(), code: "bad_frame", detail, temporary: false }
    }
}
