//! Registered memory for which peers may ask an item by its address, as callers of UCCL's interface of 2025 do.
//!
//! A request is a list of ranges, each an address and a size as little-endian u64. The answer has an item for each.

use std::collections::HashMap;
use std::ffi::{c_char, c_int};
use std::sync::{Arc, Mutex};

use weft_engine::{Endpoint, Failure, default_deadline};
use weft_sys::lock::MutexExt;
use weft_wire::{Code, ITEM_BYTES, Item, Refusal};

use crate::handles::{Conn, Engine, fail_with};
use crate::status;

const TOPIC: u64 = 0x5749_5400;
const RANGE_BYTES: usize = 16;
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

    /// Forgets a registration that has ended.
    pub fn remove(&self, mr: u64) {
        self.0.lock_unpoisoned().remove(&mr);
    }
}

fn answer(items: &Items, request: &[u8]) -> Result<Vec<u8>, Refusal> {
    let (numbers, rest) = request.as_chunks::<8>();
    if !rest.is_empty() || numbers.len() % 2 != 0 || numbers.len() > 2 * RANGES_MAX {
        return Err(Refusal::new(Code::BadFrame, format!("a request for items has up to {RANGES_MAX} ranges")));
    }
    let (items, mut answer) = (items.lock_unpoisoned(), Vec::new());
    for range in numbers.chunks_exact(2) {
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

#[unsafe(no_mangle)]
pub unsafe extern "C" fn weft_share(engine: *mut Engine, mr: u64) -> c_int {
    let engine = with!(engine, -1);
    status(engine.endpoint.memory().span(mr).and_then(|span| {
        let size = span.len() as u64;
        let item = engine.advertise(mr, span.base() as u64, size)?;
        engine.shared.0.lock_unpoisoned().insert(mr, (size, item));
        Ok(())
    }))
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn weft_request_items(
    conn: *mut Conn,
    ranges: *const [u64; 2],
    count: usize,
    items: *mut c_char,
) -> c_int {
    let conn = with!(conn, -1);
    if ranges.is_null() || items.is_null() {
        return fail_with("the ranges or the room for their items is null", -1);
    }
    // SAFETY: neither is null, and each has `count` entries, as the header requires.
    let (ranges, items) = unsafe {
        (
            std::slice::from_raw_parts(ranges, count),
            std::slice::from_raw_parts_mut(items.cast::<u8>(), count * ITEM_BYTES),
        )
    };
    status(ranges.chunks(RANGES_MAX).zip(items.chunks_mut(RANGES_MAX * ITEM_BYTES)).try_for_each(|(ranges, items)| {
        let mut request = Vec::with_capacity(ranges.len() * RANGE_BYTES);
        request.extend(ranges.as_flattened().iter().flat_map(|number| number.to_le_bytes()));
        let answer = conn.link.request(TOPIC, &request, default_deadline(0))?;
        if answer.len() != items.len() {
            return Err(Failure::argument("the peer's answer does not have an item for each range"));
        }
        items.copy_from_slice(&answer);
        Ok(())
    }))
}
