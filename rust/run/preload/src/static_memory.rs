//! Finds the memory that a program has without mapping it: large static arrays, and the automatic arrays of Fortran.

use std::ops::Range;

use rustix::process::{Resource, getrlimit};
use weft_sys::loaded_objects::{self, Object};
use weft_sys::memory::PAGE_BYTES;

const PAGE: u64 = PAGE_BYTES as u64;
const STATIC_BYTES_MIN: u64 = 4 << 20;
/// The start of an executable's BSS has its copies of the C library's variables, which a child touches before it is served.
const COPIED_BYTES: u64 = 64 << 10;
/// A stack is paged if its limit exceeds this, except for its top.
const STACK_BYTES_MIN: u64 = 64 << 20;
const STACK_BYTES_MAX: u64 = 1 << 40;
const STACK_TOP_BYTES: u64 = 1 << 20;
/// How the runtime functions of GNU, Intel, LLVM and NVIDIA Fortran begin.
const FORTRAN: [&[u8]; 4] = [b"_gfortran_", b"for_set_", b"_Fortran", b"pgf90"];

/// Called by the main thread, before the program's own code.
pub fn find() -> Vec<Range<u64>> {
    let (mut ranges, mut is_fortran) = (Vec::new(), None);
    loaded_objects::for_each(|object| {
        let (start, end) = (object.bss.start as u64 + COPIED_BYTES, object.bss.end as u64);
        ranges.extend((start + STATIC_BYTES_MIN < end).then(|| start.next_multiple_of(PAGE)..end / PAGE * PAGE));
        is_fortran.get_or_insert_with(|| calls_fortran(object));
    });
    ranges.extend(is_fortran.filter(|it| *it).and_then(|_| stack()));
    ranges
}

fn calls_fortran(executable: &Object) -> bool {
    executable.imports().any(|import| FORTRAN.iter().any(|prefix| import.name.to_bytes().starts_with(prefix)))
}

/// The addresses into which the stack can grow. Nothing reports that growth, so such a process is paged from its start.
fn stack() -> Option<Range<u64>> {
    let limit =
        Some(getrlimit(Resource::Stack).current.unwrap_or(u64::MAX)).filter(|limit| *limit > STACK_BYTES_MIN)?;
    let end = (&raw const limit as u64 - STACK_TOP_BYTES) / PAGE * PAGE;
    // SAFETY: the kernel extends the stack to there. Once that page is registered, so is all that it adds below.
    unsafe { ((end - PAGE) as *const u8).read_volatile() };
    Some(end - (limit - STACK_TOP_BYTES).min(STACK_BYTES_MAX).min(end / 8) / PAGE * PAGE..end)
}
