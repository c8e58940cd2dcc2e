//! Notices that a program restricts its system calls, as judges and sandboxes do just before `exec`. Its filter could kill it for
//! the calls that inspect the next program.

use std::ffi::{c_int, c_ulong};
use std::sync::atomic::{AtomicBool, Ordering};

use weft_sys::loaded_objects;

use crate::next_function::PRCTL;
use crate::runtime::threads;

static IS_FILTERED: AtomicBool = AtomicBool::new(false);
static HAS_LIBSECCOMP: AtomicBool = AtomicBool::new(false);

/// Called before the program's own code.
pub fn begin() {
    loaded_objects::for_each(|object| _ = HAS_LIBSECCOMP.fetch_or(object.is_named(b"libseccomp."), Ordering::Relaxed));
}

pub fn are_likely() -> bool {
    IS_FILTERED.load(Ordering::Relaxed)
}

/// Declared with `...` in C.
#[unsafe(no_mangle)]
unsafe extern "C" fn prctl(option: c_int, second: c_ulong, third: c_ulong, fourth: c_ulong, fifth: c_ulong) -> c_int {
    if threads::is_ours() {
        // SAFETY: the caller's promise.
        return unsafe { libc::syscall(libc::SYS_prctl, option, second, third, fourth, fifth) } as c_int;
    }
    // libseccomp installs its filter with a raw system call, right after this one.
    let is_prelude = option == libc::PR_SET_NO_NEW_PRIVS && HAS_LIBSECCOMP.load(Ordering::Relaxed);
    IS_FILTERED.fetch_or(is_prelude || option == libc::PR_SET_SECCOMP, Ordering::Relaxed);
    // SAFETY: the caller's promise.
    unsafe { PRCTL.get()(option, second, third, fourth, fifth) }
}
