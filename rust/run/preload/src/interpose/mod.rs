//! The C library's functions that this library replaces, except those that fork or run another program.

pub mod allocation_calls;
pub mod deep_binding;
pub mod library_search;
pub mod locale_calls;
pub mod mapping_calls;
pub mod memory_file_calls;
pub mod program_heap;
pub mod thread_calls;
