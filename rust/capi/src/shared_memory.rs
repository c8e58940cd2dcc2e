//! Registered memory for which peers may ask an item by its address, as callers of UCCL's interface of 2025 do.
//!
//! A request is a list of ranges, each an address and a size as little-endian u64. The answer has an item for each.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use weft_engine::{Endpoint, Failure, Link, default_deadline};
use weft_sys::lock::MutexExt;
use weft_wire::{Code, ITEM_BYTES, Item, Refusal};

const TOPIC: u64 = 0x5749_5400;
/// Most ranges in one request.
const RANGES_MAX: usize = 1024;

/// For each shared registration, its size and the item for all of it.
type Items = Mutex<HashMap<u64, (u64, Item)>>;

/// The shared registrations of one engine.
pub struct SharedMemory(Arc<Items>);

impl SharedMemory {
    /// Answers the requests that reach this endpoint.
    pub fn of(endpoint: &Endpoint) -> Self {
        let items = Arc::<Items>::default();
        let known = Arc::clone(&items);
        endpoint.answer_topic(TOPIC, move |request| answer(&known, request));
        Self(items)
    }

    /// Shares a registration of `size` bytes, by the item for all of it.
    pub fn add(&self, mr: u64, size: u64, item: Item) {
        self.0.lock_unpoisoned().insert(mr, (size, item));
    }

    /// Forgets a registration that has ended.
    pub fn remove(&self, mr: u64) {
        self.0.lock_unpoisoned().remove(&mr);
    }
}

fn answer(items: &Items, request: &[u8]) -> Result<Vec<u8>, Refusal> {
    let (numbers, rest) = request.as_chunks::<8>();
    if !rest.is_empty() || numbers.len() % 2 != 0 || numbers.len() > 2 * RANGES_MAX {
        return Err(Refusal::new(Code::BadFrame, format!("a request for items allows at most {RANGES_MAX} ranges")));
    }
    let (items, mut answer) = (items.lock_unpoisoned(), Vec::new());
    for range in numbers.as_chunks::<2>().0 {
        let (address, size) = (u64::from_le_bytes(range[0]), u64::from_le_bytes(range[1]));
        let has = |(bytes, whole): &&(u64, Item)| {
            address.checked_sub(whole.address).and_then(|at| at.checked_add(size)).is_some_and(|end| end <= *bytes)
        };
        let (Some((_, whole)), Ok(size)) = (items.values().find(has), u32::try_from(size)) else {
            let detail = format!("{size} bytes at {address:#x} are not in shared memory here, or are 4 GiB or more");
            return Err(Refusal::new(Code::OutOfRange, detail));
        };
        answer.extend(Item { address, size, ..*whole }.encode());
    }
    Ok(answer)
}

/// Asks a peer for the items of ranges, and writes them to `items`.
pub fn request_items(link: &Arc<Link>, ranges: &[[u64; 2]], items: &mut [u8]) -> Result<(), Failure> {
    for (ranges, items) in ranges.chunks(RANGES_MAX).zip(items.chunks_mut(RANGES_MAX * ITEM_BYTES)) {
        let request: Vec<u8> = ranges.as_flattened().iter().flat_map(|number| number.to_le_bytes()).collect();
        let answer = link.request(TOPIC, &request, default_deadline(0))?;
        if answer.len() != items.len() {
            return Err(Failure::argument("the peer's response does not have an item for each range"));
        }
        items.copy_from_slice(&answer);
    }
    Ok(())
}
