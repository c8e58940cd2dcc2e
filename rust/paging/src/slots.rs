//! The contents of evicted pages, by reference. A slot's content never changes, but its location does.

use std::num::NonZeroU32;
use std::sync::Arc;

use crate::PAGE_BYTES;
use crate::sectors::Sector;

/// Freeing the storage of so many blocks takes about half a millisecond.
const SWEPT_BLOCKS: usize = 32;

/// Names a slot until its last reference is dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SlotId(pub NonZeroU32);

/// Where a slot's bytes are. They are compressed if `len` is less than a page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the variants describe their fields")]
pub enum Location {
    /// In the compressed tier, at an index of the size class for `len`.
    Tier { index: u32, len: u16 },
    /// In a buffer that waits to be written to lenders.
    Writeback { buffer: u32, page: u8, offset: u16, len: u16 },
    /// On lenders. Compressed pages can share a sector.
    Remote { sector: Sector, offset: u16, len: u16 },
}

impl Location {
    /// That of `len` bytes at an `offset` of content that was written to `sectors`.
    pub fn within(sectors: &[Sector], offset: usize, len: usize) -> Self {
        let page = PAGE_BYTES as usize;
        Self::Remote { sector: sectors[offset / page], offset: (offset % page) as u16, len: len as u16 }
    }

    /// The sector of a remote slot.
    pub fn sector(self) -> Sector {
        let Self::Remote { sector, .. } = self else { unreachable!("only remote slots have a sector") };
        sector
    }

    /// Whether it takes a sector of its own, so that repacking may save capacity.
    pub fn is_uncompressed_remote(self) -> bool {
        matches!(self, Self::Remote { len, .. } if u64::from(len) == PAGE_BYTES)
    }
}

#[derive(Debug)]
struct Slot {
    references: u32,
    location: Location,
    checksum: u64,
}

/// All slots of a pager. Each takes 24 bytes.
#[derive(Debug, Default)]
pub struct Slots {
    slots: Vec<Slot>,
    /// The references of blocks that were dropped as a whole.
    abandoned: Vec<Arc<[Option<SlotId>; 64]>>,
    unreferenced: Vec<SlotId>,
    free: Vec<SlotId>,
}

impl Slots {
    /// Adds a slot with one reference. `store` puts its bytes somewhere.
    pub fn insert(&mut self, checksum: u64, store: impl FnOnce(SlotId) -> Location) -> SlotId {
        let new = || u32::try_from(self.slots.len() + 1).ok().and_then(NonZeroU32::new).map(SlotId);
        let id = self.free.pop().or_else(new).expect("a pager evicts less than 16 TiB");
        let slot = Slot { references: 1, location: store(id), checksum };
        match self.slots.get_mut(index_of(id)) {
            Some(reused) => *reused = slot,
            None => self.slots.push(slot),
        }
        id
    }

    /// Adds a reference.
    pub fn acquire(&mut self, id: SlotId) -> SlotId {
        assert!(self.is_live(id), "only a holder of a reference can add one");
        self.slots[index_of(id)].references += 1;
        id
    }

    /// Drops a reference.
    pub fn release(&mut self, id: SlotId) {
        let references = &mut self.slots[index_of(id)].references;
        *references = references.checked_sub(1).expect("a reference is dropped once");
        if *references == 0 {
            self.unreferenced.push(id);
        }
    }

    /// Drops a block's references later, so that a large `munmap` or an exit does not delay faults.
    pub fn abandon(&mut self, block: Arc<[Option<SlotId>; 64]>) {
        self.abandoned.push(block);
    }

    /// Drops the references of some abandoned blocks.
    pub fn sweep(&mut self) {
        let blocks = self.abandoned.split_off(self.abandoned.len().saturating_sub(SWEPT_BLOCKS));
        blocks.into_iter().filter_map(Arc::into_inner).flatten().flatten().for_each(|id| self.release(id));
    }

    /// Whether none are left.
    pub fn is_swept(&self) -> bool {
        self.abandoned.is_empty()
    }

    /// Frees a slot without references, and returns the storage that the caller must free.
    pub fn reclaim(&mut self) -> Option<Location> {
        let id = self.unreferenced.pop()?;
        self.free.push(id);
        Some(self.location(id))
    }

    /// Whether it has a reference.
    pub fn is_live(&self, id: SlotId) -> bool {
        self.slots[index_of(id)].references > 0
    }

    /// How many slots have one.
    pub fn live_count(&self) -> u64 {
        (self.slots.len() - self.free.len() - self.unreferenced.len()) as u64
    }

    /// The checksum that it was inserted with.
    pub fn checksum(&self, id: SlotId) -> u64 {
        self.slots[index_of(id)].checksum
    }

    /// Where its bytes are.
    pub fn location(&self, id: SlotId) -> Location {
        self.slots[index_of(id)].location
    }

    /// Records that its bytes have moved.
    pub fn relocate(&mut self, id: SlotId, location: Location) {
        self.slots[index_of(id)].location = location;
    }
}

fn index_of(id: SlotId) -> usize {
    id.0.get() as usize - 1
}
