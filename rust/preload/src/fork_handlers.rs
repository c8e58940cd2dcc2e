//! What this library does around a fork: last before it, and first after it, among the handlers of the program and its libraries.
//!
//! Those may write to memory that is to be wiped, or map something into a gap. Handlers run in the order of their registration,
//! and a library's constructor may precede this one's, so the first registration of any handler registers this library's.

use std::ffi::{c_int, c_void};
use std::ptr::null_mut;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::{
    announced_forks, child_threads, growth, next_function, own_heap, page_properties, process_calls, program_threads,
    ranges_outside_room, replaced, reserved_range, threads,
};

type Handler = Option<unsafe extern "C" fn()>;
type Register = unsafe extern "C" fn(Handler, Handler, Handler, *mut c_void) -> c_int;

static IS_REGISTERED: AtomicBool = AtomicBool::new(false);

/// Registers this library's handlers, unless they are. Returns the C library's function for that.
pub fn begin() -> Register {
    // An allocator may be starting, and before glibc 2.34 these calls allocate.
    threads::as_ours(|| {
        let register: Register = next_function(c"__register_atfork");
        if !IS_REGISTERED.swap(true, Ordering::Relaxed) {
            // SAFETY: the last handler does only what a child with one thread may do. This library is never unloaded.
            unsafe { register(Some(prepare), Some(resume), Some(begin_anew), null_mut()) };
        }
        register
    })
}

/// What `pthread_atfork` calls.
#[unsafe(no_mangle)]
unsafe extern "C" fn __register_atfork(before: Handler, parent: Handler, child: Handler, object: *mut c_void) -> c_int {
    // SAFETY: the caller's promise. The list of handlers must not be paged, because a child reads it before any has run.
    threads::as_ours(|| unsafe { begin()(before, parent, child, object) })
}

extern "C" fn prepare() {
    announced_forks::prepare();
}

/// Called in the parent after each fork.
extern "C" fn resume() {
    announced_forks::end_in_parent();
    process_calls::after_fork();
}

/// Called in each forked child. The program's heap is still locked.
unsafe extern "C" fn begin_anew() {
    own_heap::begin_anew();
    reserved_range::begin_anew();
    ranges_outside_room::begin_anew();
    replaced::begin_anew();
    page_properties::reserve_gaps();
    program_threads::begin_anew();
    growth::begin_anew();
    weft_pager::FORKS.begin_anew();
    weft_pager::CLEAN_PAGES.begin_anew();
    announced_forks::end_in_child(|| threads::as_ours(child_threads::begin));
    page_properties::open_gaps();
    page_properties::wipe_evicted_pages();
}
