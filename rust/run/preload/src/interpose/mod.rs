//! The C library's functions that this library replaces, except those that fork or run another program.

pub mod allocation_calls;
mod altered_blocks;
pub mod deep_binding;
#[cfg(target_arch = "x86_64")]
pub mod file_calls;
pub mod library_search;
pub mod locale_calls;
mod mapped_blocks;
pub mod mapping_calls;
pub mod memory_file_calls;
#[cfg(target_arch = "x86_64")]
mod numbered_calls;
pub mod program_heap;
mod protection_calls;
mod remapping_calls;
#[cfg(target_arch = "x86_64")]
mod slot_uses;
pub mod thread_calls;
mod userfaultfd_calls;
