//! Which threads are the program's, and which are this library's.

use std::cell::Cell;
use std::ffi::{c_int, c_void};
use std::sync::OnceLock;

use weft_sys::access_check;

use crate::{next_function, own_stacks};

thread_local! {
    static IS_OURS: Cell<bool> = const { Cell::new(false) };
    static IS_OWN: Cell<bool> = const { Cell::new(false) };
}

static FUNCTIONS: OnceLock<Functions> = OnceLock::new();

/// The C library's functions for threads.
#[derive(Clone, Copy)]
pub struct Functions {
    pub create: Create,
    pub detach: extern "C" fn(libc::pthread_t) -> c_int,
}

/// Looks them up before the program's own code: that takes the loader's lock, which a library's constructor holds.
pub fn begin() {
    let _ = FUNCTIONS.set(real());
}

/// The functions that a program without this library would call.
pub fn real() -> Functions {
    let find = || Functions { create: next_function(c"pthread_create"), detach: next_function(c"pthread_detach") };
    FUNCTIONS.get().copied().unwrap_or_else(find)
}

/// Called first by each thread that this library has started.
pub fn begin_own() {
    #[cfg(target_arch = "x86_64")]
    weft_gate::leave();
    IS_OURS.set(true);
    IS_OWN.set(true);
    own_stacks::begin();
    access_check::deny_this_thread();
}

/// Whether this library has started this thread.
pub fn is_own() -> bool {
    IS_OWN.get()
}

/// Whether this thread is the library's, or runs its code now: then nothing may come from the program's memory.
pub fn is_ours() -> bool {
    IS_OURS.get()
}

/// Calls `body` as code of this library, in any thread.
pub fn as_ours<T>(body: impl FnOnce() -> T) -> T {
    let was_ours = IS_OURS.replace(true);
    let result = body();
    IS_OURS.set(was_ours);
    result
}

/// The body of a thread in C.
pub type Body = extern "C-unwind" fn(*mut c_void) -> *mut c_void;
type Create = unsafe extern "C" fn(*mut libc::pthread_t, *const libc::pthread_attr_t, Body, *mut c_void) -> i32;

/// Calls `create` with the attributes of a thread that has a stack of this library's.
pub fn with_own_stack(create: impl FnOnce(*const libc::pthread_attr_t) -> i32) -> i32 {
    // SAFETY: the attributes are initialised before use.
    unsafe {
        let mut attributes = std::mem::zeroed();
        libc::pthread_attr_init(&raw mut attributes);
        own_stacks::give(&raw mut attributes);
        let failed = create(&raw const attributes);
        libc::pthread_attr_destroy(&raw mut attributes);
        failed
    }
}

/// Starts a thread of the library from one of the program, without waiting for it.
///
/// The program may hold the loader's lock: OpenBLAS takes 32 MiB while it is loaded. A new Rust thread needs that lock for
/// a moment.
pub fn start(body: Body) -> std::io::Result<()> {
    let id = create(body, std::ptr::null_mut())?;
    // SAFETY: the thread is new, and nobody else knows it.
    unsafe { libc::pthread_detach(id) };
    Ok(())
}

/// As [`start`], for a thread with an argument that can be joined.
pub fn create(body: Body, argument: *mut c_void) -> std::io::Result<libc::pthread_t> {
    let (before, create, mut id) = (block_signals(), real().create, 0);
    // SAFETY: the id and the attributes are live values. Errors leave the thread unstarted.
    let failed = with_own_stack(|attributes| unsafe { create(&raw mut id, attributes, body, argument) });
    restore_signals(&before);
    if failed == 0 { Ok(id) } else { Err(std::io::Error::from_raw_os_error(failed)) }
}

/// Blocks all signals in this thread, and returns its mask from before.
pub fn block_signals() -> libc::sigset_t {
    // SAFETY: the masks are live values, initialised before use.
    unsafe {
        let (mut all, mut before) = (std::mem::zeroed(), std::mem::zeroed());
        libc::sigfillset(&raw mut all);
        libc::pthread_sigmask(libc::SIG_SETMASK, &raw const all, &raw mut before);
        before
    }
}

/// Undoes [`block_signals`].
pub fn restore_signals(before: &libc::sigset_t) {
    // SAFETY: the mask is a live value.
    unsafe { libc::pthread_sigmask(libc::SIG_SETMASK, before, std::ptr::null_mut()) };
}
