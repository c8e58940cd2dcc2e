//! This library's threads, and whose code a thread runs.

use std::cell::Cell;
use std::ffi::{CStr, c_int, c_void};
use std::io;
use std::ptr::null_mut;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Condvar, Mutex};
use std::time::Duration;

use weft_sys::clock;
use weft_sys::lock::MutexExt;
use weft_sys::memory::PAGE_BYTES;

use crate::next_function::PTHREAD_CREATE;
use crate::runtime::own_mappings;

const STACK_BYTES: usize = 256 << 10;
/// How long a thread may take to disappear after it was joined.
const EXIT_TIMEOUT: Duration = Duration::from_secs(1);
// <pthread.h>
const PTHREAD_CANCEL_DISABLE: c_int = 1;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Role {
    Program,
    /// A thread of the program that runs this library's code.
    Guest,
    Own,
}

thread_local! {
    static ROLE: Cell<Role> = const { Cell::new(Role::Program) };
    static IS_WITHOUT_SIGNALS: Cell<bool> = const { Cell::new(false) };
}

unsafe extern "C" {
    fn pthread_setcancelstate(state: c_int, before: *mut c_int) -> c_int;
}

/// Whether this library has started this thread.
pub fn is_own() -> bool {
    ROLE.get() == Role::Own
}

/// Whether this thread is the library's, or runs its code now: then nothing may come from the program's heap.
pub fn is_ours() -> bool {
    ROLE.get() != Role::Program
}

/// Calls `body` as code of this library, in any thread. That is not cancelled meanwhile.
pub fn as_ours<T>(body: impl FnOnce() -> T) -> T {
    let (role, mut state) = (ROLE.replace(ROLE.get().max(Role::Guest)), 0);
    // SAFETY: the state is a live value.
    unsafe { pthread_setcancelstate(PTHREAD_CANCEL_DISABLE, &raw mut state) };
    let result = body();
    ROLE.set(role);
    // SAFETY: as above.
    unsafe { pthread_setcancelstate(state, &raw mut state) };
    result
}

/// A stack for one thread at a time. One of the C library's could come with a table in the program's heap, which may be locked.
#[derive(Clone, Copy)]
pub struct Stack {
    base: usize,
    len: usize,
}

impl Stack {
    pub fn new(thread_local_bytes: usize) -> io::Result<Self> {
        let len = STACK_BYTES + thread_local_bytes;
        let base = own_mappings::reserve(PAGE_BYTES + len).map(|guard| guard.wrapping_add(PAGE_BYTES));
        let base = base.filter(|base| own_mappings::open(*base, len)).ok_or(rustix::io::Errno::NOMEM)?;
        Ok(Self { base: base as usize, len })
    }

    /// The stack whose address is in `slot`, or a new one if that is 0. It takes no lock, so the program may fork meanwhile.
    pub fn kept_in(slot: &AtomicUsize, thread_local_bytes: usize) -> io::Result<Self> {
        match slot.load(Ordering::Relaxed) {
            0 => Self::new(thread_local_bytes).inspect(|stack| slot.store(stack.base, Ordering::Relaxed)),
            base => Ok(Self { base, len: STACK_BYTES + thread_local_bytes }),
        }
    }
}

/// A thread of this library. It is outside the gate, and blocks all signals.
pub struct Thread(libc::pthread_t);

impl Thread {
    pub fn start<F: FnOnce() + Send + 'static>(name: &'static CStr, stack: Stack, body: F) -> io::Result<Self> {
        extern "C-unwind" fn run<F: FnOnce()>(start: *mut c_void) -> *mut c_void {
            #[cfg(target_arch = "x86_64")]
            weft_gate::leave();
            ROLE.set(Role::Own);
            // SAFETY: it was made for this thread.
            let (name, body) = *unsafe { Box::from_raw(start.cast::<(&CStr, F)>()) };
            let _ = rustix::thread::set_name(name);
            body();
            rustix::thread::gettid().as_raw_pid() as *mut c_void
        }
        let (_signals, start, mut id) = (BlockedSignals::new(), Box::into_raw(Box::new((name, body))), 0);
        // SAFETY: the attributes are initialised before use, and no other thread has the stack. The thread takes the box.
        unsafe {
            let mut attributes = std::mem::zeroed();
            libc::pthread_attr_init(&raw mut attributes);
            libc::pthread_attr_setstack(&raw mut attributes, stack.base as *mut c_void, stack.len);
            let failed = PTHREAD_CREATE.get()(&raw mut id, &raw const attributes, run::<F>, start.cast());
            libc::pthread_attr_destroy(&raw mut attributes);
            if failed != 0 {
                drop(Box::from_raw(start));
                return Err(io::Error::from_raw_os_error(failed));
            }
        }
        Ok(Self(id))
    }

    /// Waits until the kernel no longer counts it.
    pub fn join(self) {
        let mut id = null_mut();
        // SAFETY: it is joined once.
        unsafe { libc::pthread_join(self.0, &raw mut id) };
        let began = clock::now();
        // SAFETY: signal 0 is never delivered.
        while unsafe { libc::syscall(libc::SYS_tgkill, libc::getpid(), id, 0) } == 0
            && clock::since(began) < EXIT_TIMEOUT
        {
            std::thread::yield_now();
        }
    }
}

/// Passes one value between threads. Rust's channels would leave thread-local data in the program's threads.
pub struct Promise<T>(Mutex<Option<T>>, Condvar);

impl<T> Promise<T> {
    pub fn new() -> Arc<Self> {
        Arc::new(Self(Mutex::new(None), Condvar::new()))
    }

    pub fn set(&self, value: T) {
        *self.0.lock_unpoisoned() = Some(value);
        self.1.notify_one();
    }

    pub fn take(&self, timeout: Duration) -> Option<T> {
        self.1.wait_timeout_while(self.0.lock_unpoisoned(), timeout, |value| value.is_none()).ok()?.0.take()
    }
}

/// Blocks all signals in this thread until it is dropped, except the two with which the C library cancels threads and changes IDs.
///
/// `pthread_sigmask` would unblock those, and the C library's thread for timers dies of the first unless that is blocked.
pub struct BlockedSignals(u64);

impl BlockedSignals {
    pub fn new() -> Self {
        const INTERNAL: u64 = 0b11 << 31;
        Self(change_mask(libc::SIG_BLOCK, !INTERNAL))
    }
}

impl Drop for BlockedSignals {
    fn drop(&mut self) {
        change_mask(libc::SIG_SETMASK, self.0);
    }
}

/// Calls `body` with [`BlockedSignals`], so that each of its allocations need not block them.
pub fn without_signals<T>(body: impl FnOnce() -> T) -> T {
    let _signals = BlockedSignals::new();
    let before = IS_WITHOUT_SIGNALS.replace(true);
    let result = body();
    IS_WITHOUT_SIGNALS.set(before);
    result
}

/// Whether this thread is known to block signals.
pub fn is_without_signals() -> bool {
    is_own() || IS_WITHOUT_SIGNALS.get()
}

fn change_mask(how: c_int, mask: u64) -> u64 {
    let mut before = 0_u64;
    // SAFETY: both sets are live values of the kernel's size.
    unsafe { libc::syscall(libc::SYS_rt_sigprocmask, how, &raw const mask, &raw mut before, size_of::<u64>()) };
    before
}

/// Calls `body` outside the gate, which would end paging for a call that it does not know.
pub fn outside_gate<T>(body: impl FnOnce() -> T) -> T {
    let _signals = BlockedSignals::new();
    #[cfg(target_arch = "x86_64")]
    let body = || weft_gate::bypass(body);
    body()
}
