//! Fetches evicted pages, or marks them as lost.

use std::collections::BTreeSet;
use std::io::{self, Write};
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use weft_page_io::{FetchError, Reactor};
use weft_paging::PAGE_BYTES;
use weft_paging::page_bits::runs_of;
use weft_paging::slots::Location;
use weft_run_policy::{Block, Event, Pages, SpaceId};
use weft_run_protocol::{BLOCK_BYTES, Order};
use weft_sys::clock;
use weft_sys::memory::{PAGE_BYTES as PAGE, Span};
use weft_sys::uffd::{Halt, Why};

use super::Pager;
use super::installing::{Install, Origin};
use crate::disk::DISK_FAILED;
use crate::process::Task;
use crate::storage::Storage;
use crate::storage::reads::{Purpose, Read, Reads, Request, content_of};
use crate::supervisor::Said;

/// Pages that cannot be installed for this long are read again later. A stopped process must not keep the buffers.
const PARKED_MAX: Duration = Duration::from_millis(200);

pub struct Loads {
    reads: Reads,
    /// Reads that have ended, and when.
    arrived: Vec<(Read, Instant)>,
    /// Where local content is expanded.
    block: Vec<u8>,
    /// Up to which page of which address space remote content was repacked, since remote memory became scarce.
    repacked: (SpaceId, u64),
    /// The lenders and error codes for which a loss was reported.
    losses: BTreeSet<(String, &'static str)>,
}

impl Loads {
    pub fn new(reads: Reads) -> Self {
        let block = vec![0; BLOCK_BYTES];
        Self { reads, arrived: Vec::new(), block, repacked: (SpaceId(0), 0), losses: BTreeSet::new() }
    }

    /// Sends and receives. Returns whether a read has ended.
    pub fn receive(&mut self, reactor: &mut Reactor, storage: &mut Storage) -> bool {
        let (ended, count) = (self.reads.advance(reactor, storage), self.arrived.len());
        self.arrived.extend(ended.into_iter().map(|read| (read, reactor.now())));
        self.arrived.len() > count
    }
}

fn is_remote(location: Location) -> bool {
    matches!(location, Location::Remote { .. })
}

impl Pager {
    /// Installs those evicted pages whose content is local, and requests the others. Returns `false` if some must wait.
    pub(super) fn load(&mut self, id: SpaceId, pages: Pages, purpose: Purpose) -> bool {
        let remote = self.stored_at(id, pages, is_remote);
        let local = pages.and(!remote.bits);
        if !self.request(id, remote, purpose) || !self.processes[&id].accepts(pages.block) {
            return false;
        }
        for index in local.indices() {
            let location = self.location(id, pages.block, index);
            self.storage.read_local(location, &mut self.loads.block[index * PAGE..][..PAGE]);
        }
        let block = Span::of_const(&self.loads.block);
        runs_of(local.bits).all(|(index, count)| {
            let content = block.part(index as usize * PAGE, count as usize * PAGE).expect("they are in the block");
            self.restore(Install { space: id, first: pages.page(index as usize), content, origin: Origin::Local })
        })
    }

    /// After a fault that fetches a few pages, moves the other remote ones of its block to the tier, if that pays.
    pub(super) fn gather(&mut self, id: SpaceId, block: u32) {
        if self.storage.policy.should_gather(self.storage.tier.used_pages(), self.job.budget.limit) {
            let space = self.job.space(id);
            let others = Pages { block, bits: space.block(block).evicted() & !space.loading(block) };
            self.request(id, self.stored_at(id, others, is_remote), Purpose::Repack);
        }
    }

    fn location(&self, id: SpaceId, block: u32, index: usize) -> Location {
        self.job.slots.location(self.job.space(id).block(block).slot(index).expect("it is evicted"))
    }

    fn stored_at(&self, id: SpaceId, pages: Pages, is_wanted: impl Fn(Location) -> bool) -> Pages {
        pages.filter(|index| is_wanted(self.location(id, pages.block, index)))
    }

    fn request(&mut self, id: SpaceId, pages: Pages, purpose: Purpose) -> bool {
        if pages.bits != 0 {
            let Some(buffer) = self.loads.reads.allocate(pages.count(), purpose) else { return false };
            let limits = self.options.limits();
            let began = clock::now();
            let deadline = began + if purpose == Purpose::Demand { limits.fault_max() } else { limits.deadline };
            let request = Request { load: self.job.begin_load(id, pages), purpose, began, deadline };
            if purpose != Purpose::Repack {
                self.job.requested(&request.load);
            }
            self.loads.reads.start(request, buffer, &mut self.storage, &self.job.slots);
        }
        true
    }

    /// Installs content that may span several mappings. Returns `false` if some must wait.
    fn restore(&mut self, install: Install) -> bool {
        let Err(Halt { done, why }) = self.install(install) else { return true };
        let (id, next, end) = (install.space, install.first + (done / PAGE) as u64, install.pages().end);
        match why {
            Why::Changing => false,
            Why::Present | Why::Unregistered if end - next > 1 => {
                let middle = next.midpoint(end);
                self.restore(install.part(next..middle)) && self.restore(install.part(middle..end))
            }
            _ => {
                if matches!(why, Why::Present | Why::Unregistered) && self.is_releasing(id) {
                    self.job.apply(id, Event::Remove(next..next + 1));
                }
                self.wake(id, next..end);
                true
            }
        }
    }

    fn is_releasing(&self, id: SpaceId) -> bool {
        matches!(self.processes[&id].task, Some(Task::Release(_)))
    }

    pub(super) fn advance_loads(&mut self) {
        self.repack();
        self.loads.receive(&mut self.reactor, &mut self.storage);
        self.install_in_shards(|pager| {
            pager.loads.arrived.iter().flat_map(|(read, _)| pager.installs_of(read)).collect()
        });
        for (read, since) in std::mem::take(&mut self.loads.arrived) {
            if !self.deliver(&read) && clock::since(since) < PARKED_MAX {
                self.loads.arrived.push((read, since));
                continue;
            }
            if read.context.purpose == Purpose::Demand && self.waiting.has_streak() {
                self.storage.policy.note_round_trip(read.context.began, clock::since(read.context.began));
            }
            let is_waited_for = read.context.purpose == Purpose::Repack || !self.faults.is_empty();
            self.job.end_load(self.loads.reads.finish(read));
            if is_waited_for || self.processes.values().any(|process| process.task.is_some()) {
                self.reactor.wake_at(self.reactor.now());
            }
        }
    }

    /// What can be installed now of a read that has ended.
    fn installs_of<'a>(&self, read: &'a Read) -> impl Iterator<Item = Install> + use<'a> {
        let (space, pages) = (read.context.load.space, self.job.installable(&read.context.load).and(!read.failed));
        let is_due =
            pages.bits != 0 && read.context.purpose != Purpose::Repack && self.processes[&space].accepts(pages.block);
        runs_of(if is_due { pages.bits } else { 0 }).map(move |(index, count)| {
            let (first, content) = (pages.page(index as usize), content_of(read, index, count));
            Install { space, first, content, origin: Origin::Remote }
        })
    }

    /// Returns `false` if it must be tried again.
    fn deliver(&mut self, read: &Read) -> bool {
        let (id, pages) = (read.context.load.space, self.job.installable(&read.context.load));
        if read.context.purpose == Purpose::Repack || pages.bits == 0 {
            // SAFETY: the read has ended, so nothing writes to its buffer.
            let content = |index| (index, unsafe { content_of(read, index as u32, 1).bytes() });
            self.compressors[0].compress(pages.and(!read.failed).indices().map(content), self.storage.admission());
            self.storage.policy.note_gathered(pages.count() as usize, self.compressors[0].admitted().count());
            for (index, bytes) in self.compressors[0].admitted() {
                self.storage.repack(read.context.load.slot(index), bytes, false, &mut self.job.slots);
            }
            return true;
        }
        self.processes[&id].accepts(pages.block)
            && self.installs_of(read).all(|install| self.restore(install))
            && (read.context.purpose != Purpose::Demand
                || read.error.as_ref().is_none_or(|error| self.lose(id, pages.and(read.failed), error)))
    }

    /// Makes those of these pages that are needed raise SIGBUS. Returns `false` if it must be tried again.
    fn lose(&mut self, id: SpaceId, pages: Pages, error: &FetchError) -> bool {
        let is_releasing = self.is_releasing(id);
        let needed = if is_releasing { pages } else { self.faults.awaited(id, pages) };
        for page in needed.indices().map(|index| pages.page(index)) {
            self.report_loss(error);
            let (process, address) = (&self.processes[&id], page * PAGE_BYTES);
            process.mailbox.iter().for_each(|mailbox| mailbox.has_lost_page.store(true, Ordering::SeqCst));
            match process.uffd.poison(address, PAGE).map_err(|halt| halt.why) {
                Err(Why::Changing) => {
                    self.process(id).must_retry = true;
                    return false;
                }
                // It may be waiting for another order.
                Err(Why::Failed(_)) if process.removal().is_some() => return false,
                // The eviction thread wakes the threads.
                Err(Why::Failed(_)) if !is_releasing && process.order(Order::Poison { address }) => {
                    self.faults.resolve(id, &(page..page + 1));
                }
                Err(Why::Failed(_)) => self.process(id).kill("it needs a lost page"),
                _ => self.wake(id, page..page + 1),
            }
            if is_releasing {
                self.job.apply(id, Event::Remove(page..page + 1));
            }
        }
        true
    }

    /// This is printed here, so that it precedes whatever the program prints about the signal.
    fn report_loss(&mut self, FetchError { node, code, detail, .. }: &FetchError) {
        if self.loads.losses.insert((node.clone(), code)) {
            let cause = match *code {
                "extent_lost" => format!("lender {node} has restarted or released the memory that held it"),
                DISK_FAILED => format!("the disk of {node}: {detail}"),
                _ => format!("lender {node}: {}", detail.trim_end_matches(['.', '?'])),
            };
            let is_on_disk = *code == DISK_FAILED;
            let remedy = if is_on_disk { "Choose another disk with --disk" } else { "Check `weft status`" };
            let message = format!(
                "weft: page lost: part of the program's memory is unavailable: {cause}. Touching it raises SIGBUS. \
                 {remedy}, then run the program again.\n"
            );
            let _ = io::stderr().write_all(message.as_bytes());
            self.supervisor.say(&Said::PageLost { is_on_disk });
        }
    }

    /// When lenders are full, reads the next block that was stored uncompressed.
    fn repack(&mut self) {
        if !self.storage.is_scarce() {
            self.loads.repacked = (SpaceId(0), 0);
        }
        while self.storage.is_full()
            && let Some((&id, _)) = self.processes.range(self.loads.repacked.0..).next()
        {
            let from = if id == self.loads.repacked.0 { self.loads.repacked.1 } else { 0 };
            let Some(pages) = self.job.space(id).select(from..u64::MAX, Block::evicted).next() else {
                self.loads.repacked = (SpaceId(id.0 + 1), 0);
                continue;
            };
            let uncompressed = self.stored_at(
                id,
                pages.and(!self.job.space(id).loading(pages.block)),
                Location::is_uncompressed_remote,
            );
            if !self.request(id, uncompressed, Purpose::Repack) {
                return;
            }
            self.loads.repacked = (id, pages.page(64));
        }
    }
}
