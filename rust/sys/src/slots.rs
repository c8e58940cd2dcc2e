//! The memory of small extents, which share one descriptor and take only the pages that they use.
//!
//! A *slab* is a sparse memfd. Each *slot* in it has the addresses of a whole stripe, so an extent grows in place:
//!
//! ```text
//! | slot 0 | slot 1 | … | for each slot, a bitmap of the pages that were ever written |
//! ```
//!
//! Slots do not spill. A process that is given one can also read its neighbours.

use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, Weak};

use rustix::fs::{FallocateFlags, MemfdFlags, SealFlags, fallocate, fcntl_add_seals, ftruncate, memfd_create};
use rustix::mm::{Advice, madvise};

use crate::lock::MutexExt;
use crate::memory::{Mapping, PAGE_BYTES, Span};
use crate::parcel::{Parcel, Unpacking, check_file_size, malformed};

/// The size of a stripe.
pub const SLOT_BYTES: usize = 2 << 20;
const SLAB_SLOTS: usize = 256;
const SLOT_WORDS: usize = SLOT_BYTES / PAGE_BYTES / 64;
const BITMAPS_AT: usize = SLAB_SLOTS * SLOT_BYTES;
const SLAB_BYTES: usize = BITMAPS_AT + SLAB_SLOTS * SLOT_WORDS * size_of::<u64>();

/// The slabs of one lender. Each lasts as long as one of its slots.
#[derive(Debug, Default)]
pub struct Slabs {
    slabs: Mutex<Vec<Weak<Slab>>>,
    used_bytes: Arc<AtomicU64>,
}

#[derive(Debug)]
struct Slab {
    mapping: Mapping,
    free: Mutex<BTreeSet<usize>>,
    /// Whether another process may continue with it, so that a slot that is dropped must keep its content.
    is_frozen: AtomicBool,
    /// The sum over the slots of all slabs.
    used_bytes: Arc<AtomicU64>,
}

/// The content of one extent.
#[derive(Debug)]
pub struct Slot {
    slab: Arc<Slab>,
    number: usize,
    used_bytes: AtomicU64,
}

/// The slabs that were unpacked so far.
#[derive(Debug, Default)]
pub struct InheritedSlabs(Vec<(u64, Arc<Slab>)>);

impl Slabs {
    /// The memory that all slots may have touched.
    pub fn used_bytes(&self) -> u64 {
        self.used_bytes.load(Ordering::Relaxed)
    }

    /// A slot of zeros, of which the first `backed_bytes` are allocated.
    ///
    /// # Errors
    /// Out of memory, descriptors or addresses.
    pub fn allocate(&self, backed_bytes: usize) -> io::Result<Slot> {
        let slot = match self.take_free() {
            Some(slot) => slot,
            None => {
                let memfd = memfd_create("weft-extents", MemfdFlags::CLOEXEC | MemfdFlags::ALLOW_SEALING)?;
                ftruncate(&memfd, SLAB_BYTES as u64)?;
                fcntl_add_seals(&memfd, SealFlags::SHRINK | SealFlags::GROW | SealFlags::SEAL)?;
                self.add(memfd)?.take(0).expect("a new slab is empty")
            }
        };
        // A slot that was dropped while its slab was frozen still has its content.
        slot.clear()?;
        slot.use_up_to(backed_bytes as u64);
        for offset in (0..backed_bytes).step_by(PAGE_BYTES) {
            // Unlike `fallocate`, a fault follows the advice against huge pages.
            slot.span().part(offset, 1).ok_or(io::ErrorKind::InvalidInput)?.try_copy_from(&[0])?;
        }
        Ok(slot)
    }

    /// Maps a slot of another process, frozen.
    ///
    /// # Errors
    /// The parcel is malformed, or this process is out of descriptors or addresses.
    pub fn unpack(&self, parcel: &mut Unpacking<'_>, inherited: &mut InheritedSlabs) -> io::Result<Slot> {
        let (memfd, identity) = (parcel.file()?, parcel.number()?);
        let slab = if let Some((_, slab)) = inherited.0.iter().find(|(known, _)| *known == identity) {
            Arc::clone(slab)
        } else {
            check_file_size(&memfd, SLAB_BYTES)?;
            let slab = self.add(memfd)?;
            slab.is_frozen.store(true, Ordering::Release);
            inherited.0.push((identity, Arc::clone(&slab)));
            slab
        };
        let slot = slab.take(parcel.number()?).ok_or_else(malformed)?;
        slot.use_up_to(parcel.number::<u64>()?.min(SLOT_BYTES as u64));
        Ok(slot)
    }

    fn take_free(&self) -> Option<Slot> {
        let mut slabs = self.slabs.lock_unpoisoned();
        slabs.retain(|slab| slab.strong_count() > 0);
        slabs.iter().filter_map(Weak::upgrade).find_map(|slab| {
            let first = *slab.free.lock_unpoisoned().first()?;
            slab.take(first)
        })
    }

    fn add(&self, memfd: OwnedFd) -> io::Result<Arc<Slab>> {
        let mapping = Mapping::shared(memfd, SLAB_BYTES)?;
        // SAFETY: this advice changes no content. A kernel without huge pages refuses it.
        let _ = unsafe { madvise(mapping.span().base().cast(), SLAB_BYTES, Advice::LinuxNoHugepage) };
        let (free, used_bytes) = (Mutex::new((0..SLAB_SLOTS).collect()), Arc::clone(&self.used_bytes));
        let slab = Arc::new(Slab { mapping, free, is_frozen: false.into(), used_bytes });
        self.slabs.lock_unpoisoned().push(Arc::downgrade(&slab));
        Ok(slab)
    }
}

impl Slab {
    fn take(self: Arc<Self>, number: usize) -> Option<Slot> {
        let is_free = self.free.lock_unpoisoned().remove(&number);
        is_free.then(|| Slot { slab: self, number, used_bytes: 0.into() })
    }

    fn memfd(&self) -> &OwnedFd {
        self.mapping.file.as_ref().expect("a slab is a memfd")
    }
}

impl Slot {
    /// The content.
    pub fn span(&self) -> Span {
        self.slab.mapping.span().part(self.number * SLOT_BYTES, SLOT_BYTES).expect("inside the slab")
    }

    /// The bitmap of the pages that were ever written.
    pub fn written(&self) -> &[AtomicU64] {
        &self.slab.mapping.words(BITMAPS_AT)[self.number * SLOT_WORDS..][..SLOT_WORDS]
    }

    /// The pages beyond so many bytes take no memory.
    pub fn used_bytes(&self) -> u64 {
        self.used_bytes.load(Ordering::Relaxed)
    }

    /// Records that the content up to `end` may be touched.
    pub fn use_up_to(&self, end: u64) {
        let end = end.next_multiple_of(PAGE_BYTES as u64);
        if end > self.used_bytes() {
            let before = self.used_bytes.fetch_max(end, Ordering::Relaxed);
            self.slab.used_bytes.fetch_add(end.saturating_sub(before), Ordering::Relaxed);
        }
    }

    /// A descriptor that can read the whole slab, and this slot's offset in it. A reader must touch only the
    /// [used bytes](Self::used_bytes), and stop before the slot is dropped.
    pub fn share(&self) -> Option<(OwnedFd, u64)> {
        let reading = File::open(format!("/proc/self/fd/{}", self.slab.memfd().as_raw_fd())).ok()?;
        Some((reading.into(), (self.number * SLOT_BYTES) as u64))
    }

    /// Freezes its slab, and describes it. Nothing may store bytes in it any more.
    pub fn pack(&self, parcel: &mut Parcel) {
        self.slab.is_frozen.store(true, Ordering::Release);
        parcel.file(self.slab.memfd());
        parcel.size(Arc::as_ptr(&self.slab).addr());
        parcel.size(self.number);
        parcel.number(self.used_bytes());
    }

    /// Lets the slots of its slab free their memory again, because this process has them alone.
    pub fn thaw(&self) {
        self.slab.is_frozen.store(false, Ordering::Release);
    }

    fn clear(&self) -> io::Result<()> {
        self.written().iter().for_each(|word| word.store(0, Ordering::Release));
        let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        Ok(fallocate(self.slab.memfd(), flags, (self.number * SLOT_BYTES) as u64, SLOT_BYTES as u64)?)
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        if !self.slab.is_frozen.load(Ordering::Acquire) {
            // After a failure, the memory is freed when the slot is used again.
            let _ = self.clear();
        }
        self.slab.used_bytes.fetch_sub(self.used_bytes(), Ordering::Relaxed);
        self.slab.free.lock_unpoisoned().insert(self.number);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn first_byte(slot: &Slot) -> u8 {
        let mut byte = [0];
        slot.span().part(0, 1).expect("inside").copy_to(&mut byte);
        byte[0]
    }

    fn written_with(slabs: &Slabs, byte: u8) -> Slot {
        let slot = slabs.allocate(PAGE_BYTES).expect("memory");
        slot.span().part(0, 1).expect("inside").copy_from(&[byte]);
        slot.written()[0].store(1, Ordering::Release);
        slot
    }

    #[test]
    fn slots_take_only_their_pages_and_are_zero_when_reused() {
        let slabs = Slabs::default();
        let mut slots: Vec<_> = (0..=SLAB_SLOTS).map(|_| written_with(&slabs, 7)).collect();
        assert_eq!((slabs.slabs.lock_unpoisoned().len(), slabs.used_bytes()), (2, (slots.len() * PAGE_BYTES) as u64));
        let allocated = rustix::fs::fstat(slots[0].slab.memfd()).expect("a file").st_blocks * 512;
        assert!(allocated <= 8 << 20, "{allocated}");
        drop(slots.remove(3));
        let reused = slabs.allocate(PAGE_BYTES).expect("memory");
        assert_eq!((reused.number, first_byte(&reused), reused.written()[0].load(Ordering::Acquire)), (3, 0, 0));
        assert!(slots.iter().all(|slot| first_byte(slot) == 7));
    }

    #[test]
    fn successor_that_gives_up_leaves_the_content() {
        let (slabs, mut parcel) = (Slabs::default(), Parcel::default());
        let slots = [7, 8].map(|byte| written_with(&slabs, byte));
        slots.iter().for_each(|slot| slot.pack(&mut parcel));
        let (successor, mut inherited) = (Slabs::default(), InheritedSlabs::default());
        let mut unpacking = Unpacking::new(&parcel.content, &parcel.files);
        let taken = [(); 2].map(|()| successor.unpack(&mut unpacking, &mut inherited).expect("well formed"));
        assert_eq!((taken.each_ref().map(first_byte), inherited.0.len()), ([7, 8], 1));
        drop(taken);
        assert_eq!(slots.each_ref().map(first_byte), [7, 8]);
    }
}
