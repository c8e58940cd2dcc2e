//! Passes lent memory to another process, without copying its content.
//!
//! Both processes have the same files for a while, and either may be the one that continues. So the memory is *frozen* in both
//! until that is decided: no piece moves to or from the disk.

use std::io;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::{Access, LentMemory, write_all_at};
use crate::lock::{MutexExt, RwLockExt};
use crate::memory::{Mapping, PAGE_BYTES};
use crate::parcel::{Parcel, Unpacking, check_file_size, malformed};
use crate::promised_memory::Promise;
use crate::scratch_file::ScratchFile;
use crate::spilled_checksums::SpilledChecksums;

impl LentMemory {
    /// Freezes the memory, and describes it. Nothing may store bytes in it any more.
    pub fn pack(&self, parcel: &mut Parcel) {
        self.is_frozen.store(true, Ordering::Release);
        let file = self.file.lock_unpoisoned();
        if let Some(on_disk) = self.mapping.writable.as_ref().filter(|_| self.mapping.is_on_disk()) {
            // The successor takes the bitmap from the file.
            self.lose_unless(write_all_at(on_disk.as_fd(), self.tail(), self.movable).is_ok());
        }
        self.mapping.pack(parcel);
        parcel.size(self.content);
        parcel.size(self.in_memory.load(Ordering::Relaxed));
        parcel.flag(self.is_lost());
        self.checksums.pack(parcel);
        parcel.option(file.as_ref(), ScratchFile::pack);
    }

    /// Maps the memory of another process, frozen. Its pages are mapped in the background.
    ///
    /// # Errors
    /// The parcel is malformed, or this process is out of descriptors or addresses.
    pub fn unpack(parcel: &mut Unpacking<'_>) -> io::Result<Self> {
        let (mapping, content, in_memory) = (Mapping::unpack(parcel)?, parcel.number()?, parcel.number()?);
        let mut memory = Self::new(mapping, content);
        memory.is_frozen = true.into();
        memory.is_lost = parcel.flag()?.into();
        memory.checksums = SpilledChecksums::unpack(parcel)?;
        // The disk may not have the last changes of the other process.
        memory.change_count = 1.into();
        let (file, spilled) = (parcel.option(ScratchFile::unpack)?, in_memory..memory.movable);
        if content >= memory.mapping.len() || in_memory > memory.movable || file.is_none() && !spilled.is_empty() {
            return Err(malformed());
        }
        if !content.is_multiple_of(PAGE_BYTES) {
            return Err(malformed());
        }
        if let Some(file) = file {
            if !spilled.is_empty() {
                check_file_size(&file, spilled.end)?;
                memory.map_in_place(&spilled, file.as_fd())?;
            }
            *memory.write_errors.write_unpoisoned() = Some(Arc::clone(&file.1));
            (memory.access, memory.file) = (Access::Closed.into(), Some(file).into());
        }
        if memory.mapping.is_on_disk() {
            memory.distrust_disk()?;
        }
        if memory.memfd().is_some() && memory.movable > 0 {
            let (memfd, rest_bytes) = (memory.mapping.duplicate_file()?, memory.mapping.len() - memory.movable);
            memory.promise = Some(Promise::inherited(memory.part(&(0..memory.movable)), in_memory, memfd, rest_bytes)?);
        }
        memory.set_in_memory(in_memory);
        Ok(memory)
    }

    /// Lets pieces move again, because this process has the memory alone.
    pub fn thaw(&self) {
        self.is_frozen.store(false, Ordering::Release);
    }
}
