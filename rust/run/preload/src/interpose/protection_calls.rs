//! The functions that protect and lock memory. The kernel performs each call, and this records the result.

use std::ffi::{c_int, c_uint, c_void};

use libc::{PROT_READ, PROT_WRITE, size_t};
use weft_sys::memory::PAGE_BYTES;

use super::mapping_calls::{access, pages_at};
use crate::job::state::{Access, STATE};
use crate::runtime::{obstacles, own_mappings};
use crate::tracking;

#[unsafe(no_mangle)]
unsafe extern "C" fn mprotect(at: *mut c_void, len: size_t, protection: c_int) -> c_int {
    // SAFETY: the caller's promise.
    unsafe { pkey_mprotect(at, len, protection, -1) }
}

/// This waits for the eviction thread too: eviction by copying must be able to write to the pages that it leaves.
#[unsafe(no_mangle)]
unsafe extern "C" fn pkey_mprotect(at: *mut c_void, len: size_t, protection: c_int, key: c_int) -> c_int {
    // As in the C library, -1 works on a kernel without keys too.
    let number = if key == -1 { libc::SYS_mprotect } else { libc::SYS_pkey_mprotect };
    let access = access(Access::shared);
    // SAFETY: the caller's promise.
    let call = || unsafe { libc::syscall(number, at, len, protection, key) as c_int };
    let (Some(access), pages) = (access, pages_at(at, len)) else { return call() };
    let is_writable = protection & PROT_WRITE != 0;
    if is_writable {
        access.process(|process| tracking::make_writable(process, pages.clone()));
    }
    let result = call();
    if result == 0 {
        tracking::note_protection(protection);
    }
    if protection != PROT_READ | PROT_WRITE || key != -1 {
        access.process(|process| {
            tracking::alter(process, pages.clone());
            if result == 0 && !is_writable && protection != libc::PROT_NONE {
                tracking::make_read_only(process, pages);
            }
        });
    }
    result
}

#[unsafe(no_mangle)]
extern "C" fn mlock(at: *const c_void, len: size_t) -> c_int {
    mlock2(at, len, 0)
}

#[unsafe(no_mangle)]
extern "C" fn mlock2(at: *const c_void, len: size_t, flags: c_uint) -> c_int {
    let pages = pages_at(at.wrapping_byte_sub(at as usize % PAGE_BYTES), len.saturating_add(at as usize % PAGE_BYTES));
    access(Access::shared).inspect(|access| access.process(|process| tracking::alter(process, pages)));
    // SAFETY: locking changes no content.
    unsafe { libc::syscall(if flags == 0 { libc::SYS_mlock } else { libc::SYS_mlock2 }, at, len, flags) as c_int }
}

/// Locks everything but paged memory.
#[unsafe(no_mangle)]
extern "C" fn mlockall(flags: c_int) -> c_int {
    // SAFETY: locking changes no content.
    let call = |flags: c_int| unsafe { libc::syscall(libc::SYS_mlockall, flags) } as c_int;
    let Some((job, access)) = STATE.job.get().zip(access(Access::exclusive)) else { return call(flags) };
    // Without this flag, the kernel would fault in all evicted pages.
    let result = call(flags | libc::MCL_ONFAULT);
    if result == 0 {
        access.process(|process| {
            process.locks_future = flags & libc::MCL_FUTURE != 0;
            process.mappings.all().for_each(|(range, _)| own_mappings::unlock(&range));
            own_mappings::unlock(&job.control_area.registered());
        });
    } else if std::io::Error::last_os_error().raw_os_error() == Some(libc::ENOMEM) {
        obstacles::warn(
            "mlockall(MCL_CURRENT) fails, because the address space, with that of Weft's library, exceeds RLIMIT_MEMLOCK. If the \
             program needs it, ask an administrator for `ulimit -l unlimited`",
        );
    }
    result
}
