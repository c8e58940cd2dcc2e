//! What the threads of a guest share, and how pages get into its memory.
//!
//! The table's lock orders all effects: messages of the kernel are read, and pages are installed, only under it. So no
//! thread is between the check "this content is still valid" and the installation, while another one reads that the
//! guest has given the page back. Nothing waits for the region under this lock.

use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex};
use std::time::Instant;

use weft_paging::faults::Fault;
use weft_sys::clock;
use weft_sys::lock::MutexExt;
use weft_sys::memory::{PAGE_BYTES, Span};
use weft_sys::readiness::Waker;
use weft_sys::uffd::{Halt, Message, Uffd, Why};

use crate::counts::{Counters, add};
use crate::guest_memory::GuestMemory;
use crate::home::Home;
use crate::page_states::{PageState, Table};

/// Most messages that one system call reads.
const MESSAGES_MAX: usize = 64;

/// What sending pages home needs.
pub(crate) struct Outgoing {
    /// Memory for the pages that are evicted together.
    pub buffer: Vec<u8>,
    /// No pages are evicted until then, because the home refused some.
    pub paused_until: Instant,
}

pub(crate) struct Served {
    pub memory: GuestMemory,
    pub home: Box<dyn Home>,
    pub table: Mutex<Table>,
    /// Held while pages are read in the guest and written home, so that no older content arrives there later.
    pub outgoing: Mutex<Outgoing>,
    /// How much may be here as long as the machine has the memory.
    pub wanted_bytes: AtomicU64,
    /// How many pages may be here now.
    pub limit: AtomicU64,
    pub counters: Counters,
    /// Ends the wait of the fault loop.
    pub waker: Arc<Waker>,
    /// With the table's lock: capacity runs short, or the guest is no longer served.
    pub short: Condvar,
    /// Whether the evictor's last attempt failed. Faults then exceed the limit instead of waiting.
    pub is_stuck: AtomicBool,
    pub stopping: AtomicBool,
    /// Why the guest cannot go on.
    pub trouble: Mutex<Option<String>>,
}

impl Served {
    pub fn stopped(&self) -> bool {
        self.stopping.load(Ordering::Acquire)
    }

    /// Notes why the guest cannot go on; the first reason counts.
    pub fn fail(&self, reason: String) {
        self.trouble.lock_unpoisoned().get_or_insert(reason);
    }

    /// Reads all messages of the kernel: keeps the faults in the table, and follows what the guest gives back.
    ///
    /// # Errors
    /// The userfaultfd cannot be read.
    pub fn read_messages(&self, table: &mut Table) -> io::Result<()> {
        let since = clock::now();
        let mut each = |message| match message {
            Message::Fault { address, write, thread } => match self.memory.page_at(address) {
                Some(page) => table.faults.push(Fault { page, write, thread, since }),
                None => self.fail(format!("the VMM registered {address:#x}, which is not in the memory it declared")),
            },
            Message::Remove { start, end } | Message::Unmap { start, end } => {
                for pages in self.memory.pages_in(start, end) {
                    add(&self.counters.pages_returned, table.returned(pages));
                }
            }
            Message::Fork { descriptor } => {
                drop(Uffd::of_child(descriptor, &self.memory.uffd));
                self.fail("the VMM forked with its guest's memory".to_owned());
            }
            Message::Remap { .. } => self.fail("the VMM moved its guest's memory".to_owned()),
        };
        while self.memory.uffd.read::<MESSAGES_MAX>(&mut each)? == MESSAGES_MAX {}
        Ok(())
    }

    /// The kernel changes nothing while an event waits to be read, or the thread that caused it has not gone on yet.
    /// Events come after faults, so all of those are read too.
    fn follow_change(&self, table: &mut Table) {
        if let Err(error) = self.read_messages(table) {
            self.fail(format!("the userfaultfd cannot be read: {error}"));
        }
        self.waker.wake();
        std::thread::yield_now();
    }

    /// Puts what the home has into the file that copies have in common. Nothing else may be written there: every copy
    /// reads it.
    pub fn install_in_common(&self, table: &mut Table, first: u64, content: &[u8]) {
        let end = first + (content.len() / PAGE_BYTES) as u64;
        if let Err(error) = self.memory.write_common(first, content) {
            return self.fail(format!("no space left in the memory that clones share: {error}"));
        }
        for page in first..end {
            // This copy may have given some back meanwhile.
            if table.state(page) == PageState::Arriving {
                table.arrived(page..page + 1);
            }
        }
        self.wake(first..end);
    }

    /// Puts `content` into this guest's own memory, from page `first` on. Pages that are not arriving any more are left
    /// out: the guest has given them back.
    pub fn install(&self, table: &mut Table, first: u64, content: &[u8]) {
        let end = first + (content.len() / PAGE_BYTES) as u64;
        let mut page = first;
        let mut step = end - first;
        while page < end {
            let alike = table.alike(page, step.min(end - page));
            let Some((address, count)) = self.memory.address_of(page, alike) else { return };
            if table.state(page) != PageState::Arriving {
                page += count;
                continue;
            }
            let from = (page - first) as usize * PAGE_BYTES;
            let part = Span::of_const(&content[from..from + count as usize * PAGE_BYTES]);
            let (done, why) = match self.memory.uffd.copy(address, part, false) {
                Ok(()) => (count, None),
                Err(Halt { done, why }) => ((done / PAGE_BYTES) as u64, Some(why)),
            };
            table.arrived(page..page + done);
            page += done;
            match why {
                None => {}
                Some(Why::Present) => {
                    table.arrived(page..page + 1);
                    self.wake(page..page + 1);
                    page += 1;
                }
                Some(Why::Changing) => self.follow_change(table),
                // Versions of Firecracker put other memory in the place of what a guest gives back. The kernel serves
                // that, and refuses every range that reaches into it. If the VMM has ended, it is not asked again.
                Some(Why::Unregistered) if !self.memory.can_evict() && count > 1 => step = count / 2,
                Some(Why::Unregistered | Why::Exited) if !self.memory.can_evict() => {
                    add(&self.counters.pages_returned, table.returned(page..page + 1));
                    page += 1;
                }
                Some(why) => {
                    table.arrived(page..end);
                    return self.fail_on(&why);
                }
            }
        }
    }

    /// Write-protects pages, or removes the protection and wakes the threads that wait for it.
    pub fn protect(&self, table: &mut Table, pages: std::ops::Range<u64>, on: bool) {
        let mut page = pages.start;
        while page < pages.end {
            let Some((address, count)) = self.memory.address_of(page, pages.end - page) else { return };
            match self.memory.uffd.protect(address, count as usize * PAGE_BYTES, on) {
                Ok(()) => page += count,
                Err(Halt { why: Why::Changing, .. }) => self.follow_change(table),
                Err(Halt { why, .. }) => return self.fail_on(&why),
            }
        }
    }

    /// Wakes the threads that wait for these pages; they try again.
    pub fn wake(&self, pages: std::ops::Range<u64>) {
        let mut page = pages.start;
        while let Some((address, count)) = self.memory.address_of(page, pages.end - page).filter(|_| page < pages.end) {
            // Fails if the VMM has ended.
            let _ = self.memory.uffd.wake(address, count as usize * PAGE_BYTES);
            page += count;
        }
    }

    fn fail_on(&self, why: &Why) {
        self.fail(match why {
            Why::Unregistered | Why::Exited => "the VMM has exited, or unmapped its guest's memory".to_owned(),
            other => format!("the guest's memory cannot be served: {other:?}"),
        });
    }
}
