//! Moves lent memory to a new memfd, so that processes which have mapped the old one keep seeing its content.
//!
//! The kernel cannot revoke a mapping. A reader whose attachment was closed from outside may even be suspended, and so unable
//! to drop it. The old memfd is freed when the last such reader exits or detaches.

use std::io;
use std::os::fd::OwnedFd;

use super::{Access, IRREVOCABLE, LentMemory, lock};
use crate::lock::{MutexExt, RwLockExt};
use crate::memory::Mapping;

impl LentMemory {
    /// Whether another process has a mapping that cannot be revoked.
    pub fn has_lasting_readers(&self) -> bool {
        let found = |memfd: &OwnedFd| lock(memfd, libc::F_OFD_GETLK, libc::F_WRLCK, IRREVOCABLE);
        self.memfd().is_some_and(|memfd| found(memfd).is_ok_and(|kind| kind != libc::F_UNLCK))
    }

    /// Continues in a copy at the same addresses, if it [has such readers](Self::has_lasting_readers). This takes about a
    /// second for each gibibyte. `revoke` must end the other mappings, and the access of devices.
    ///
    /// # Errors
    /// The machine has too little memory, or the memory is frozen. Nothing has changed then.
    pub fn leave_readers(&self, revoke: impl FnOnce()) -> io::Result<()> {
        let _no_piece_moves = self.file.lock_unpoisoned();
        if !self.has_lasting_readers() {
            return Ok(());
        }
        // Memory with such readers has not spilled.
        self.movable_memfd().ok_or(io::ErrorKind::ResourceBusy)?;
        let copy = Mapping::with_holes("weft-extent", self.mapping.len(), 0)?;
        *self.access.lock_unpoisoned() = Access::Closed;
        revoke();
        let result = {
            let _alone = self.stores.write_unpoisoned();
            self.mapping.span().copy_span_to(copy.span());
            self.mapping.take_file_of(&copy)
        };
        *self.access.lock_unpoisoned() = Access::Open;
        let _ = self.mapping.span().populate();
        result
    }
}
