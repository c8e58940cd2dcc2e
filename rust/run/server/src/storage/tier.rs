//! Compressed pages in local memory. The oldest spill to lenders.

use std::collections::{BTreeSet, VecDeque};
use std::num::NonZeroU32;

use weft_page_io::size_classes::SizeClasses;
use weft_run_policy::{Location, SlotId, Slots};
use weft_sys::memory::PAGE_BYTES as PAGE;

#[derive(Default)]
pub struct Tier {
    classes: SizeClasses,
    /// In order of arrival. Slots that have left stay until they are the majority.
    order: VecDeque<SlotId>,
    count: usize,
}

impl Tier {
    /// How many pages it holds.
    pub fn count(&self) -> u64 {
        self.count as u64
    }

    /// The memory that they take.
    pub fn used_pages(&self) -> u64 {
        self.classes.used_frames()
    }

    /// That, and a few spare pages.
    pub fn memory_pages(&self) -> u64 {
        self.classes.resident_frames()
    }

    pub(super) fn push(&mut self, id: SlotId, bytes: &[u8]) -> Location {
        let index = self.classes.push(id.0.get().into(), bytes).expect("the compressed tier is out of address space");
        self.order.push_back(id);
        self.count += 1;
        Location::Tier { index, len: bytes.len() as u16 }
    }

    pub(super) fn read<'a>(&self, index: u32, into: &'a mut [u8]) -> &'a [u8] {
        self.classes.copy(index, into);
        into
    }

    pub(super) fn remove(&mut self, index: u32, len: u16, slots: &mut Slots) {
        self.count -= 1;
        if let Some(moved) =
            self.classes.remove(len.into(), index).and_then(|id| NonZeroU32::new(id as u32)).map(SlotId)
        {
            let Location::Tier { len, .. } = slots.location(moved) else { unreachable!("it is in the tier") };
            slots.relocate(moved, Location::Tier { index, len });
        }
    }

    /// Passes the oldest page to `store`. There must be one with a reference.
    pub(super) fn spill_oldest(&mut self, slots: &mut Slots, store: impl FnOnce(SlotId, &[u8]) -> Location) {
        let mut oldest = std::iter::from_fn(|| self.order.pop_front());
        let (id, (index, len)) = oldest.find_map(|id| Some((id, place_of(id, slots)?))).expect("it is not empty");
        slots.relocate(id, store(id, self.read(index, &mut [0; PAGE][..len.into()])));
        self.remove(index, len, slots);
    }

    /// Returns unused memory to the kernel.
    pub(super) fn trim(&mut self, slots: &Slots) {
        self.classes.trim();
        if self.order.len() > 2 * self.count + PAGE {
            let mut seen = BTreeSet::new();
            self.order.retain(|id| place_of(*id, slots).is_some() && seen.insert(*id));
        }
    }
}

fn place_of(id: SlotId, slots: &Slots) -> Option<(u32, u16)> {
    match slots.location(id) {
        Location::Tier { index, len } if slots.is_live(id) => Some((index, len)),
        _ => None,
    }
}
