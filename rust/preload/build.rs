//! Keeps jemalloc's own mappings out of the memory that this library hands out.

fn main() {
    // Its calls go to `__wrap_mmap` and so on, in `program_heap.rs`, and not to the functions that programs call.
    for name in ["mmap", "munmap", "madvise"] {
        println!("cargo::rustc-cdylib-link-arg=-Wl,--wrap={name}");
    }
    // A program that defines `malloc` itself must not get this library's own calls.
    println!("cargo::rustc-cdylib-link-arg=-Wl,-Bsymbolic-functions");
    println!("cargo::rerun-if-changed=build.rs");
}
