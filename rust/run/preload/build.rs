//! Redirects some of this library's own calls of the C library.

fn main() {
    // jemalloc's calls go to `__wrap_mmap` and so on, in `program_heap.rs`, and not to the functions that programs call.
    for name in ["mmap", "munmap", "madvise"] {
        println!("cargo::rustc-cdylib-link-arg=-Wl,--wrap={name}");
    }
    // These would touch paged memory, or allocate too early; see `c_library.rs`.
    for name in ["getenv", "__xpg_strerror_r", "readlink", "clock_gettime"] {
        println!("cargo::rustc-cdylib-link-arg=-Wl,--wrap={name}");
    }
    // jemalloc's fork handlers are called by this library's; see `heap_locks.rs`.
    println!("cargo::rustc-cdylib-link-arg=-Wl,--wrap=pthread_atfork");
    // Key 0 is left to the program; see `c_library.rs`.
    println!("cargo::rustc-cdylib-link-arg=-Wl,--wrap=pthread_key_create");
    // This takes the loader's lock, which a thread that waits for a page may hold. It is a weak symbol, and without it Rust keeps
    // the destructors of thread-local data itself.
    println!("cargo::rustc-cdylib-link-arg=-Wl,--wrap=__cxa_thread_atexit_impl");
    // A program that defines `malloc` itself must not get this library's own calls.
    println!("cargo::rustc-cdylib-link-arg=-Wl,-Bsymbolic-functions");
    println!("cargo::rerun-if-changed=build.rs");
}
