//! Keeps the size that the kernel has cached for an open file equal to the file's, in a [mirror](crate::Mirror) that may change.
//!
//! The kernel cuts reads off at its cached size, and pads them with zeros up to it. After an invalidation it asks again, but
//! ignores the answer if another invalidation has arrived meanwhile. So there is at most one for each size, however many
//! programs have the file open.
//!
//! Page faults never ask, and neither does `sendfile` since Linux 6.5. For them, the first open raises a cached size that is too
//! small, and the short read at the end of the file lowers one that is too large.

use std::io;
use std::sync::Mutex;

use fuser::{INodeNo, Notifier};
use weft_sys::lock::MutexExt;

/// All open handles of an inode share it.
#[derive(Default)]
pub struct CachedSize(Mutex<State>);

#[derive(Default)]
struct State {
    /// The file's size. Unknown until the first open.
    size: Option<u64>,
    /// Whether the kernel has asked since the last invalidation. Until then, another would only make it ignore a short read.
    is_reported: bool,
}

impl CachedSize {
    /// Returns when the kernel has `size`, or will ask before its next read. The size of an open file must never decrease.
    pub fn update(&self, kernel: &Notifier, inode: INodeNo, size: u64) {
        let mut state = self.0.lock_unpoisoned();
        // A notification fails if the kernel has dropped the inode, and with it the size.
        let _ = match state.size {
            None => raise_at_first_open(kernel, inode, size),
            Some(last) if last >= size => return,
            // Without an offset, the kernel keeps the content, and so waits for no page that is being read.
            Some(_) if state.is_reported => kernel.inval_inode(inode, -1, 0),
            Some(_) => Ok(()),
        };
        *state = State { size: Some(size), is_reported: false };
    }

    /// The size with which to answer the kernel. The file may have grown since `size` was looked up.
    pub fn report(&self, size: u64) -> u64 {
        let mut state = self.0.lock_unpoisoned();
        state.is_reported = true;
        state.size.map_or(size, |last| last.max(size))
    }

    /// Whether a read into the page cache at `offset` must fail rather than return nothing. The kernel takes the size from the
    /// first short read that is answered, and ignores those that overlap it. So only the read at the end may be short.
    pub fn ends_before(&self, offset: u64) -> bool {
        self.0.lock_unpoisoned().size.is_some_and(|size| size < offset)
    }
}

/// Raises the cached size by storing a last byte. No program sees that byte: none has the file open yet, and each open empties
/// the page cache.
fn raise_at_first_open(kernel: &Notifier, inode: INodeNo, size: u64) -> io::Result<()> {
    // Drop the content too, so that the byte goes to a new page. A pipe or a socket may still refer to the old one.
    kernel.inval_inode(inode, 0, 0)?;
    size.checked_sub(1).map_or(Ok(()), |last| kernel.store(inode, last, &[0]))
}
