//! `pread` and `pwrite`, for programs that reach their own memory through `/proc/self/mem`, as Julia's compiler does.
//!
//! There the kernel does not wait for a missing page, but fails with `EIO`. So a call that falls short at the offset of a
//! paged address is repeated with those pages resident.

use std::ffi::{c_int, c_long, c_void};

use libc::{off_t, size_t, ssize_t};
use weft_sys::memory::{PAGE_BYTES, Span};

use crate::job::state::Access;
use crate::next_function::{AtOffset, NextFunction, PREAD, PWRITE};
use crate::runtime::threads;

/// The most that is brought in for one system call.
const PIECE_BYTES_MAX: usize = 256 << 10;
/// A page may be evicted again before the call.
const TRIES: u32 = 8;
/// Below this offset, a short count means the end of a file.
const ADDRESS_MIN: off_t = 1 << 36;

struct Function {
    number: c_long,
    next: &'static NextFunction<AtOffset>,
}

static READ: Function = Function { number: libc::SYS_pread64, next: &PREAD };
static WRITE: Function = Function { number: libc::SYS_pwrite64, next: &PWRITE };

impl Function {
    /// # Safety
    /// As in C.
    unsafe fn call(&self, file: c_int, buffer: *mut c_void, len: size_t, offset: off_t) -> ssize_t {
        if threads::is_ours() {
            // SAFETY: the caller's promise.
            return unsafe { libc::syscall(self.number, file, buffer, len, offset) } as ssize_t;
        }
        // SAFETY: the caller's promise, for a part of its buffer.
        let call = |done: usize, len| unsafe {
            self.next.get()(file, buffer.wrapping_byte_add(done), len, offset + done as off_t)
        };
        let first = call(0, len);
        let has_failed = || std::io::Error::last_os_error().raw_os_error() == Some(libc::EIO);
        let is_short = if first < 0 { has_failed() } else { (first as usize) < len && offset >= ADDRESS_MIN };
        if !is_short || !Access::shared().is_some_and(|access| access.process(|it| it.mappings.has(offset as u64))) {
            return first;
        }
        let (mut done, mut tries) = (first.max(0) as usize, 0);
        while done < len {
            let (at, piece) = (offset as usize + done, PIECE_BYTES_MAX.min(len - done));
            let lead = at % PAGE_BYTES;
            // SAFETY: the span is only passed to the kernel. If that fails, so does the call.
            let _ = unsafe { Span::from_raw((at - lead) as *mut u8, (lead + piece).next_multiple_of(PAGE_BYTES)) }
                .fault_in();
            match call(done, piece) {
                more @ 1.. => (done, tries) = (done + more as usize, 0),
                -1 if tries < TRIES && has_failed() => tries += 1,
                failed if done == 0 => return failed,
                _ => break,
            }
        }
        done as ssize_t
    }
}

macro_rules! calls {
    ($($name:ident $function:ident),*) => {$(
        #[unsafe(no_mangle)]
        unsafe extern "C-unwind" fn $name(file: c_int, buffer: *mut c_void, len: size_t, offset: off_t) -> ssize_t {
            // SAFETY: the caller's promise.
            unsafe { $function.call(file, buffer, len, offset) }
        }
    )*};
}

calls!(pread READ, pread64 READ, pwrite WRITE, pwrite64 WRITE);
