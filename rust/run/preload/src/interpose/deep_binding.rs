//! Plug-ins that are loaded with `RTLD_DEEPBIND`, as PHP's are: they look for functions in their own libraries first, and
//! would find those of the C library instead of this library's.
//!
//! They would then free memory of a heap that the C library does not know. So after such a plug-in was loaded, its table of
//! addresses is corrected. What it took from the C library while it was loaded goes back there ([`crate::interpose::allocation_calls`]).

use std::arch::naked_asm;
use std::ffi::{CStr, c_char, c_int, c_void};

use weft_sys::loaded_objects::{self, Object};

use crate::interpose::library_search;
use crate::next_function;
use crate::next_function::DLOPEN;
use crate::runtime::other_allocator;

/// The functions that must come from this library, unless the program has another allocator.
const ALLOCATING: [&CStr; 12] = [
    c"malloc",
    c"calloc",
    c"realloc",
    c"reallocarray",
    c"free",
    c"memalign",
    c"aligned_alloc",
    c"posix_memalign",
    c"valloc",
    c"pvalloc",
    c"malloc_usable_size",
    c"malloc_trim",
];
/// Those that always must.
const REPLACED: &[&CStr] = &[
    c"mmap",
    c"mmap64",
    c"munmap",
    c"mremap",
    c"madvise",
    c"mprotect",
    c"pkey_mprotect",
    c"mlock",
    c"mlock2",
    c"ioctl",
    c"pread",
    c"pread64",
    c"pwrite",
    c"pwrite64",
    c"pthread_create",
    c"thrd_create",
    c"fork",
    c"_Fork",
    c"vfork",
    c"forkpty",
    c"daemon",
    c"execl",
    c"execle",
    c"execlp",
    c"execv",
    c"execve",
    c"execvp",
    c"execvpe",
    c"posix_spawn",
    c"posix_spawnp",
    c"popen",
    c"system",
    c"sbrk",
    c"brk",
];

/// Goes on in the C library's `dlopen` unless the flags have `RTLD_DEEPBIND` (8). That function looks at its return address:
/// which library calls decides where it searches. So it must be entered by a jump.
#[unsafe(no_mangle)]
#[unsafe(naked)]
unsafe extern "C" fn dlopen(path: *const c_char, flags: c_int) -> *mut c_void {
    #[cfg(target_arch = "x86_64")]
    naked_asm!(
        // The library may start threads past this one's `pthread_create`, as the jemalloc in Polars does.
        "push rdi", "push rsi", "push rax", "call {arm}", "pop rax", "pop rsi", "pop rdi",
        "test esi, 8",
        "jnz 2f",
        "mov rax, [rip + {real}]",
        "test rax, rax",
        "jz 2f",
        "jmp rax",
        "2: mov rdx, [rsp]",
    "jmp {bound}",
        arm = sym crate::gate::arm_early,
        real = sym DLOPEN,
        bound = sym open_for,
    );
    #[cfg(target_arch = "aarch64")]
    naked_asm!(
        "tbnz w1, #3, 2f",
        "adrp x16, {real}",
        "ldr x16, [x16, :lo12:{real}]",
        "cbz x16, 2f",
        "br x16",
        "2: mov x2, x30",
    "b {bound}",
        real = sym DLOPEN,
        bound = sym open_for,
    );
}

/// Opens a library in place of the code at `caller`.
unsafe extern "C" fn open_for(path: *const c_char, flags: c_int, caller: *const c_void) -> *mut c_void {
    let open = DLOPEN.get();
    // SAFETY: the caller's promise: it is null or a string.
    let name = (!path.is_null()).then(|| unsafe { CStr::from_ptr(path) });
    // SAFETY: the caller's promise. A library that is loaded under this name comes before any search.
    let opened = unsafe {
        match name.and_then(|name| library_search::find(name, caller)) {
            None => open(path, flags),
            Some(found) => match open(path, flags | libc::RTLD_NOLOAD) {
                loaded if loaded.is_null() => open(found.as_ptr(), flags),
                loaded => loaded,
            },
        }
    };
    if !opened.is_null() && flags & libc::RTLD_DEEPBIND != 0 {
        let allocating = if other_allocator::is_in_use() { &[][..] } else { &ALLOCATING };
        // `dlsym` takes a lock that must not be taken while the objects are listed.
        let addresses = |name: &&'static CStr| (*name, next_function(name), crate::function(libc::RTLD_DEFAULT, name));
        let functions: Vec<_> = REPLACED.iter().chain(allocating).map(addresses).collect();
        loaded_objects::for_each(|object| correct(object, &functions));
    }
    opened
}

/// Corrects one library's table of addresses. Each function comes with the C library's address and the right one.
fn correct(object: &Object, functions: &[(&CStr, usize, usize)]) {
    for import in object.imports().filter(|import| !import.is_defined) {
        let Some(&(_, wrong, right)) = functions.iter().find(|(name, ..)| *name == import.name) else { continue };
        // SAFETY: the slot is the object's, for a function of this name.
        unsafe {
            // Until its first call, a function's slot leads back into the library.
            let found = import.slot.read();
            if found == wrong
                || ((object.base..object.end).contains(&found) && !(object.base..object.end).contains(&right))
            {
                object.write(import.slot, right);
            }
        }
    }
}
