//! The threads with which a forked child evicts the pages that it has inherited, and keeps them from reading as zeros if they are
//! lost: one for each ancestor whose pager serves it.
//!
//! The child was made with one thread, and may rely on that. So these threads end before it enters a namespace, which the kernel
//! allows only to a single thread, and when the thread that forked exits, which must end the process if it was the last.

use std::ffi::{c_int, c_void};
use std::os::fd::AsRawFd;
use std::ptr::null_mut;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicI32, AtomicPtr, AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use rustix::fs::{MemfdFlags, memfd_create};
use rustix::thread::futex;
use weft_pager::{Announcement, MeetingPages, ParentLink, Unlinked};
use weft_sys::spin_lock::Lock;
use weft_sys::{clock, files};

use crate::{growth, next_function, obstacles, own_mappings, own_stacks, page_properties, reserved_range, threads};

/// What a child has from further ancestors with pagers of their own stays in local memory, or cannot be announced.
const ANCESTORS_MAX: usize = 8;
/// How long `fork` waits for the connection to a pager. That takes so long only if its process is stopped. After an announced
/// fork, it waits as long as the thread does.
const CONNECTION_WAIT_MAX: Duration = Duration::from_secs(5);
/// How long a thread may take to disappear after its end.
const WAIT_MAX: Duration = Duration::from_secs(1);

struct Ancestor {
    /// Its meeting pages; null if this entry is free.
    pages: AtomicPtr<MeetingPages>,
    /// The thread of this process, as the C library and as the kernel know it; 0 if there is none.
    thread: AtomicU64,
    thread_id: AtomicI32,
    /// 1 once the thread has opened its files and has connected, or has failed to.
    has_begun: AtomicU32,
}

static ANCESTORS: [Ancestor; ANCESTORS_MAX] = [const {
    Ancestor {
        pages: AtomicPtr::new(null_mut()),
        thread: AtomicU64::new(0),
        thread_id: AtomicI32::new(0),
        has_begun: AtomicU32::new(0),
    }
}; ANCESTORS_MAX];
static ARE_TO_END: AtomicBool = AtomicBool::new(false);
/// Why this child has lost its inherited memory, unless that is the death of its parent.
static FAILURE: Lock<Option<std::io::Error>> = Lock::new(None);
/// The process that has the threads. A child of `vfork` or `clone` sees their records too.
static PROCESS: AtomicI32 = AtomicI32::new(0);
/// Its destructor runs when the thread that forked exits.
static EXIT_KEY: OnceLock<libc::pthread_key_t> = OnceLock::new();

impl Ancestor {
    fn pages(&self) -> Option<MeetingPages> {
        // SAFETY: it is null, or lives as long as the process.
        unsafe { self.pages.load(Ordering::Acquire).as_ref() }.copied()
    }
}

/// This process's pager serves its children from now on, if it does not already. Returns `false` if there are too many ancestors.
pub fn add_ancestor(pages: &'static MeetingPages) -> bool {
    extern "C" fn at_exit(_: *mut c_void) {
        end();
    }
    let mut key = 0;
    // SAFETY: the key is a live value, and the destructor lives as long as the process.
    if EXIT_KEY.get().is_none() && unsafe { libc::pthread_key_create(&raw mut key, Some(at_exit)) } == 0 {
        let _ = EXIT_KEY.set(key);
    }
    let pages = (&raw const *pages).cast_mut();
    let take = |each: &Ancestor| {
        let found = each.pages.compare_exchange(null_mut(), pages, Ordering::AcqRel, Ordering::Acquire);
        found.is_ok() || found == Err(pages)
    };
    ANCESTORS.iter().any(|each| each.pages.load(Ordering::Acquire) == pages) || ANCESTORS.iter().any(take)
}

/// Called in a child that has got all its pages with the fork.
#[cfg(target_arch = "x86_64")]
pub fn forget_ancestors() {
    ANCESTORS.iter().for_each(|ancestor| ancestor.pages.store(null_mut(), Ordering::Release));
}

/// One for each pager that expects a child.
pub type Announcements = [Option<Announcement>; ANCESTORS_MAX];

/// Tells the pagers that need it of the fork that this thread is about to make.
pub fn announce_fork() -> Announcements {
    ANCESTORS.each_ref().map(|ancestor| ancestor.pages().filter(|pages| pages.needs_announcement())?.announce_fork())
}

/// For tests: has the ancestors' pagers evict all that this process has inherited.
pub fn evict_inherited() {
    if PROCESS.load(Ordering::Relaxed) == rustix::process::getpid().as_raw_pid() {
        let served = ANCESTORS.iter().filter(|ancestor| ancestor.thread.load(Ordering::Acquire) != 0);
        served.filter_map(Ancestor::pages).for_each(MeetingPages::evict_inherited);
    }
}

/// Called in each forked child. Returns when the threads have connected: next, the child may drop its privileges, or its
/// parent may be killed.
pub fn begin() {
    let Some(&key) = EXIT_KEY.get() else { return };
    ARE_TO_END.store(false, Ordering::Release);
    PROCESS.store(rustix::process::getpid().as_raw_pid(), Ordering::Relaxed);
    for ancestor in &ANCESTORS {
        ancestor.thread.store(0, Ordering::Relaxed);
        ancestor.has_begun.store(0, Ordering::Relaxed);
        let Some(pages) = ancestor.pages() else { continue };
        match threads::create(serve, (&raw const *ancestor).cast_mut().cast()) {
            Ok(thread) => ancestor.thread.store(thread, Ordering::Release),
            Err(error) => {
                give_up(ancestor, pages, Unlinked::Failed(error));
                continue;
            }
        }
        let (began, limit) = (clock::now(), rustix::time::Timespec::try_from(WAIT_MAX).expect("a second"));
        let waits = || pages.needs_announcement() || clock::since(began) < CONNECTION_WAIT_MAX;
        while ancestor.has_begun.load(Ordering::Acquire) == 0 && waits() {
            let _ = futex::wait(&ancestor.has_begun, futex::Flags::PRIVATE, 0, Some(&limit));
        }
        // SAFETY: the key exists, and any value but null has its destructor called.
        unsafe { libc::pthread_setspecific(key, (&raw const ANCESTORS).cast()) };
    }
    if let Some(error) = FAILURE.with(Option::take) {
        let cause = obstacles::explain(&error);
        obstacles::warn(&format!("a forked child cannot reach its parent's pager, and gets SIGBUS: {cause}"));
    }
}

extern "C-unwind" fn serve(ancestor: *mut c_void) -> *mut c_void {
    // SAFETY: `begin` passes an entry of the static table.
    let ancestor: &Ancestor = unsafe { &*ancestor.cast() };
    threads::begin_own();
    ancestor.thread_id.store(rustix::thread::gettid().as_raw_pid(), Ordering::Release);
    let pages = ancestor.pages().expect("only this thread frees the entry");
    let connect = |()| ParentLink::connect(pages, reserved_range::own_parts);
    let link =
        files::begin_without().map_err(Unlinked::Failed).and_then(connect).map_err(|why| give_up(ancestor, pages, why));
    if let Ok(link) = &link {
        page_properties::for_each_gap(|at, len| link.report_unmapping(at as u64, len as u64));
    }
    ancestor.has_begun.store(1, Ordering::Release);
    let _ = futex::wake(&ancestor.has_begun, futex::Flags::PRIVATE, 1);
    if link.is_ok_and(|link| !link.serve(|| ARE_TO_END.load(Ordering::Acquire))) {
        ancestor.pages.store(null_mut(), Ordering::Release);
    }
    null_mut()
}

/// This child has no connection to an ancestor's pager.
fn give_up(ancestor: &Ancestor, pages: MeetingPages, why: Unlinked) {
    match why {
        Unlinked::Released => {}
        Unlinked::Lost => lose_inherited_memory(),
        Unlinked::Failed(error) if pages.needs_announcement() => {
            FAILURE.with(|failure| *failure = Some(error));
            lose_inherited_memory();
        }
        // The kernel has reported the fork, so the pager serves it all the same.
        Unlinked::Unreachable | Unlinked::Failed(_) => return,
    }
    // Before `fork` returns, so that this process's children do not look for a pager that is gone.
    ancestor.pages.store(null_mut(), Ordering::Release);
}

/// Makes every touch of inherited memory raise SIGBUS, by mapping an empty file over it. The parent was killed during the fork, or
/// cannot be reached. The C library may have read evicted pages as zeros since, so the pages that are present cannot be trusted either.
fn lose_inherited_memory() {
    let (at, len) = (reserved_range::span().0.cast(), growth::inherited_bytes() as usize);
    let (protection, flags) = (libc::PROT_READ | libc::PROT_WRITE, libc::MAP_SHARED | libc::MAP_FIXED);
    // SAFETY: the content is lost.
    let map = |file: i32| unsafe { own_mappings::mmap(at, len, protection, flags, file, 0) } != libc::MAP_FAILED;
    if len > 0 && !memfd_create("weft-lost", MemfdFlags::CLOEXEC).is_ok_and(|file| map(file.as_raw_fd())) {
        let _ = rustix::process::kill_process(rustix::process::getpid(), rustix::process::Signal::KILL);
    }
}

/// Returns when the threads are gone.
fn end() {
    if PROCESS.load(Ordering::Relaxed) != rustix::process::getpid().as_raw_pid() {
        return;
    }
    ARE_TO_END.store(true, Ordering::Release);
    for ancestor in &ANCESTORS {
        let thread @ 1.. = ancestor.thread.swap(0, Ordering::AcqRel) else { continue };
        // SAFETY: the thread is this process's, and the swap lets only one caller join it.
        threads::as_ours(|| unsafe { libc::pthread_join(thread, null_mut()) });
        let began = clock::now();
        while !own_stacks::has_ended(ancestor.thread_id.load(Ordering::Acquire)) && clock::since(began) < WAIT_MAX {
            std::thread::yield_now();
        }
    }
}

#[unsafe(no_mangle)]
extern "C" fn unshare(flags: c_int) -> c_int {
    if flags & (libc::CLONE_NEWUSER | libc::CLONE_THREAD | libc::CLONE_SIGHAND | libc::CLONE_VM) != 0 {
        end();
    }
    next_function::<extern "C" fn(c_int) -> c_int>(c"unshare")(flags)
}

#[unsafe(no_mangle)]
extern "C" fn setns(file: c_int, kinds: c_int) -> c_int {
    if kinds == 0 || kinds & (libc::CLONE_NEWUSER | libc::CLONE_NEWNS | libc::CLONE_NEWTIME) != 0 {
        end();
    }
    next_function::<extern "C" fn(c_int, c_int) -> c_int>(c"setns")(file, kinds)
}
