//! `ioctl`, for programs that have a userfaultfd of their own.
//!
//! Before Linux 6.17, any userfaultfd can unregister paged memory, whose evicted pages would then read as zeros.

use std::ffi::{c_int, c_ulong};
use std::ops::Range;

use weft_sys::memory::PAGE_BYTES;

use super::mapping_calls::access;
use crate::job::state::Access;
use crate::next_function::IOCTL;
use crate::runtime::threads;

// <linux/userfaultfd.h>. Both arguments begin with an address and a length.
const UFFDIO_REGISTER: u32 = 0xc020_aa00;
const UFFDIO_UNREGISTER: u32 = 0x8010_aa01;

/// Declared with `...` in C.
#[unsafe(no_mangle)]
unsafe extern "C" fn ioctl(file: c_int, command: c_ulong, argument: *mut [u64; 2]) -> c_int {
    if threads::is_ours() {
        // SAFETY: the caller's promise.
        return unsafe { libc::syscall(libc::SYS_ioctl, file, command, argument) } as c_int;
    }
    // SAFETY: the caller's promise, for its argument or a part of its range.
    let call = |argument: *mut [u64; 2]| unsafe { IOCTL.get()(file, command, argument.cast()) };
    let is_known = matches!(command as u32, UFFDIO_REGISTER | UFFDIO_UNREGISTER) && !argument.is_null();
    // SAFETY: the caller's promise.
    let Some(range) = is_known.then(|| pages_of(unsafe { argument.read() })).flatten() else { return call(argument) };
    let Some(access) = access(Access::exclusive) else { return call(argument) };
    if command as u32 == UFFDIO_REGISTER {
        let result = call(argument);
        access.process(|process| drop(process.mappings.remove(if result == 0 { range } else { 0..0 })));
        return result;
    }
    // Natively, the paged parts are not registered, and the call does nothing to them.
    let others = access.process(|it| if it.is_paged() { it.mappings.gaps(&range) } else { vec![range] });
    others.into_iter().map(|it| call(&mut [it.start, it.end - it.start])).find(|result| *result != 0).unwrap_or(0)
}

/// `None` for a range that the kernel refuses.
fn pages_of([start, len]: [u64; 2]) -> Option<Range<u64>> {
    (len > 0 && (start | len).is_multiple_of(PAGE_BYTES as u64)).then_some(start..start.checked_add(len)?)
}
