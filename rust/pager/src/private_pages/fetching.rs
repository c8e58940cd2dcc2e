//! Fetches the pages of a private window: a changed page from its slot, any other from the region.

use std::sync::Arc;

use weft_page_io::Reactor;
use weft_page_io::page_source::{Completion, PageChannel, PageRead, PageReply, PageSource, RUN_PAGES_MAX};
use weft_page_store::{Checksums, Read, Reader};

use crate::private_pages::capacity::PrivatePages;
use crate::split_reads::SplitReads;

/// Fetches each page from where it is.
pub struct PrivateSource(pub Arc<PrivatePages>);

impl PageSource for PrivateSource {
    fn channel(&self) -> Box<dyn PageChannel> {
        Box::new(PrivateChannel {
            pages: Arc::clone(&self.0),
            // The first channel of a region takes over the connections that attaching has made.
            region: self.0.region.channel(),
            slots: Reader::new(Checksums::OfStoredBytes),
            reads: SplitReads::new(),
            here: "here".into(),
            done: Vec::new(),
            was_last_a_slot: false,
        })
    }

    fn home(&self, page: u64) -> Arc<str> {
        let table = self.0.table();
        match table.slot(page) {
            Some(id) => table.regions.home(table.slots.location(id).sector()),
            None => self.0.region.home(page),
        }
    }

    /// A node that refuses some pages of a batch fails all of it, because a batch is stored as a whole.
    fn is_home(&self, _page: u64, _node: &str) -> bool {
        true
    }

    /// The sectors of neighbours may be far apart. They are fetched together all the same, in several parts.
    fn run_at(&self, page: u64) -> u32 {
        let table = self.0.table();
        let rest = (table.pages() - page).min(u64::from(RUN_PAGES_MAX)) as u32;
        if table.slots.live_count() == 0 { self.0.region.run_at(page).min(rest) } else { rest }
    }

    fn dropped(&self, first: u64, end: u64) {
        self.0.table().dropped(first..end);
    }
}

/// Splits each read into parts: pages with slots, and stretches of the region.
struct PrivateChannel {
    pages: Arc<PrivatePages>,
    region: Box<dyn PageChannel>,
    /// Each read has the id of its part.
    slots: Reader<u64>,
    reads: SplitReads,
    here: Arc<str>,
    done: Vec<Completion>,
    was_last_a_slot: bool,
}

impl PrivateChannel {
    /// Submits the part of a read that begins with its page `index`, and returns how many pages that has.
    fn submit_part(&mut self, read: &PageRead, index: u32) -> u32 {
        let (first, end) = (read.page + u64::from(index), read.page + u64::from(read.count));
        let mut table = self.pages.table();
        self.was_last_a_slot = table.slot(first).is_some();
        if !self.was_last_a_slot {
            let stretch = first..end.min(first + u64::from(self.pages.region.run_at(first)));
            let count = stretch.take_while(|page| table.slot(*page).is_none()).count() as u32;
            drop(table);
            self.region.submit(self.reads.part(read, index, first, count));
            return count;
        }
        let ids: Vec<_> = (first..end).map_while(|page| table.slot(page)).collect();
        let part = self.reads.part(read, index, first, ids.len() as u32);
        let stored = {
            let table = &mut *table;
            Read::new(part.id, ids.into_iter().enumerate(), part.into, &table.slots, &mut table.regions)
        };
        drop(table);
        self.slots.submit(stored, part.deadline, part.is_optional);
        part.count
    }

    fn last_channel(&self) -> &dyn PageChannel {
        self.slots.last_channel().filter(|_| self.was_last_a_slot).unwrap_or(self.region.as_ref())
    }
}

impl PageChannel for PrivateChannel {
    fn submit(&mut self, read: PageRead) {
        self.reads.open(&read, &self.here);
        let mut index = 0;
        while index < read.count {
            index += self.submit_part(&read, index);
        }
        self.reads.close(read.id);
    }

    fn advance(&mut self, reactor: &mut Reactor, done: &mut Vec<Completion>) {
        self.region.advance(reactor, &mut self.done);
        for mut read in self.slots.advance(reactor) {
            read.release(&mut self.pages.table().regions);
            let reply = PageReply { pages: read.buffer, zero_map: 0, bytes: read.buffer.len(), home: read.home() };
            self.done.push((read.context, read.error.map_or(Ok(reply), Err)));
        }
        for completion in self.done.drain(..) {
            self.reads.complete(completion, Ok);
        }
        self.reads.take_done(done);
    }

    fn shares_cpu(&self) -> bool {
        self.last_channel().shares_cpu()
    }

    fn last_lender(&self) -> usize {
        self.last_channel().last_lender()
    }
}

impl Drop for PrivateChannel {
    fn drop(&mut self) {
        for mut read in self.slots.cancel() {
            read.release(&mut self.pages.table().regions);
        }
    }
}
