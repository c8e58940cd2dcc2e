//! Follows the growth of the program's memory, and hands its oldest part to the pager once it outgrows its share.
//!
//! Until then there is no pager, and a process that stays small never asks `weft run` for anything. The newest part stays
//! ordinary memory, so that first touches cost what they always do. It is small, and a thread that takes more waits until
//! older pages have left ([`crate::throttle`]).
//!
//! What if the program takes more than its share at once, before any page had to leave? It may never use that memory, and
//! first touches cost more once the pager serves it. So the pager is only made ready, and the follower looks at the resident size
//! more often the fuller it is. The more threads the program has, the more they can fill before the follower reacts, and the
//! earlier the memory is handed over ([`crate::program_threads`]).
//!
//! A forked child begins with what its parent had, which its parent's pager serves and evicts. Only what the child takes afterwards
//! counts as its own, and gets a pager of its own.

use std::ffi::c_void;
use std::io;
use std::os::fd::BorrowedFd;
use std::ptr::null_mut;
use std::sync::atomic::{AtomicI32, AtomicPtr, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use rustix::thread::futex;
use weft_pager::{
    ChildWatch, HeldChild, LOCAL_BYTES_MIN, LocalBudget, MeetingPages, Options, Pager, PrivatePages, spawn,
};
use weft_sys::memory::Span;
use weft_sys::pagemap::Pagemap;
use weft_sys::{call_pins, clock, cpu, outage};

use crate::messages::{Heard, Said, Use};
use crate::obstacles::{self, warn};
use crate::program_threads::FILLED_BYTES;
use crate::resident_size::ResidentSize;
use crate::supervisor::Supervisor;
use crate::temporary_regions::Places;
use crate::use_report::{self, LastReport};
use crate::{
    announced_forks, child_threads, gate, gate_stress, program_heap, program_threads, replaced, reserved_range,
    threads, throttle,
};

/// A process asks for its share when it uses this part of the whole.
const ASKS_AT_PART: u64 = 4;
/// The child of a paged process asks earlier, because the job is at its limit already: at this part, but not below this size.
const CHILD_ASKS_AT_PART: u64 = 64;
const CHILD_ASKS_AT_BYTES_MIN: u64 = 16 << 20;
/// While the program grows, memory is handed over in steps of this size, which huge pages have.
const STEP_BYTES: u64 = 2 << 20;
/// The part of its share that stays ordinary memory, and its limits.
const FRESH_PART: u64 = 8;
const FRESH_BYTES_MAX: u64 = 64 << 20;
/// Memory outside the heap takes at most this part of the share from it.
const OUTSIDE_PART: u64 = 2;
/// Until the follower reacts, the program may exceed its share by this part, and by what one thread fills.
const EXCESS_PART: u64 = 10;
/// Looking at the newest part takes at most this part of a CPU.
const LOOK_PART: u32 = 30;
const LOOK_MIN: Duration = Duration::from_millis(2);
const LOOK_NEAR_LIMIT: Duration = Duration::from_millis(20);
/// How fast a program can fill memory: 4 GB/s with each CPU.
const FILLED_BYTES_PER_NS: u64 = 4;
/// After this long without growth, the newest part is handed over too.
const SETTLED: Duration = Duration::from_millis(200);
/// How long the program is held back while pages do not leave. Then it gets the next part anyway. This is a last resort: an
/// evictor that is stuck says so and lifts the limit.
const ROOM_WAIT_MAX: Duration = Duration::from_secs(60);
/// How often `weft run` learns what the process uses.
const REPORTED: Duration = Duration::from_millis(500);

/// From this use on, `weft run` is asked. `u64::MAX` once it was.
static ASKS_AT: AtomicU64 = AtomicU64::new(u64::MAX);
/// From this use on, the thread that follows the growth is woken.
static WAKES_AT: AtomicU64 = AtomicU64::new(u64::MAX);
static WOKEN: AtomicU32 = AtomicU32::new(0);
/// How much of the program may be on this machine.
static LOCAL_BYTES: AtomicU64 = AtomicU64::new(0);
/// Where the memory begins that is this process's own, and not that of a parent.
static OWN_FROM: AtomicU64 = AtomicU64::new(0);
/// The name of the socket of `weft run`, and the token that it expects.
static SUPERVISOR: OnceLock<(String, String)> = OnceLock::new();
/// The process whose memory this is.
static PROCESS: AtomicI32 = AtomicI32::new(0);
/// Never freed.
static HEAP: AtomicPtr<Heap> = AtomicPtr::new(null_mut());

/// Prepares for a program of which `local_bytes` may be on this machine.
pub fn begin(supervisor: String, token: String, local_bytes: u64) {
    PROCESS.store(process_id(), Ordering::Relaxed);
    let _ = SUPERVISOR.set((supervisor, token));
    LOCAL_BYTES.store(local_bytes, Ordering::Relaxed);
    ASKS_AT.store(local_bytes / ASKS_AT_PART, Ordering::Release);
    throttle::allow(local_bytes);
    reserved_range::tell(used);
    gate::tell(gate::Paging { is_own_memory, absent_bytes, pinnable_bytes, has_follower: has_begun, wake_follower });
}

/// The program uses the room up to `until` now. Called while its heap is locked.
fn used(until: u64) {
    if until > WAKES_AT.load(Ordering::Relaxed) {
        wake_follower();
    }
    let asks_at = ASKS_AT.load(Ordering::Relaxed);
    if until > asks_at
        && ASKS_AT.compare_exchange(asks_at, u64::MAX, Ordering::AcqRel, Ordering::Relaxed).is_ok()
        && let Err(error) = threads::as_ours(start_follower)
    {
        give_up(&io::Error::other(format!("cannot start a thread: {error}")));
    }
    hold_back(until);
}

fn start_follower() -> io::Result<()> {
    gate::arm();
    threads::start(follow)
}

/// Returns when the room may be used up to `until`, and the program is within the other limits of [`throttle`].
pub fn hold_back(until: u64) {
    if !throttle::allows(until) {
        let stalls = heap().and_then(|heap| heap.served.get()).map(|served| served.pager.stalls());
        stalls.inspect(|stalls| stalls.begin(clock::now()));
        throttle::await_allowed(until, wake_follower);
        stalls.inspect(|stalls| stalls.end(clock::now()));
    }
}

fn wake_follower() {
    WOKEN.fetch_add(1, Ordering::Release);
    let _ = futex::wake(&WOKEN, futex::Flags::PRIVATE, 1);
}

fn process_id() -> i32 {
    // SAFETY: this has no conditions.
    unsafe { libc::getpid() }
}

/// Whether the caller is the process whose memory this is, and no child of `vfork` or a raw `clone`.
fn is_own_memory() -> bool {
    PROCESS.load(Ordering::Relaxed) == process_id()
}

fn heap() -> Option<&'static Heap> {
    // SAFETY: it is null, or was leaked.
    unsafe { HEAP.load(Ordering::Acquire).as_ref() }
}

/// In a forked child: its own memory begins after that of its parent.
pub fn begin_anew() {
    PROCESS.store(process_id(), Ordering::Relaxed);
    if let Some(parents) = heap().filter(|heap| heap.serves_children()) {
        OWN_FROM.store(parents.claimed.load(Ordering::Acquire), Ordering::Relaxed);
    }
    HEAP.store(null_mut(), Ordering::Relaxed);
    if SUPERVISOR.get().is_some() {
        WAKES_AT.store(u64::MAX, Ordering::Relaxed);
        let (until, local_bytes) = (reserved_range::used_until(), LOCAL_BYTES.load(Ordering::Relaxed));
        let early_bytes = (local_bytes / CHILD_ASKS_AT_PART).max(CHILD_ASKS_AT_BYTES_MIN);
        let unasked_bytes =
            (local_bytes / ASKS_AT_PART).min(if inherited_bytes() > 0 { early_bytes } else { u64::MAX });
        ASKS_AT.store(until + unasked_bytes, Ordering::Relaxed);
        throttle::allow_filling();
        throttle::allow(until + local_bytes);
    }
}

/// How much of the room, from its beginning on, the pagers of this process's ancestors serve.
pub fn inherited_bytes() -> u64 {
    OWN_FROM.load(Ordering::Relaxed)
}

/// How much of the room, from its beginning on, this process's pager and those of its ancestors serve.
pub fn handed_over_bytes() -> u64 {
    heap().map_or_else(inherited_bytes, |heap| heap.handed_over.load(Ordering::Acquire))
}

/// An upper bound on the content of the room that is not resident.
fn absent_bytes() -> u64 {
    let pager = heap().and_then(|heap| heap.served.get()).map(|served| &served.pager);
    let resident_bytes = |pager: &Pager| pager.own_bytes().saturating_sub(pager.compressed().memory_bytes);
    inherited_bytes() + pager.map_or(0, |pager| pager.content_bytes().0.saturating_sub(resident_bytes(pager)))
}

/// How much the buffers of system calls may keep resident: the part that a process may use without asking.
fn pinnable_bytes() -> u64 {
    let part = if inherited_bytes() > 0 { CHILD_ASKS_AT_PART } else { ASKS_AT_PART };
    heap().map_or_else(|| LOCAL_BYTES.load(Ordering::Relaxed), Heap::share_bytes) / part
}

/// The meeting pages of this process's pager, if the next fork must be announced to it.
pub fn announced_pages() -> Option<&'static MeetingPages> {
    heap()
        .filter(|heap| heap.serves_children())?
        .served
        .get()?
        .meeting_pages
        .get()
        .filter(|pages| pages.needs_announcement())
}

/// Checks that the pager can serve another child.
///
/// # Errors
/// Why not, for people.
pub fn admit_child() -> Result<(), String> {
    let served = heap().filter(|heap| heap.serves_children()).and_then(|heap| heap.served.get());
    served.map_or(Ok(()), |served| served.pager.admit_child())
}

/// The process is about to end. Returns when its children need it no more.
///
/// A child of `vfork` ends here too, in the memory of its parent, which goes on.
pub fn end() {
    if !is_own_memory() {
        return;
    }
    if let Some(served) = heap().and_then(|heap| heap.served.get()) {
        served.pager.complete_children();
    }
    heap().filter(|heap| heap.has_handed_over()).inspect(|heap| heap.last_report.request(wake_follower));
}

/// Whether this process has a pager, or is about to get one.
pub fn has_begun() -> bool {
    heap().is_some()
}

/// Lets the program grow without limit, and says why.
fn give_up(error: &io::Error) {
    obstacles::report(&obstacles::explain(error));
    if let Some(heap) = heap() {
        let _ = heap.supervisor.say(&Said::Unserved {});
    }
    throttle::lift();
}

/// The program's memory, as far as it is this process's own.
struct Heap {
    supervisor: Supervisor,
    /// How much of it may be on this machine.
    share: AtomicU64,
    outage_timeout: Duration,
    /// Where it begins in the room, and up to where the pager serves it.
    own_from: u64,
    handed_over: AtomicU64,
    /// Up to where it does, or is about to. A child that is forked in between must not serve that itself.
    claimed: AtomicU64,
    /// What memory outside the heap takes of the share.
    outside_bytes: AtomicU64,
    last_report: LastReport,
    served: OnceLock<Served>,
}

struct Served {
    pager: Pager,
    pages: Arc<PrivatePages>,
    places: Places,
    /// Set at the first hand-over.
    meeting_pages: OnceLock<MeetingPages>,
    /// The budget that the pager was last given; 0 before it serves anything.
    budget_bytes: AtomicU64,
}

/// The thread that follows the growth.
extern "C-unwind" fn follow(_: *mut c_void) -> *mut c_void {
    threads::begin_own();
    if let Err(error) = obstacles::check_open_files().and_then(|()| connect()).and_then(Heap::follow) {
        give_up(&error);
    }
    null_mut()
}

fn connect() -> io::Result<&'static Heap> {
    let (name, token) = SUPERVISOR.get().expect("set before any memory is counted");
    let (supervisor, share, outage_timeout) = Supervisor::connect(name, token)?;
    let own_from = OWN_FROM.load(Ordering::Relaxed);
    let heap: &'static Heap = Box::leak(Box::new(Heap {
        supervisor,
        share: AtomicU64::new(share),
        outage_timeout,
        own_from,
        handed_over: AtomicU64::new(own_from),
        claimed: AtomicU64::new(own_from),
        outside_bytes: AtomicU64::new(0),
        last_report: LastReport::default(),
        served: OnceLock::new(),
    }));
    throttle::starting_threads(|| spawn("weft-listen", || heap.listen())).map_err(io::Error::other)?;
    HEAP.store((&raw const *heap).cast_mut(), Ordering::Release);
    Ok(heap)
}

impl Heap {
    /// How much of the heap may be on this machine.
    fn share_bytes(&self) -> u64 {
        let share = self.share.load(Ordering::Relaxed);
        share - self.outside_bytes.load(Ordering::Relaxed).min(share / OUTSIDE_PART)
    }

    /// How much of the newest memory stays ordinary.
    fn fresh_bytes(&self) -> u64 {
        (self.share.load(Ordering::Relaxed) / FRESH_PART).clamp(STEP_BYTES, FRESH_BYTES_MAX)
    }

    /// What is left for the pager beside so much ordinary memory.
    fn budget_bytes(&self, ordinary_bytes: u64) -> u64 {
        self.share_bytes().saturating_sub(ordinary_bytes).max(LOCAL_BYTES_MIN)
    }

    fn has_handed_over(&self) -> bool {
        self.handed_over.load(Ordering::Acquire) > self.own_from
    }

    /// Whether a child that is forked now gets its missing pages from the pager.
    fn serves_children(&self) -> bool {
        self.claimed.load(Ordering::Acquire) > self.own_from
            && self.served.get().is_some_and(|served| served.pager.serves_children())
    }

    /// Hands memory to the pager as the program grows. Returns only with an error.
    fn follow(&'static self) -> io::Result<()> {
        let pagemap = Pagemap::open().map_err(|error| {
            io::Error::other(format!("it cannot open /proc/self/pagemap ({error}); run `weft run` as root"))
        })?;
        let mut runs = Vec::new();
        let mut reported = clock::now();
        let (mut known_until, mut grew, mut most_here) = (0, reported, 0);
        let mut resident = ResidentSize::new(self.own_from > 0);
        let filled_bytes_per_ns = FILLED_BYTES_PER_NS * cpu::allowed_count() as u64;
        loop {
            let woken = WOKEN.load(Ordering::Acquire);
            let (until, share, fresh) = (reserved_range::used_until(), self.share_bytes(), self.fresh_bytes());
            if until > known_until {
                (known_until, grew) = (until, clock::now());
            }
            let may_outgrow = until - self.own_from > share - fresh / 2;
            if may_outgrow || self.has_handed_over() {
                self.check_gate()?;
            }
            let served = if may_outgrow { Some(self.served()?) } else { self.served.get() };
            let began = clock::now();
            let is_report_wanted = self.last_report.is_requested();
            let is_report_due = is_report_wanted || clock::since(reported) > REPORTED;
            // Read before the size, so that what is populated in between counts against the allowance.
            let populated = throttle::populated_bytes();
            // A scan of gigabytes takes so long that it cannot be repeated in time. While the whole process fits, none is needed.
            let bound = resident
                .bytes()
                .filter(|bytes| *bytes <= share - fresh / 2 && !self.has_handed_over() && !is_report_due);
            let mut here = bound.map_or_else(|| self.look(&pagemap, &mut runs), Ok)?;
            if bound.is_none() {
                resident.note_heap(here + served.map_or(0, |served| served.pager.own_bytes()));
                self.outside_bytes.store(resident.charged_bytes(), Ordering::Relaxed);
            }
            let spare = (share + share / EXCESS_PART + FILLED_BYTES).saturating_sub(here);
            let left = share.saturating_sub(here);
            // In this order, so that each new thread is either counted here or waits.
            if may_outgrow && !self.has_handed_over() {
                throttle::limit_filling(spare / FILLED_BYTES, populated + left);
            } else {
                throttle::allow_filling();
            }
            let unnoticed = program_threads::count() * FILLED_BYTES;
            let is_near = here > share - fresh / 2 || may_outgrow && unnoticed > spare;
            let (allowed, pause) = match served {
                Some(served) if self.has_handed_over() || is_near => {
                    // A program that has stopped growing needs no ordinary memory, and the pager can use its room.
                    let kept = if clock::since(grew) < SETTLED && !gate_stress::is_on() { fresh } else { 0 };
                    let end = newest(&runs, kept / 2).max(until.saturating_sub(kept));
                    let allowed = until + fresh / 4;
                    self.hand_over(served, end.next_multiple_of(STEP_BYTES).min(until), allowed)?;
                    throttle::allow_filling();
                    here = self.look(&pagemap, &mut runs)?;
                    (allowed, if kept == 0 { REPORTED } else { SETTLED })
                }
                // Memory that was taken and not touched may fill up at any time.
                _ if may_outgrow => {
                    let filling = Duration::from_nanos(left.min(spare - unnoticed) / filled_bytes_per_ns);
                    // Close to the limit, looking often matters more than what it costs.
                    let pause = filling.max((clock::since(began) * LOOK_PART).min(LOOK_NEAR_LIMIT));
                    (until + left, pause.clamp(LOOK_MIN, REPORTED))
                }
                _ => (self.own_from + share, REPORTED),
            };
            throttle::allow(allowed);
            // After the hand-over, the pager knows the peak of nearly all memory.
            most_here = if self.has_handed_over() { here } else { most_here.max(here) };
            if is_report_due {
                reported = clock::now();
                self.report(here, std::mem::take(&mut most_here))?;
            }
            if is_report_wanted {
                self.last_report.confirm();
            }
            // Before the program has to wait.
            WAKES_AT.store(until.max(allowed - fresh / 2), Ordering::Release);
            sleep(woken, pause);
            WAKES_AT.store(u64::MAX, Ordering::Release);
        }
    }

    /// Fails if the gate keeps this process from being paged. The pager must then admit all pages.
    fn check_gate(&self) -> io::Result<()> {
        let Some(cause) = gate::obstacle() else { return Ok(()) };
        if let Some(Served { pager, .. }) = self.served.get() {
            pager.set_local(LocalBudget::Bytes(pager.span().len() as u64)).map_err(io::Error::other)?;
        }
        Err(io::Error::other(cause))
    }

    /// Finds what is here of the memory that the pager does not serve. Returns how much it is.
    fn look(&self, pagemap: &Pagemap, runs: &mut Vec<(u64, u64)>) -> io::Result<u64> {
        let (base, mut here) = (reserved_range::span().0 as u64, 0);
        runs.clear();
        for part in replaced::parts(self.handed_over.load(Ordering::Relaxed), reserved_range::used_until()) {
            if part.is_ours {
                pagemap.resident(base + part.from, base + part.to, |from, to| {
                    here += to - from;
                    runs.push((from - base, to - base));
                })?;
            }
        }
        Ok(here)
    }

    /// Has the pager serve the room up to `until`. Waits until it has made room for ordinary memory up to `allowed`.
    fn hand_over(&self, served: &'static Served, until: u64, allowed: u64) -> io::Result<()> {
        if until > self.handed_over.load(Ordering::Relaxed) {
            // In this order: a thread that ends paging either fetches these pages too, or keeps them ordinary.
            call_pins::watch_until(reserved_range::at(until) as u64);
            self.check_gate()?;
            if !self.has_handed_over() {
                let pages = served.pager.meeting_pages()?;
                match served.meeting_pages.get_or_init(|| pages) {
                    pages if pages.needs_announcement() => announced_forks::begin(),
                    pages => _ = child_threads::add_ancestor(pages),
                }
            }
            let _no_fork = announced_forks::exclude();
            self.claimed.store(until, Ordering::Release);
            replaced::hold(|| {
                let parts = replaced::parts(self.handed_over.load(Ordering::Relaxed), until);
                let ours = parts.iter().filter(|part| part.is_ours);
                let ours: Vec<_> = ours.map(|part| (part.from - self.own_from, part.to - self.own_from)).collect();
                served.pager.take_over(until - self.own_from, &ours)
            })?;
            self.handed_over.store(until, Ordering::Release);
        }
        let ordinary_bytes = allowed - self.handed_over.load(Ordering::Relaxed);
        let budget_bytes = self.budget_bytes(ordinary_bytes);
        // Setting it again would undo what the pager has given up for a machine that is short of memory.
        if served.budget_bytes.swap(budget_bytes, Ordering::Relaxed) != budget_bytes {
            served.pager.set_local(LocalBudget::Bytes(budget_bytes)).map_err(io::Error::other)?;
        }
        let began = clock::now();
        let may_wait = || clock::since(began) < ROOM_WAIT_MAX || outage::is_waited_out(self.outage_timeout);
        while !served.pager.await_budget(clock::now() + SETTLED) && may_wait() {
            self.check_gate()?;
            throttle::keep_waiting();
            // `weft run` replaces a failing lender only when it hears of it.
            self.report(ordinary_bytes, ordinary_bytes)?;
        }
        Ok(())
    }

    /// The pager, which is started at the first call.
    fn served(&'static self) -> io::Result<&'static Served> {
        self.served.get().map_or_else(|| throttle::starting_threads(|| self.serve()), Ok)
    }

    fn serve(&'static self) -> io::Result<&'static Served> {
        let (base, len) = reserved_range::span();
        let own_from = self.own_from as usize;
        // SAFETY: the room is never unmapped.
        let span = unsafe { Span::from_raw(base.add(own_from), len - own_from) };
        let local = LocalBudget::Bytes(self.budget_bytes(self.fresh_bytes()));
        let outage_timeout = self.outage_timeout;
        let options =
            Options { local, outage_timeout, serves_children: true, outgrows_machine: true, ..Options::default() };
        let watch = Some(Arc::new(Watch(self)) as Arc<dyn ChildWatch>);
        let (pager, pages) = Pager::over(span, watch, &options).map_err(io::Error::other)?;
        if !pager.serves_system_calls() && !call_pins::are_in_use() {
            let what = "this process has no permission to handle page faults in system calls: run it as root, or make \
                 /dev/userfaultfd readable and writable by it";
            return Err(io::Error::other(what));
        }
        pager.on_lost_page(|| drop(heap().map(|heap| heap.supervisor.say(&Said::PageLost {}))));
        spawn("weft-places", move || self.ask_for_places()).map_err(io::Error::other)?;
        spawn("weft-purge", program_heap::purge_for_ever).map_err(io::Error::other)?;
        if gate_stress::is_on() {
            spawn("weft-stress", move || gate_stress::serve(|| self.evict_all())).map_err(io::Error::other)?;
        }
        Ok(self.served.get_or_init(|| Served {
            pager,
            pages,
            places: Places::default(),
            meeting_pages: OnceLock::new(),
            budget_bytes: AtomicU64::new(0),
        }))
    }

    /// Evicts every page that can leave. Returns `false` while the follower has not handed all of them over.
    fn evict_all(&self) -> bool {
        let until = self.handed_over.load(Ordering::Acquire);
        if self.has_handed_over() && until < reserved_range::used_until() {
            wake_follower();
            return false;
        }
        let _ = self.served.wait().pager.forget(0, until - self.own_from);
        true
    }

    fn ask_for_places(&self) {
        let pages = &self.served.wait().pages;
        while let Some(count) = pages.await_request() {
            let size_bytes = count * weft_paging::PAGE_BYTES;
            if self.supervisor.say(&Said::Place { size_bytes }).is_err() {
                pages.refuse_place("`weft run` has exited");
            }
            // The answer ends the request. Until then, `await_request` would return at once.
            pages.await_answer();
        }
    }

    /// Reports the use, given how much ordinary memory there is, and was at most since the last report.
    fn report(&self, ordinary_bytes: u64, ordinary_peak_bytes: u64) -> io::Result<()> {
        let outside_bytes = self.outside_bytes.load(Ordering::Relaxed);
        let (whole_bytes, peak_bytes) = (outside_bytes + ordinary_bytes, outside_bytes + ordinary_peak_bytes);
        let mut used =
            Use { here_bytes: ordinary_bytes, charged_bytes: whole_bytes, whole_bytes, peak_bytes, ..Use::default() };
        if let Some(served) = self.served.get() {
            use_report::add_paged(&mut used, &served.pager, &served.pages);
            for state in served.places.states() {
                self.supervisor.say(&state)?;
            }
        }
        if let Some(age) = outage::age() {
            self.supervisor.say(&Said::Outage { age_ms: age.as_millis() as u64 })?;
        }
        self.supervisor.say(&Said::Use(used))
    }

    /// Does what `weft run` says, until it ends. The program's memory ends with it.
    fn listen(&self) {
        loop {
            match self.supervisor.hear() {
                Ok((heard, _)) => {
                    if let Err(error) = self.heed(heard) {
                        warn(&format!("invalid response from `weft run`: {error}"));
                    }
                }
                Err(_) => {
                    warn("`weft run` has exited, and the program's remote memory is lost");
                    let _ = rustix::process::kill_process(rustix::process::getpid(), rustix::process::Signal::KILL);
                }
            }
        }
    }

    fn heed(&self, heard: Heard) -> io::Result<()> {
        if let Heard::Local { size_bytes, .. } = heard {
            self.share.store(size_bytes, Ordering::Relaxed);
            wake_follower();
            return Ok(());
        }
        // All others answer a request of the pager.
        let Some(Served { pages, places, .. }) = self.served.get() else { return Ok(()) };
        match heard {
            Heard::Place(info) => {
                places.add(*info, pages).inspect_err(|error| pages.refuse_place(&error.to_string()))?
            }
            Heard::Outage {} => outage::note(),
            Heard::NoPlace { reason } => pages.refuse_place(&reason),
            Heard::Grant { number, grant, is_encrypted } => places.renew(number, &grant, is_encrypted),
            Heard::Layout { number, region } => places.set_layout(number, region)?,
            Heard::Address { number, lender } => places.set_address(number, &lender),
            Heard::Local { .. } | Heard::File {} => {}
        }
        Ok(())
    }
}

/// The offset after which only the newest `kept` bytes are.
fn newest(runs: &[(u64, u64)], kept: u64) -> u64 {
    let mut left = kept;
    for (from, to) in runs.iter().rev() {
        if to - from >= left {
            return to - left;
        }
        left -= to - from;
    }
    0
}

/// Sleeps for `limit`, or until the program takes more memory than when `woken` was read.
fn sleep(woken: u32, limit: Duration) {
    let limit = rustix::time::Timespec::try_from(limit).expect("at most a second");
    let _ = futex::wait(&WOKEN, futex::Flags::PRIVATE, woken, Some(&limit));
}

/// Has `weft run` hold the memory of forked children too.
struct Watch(&'static Heap);

impl ChildWatch for Watch {
    fn began(&self, number: u64, descriptor: BorrowedFd<'_>, child: HeldChild) {
        let HeldChild { address, size_bytes, greeting_address, process } = child;
        let child = Said::Child { number, address, size_bytes, greeting_address, process, parent: process_id() };
        let _ = self.0.supervisor.pass_on(&child, Some(descriptor));
    }

    fn ended(&self, number: u64) {
        let _ = self.0.supervisor.say(&Said::ChildEnded { number });
    }

    fn warned_of_excess(&self) {
        let _ = self.0.supervisor.say(&Said::ChildExceeds {});
    }
}
