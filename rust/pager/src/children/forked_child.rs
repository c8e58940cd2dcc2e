//! What forked children see of a window: the pages that it held when each was made, or an explanation.
//!
//! The kernel hands over a userfaultfd for a child's memory. Pages that were here are shared, copy on write; the others are
//! fetched by a thread of the *parent*. So the child may run another program at once. What it fetches counts against the
//! parent's budget, and is evicted with the help of a thread in the child: see [`super::child_eviction`].
//!
//! The awkward questions:
//! * What if the parent ends first? Without its userfaultfd, missing pages would read as zeros. A parent that ends in order
//!   gives its children all their pages first ([`Children::complete`]). For one that is killed, somebody else must hold
//!   the descriptors: see [`ChildWatch`].
//! * What if a child forks? The thread that serves it reads that message, and starts another one.
//! * How does the thread learn that the child has ended, or runs another program? Only by asking: the kernel refuses to
//!   change memory that is gone.

use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use weft_paging::PAGE_BYTES;
use weft_paging::faults::{Limits, Memory};
use weft_paging::readahead::Run;
use weft_sys::memory::Span;
use weft_sys::readiness::Waker;
use weft_sys::uffd::{Halt, Uffd, Why};
use weft_sys::{clock, memory_left_for_others};

use crate::FetchError;
use crate::blocking_reader::BlockingReader;
use crate::children::child_budget::ChildBudget;
use crate::children::child_eviction::ChildEviction;
use crate::children::child_faults::{Child, ChildFaults, REGION_NAME};
use crate::dialers::Dialers;
use crate::engine::fault_loop::{FaultLoop, LoopOptions};
use crate::lost_pages::warn;
use crate::options::Options;
use crate::page_source::{PageChannel, PageSource, Refusing};
use crate::residency::free_room::Budget;
use crate::threads::spawn;

/// How often it is checked whether a child still exists.
const CHECKED: Duration = Duration::from_millis(20);
/// How often the process that waits for its children looks at them.
const LOOKED: Duration = Duration::from_millis(2);
/// Each child may have at least so many pages: twice its readahead.
const ALLOWED_PAGES_MIN: u64 = 2048;
/// How long marking the missing pages of a child may take.
const END_DEADLINE: Duration = Duration::from_secs(30);

/// Holds the userfaultfds of children too, so that their missing pages never read as zeros, even if this process is killed.
pub trait ChildWatch: Send + Sync {
    /// A child began; `span` is where its memory may be missing.
    fn began(&self, number: u64, descriptor: BorrowedFd<'_>, span: Span);
    /// That child has ended, or has all its pages.
    fn ended(&self, number: u64);
    /// A warning was printed that a child exceeds the local memory limit.
    fn warned_of_excess(&self);
}

/// The children that this process serves.
pub(crate) struct Children {
    served: AtomicUsize,
    /// The threads that are about to exit or to call `exec`. While there is one, the children get all their pages.
    completes: AtomicUsize,
    next: AtomicU64,
    is_taken_over: AtomicBool,
    /// How many bytes of the window are watched, from its beginning on. A child may miss pages there.
    watched_bytes: AtomicU64,
    watch: OnceLock<Arc<dyn ChildWatch>>,
    /// The address of the greeting page, or 0.
    greeting_page: AtomicU64,
    budget: Arc<ChildBudget>,
    /// Whether it was said that several exceed their part together.
    are_reported: AtomicBool,
    /// Whether it was said that pages are copied faster than they are evicted.
    are_copies_reported: AtomicBool,
    limits: Limits,
    spin: Duration,
    dialers: Arc<Dialers>,
}

impl Children {
    pub fn new(options: &Options, dialers: &Arc<Dialers>, budget: Option<Arc<Budget>>) -> Self {
        let (served, completes, next, watched_bytes, watch, greeting_page, are_reported) = Default::default();
        let budget = Arc::new(ChildBudget::new(budget.unwrap_or_else(|| Arc::new(Budget::new(u64::MAX)))));
        let (limits, dialers) = (options.limits(), Arc::clone(dialers));
        Self {
            served,
            completes,
            next,
            is_taken_over: AtomicBool::new(false),
            watched_bytes,
            watch,
            greeting_page,
            budget,
            are_reported,
            are_copies_reported: AtomicBool::new(false),
            limits,
            spin: options.spin,
            dialers,
        }
    }

    /// Greets children that touch the page at this address; see [`super::orders`].
    pub fn greet_at(&self, address: u64) {
        self.greeting_page.store(address, Ordering::Release);
    }

    /// How many pages each child may have that it does not share.
    fn allowed_pages(&self, is_sharing: bool) -> u64 {
        let (limit, children) = (self.budget.limit(), self.served.load(Ordering::Relaxed).max(1) as u64);
        let is_exceeded =
            children > 1 && limit / children < ALLOWED_PAGES_MIN && self.budget.used() > limit + 4 * ALLOWED_PAGES_MIN;
        if is_exceeded && !self.are_reported.swap(true, Ordering::Relaxed) {
            self.warn_of_excess(&format!("each of {children} children needs 8 MiB; raise the limit, or start fewer"));
        }
        (self.budget.limit_now(is_sharing) / children).max(ALLOWED_PAGES_MIN)
    }

    /// Says once that pages are copied on write faster than they are evicted. The kernel copies them without a fault of ours.
    fn report_copies(&self) {
        if self.budget.is_far_exceeded() && !self.are_copies_reported.swap(true, Ordering::Relaxed) {
            self.report_excess(
                "pages shared by a fork are copied on write faster than they can be evicted; leave room for the copies, or \
                 fork before loading data",
            );
        }
    }

    /// Reports an excess that cannot be evicted.
    fn warn_of_excess(&self, cause: &str) {
        self.budget.note_stuck();
        self.report_excess(cause);
    }

    fn report_excess(&self, cause: &str) {
        if let Some(watch) = self.watch.get() {
            watch.warned_of_excess();
        }
        warn(REGION_NAME, &format!("the local memory limit is exceeded: {cause}"));
    }

    /// How many pages of the budget they take.
    pub fn counted_pages(&self) -> u64 {
        self.budget.counted()
    }

    /// Tells `watch` of every child from now on.
    pub fn report_to(&self, watch: Arc<dyn ChildWatch>) {
        self.watch.get_or_init(|| watch);
    }

    /// How many bytes of the window are watched, from its beginning on.
    pub fn watched_bytes(&self) -> u64 {
        self.watched_bytes.load(Ordering::Acquire)
    }

    /// The first `bytes` of the window are watched from now on.
    pub fn watch_until(&self, bytes: u64) {
        self.watched_bytes.store(bytes, Ordering::Release);
    }

    /// Records that the program used the memory before this pager, and may have forked.
    pub fn note_taken_over(&self) {
        self.is_taken_over.store(true, Ordering::Relaxed);
    }

    /// Whether it did.
    pub fn is_taken_over(&self) -> bool {
        self.is_taken_over.load(Ordering::Relaxed)
    }

    /// Whether pages may ever have been shared with another process.
    pub fn has_shared(&self) -> bool {
        self.is_taken_over() || self.next.load(Ordering::Relaxed) > 0
    }

    /// Records that the evictor has copied `pages` that a child may still map.
    pub fn note_unshared(&self, pages: u64) {
        self.budget.note_unshared(pages);
        // In this order, so that a child that ends meanwhile leaves no charge behind.
        self.forget_unshared();
    }

    /// Forgets those pages if no child is left.
    fn forget_unshared(&self) {
        if self.served.load(Ordering::SeqCst) == 0 {
            self.budget.note_scanned(u64::MAX);
        }
    }

    /// Serves a child in a thread of its own.
    pub fn serve(self: &Arc<Self>, child: Child) {
        let children = Arc::clone(self);
        self.served.fetch_add(1, Ordering::SeqCst);
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        let body = move || {
            if let Some(watch) = children.watch.get() {
                watch.began(number, child.uffd.as_fd(), child.span);
            }
            // If serving fails, the missing pages must not become zeros when the child's descriptor is closed.
            let (spare, span) = (child.uffd.as_fd().try_clone_to_owned(), child.span);
            if let Err(error) = children.serve_until_done(child) {
                warn(REGION_NAME, &format!("its missing pages cannot be served ({error}), and raise SIGBUS"));
                end_child(spare.expect("a descriptor for a forked child"), span.base() as u64, span.len() as u64);
            }
            if let Some(watch) = children.watch.get() {
                watch.ended(number);
            }
            children.served.fetch_sub(1, Ordering::SeqCst);
            children.forget_unshared();
        };
        // Without a thread the child would wait for ever.
        spawn("weft-child", body).expect("a thread for a forked child");
    }

    /// Returns when no child needs this process any more: each has ended, or has all its pages. Those of a child that does
    /// not fit into this machine's memory are served until then.
    pub fn complete(&self) {
        self.completes.fetch_add(1, Ordering::SeqCst);
        while self.served.load(Ordering::SeqCst) > 0 {
            std::thread::sleep(LOOKED);
        }
        // An `exec` may fail, and later children are then served on demand again.
        self.completes.fetch_sub(1, Ordering::SeqCst);
    }

    /// Returns when the child needs this process no more.
    fn serve_until_done(self: &Arc<Self>, child: Child) -> io::Result<()> {
        let (waker, children, channel) = (Arc::new(Waker::new()?), Arc::clone(self), child.memory.channel());
        let (budget, greeting_page) = (Arc::clone(&self.budget), self.greeting_page.load(Ordering::Acquire));
        let memory = ChildFaults::new(
            child,
            budget,
            greeting_page,
            Arc::clone(&waker),
            Box::new(move |child| children.serve(child)),
        )?;
        let dialers = Some(Arc::clone(&self.dialers));
        let options = LoopOptions { limits: self.limits, spin: self.spin, follows: false, waker, dialers };
        let mut engine = FaultLoop::new(memory, channel, options)?;
        let (mut checked, mut eviction) = (clock::now(), ChildEviction::new(self.limits.deadline));
        let mut is_behind = false;
        loop {
            engine.turn(Some(if is_behind { Duration::ZERO } else { CHECKED }))?;
            // Eviction may wait long for remote memory, so it begins only when no fault with a deadline is under way.
            let is_sharing = engine.memory().pages.shared_blocks() > 0;
            let (allowed, has_faults) = (self.allowed_pages(is_sharing), engine.has_faults());
            let is_due = eviction.is_due(engine.memory(), allowed);
            is_behind = is_due && !has_faults && eviction.step(engine.memory(), allowed);
            if let Some(cause) = eviction.unreported_excess(engine.memory(), allowed) {
                self.warn_of_excess(cause);
            }
            if is_due && !eviction.is_failing() {
                self.report_copies();
            }
            engine.memory().hold_faults(is_due && has_faults || is_behind);
            if clock::since(checked) < CHECKED {
                continue;
            }
            checked = clock::now();
            let completes = self.completes.load(Ordering::SeqCst) > 0;
            if engine.memory().is_gone() || completes && self.hand_over(engine.memory())? {
                return Ok(());
            }
        }
    }

    /// Gives a child all its pages, if this machine has the memory. Returns whether it has them.
    fn hand_over(&self, faults: &mut ChildFaults) -> io::Result<bool> {
        let memory = &faults.child.memory;
        let pages = std::iter::successors(memory.next_page(0), |page| memory.next_page(page + 1)).count();
        let spare = memory_left_for_others::memory(Path::new("/")).map_or(u64::MAX, |memory| memory.spare());
        if pages as u64 * PAGE_BYTES > spare {
            return Ok(false);
        }
        if pages as u64 > self.budget.limit() {
            self.warn_of_excess(
                "its parent is exiting and must hand over all inherited memory; make the parent wait for its children",
            );
        }
        let mut reader = BlockingReader::with_dialers(memory.channel(), Some(Arc::clone(&self.dialers)))?;
        // After a run has failed, its pages are read one by one: it may span several lenders.
        let (mut next, mut singles_until) = (0, 0);
        while let Some(first) = faults.child.memory.next_page(next).filter(|_| !faults.is_gone()) {
            let run = Run { first, count: faults.run_at(first).min(if first < singles_until { 1 } else { u32::MAX }) };
            next = first + u64::from(run.count.max(1));
            if run.count == 0 {
                faults.restore_run(Run { first, count: 1 })?;
            } else if let Err(error) = reader.read(first, faults.scratch(run), clock::now() + self.limits.deadline) {
                match run.count {
                    1 => faults.give_up(first, Some(&error)),
                    _ => (next, singles_until) = (first, next),
                }
            } else {
                faults.install_run(run, faults.scratch(run))?;
            }
        }
        // What is still missing was never written, or was dropped: zeros are right from now on.
        let _ = faults.child.uffd.unregister(faults.child.span.base() as u64, faults.child.span.len());
        Ok(true)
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
    fn channel(&self) -> Box<dyn PageChannel> {
        Refusing::channel(FetchError {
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
