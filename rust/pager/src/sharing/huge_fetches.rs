//! Fetches the huge pages whose owner the program has set. The fault table serves all other such pages, but a huge page is
//! larger than its reads, and can only be installed whole.

use std::collections::BTreeMap;
use std::time::Instant;

use weft_page_io::page_source::{Completion, PAGE, PageChannel, PageRead, RUN_PAGES_MAX};
use weft_page_io::{FetchError, Reactor};
use weft_paging::directory::Owner;
use weft_paging::sharing::{Host, Resolution};
use weft_sys::clock;
use weft_sys::memory::Span;

use crate::sharing::memory::RangeMemory;

struct Fetch {
    buffer: Vec<u8>,
    node: u32,
    since: Instant,
    outstanding: usize,
    error: Option<FetchError>,
}

pub(super) struct HugeFetches {
    /// Dropped first: it writes into the buffers.
    channel: Box<dyn PageChannel>,
    /// By page. Each has a waiting thread.
    fetches: BTreeMap<u64, Fetch>,
    done: Vec<Completion>,
}

impl HugeFetches {
    pub fn new(channel: Box<dyn PageChannel>) -> Self {
        Self { channel, fetches: BTreeMap::new(), done: Vec::new() }
    }

    pub fn waiting(&self) -> usize {
        self.fetches.len()
    }

    /// Takes the fault if the program has set the owner of any part of its page, which then holds for all of it.
    pub fn take_fault(&mut self, page: u64, since: Instant, memory: &mut RangeMemory) -> bool {
        let (pages, directory) = (memory.small_pages(page), &memory.directory);
        let Some(owner) = pages.clone().find(|page| directory.is_set(*page)).map(|page| directory.entry(page)) else {
            return false;
        };
        let Owner::Remote(node) = owner else {
            memory.count_fault(clock::since(since), Resolution::Local);
            memory.install_page(page, None, true);
            return true;
        };
        self.fetches.entry(page).or_insert_with(|| {
            let mut fetch =
                Fetch { buffer: vec![0; memory.terms.page_bytes as usize], node, since, outstanding: 0, error: None };
            let (count, deadline) = (RUN_PAGES_MAX, since + memory.target.fault_deadline());
            pages.clone().for_each(|page| directory.set_entry(page, owner));
            for (first, into) in pages.step_by(count as usize).zip(fetch.buffer.chunks_mut(count as usize * PAGE)) {
                self.channel.submit(PageRead {
                    id: first,
                    page: first,
                    count,
                    into: Span::of(into),
                    deadline,
                    is_optional: false,
                });
                fetch.outstanding += 1;
            }
            fetch
        });
        true
    }

    pub fn advance(&mut self, reactor: &mut Reactor, memory: &mut RangeMemory) {
        self.channel.advance(reactor, &mut self.done);
        for (first, result) in self.done.drain(..) {
            let fetch =
                self.fetches.get_mut(&(first * PAGE as u64 / memory.terms.page_bytes)).expect("a read ends once");
            fetch.outstanding -= 1;
            fetch.error = fetch.error.take().or(result.map(|reply| reply.fill_zeros()).err());
        }
        self.fetches.retain(|&page, fetch| {
            if fetch.outstanding > 0 {
                return true;
            }
            if let Some(error) = &fetch.error {
                memory.mark_lost(page, error);
            } else {
                memory.count_fault(clock::since(fetch.since), Resolution::Fetched(fetch.node));
                memory.install_page(page, Some(Span::of_const(&fetch.buffer)), true);
            }
            false
        });
    }
}
