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
use weft_pager::{ParentLink, Unlinked};
use weft_sys::memory::{PAGE_BYTES, Span};
use weft_sys::{clock, files};

use crate::{growth, next_function, own_mappings, own_stacks, page_properties, reserved_range, threads};

/// What a child has from further ancestors with pagers of their own stays in local memory.
const ANCESTORS_MAX: usize = 8;
/// How long `fork` waits for the connection to a pager. That takes so long only if its process is stopped.
const CONNECTION_WAIT_MAX: Duration = Duration::from_secs(5);
/// How long a thread may take to disappear after its end.
const WAIT_MAX: Duration = Duration::from_secs(1);

struct Ancestor {
    /// Its meeting pages; null if this entry is free.
    greeting: AtomicPtr<u8>,
    /// The thread of this process, as the C library and as the kernel know it; 0 if there is none.
    thread: AtomicU64,
    thread_id: AtomicI32,
    /// 1 once the thread has opened its files and has connected, or has failed to.
    has_begun: AtomicU32,
}

static ANCESTORS: [Ancestor; ANCESTORS_MAX] = [const {
    Ancestor {
        greeting: AtomicPtr::new(null_mut()),
        thread: AtomicU64::new(0),
        thread_id: AtomicI32::new(0),
        has_begun: AtomicU32::new(0),
    }
}; ANCESTORS_MAX];
static ARE_TO_END: AtomicBool = AtomicBool::new(false);
/// The process that has the threads. A child of `vfork` or `clone` sees their records too.
static PROCESS: AtomicI32 = AtomicI32::new(0);
/// Its destructor runs when the thread that forked exits.
static EXIT_KEY: OnceLock<libc::pthread_key_t> = OnceLock::new();

/// This process's pager serves its children from now on.
pub fn add_ancestor(meeting_pages: Span) {
    extern "C" fn at_exit(_: *mut c_void) {
        end();
    }
    let mut key = 0;
    // SAFETY: the key is a live value, and the destructor lives as long as the process.
    if EXIT_KEY.get().is_none() && unsafe { libc::pthread_key_create(&raw mut key, Some(at_exit)) } == 0 {
        let _ = EXIT_KEY.set(key);
    }
    let take = |each: &Ancestor| {
        each.greeting.compare_exchange(null_mut(), meeting_pages.base(), Ordering::AcqRel, Ordering::Relaxed).is_ok()
    };
    let _ = ANCESTORS.iter().any(take);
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
        if !ancestor.greeting.load(Ordering::Acquire).is_null()
            && let Ok(thread) = threads::create(serve, (&raw const *ancestor).cast_mut().cast())
        {
            ancestor.thread.store(thread, Ordering::Release);
            let (began, limit) = (clock::now(), rustix::time::Timespec::try_from(WAIT_MAX).expect("a second"));
            while ancestor.has_begun.load(Ordering::Acquire) == 0 && clock::since(began) < CONNECTION_WAIT_MAX {
                let _ = futex::wait(&ancestor.has_begun, futex::Flags::PRIVATE, 0, Some(&limit));
            }
            // SAFETY: the key exists, and any value but null has its destructor called.
            unsafe { libc::pthread_setspecific(key, (&raw const ANCESTORS).cast()) };
        }
    }
}

extern "C-unwind" fn serve(ancestor: *mut c_void) -> *mut c_void {
    // SAFETY: `begin` passes an entry of the static table.
    let ancestor: &Ancestor = unsafe { &*ancestor.cast() };
    threads::begin_own();
    ancestor.thread_id.store(rustix::thread::gettid().as_raw_pid(), Ordering::Release);
    // SAFETY: meeting pages are never unmapped.
    let meeting_pages = unsafe { Span::from_raw(ancestor.greeting.load(Ordering::Acquire), 2 * PAGE_BYTES) };
    let link =
        files::begin_without().map_err(|_| Unlinked::Unreachable).and_then(|()| ParentLink::connect(meeting_pages));
    match &link {
        Ok(link) => page_properties::for_each_gap(|at, len| link.report_unmapping(at as u64, len as u64)),
        Err(Unlinked::Lost) => lose_inherited_memory(),
        Err(_) => {}
    }
    // Before `fork` returns, so that this process's children do not look for a pager that is gone.
    let forget = || ancestor.greeting.store(null_mut(), Ordering::Release);
    if matches!(link, Err(Unlinked::Lost | Unlinked::Released)) {
        forget();
    }
    ancestor.has_begun.store(1, Ordering::Release);
    let _ = futex::wake(&ancestor.has_begun, futex::Flags::PRIVATE, 1);
    if link.is_ok_and(|link| !link.serve(|| ARE_TO_END.load(Ordering::Acquire))) {
        forget();
    }
    null_mut()
}

/// Makes every touch of inherited memory raise SIGBUS, by mapping an empty file over it. The parent was killed during the fork,
/// and the C library may have read evicted pages as zeros since, so the pages that are present cannot be trusted either.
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
