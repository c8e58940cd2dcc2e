//! Safe wrappers around the kernel's interfaces, one file for each.
//!
//! Every function is a thin, checked wrapper around a system call, without policy. All `unsafe` code for transfers that
//! calls the kernel or accesses shared memory is in this crate, and each block states the invariant it relies on.

pub mod async_reads;
pub mod blocked_signals;
pub mod call_pins;
pub mod cgroups;
pub mod clock;
pub mod congestion_control;
mod copying;
pub mod cpu;
pub mod executable;
pub mod exit_status;
pub mod files;
pub mod fork;
pub mod fork_join;
pub mod granted_files;
pub mod guarded_copy;
pub mod held_files;
pub mod hidden_features;
pub mod io_rings;
pub mod lent_memory;
mod link_local;
pub mod loaded_objects;
pub mod local_peer;
pub mod lock;
pub mod lost_memory;
pub mod mapping_kind;
pub mod memory;
pub mod memory_left_for_others;
pub mod outage;
pub mod pagemap;
pub mod parcel;
pub mod pinning_files;
pub mod pins;
mod populating;
pub mod promised_memory;
pub mod protection;
pub mod random;
pub mod readiness;
pub mod realtime;
pub mod reclaim;
pub mod reserved_addresses;
pub mod scoped_workers;
pub mod scratch_file;
pub mod secret_files;
pub mod shared_mappings;
pub mod signal;
pub mod skipped_tests;
pub mod slots;
pub mod socket;
mod spilled_checksums;
pub mod spin;
pub mod spin_lock;
pub mod swap;
pub mod uffd;
pub mod view;
pub mod watched;
mod write_errors;
mod zero_pages;

// It only selects the features of dependencies.
use weft_features as _;
