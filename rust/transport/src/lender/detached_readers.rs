//! Keeps a writer away from memory that a program on this machine has mapped as sealed.
//!
//! A region is unsealed only when it has no attachment. But a program whose attachment was closed from outside still has its
//! mapping. So the extent [moves to a copy](weft_sys::lent_memory::LentMemory::leave_readers) before a writer may open it. That
//! takes long, and therefore has a thread of its own.

use std::io;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::Duration;

use weft_sys::lent_memory::LentMemory;
use weft_sys::lock::MutexExt;
use weft_wire::{Code, Refusal};

use crate::Extent;
use crate::lender::attachment_generation::DRAIN_MAX;

impl Extent {
    /// Succeeds once no reader that cannot be revoked would see a write to this extent.
    ///
    /// # Errors
    /// `Busy` while the extent is being copied, and `NoMemory` if that has failed.
    pub(crate) fn leave_detached_readers(self: &Arc<Self>) -> Result<(), Refusal> {
        let name = || format!("extent {} of region {}", self.index, self.region_id);
        let failed = |error: io::Error| {
            let remedy = "stop that program, or free memory on its machine";
            let detail = format!("a detached reader still maps {}, which cannot be copied: {error}; {remedy}", name());
            Refusal::new(Code::NoMemory, detail)
        };
        let mut pending = self.copy_result.lock_unpoisoned();
        let (result, wait) = match pending.take() {
            Some(result) => (result, Duration::ZERO),
            None if self.lent_memory().is_some_and(LentMemory::has_lasting_readers) => {
                (begin_copy(Arc::clone(self)).map_err(failed)?, DRAIN_MAX)
            }
            None => return Ok(()),
        };
        match result.recv_timeout(wait) {
            // The result may be old, and the region may have been sealed and mapped again since.
            Ok(Ok(())) if !self.lent_memory().is_some_and(LentMemory::has_lasting_readers) => return Ok(()),
            Ok(Err(error)) => return Err(failed(error)),
            Err(RecvTimeoutError::Timeout) => *pending = Some(result),
            _ => {}
        }
        Err(Refusal::new(Code::Busy, format!("{} is being copied, because a detached reader still maps it", name())))
    }
}

fn begin_copy(extent: Arc<Extent>) -> io::Result<Receiver<io::Result<()>>> {
    let (sender, result) = channel();
    std::thread::Builder::new().name("weft-unshare".to_owned()).spawn(move || {
        let revoke = || extent.gate.bypasses.release(&extent.region_id, extent.index);
        sender.send(extent.lent_memory().map_or(Ok(()), |memory| memory.leave_readers(revoke)))
    })?;
    Ok(result)
}
