//! What forked children see of a window: the pages that it held when each was made, or an explanation.
//!
//! The kernel hands over a userfaultfd for a child's memory. Pages that were here are shared, copy on write; the others are
//! fetched by a thread of the *parent*. So the child needs no thread, and may run another program at once.
//!
//! The awkward questions:
//! * What if the parent ends first? Without its userfaultfd, missing pages would read as zeros. A parent that ends in order
//!   gives its children all their pages first ([`Children::complete`]). For one that is killed, somebody else must hold
//!   the descriptors: see [`ChildWatch`].
//! * What if a child forks? The thread that serves it reads that message, and starts another one.
//! * How does the thread learn that the child has ended, or runs another program? Only by asking: the kernel refuses to
//!   change memory that is gone.

use std::collections::BTreeMap;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use weft_paging::PAGE_BYTES;
use weft_paging::mapped_addresses::Window;
use weft_sys::clock;
use weft_sys::lock::MutexExt;
use weft_sys::memory::{Mapping, PAGE_BYTES as PAGE, Span};
use weft_sys::memory_left_for_others;
use weft_sys::uffd::{Halt, Message, Uffd, Why};

use crate::FetchError;
use crate::lost_pages::announce;
use crate::page_source::{ForkedPages, PageChannel, PageSource};
use crate::private_pages::space_on_lenders::PrivatePages;
use crate::threads::spawn;

/// Most pages that one fault brings.
const AHEAD: usize = 16;
/// How often it is checked whether a quiet child still exists.
const CHECKED: Timespec = Timespec { tv_sec: 0, tv_nsec: 20_000_000 };
/// How often the process that waits for its children looks at them.
const LOOKED: Duration = Duration::from_millis(2);
/// How long marking the missing pages of a child may take.
const END_DEADLINE: Duration = Duration::from_secs(30);

/// Holds the userfaultfds of children too, so that their missing pages never read as zeros, even if this process is killed.
pub trait ChildWatch: Send + Sync {
    /// A child began; `span` is where its memory may be missing.
    fn began(&self, number: u64, descriptor: BorrowedFd<'_>, span: Span);
    /// That child has ended, or has all its pages.
    fn ended(&self, number: u64);
}

/// The children that this process serves.
#[derive(Default)]
pub(crate) struct Children {
    served: AtomicUsize,
    /// Whether they get all their pages now, because this process is about to end.
    completes: AtomicBool,
    next: AtomicU64,
    /// How many bytes of the window are watched, from its beginning on. A child may miss pages there.
    watched_bytes: AtomicU64,
    watch: Option<Arc<dyn ChildWatch>>,
}

impl Children {
    pub fn new(watch: Option<Arc<dyn ChildWatch>>) -> Self {
        Self { watch, ..Self::default() }
    }

    /// How many bytes of the window are watched, from its beginning on.
    pub fn watched_bytes(&self) -> u64 {
        self.watched_bytes.load(Ordering::Acquire)
    }

    /// The first `bytes` of the window are watched from now on.
    pub fn watch_until(&self, bytes: u64) {
        self.watched_bytes.store(bytes, Ordering::Release);
    }

    /// Whether there ever was one.
    pub fn began(&self) -> bool {
        self.next.load(Ordering::Relaxed) > 0
    }

    /// Serves a child in a thread of its own.
    pub fn serve(self: &Arc<Self>, child: Child) {
        let children = Arc::clone(self);
        self.served.fetch_add(1, Ordering::SeqCst);
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        let body = move || {
            if let Some(watch) = &children.watch {
                watch.began(number, child.uffd.as_fd(), child.span);
            }
            let landing = Mapping::anonymous(AHEAD * PAGE, true).expect("room for a few pages");
            let zeros = Mapping::anonymous(AHEAD * PAGE, false).expect("room for a few pages");
            Server { child, children: &children, landing, zeros }.serve();
            if let Some(watch) = &children.watch {
                watch.ended(number);
            }
            children.served.fetch_sub(1, Ordering::SeqCst);
        };
        // Without a thread the child would wait for ever.
        spawn("weft-child", body).expect("a thread for a forked child");
    }

    /// Returns when no child needs this process any more: each has ended, or has all its pages. Those of a child that does
    /// not fit into this machine's memory are served until then.
    pub fn complete(&self) {
        self.completes.store(true, Ordering::Release);
        while self.served.load(Ordering::SeqCst) > 0 {
            std::thread::sleep(LOOKED);
        }
    }
}

/// A child that was just made.
pub(crate) struct Child {
    /// Where it has the window's pages.
    pub window: Window,
    /// The part of its memory that is watched.
    pub span: Span,
    pub uffd: Uffd,
    pub memory: Box<dyn ForkedPages>,
    /// How long a page may take.
    pub patience: Duration,
}

/// The thread that serves one child.
struct Server<'a> {
    child: Child,
    children: &'a Arc<Children>,
    landing: Mapping,
    zeros: Mapping,
}

impl Server<'_> {
    /// Returns when the child needs it no more.
    fn serve(&mut self) {
        let first = self.child.span.base() as u64;
        let mut faults = Vec::new();
        loop {
            let ready = poll(&mut [PollFd::new(&self.child.uffd, PollFlags::IN)], Some(&CHECKED)).unwrap_or(0);
            if ready == 0 && matches!(self.child.uffd.protect(first, PAGE, false), Err(Halt { why: Why::Gone, .. })) {
                return;
            }
            self.read_messages(&mut faults);
            faults.retain(|address| !self.resolve(*address));
            if faults.is_empty() && self.children.completes.load(Ordering::Acquire) && self.complete() {
                // What is still missing was never written, or was dropped: zeros are right from now on.
                let _ = self.child.uffd.unregister(first, self.child.span.len());
                return;
            }
        }
    }

    fn read_messages(&mut self, faults: &mut Vec<u64>) {
        while let Ok(Some(message)) = self.child.uffd.next() {
            match message {
                Message::Fault { address, .. } => faults.push(address),
                Message::Remove { start, end } => {
                    for piece in self.child.window.shown_in(start, end) {
                        self.child.memory.dropped(piece.offset / PAGE_BYTES, (piece.offset + piece.len) / PAGE_BYTES);
                    }
                }
                Message::Unmap { start, end } => self.child.window.unmap(start, end),
                Message::Remap { from, to, len } => self.child.window.remap(from, to, len),
                Message::Fork { descriptor } => {
                    self.children.serve(Child {
                        window: self.child.window.clone(),
                        span: self.child.span,
                        uffd: Uffd::of_child(descriptor, &self.child.uffd),
                        memory: self.child.memory.again(),
                        patience: self.child.patience,
                    });
                }
            }
        }
    }

    /// Brings the page at an address. Returns whether that is done, or has to be tried again.
    fn resolve(&mut self, address: u64) -> bool {
        let Some(offset) = self.child.window.offset_at(address) else {
            return self.child.uffd.poison(address, PAGE).is_ok();
        };
        let page = offset / PAGE_BYTES;
        let content = match self.child.memory.fetch(page, self.landing.span(), clock::now() + self.child.patience) {
            Ok(0) => {
                // Memory that the child fills for the first time, usually in order.
                let until = self.child.memory.next_page(page + 1).map_or(u64::MAX, |next| next - page);
                let here = self.child.window.address_of(offset).map_or(1, |(_, len)| len / PAGE_BYTES);
                self.zeros.span().part(0, until.min(here).min(AHEAD as u64) as usize * PAGE)
            }
            Ok(count) => self.landing.span().part(0, count * PAGE),
            Err(error) => {
                announce("a forked child", offset, &error.node, error.code, &error.detail);
                return self.child.uffd.poison(address, PAGE).is_ok();
            }
        };
        let content = content.expect("as many pages as there is room for");
        let mut copied = self.child.uffd.copy(address, content, false);
        if content.len() > PAGE && matches!(copied, Err(Halt { done: 0, why: Why::Gone })) {
            // The kernel refuses a run that leaves its mapping, as one does at the end of what is watched.
            copied = self.child.uffd.copy(address, content.part(0, PAGE).expect("its first page"), false);
        }
        match copied {
            Err(Halt { why: Why::Changing, .. }) => false,
            Err(Halt { done: 0, why: Why::Present }) => self.child.uffd.wake(address, PAGE).is_ok(),
            Err(Halt { done: 0, .. }) => {
                // The child must not wait for ever. If the page is still missing, it faults again.
                let _ = self.child.uffd.wake(address, PAGE);
                true
            }
            _ => true,
        }
    }

    /// Gives the child all its pages. Returns whether it has them.
    fn complete(&mut self) -> bool {
        let pages =
            std::iter::successors(self.child.memory.next_page(0), |page| self.child.memory.next_page(page + 1)).count();
        let spare = memory_left_for_others::memory(Path::new("/")).map_or(u64::MAX, |memory| memory.spare());
        if pages as u64 * PAGE_BYTES > spare {
            return false;
        }
        let mut next = self.child.memory.next_page(0);
        while let Some(page) = next {
            if let Some((address, _)) = self.child.window.address_of(page * PAGE_BYTES)
                && !self.resolve(address)
            {
                // The child changes its memory just now, and that message comes first.
                return false;
            }
            next = self.child.memory.next_page(page + 1);
        }
        true
    }
}

/// Makes every page that is missing in a child raise SIGBUS, because the process that served it is gone. `descriptor` is
/// what [`ChildWatch::began`] was given.
pub fn end_child(descriptor: OwnedFd, address: u64, len: u64) {
    let uffd = Uffd::held(descriptor);
    let until = clock::now() + END_DEADLINE;
    let mut done = 0;
    while done < len && clock::now() < until {
        match uffd.poison(address + done, (len - done) as usize) {
            Ok(()) => return,
            Err(Halt { done: more, why: Why::Present }) => done += more as u64 + PAGE_BYTES,
            Err(Halt { done: more, why: Why::Changing }) => {
                done += more as u64;
                // Nobody else reads what the child changes.
                while let Ok(Some(_)) = uffd.next() {}
            }
            Err(_) => return,
        }
    }
}

/// What the changed pages of a private window were when the process forked. Pages without a slot are zeros here: only
/// windows over memory that begins as zeros are passed on to children.
pub(crate) struct Snapshot {
    pages: Arc<PrivatePages>,
    /// For each page its slot plus 1, or 0.
    slots: Vec<u32>,
    /// Pages that were on their way to a slot.
    leaving: BTreeMap<u64, Arc<[u8]>>,
    /// A channel to each place, opened when first used.
    channels: Vec<Option<Box<dyn PageChannel>>>,
}

impl Snapshot {
    pub fn of(pages: &Arc<PrivatePages>) -> Self {
        let slots = pages.slots.lock_unpoisoned().share();
        Self { pages: Arc::clone(pages), slots, leaving: BTreeMap::new(), channels: Vec::new() }
    }

    fn slot(&self, page: u64) -> Option<u64> {
        self.slots.get(page as usize)?.checked_sub(1).map(u64::from)
    }

    fn channel(&mut self, place: usize) -> Result<&mut dyn PageChannel, FetchError> {
        if self.channels.len() <= place {
            self.channels.resize_with(place + 1, || None);
        }
        let channel = match self.channels[place].take() {
            Some(channel) => channel,
            None => self.pages.channel_to(Some(place))?,
        };
        Ok(self.channels[place].insert(channel).as_mut())
    }
}

impl ForkedPages for Snapshot {
    fn again(&self) -> Box<dyn ForkedPages> {
        self.pages.slots.lock_unpoisoned().share_again();
        let (slots, leaving) = (self.slots.clone(), self.leaving.clone());
        Box::new(Self { pages: Arc::clone(&self.pages), slots, leaving, channels: Vec::new() })
    }

    fn keep(&mut self, page: u64, content: Arc<[u8]>) {
        self.leaving.insert(page, content);
    }

    fn dropped(&mut self, first: u64, end: u64) {
        let len = self.slots.len();
        self.slots[(first as usize).min(len)..(end as usize).min(len)].fill(0);
        self.leaving.retain(|page, _| !(first..end).contains(page));
    }

    fn next_page(&self, page: u64) -> Option<u64> {
        let stored = (page..self.slots.len() as u64).find(|page| self.slot(*page).is_some());
        let leaving = self.leaving.range(page..).next().map(|(page, _)| *page);
        stored.into_iter().chain(leaving).min()
    }

    fn fetch(&mut self, page: u64, into: Span, deadline: Instant) -> Result<usize, FetchError> {
        if let Some(content) = self.leaving.get(&page) {
            into.copy_from(content);
            return Ok(1);
        }
        // Those that follow in the same place, and have no newer content.
        let slot_of = |page: u64| self.slot(page).filter(|_| !self.leaving.contains_key(&page));
        let part = self.pages.slots.lock_unpoisoned().locate(page, (into.len() / PAGE) as u32, slot_of);
        let Some(place) = part.place else { return Ok(0) };
        let channel = self.channel(place)?;
        channel.post(part.first, part.count, deadline)?;
        let head = channel.begin(into, deadline)?;
        if head.filled < head.bytes {
            channel.fill(into, head.filled, head.bytes, deadline)?;
        }
        let head = self.pages.unpack(part, head, into)?;
        // What follows a page of zeros is left to its own fault.
        Ok(head.zero_map.trailing_zeros().min(part.pages) as usize)
    }
}

impl Drop for Snapshot {
    fn drop(&mut self) {
        self.pages.slots.lock_unpoisoned().unshare();
    }
}

/// The page source of a window that a forked child must not read: a touch ends with an explanation, not with stale
/// bytes.
#[derive(Debug)]
pub struct NotInherited {
    sentence: String,
}

impl NotInherited {
    /// Creates a source that refuses with this reason.
    pub fn new(sentence: String) -> Self {
        Self { sentence }
    }
}

impl PageSource for NotInherited {
    fn channel(&self) -> Result<Box<dyn PageChannel>, FetchError> {
        Err(FetchError {
            node: self.home(0).to_string(),
            code: "not_inherited",
            detail: self.sentence.clone(),
            temporary: false,
        })
    }

    fn home(&self, _page: u64) -> Arc<str> {
        "none".into()
    }

    fn run_at(&self, _page: u64) -> u32 {
        1
    }
}
