//! Keeps the size that the kernel has cached for an open file equal to the file's, in a [mirror](crate::Mirror) that may change.
//!
//! The kernel cuts reads off at its cached size, and pads them with zeros up to it. After an invalidation it asks again, but
//! ignores the answer if another invalidation has arrived meanwhile. So there is exactly one for each size, however many
//! programs have the file open.

use std::sync::Mutex;

use fuser::{INodeNo, Notifier};
use weft_sys::lock::MutexExt;

/// The size at the last invalidation. All open handles of an inode share it.
#[derive(Default)]
pub struct CachedSize(Mutex<Option<u64>>);

impl CachedSize {
    /// Returns when the kernel has `size`, or will ask before its next read. The size of an open file must never decrease.
    pub fn update(&self, kernel: &Notifier, inode: INodeNo, size: u64) {
        let mut last = self.0.lock_unpoisoned();
        if *last < Some(size) {
            *last = Some(size);
            // Without an offset, the kernel keeps the content, and so waits for no page that is being read. If this fails, it
            // has dropped the inode.
            let _ = kernel.inval_inode(inode, -1, 0);
        }
    }
}
