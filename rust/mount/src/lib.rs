//! Shows regions and objects as files, so that any program can use them.
//!
//! ```text
//! program ─ kernel (FUSE) ─► filesystem: inodes, open files ─► tree: names ─► Python: the coordinator's regions, objects
//!                                         └► region_file: reads and writes at the lenders, without Python
//! ```
//!
//! The bytes of a region go directly between the kernel and the lenders. The names and the content of objects come from
//! an implementation of [`Tree`].

mod cached_size;
mod filesystem;
mod inodes;
mod mirror;
mod mounted;
mod read_pipeline;
mod region_file;
mod region_pages;
mod shown;
mod tree;
mod write_queue;

pub use mirror::Mirror;
pub use mounted::{MountOptions, Mounted, mount};
pub use region_file::RegionFile;
pub use region_pages::RegionFileCounts;
pub use tree::{Changes, Created, Delivered, Entry, OpenFile, Space, Tree, Written};

/// The number that a program gets for a failure that has no number of its own.
pub const OTHER_ERROR: i32 = libc::EIO;
