//! The slots of pages that forked children have evicted. Siblings evict the same inherited pages, which are stored only once.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::sync::{Arc, Mutex, OnceLock, Weak};

use weft_sys::lock::MutexExt;
use weft_sys::memory::Span;

use crate::page_source::PAGE;
use crate::private_pages::slots::Slots;

/// The number of a page, and a keyed hash of its content.
pub(super) type Key = (u64, u64);

/// A slot that no page of the parent has. It is free again when no child needs it.
pub(super) struct ChildSlot {
    all: Arc<ChildSlots>,
    pub slot: u64,
    key: OnceLock<Key>,
}

impl ChildSlot {
    /// Owns a slot that was just taken.
    pub fn new(all: &Arc<ChildSlots>, slot: u64) -> Arc<Self> {
        Arc::new(Self { all: Arc::clone(all), slot, key: OnceLock::new() })
    }
}

impl Drop for ChildSlot {
    fn drop(&mut self) {
        if let Some(key) = self.key.get() {
            let mut slots = self.all.by_key.lock_unpoisoned();
            // A sibling may have stored the same content again since this slot lost its last owner.
            if slots.get(key).is_some_and(|slot| slot.strong_count() == 0) {
                slots.remove(key);
            }
        }
        self.all.slots.lock_unpoisoned().give_back(self.slot);
    }
}

/// Finds written slots by their content.
pub(super) struct ChildSlots {
    slots: Arc<Mutex<Slots>>,
    by_key: Mutex<BTreeMap<Key, Weak<ChildSlot>>>,
    /// Keyed, so that no input to one child can replace a page of another.
    hasher: RandomState,
}

impl ChildSlots {
    pub fn new(slots: &Arc<Mutex<Slots>>) -> Arc<Self> {
        Arc::new(Self { slots: Arc::clone(slots), by_key: Mutex::default(), hasher: RandomState::new() })
    }

    pub fn key_of(&self, page: u64, content: Span) -> Key {
        let mut bytes = [0; PAGE];
        content.copy_to(&mut bytes);
        (page, self.hasher.hash_one(bytes))
    }

    pub fn find(&self, key: Key) -> Option<Arc<ChildSlot>> {
        self.by_key.lock_unpoisoned().get(&key)?.upgrade()
    }

    /// Offers a written slot to siblings. Returns the slot to use, which is a sibling's if that was written first.
    pub fn publish(&self, key: Key, written: &Arc<ChildSlot>) -> Arc<ChildSlot> {
        let mut slots = self.by_key.lock_unpoisoned();
        slots.get(&key).and_then(Weak::upgrade).unwrap_or_else(|| {
            written.key.get_or_init(|| key);
            slots.insert(key, Arc::downgrade(written));
            Arc::clone(written)
        })
    }
}
