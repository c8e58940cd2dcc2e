//! Releases the program's pages through the C library's functions, where memory hooks see it.
//!
//! MPI libraries keep a buffer registered with the network card until its pages are released. To learn of that, Open MPI, UCX and
//! libfabric patch the first instructions of these functions. After a raw system call, they would send from the old pages.
//!
//! A library that is loaded after the C library patches this library's exported functions instead. So the heap calls those first.

use std::ffi::{c_int, c_void};
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::sync::OnceLock;

use libc::{off_t, size_t};
use weft_sys::granted_files::PAGEMAP;
use weft_sys::memory::PAGE_BYTES;

use crate::runtime::{own_mappings, threads};
use crate::{function, next_function};

/// In an entry of `/proc/self/pagemap`: the page is present or swapped out, and it belongs to a file.
const HAS_CONTENT: u64 = 0b11 << 62;
const IS_OF_FILE: u64 = 1 << 61;

type Madvise = unsafe extern "C" fn(*mut c_void, size_t, c_int) -> c_int;

pub struct Functions {
    pub mmap: unsafe extern "C" fn(*mut c_void, size_t, c_int, c_int, c_int, off_t) -> *mut c_void,
    pub munmap: unsafe extern "C" fn(*mut c_void, size_t) -> c_int,
    pub mremap: unsafe extern "C" fn(*mut c_void, size_t, size_t, c_int, *mut c_void) -> *mut c_void,
    pub madvise: Madvise,
}

const RAW: Functions = Functions {
    mmap: own_mappings::mmap,
    munmap: own_mappings::munmap,
    mremap: own_mappings::mremap,
    madvise: own_mappings::madvise,
};

static NEXT: OnceLock<Functions> = OnceLock::new();
static FIRST_MADVISE: OnceLock<Madvise> = OnceLock::new();
/// Its first bytes, unless an earlier constructor has patched them. A thread of the program may be unable to read the page map.
static UNPATCHED_CODE: OnceLock<[u8; 16]> = OnceLock::new();

/// Looks the functions up, before the program's own code.
pub fn begin() {
    let first = *FIRST_MADVISE.get_or_init(|| function(libc::RTLD_DEFAULT, c"madvise"));
    if !may_be_patched(first) {
        let _ = UNPATCHED_CODE.set(code_of(first));
    }
    let (mmap, munmap) = (next_function(c"mmap"), next_function(c"munmap"));
    let _ = NEXT.set(Functions { mmap, munmap, mremap: next_function(c"mremap"), madvise: next_function(c"madvise") });
}

/// The functions for this thread. Those of this library must not run a hook, which uses the program's files and memory.
pub fn functions() -> &'static Functions {
    NEXT.get().filter(|_| !threads::is_ours()).unwrap_or(&RAW)
}

/// The `madvise` that the program calls, if this is one of its threads.
pub fn programs_madvise() -> Option<Madvise> {
    FIRST_MADVISE.get().filter(|_| !threads::is_ours()).copied()
}

/// Whether a hook may miss a release by this thread.
pub fn would_bypass_hooks() -> bool {
    let (Some(first), Some(next)) = (FIRST_MADVISE.get(), NEXT.get()) else { return false };
    threads::is_ours() && (!threads::is_own() || may_be_patched(*first) || may_be_patched(next.madvise))
}

/// Whether a hook may replace this library's exported functions, and so miss its own calls of `mremap`.
pub fn may_replace_exports() -> bool {
    FIRST_MADVISE.get().is_none_or(|first| UNPATCHED_CODE.get() != Some(&code_of(*first)))
}

fn code_of(function: Madvise) -> [u8; 16] {
    // SAFETY: code is readable, and more follows every function. A hook may be writing it.
    unsafe { (function as *const [u8; 16]).read_volatile() }
}

/// A patch makes the function's page a private copy of the file's.
fn may_be_patched(function: Madvise) -> bool {
    let (mut entry, page) = ([0; 8], function as usize / PAGE_BYTES);
    let read = PAGEMAP
        .or(|| File::open("/proc/self/pagemap"))
        .and_then(|file| file.read_exact_at(&mut entry, 8 * page as u64));
    let entry = u64::from_ne_bytes(entry);
    read.is_err() || entry & HAS_CONTENT != 0 && entry & IS_OF_FILE == 0
}
