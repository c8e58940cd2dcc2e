//! What forked children see of a window: the pages that it held when each was made, or an explanation.
//!
//! The pager [gets a userfaultfd](super::newborn) for a child's memory. Pages that were here are shared, copy on write; the others are
//! fetched by a thread of the *parent*. So the child may run another program at once. What it fetches counts against the
//! parent's budget, and is evicted with the help of a thread in the child: see [`super::child_eviction`].
//!
//! The awkward questions:
//! * What if the parent ends first? Without its userfaultfd, missing pages would read as zeros. A parent that ends in order
//!   gives its children all their pages first ([`Children::complete`]). For one that is killed, others hold the
//!   descriptors too: see [`super::lost_children`].
//! * What if a child forks? The thread that serves it reads that message, and has another one started.
//! * How does the thread learn that the child has ended, or runs another program? Only by asking: the kernel refuses to
//!   change memory that is gone.

use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::mpsc::{self, Receiver, Sender};
use std::sync::{Arc, Mutex, OnceLock};
use std::thread::JoinHandle;
use std::time::Duration;

use weft_paging::PAGE_BYTES;
use weft_paging::faults::Limits;
use weft_sys::lock::MutexExt;
use weft_sys::readiness::Waker;
use weft_sys::uffd::Features;
use weft_sys::{clock, memory_left_for_others};

use crate::FetchError;
use crate::announcer::Announcer;
use crate::blocking_reader::BlockingReader;
use crate::children::child_budget::ChildBudget;
use crate::children::child_eviction::ChildEviction;
use crate::children::child_faults::ChildFaults;
use crate::children::child_files::make_room_for;
use crate::children::child_link::Contact;
use crate::children::hand_over::copy_missing_pages;
use crate::children::lost_children::HeldChild;
use crate::children::newborn::{Inheritance, Newborn};
use crate::children::orders::MeetingPages;
use crate::dialers::Dialers;
use crate::engine::fault_loop::{FaultLoop, LoopOptions};
use crate::error_messages::PagerError;
use crate::options::Options;
use crate::page_source::{PageChannel, PageSource, Refusing};
use crate::residency::free_room::Budget;
use crate::threads::spawn;

/// How often it is checked whether a child still exists. Many idle children are checked 2,000 times a second together.
const CHECKED: Duration = Duration::from_millis(20);
const CHECKED_PER_CHILD: Duration = Duration::from_micros(500);
/// How often the process that waits for its children looks at them.
const LOOKED: Duration = Duration::from_millis(2);
/// Each child may have at least so many pages: twice its readahead.
const ALLOWED_PAGES_MIN: u64 = 2048;
/// How long a fork waits for the descriptors of children that have exited.
const ADMISSION_PATIENCE: Duration = Duration::from_millis(200);
/// How long an announced child may take to connect, which includes the fork itself. None comes if it is killed first, so a
/// process that is about to exit waits less long.
const ANNOUNCED_PATIENCE: Duration = Duration::from_secs(60);
const ANNOUNCED_PATIENCE_AT_EXIT: Duration = Duration::from_secs(10);

/// Holds the userfaultfds of children too, so that their missing pages never read as zeros, even if this process is killed.
pub trait ChildWatch: Send + Sync {
    /// A child began.
    fn began(&self, number: u64, descriptor: BorrowedFd<'_>, child: HeldChild);
    /// That child has ended, or has all its pages.
    fn ended(&self, number: u64);
    /// A warning was printed that a child exceeds the local memory limit.
    fn warned_of_excess(&self);
}

/// A child that was just forked, and whether there are enough descriptors for it.
struct Arrival {
    number: u64,
    child: Newborn,
    room: Result<(), String>,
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
    meeting_pages: OnceLock<MeetingPages>,
    /// Children without a thread, as many as there are descriptors. `None` ends the thread that takes them.
    arrivals: Sender<Option<Arrival>>,
    arrived: Mutex<Option<Receiver<Option<Arrival>>>>,
    /// Odd while the kernel's messages are being read.
    readings: AtomicU64,
    announcer: Arc<Announcer>,
    /// Whether it was said that one cannot be served.
    is_failure_reported: AtomicBool,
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
    pub fn new(
        options: &Options,
        dialers: &Arc<Dialers>,
        announcer: &Arc<Announcer>,
        budget: Option<Arc<Budget>>,
    ) -> Self {
        let (served, completes, next, watched_bytes, watch, meeting_pages, are_reported) = Default::default();
        let (arrivals, arrived) = mpsc::channel();
        let budget = Arc::new(ChildBudget::new(budget.unwrap_or_else(|| Arc::new(Budget::new(u64::MAX)))));
        let (limits, dialers) = (options.limits(), Arc::clone(dialers));
        Self {
            served,
            completes,
            next,
            is_taken_over: AtomicBool::new(false),
            watched_bytes,
            watch,
            meeting_pages,
            arrivals,
            arrived: Mutex::new(Some(arrived)),
            readings: AtomicU64::new(0),
            announcer: Arc::clone(announcer),
            is_failure_reported: AtomicBool::new(false),
            budget,
            are_reported,
            are_copies_reported: AtomicBool::new(false),
            limits,
            spin: options.spin,
            dialers,
        }
    }

    /// Greets children that touch these pages; see [`super::orders`].
    pub fn meet_at(&self, pages: MeetingPages) {
        self.meeting_pages.get_or_init(|| pages);
    }

    /// Whether children are served, and their forks must be [announced](super::newborn).
    pub fn are_announced(&self) -> bool {
        self.meeting_pages.get().is_some_and(|pages| pages.needs_announcement())
    }

    /// Whether a fault at this address announces a fork.
    pub fn is_greeting_page(&self, address: u64) -> bool {
        self.meeting_pages.get().is_some_and(|pages| pages.greeting_address() == address)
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
        self.announcer.warn(&format!("in a forked child: the local memory limit is exceeded: {cause}"));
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

    /// Checks that another child can be served. Children that have just exited are noticed a moment later.
    pub fn admit(&self) -> Result<(), String> {
        let began = clock::now();
        loop {
            // While messages are being handled, the child of the previous fork may not be counted yet.
            let uncounted = usize::from(self.readings.load(Ordering::SeqCst) % 2 == 1);
            let room = make_room_for(self.served.load(Ordering::SeqCst) + uncounted + 1);
            if room.is_ok() || clock::since(began) > ADMISSION_PATIENCE {
                return room;
            }
            std::thread::sleep(CHECKED);
        }
    }

    /// Marks the time in which the kernel's messages are read and handled, by one thread at a time. A `fork` returns as soon as
    /// its message is read, which is before its child is counted.
    pub fn begin_reading(&self) -> impl Drop {
        struct Reading<'a>(&'a AtomicU64);
        impl Drop for Reading<'_> {
            fn drop(&mut self) {
                self.0.fetch_add(1, Ordering::SeqCst);
            }
        }
        self.readings.fetch_add(1, Ordering::SeqCst);
        Reading(&self.readings)
    }

    /// Has a child served in a thread of its own. A fault loop must not start that itself: it would need locks of the C library,
    /// which a thread of the program may hold while it waits for a page.
    pub fn serve(&self, child: Newborn) {
        let room = make_room_for(self.served.fetch_add(1, Ordering::SeqCst) + 1);
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        let _ = self.arrivals.send(Some(Arrival { number, child, room }));
    }

    /// Starts the thread that starts those of the children.
    pub fn start(self: &Arc<Self>) -> Result<JoinHandle<()>, PagerError> {
        let (children, arrived) = (Arc::clone(self), self.arrived.lock_unpoisoned().take().expect("started once"));
        spawn("weft-children", move || arrived.iter().map_while(|arrival| arrival).for_each(|one| children.begin(one)))
    }

    /// Ends that thread.
    pub fn stop(&self) {
        let _ = self.arrivals.send(None);
    }

    fn begin(self: &Arc<Self>, Arrival { number, child, room }: Arrival) {
        // The thread takes it, unless none can be started.
        let child = Arc::new(Mutex::new(Some(child)));
        let (children, given) = (Arc::clone(self), Arc::clone(&child));
        let body = move || children.attend(number, given.lock_unpoisoned().take().expect("taken once"), Ok(()));
        let start = |()| spawn("weft-child", body).map_err(|error| format!("{error}; raise `ulimit -u` or pids.max"));
        if let Err(cause) = room.and_then(start) {
            self.attend(number, child.lock_unpoisoned().take().expect("taken once"), Err(cause));
        }
    }

    /// Serves a child to its end, if it `can` be. If that fails, the missing pages must not become zeros.
    fn attend(self: &Arc<Self>, number: u64, Newborn { inheritance, arrival }: Newborn, can: Result<(), String>) {
        let (began, span) = (clock::now(), inheritance.span);
        let pages = *self.meeting_pages.get().expect("no child is served before there are meeting pages");
        let is_overdue = || {
            let is_exiting = self.completes.load(Ordering::SeqCst) > 0;
            can.is_err()
                || clock::since(began) > if is_exiting { ANNOUNCED_PATIENCE_AT_EXIT } else { ANNOUNCED_PATIENCE }
        };
        match arrival.contact(span, is_overdue) {
            Ok(Some(contact)) => {
                let (uffd, (address, size_bytes)) =
                    (Arc::clone(&contact.uffd), (span.base() as u64, span.len() as u64));
                let held = HeldChild {
                    address,
                    size_bytes,
                    greeting_address: pages.greeting_address(),
                    process: contact.process,
                };
                self.watch.get().inspect(|watch| watch.began(number, uffd.as_fd(), held));
                let serve = |()| self.serve_until_done(inheritance, contact, pages).map_err(|error| error.to_string());
                if let Err(cause) = can.and_then(serve) {
                    self.report_failure(&cause);
                    held.end(&uffd, pages.features.has(Features::POISON));
                }
                self.watch.get().inspect(|watch| watch.ended(number));
            }
            Ok(None) => can.err().into_iter().for_each(|cause| self.report_failure(&cause)),
            Err(error) => self.report_failure(&error.to_string()),
        }
        self.served.fetch_sub(1, Ordering::SeqCst);
        self.forget_unshared();
    }

    fn report_failure(&self, cause: &str) {
        if !self.is_failure_reported.swap(true, Ordering::Relaxed) {
            self.announcer.warn(&format!("a forked child cannot be served, and gets SIGBUS: {cause}"));
        }
    }

    /// Returns when no child needs this process any more: each has ended, or has all its pages. Those of a child that does
    /// not fit into this machine's memory are served until then.
    pub fn complete(&self) {
        self.completes.fetch_add(1, Ordering::SeqCst);
        let reading = Some(self.readings.load(Ordering::SeqCst)).filter(|count| count % 2 == 1);
        while reading == Some(self.readings.load(Ordering::SeqCst)) || self.served.load(Ordering::SeqCst) > 0 {
            std::thread::sleep(LOOKED);
        }
        // An `exec` may fail, and later children are then served on demand again.
        self.completes.fetch_sub(1, Ordering::SeqCst);
    }

    /// Returns when the child needs this process no more.
    fn serve_until_done(self: &Arc<Self>, child: Inheritance, contact: Contact, pages: MeetingPages) -> io::Result<()> {
        let (waker, children, channel) = (Arc::new(Waker::new()?), Arc::clone(self), child.memory.channel());
        let memory = ChildFaults::new(
            child,
            contact,
            Arc::clone(&self.budget),
            pages,
            Arc::clone(&self.announcer),
            Arc::clone(&waker),
            Box::new(move |child| children.serve(child)),
        )?;
        let dialers = Some(Arc::clone(&self.dialers));
        let options = LoopOptions { limits: self.limits, spin: self.spin, follows: false, waker, dialers };
        let mut engine = FaultLoop::new(memory, channel, options)?;
        let children = || self.served.load(Ordering::Relaxed);
        let (mut checked, mut eviction) = (clock::now(), ChildEviction::new(self.limits.deadline, children()));
        let mut is_behind = false;
        loop {
            let pause = CHECKED.max(CHECKED_PER_CHILD * children() as u32);
            let is_busy = is_behind || engine.memory().is_stressed;
            engine.turn(Some(if is_busy { Duration::ZERO } else { pause }))?;
            check_marked(engine.memory())?;
            // Eviction may wait long for remote memory, so it begins only when no fault with a deadline is under way.
            let is_sharing = engine.memory().pages.shared_blocks() > 0;
            let (allowed, has_faults) = (self.allowed_pages(is_sharing), engine.has_faults());
            if engine.memory().is_stressed && !has_faults {
                eviction.evict_all(engine.memory());
            }
            let is_due = eviction.is_due(engine.memory(), allowed);
            is_behind = is_due && !has_faults && eviction.step(engine.memory(), allowed, children());
            if let Some(cause) = eviction.unreported_excess(engine.memory(), allowed) {
                self.warn_of_excess(cause);
            }
            if is_due && !eviction.is_failing() {
                self.report_copies();
            }
            let awaits_lender = eviction.is_failing() && weft_sys::outage::is_waited_out(self.limits.outage_timeout);
            engine.memory().hold_faults(is_due && has_faults || is_behind || awaits_lender);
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
        let reader = BlockingReader::with_dialers(memory.channel(), Some(Arc::clone(&self.dialers)))?;
        copy_missing_pages(faults, reader, self.limits.fault_max())?;
        check_marked(faults)?;
        faults.release();
        Ok(true)
    }
}

/// Ends the service of a child with a lost page that only the child itself can mark.
fn check_marked(faults: &ChildFaults) -> io::Result<()> {
    match faults.has_unmarked_loss {
        true => Err(io::Error::other("a page is lost, and this kernel cannot mark it alone in another process")),
        false => Ok(()),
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
