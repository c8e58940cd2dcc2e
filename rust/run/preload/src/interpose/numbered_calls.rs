//! Pages a heap that the executable maps with `syscall(SYS_mmap, ...)`, as SBCL does.
//!
//! Libraries keep the C library's function: memory hooks call it to get past this library, and so does this library itself.

use std::ffi::{c_int, c_long, c_void};

use libc::off_t;
use weft_sys::loaded_objects::{self, base_of};

use super::mapping_calls;
use crate::runtime::barrier::Barrier;
use crate::runtime::{own_mappings, threads};
use crate::{function, next_function};

/// A program has its reasons to make a smaller mapping that way, and little is lost if that stays resident.
const HEAP_BYTES_MIN: u64 = 64 << 20;

#[used]
#[unsafe(link_section = ".init_array")]
static CONSTRUCTOR: extern "C" fn() = begin;

extern "C" fn begin() {
    threads::as_ours(redirect);
}

/// It does nothing if another library wraps that function.
fn redirect() {
    if base_of(function(libc::RTLD_DEFAULT, c"syscall")) != base_of(next_function(c"gnu_get_libc_version")) {
        return;
    }
    let mut is_executable = true;
    loaded_objects::for_each(|object| {
        if std::mem::take(&mut is_executable) {
            for import in object.imports().filter(|it| it.name == c"syscall" && it.is_call && !it.is_defined) {
                // SAFETY: it passes the arguments on.
                unsafe { object.write(import.slot, syscall as *const () as usize) };
            }
        }
    });
}

/// Every other call is a mere jump, because it may switch stacks or be made on a misaligned one.
#[unsafe(naked)]
unsafe extern "C" fn syscall() {
    std::arch::naked_asm!(
        ".cfi_startproc",
        "cmp edi, {mmap}",
        "jne 2f",
        "cmp rdx, {heap_bytes_min}",
        "jae {map}",
        "2: jmp qword ptr [rip + {theirs}@GOTPCREL]",
        ".cfi_endproc",
        mmap = const libc::SYS_mmap,
        heap_bytes_min = const HEAP_BYTES_MIN,
        map = sym map,
        theirs = sym libc::syscall,
    );
}

unsafe extern "C" fn map(
    _: c_long,
    at: *mut c_void,
    len: usize,
    protection: c_int,
    flags: c_int,
    file: c_int,
    offset: off_t,
) -> *mut c_void {
    // SAFETY: the caller's promise.
    unsafe {
        if Barrier::is_held() {
            own_mappings::mmap(at, len, protection, flags, file, offset)
        } else {
            mapping_calls::map(at, len, protection, flags, file, offset)
        }
    }
}
