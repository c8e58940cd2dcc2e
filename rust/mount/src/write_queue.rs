//! Writes that wait for the thread that sends them.
//!
//! The kernel writes many pages at once when memory is short. Sent together they cost one round trip instead of one each,
//! and the threads that answer the kernel are free for reads, for which a program waits.

use std::collections::VecDeque;
use std::sync::{Condvar, Mutex, PoisonError};

use weft_sys::lock::MutexExt;
use weft_sys::memory::PAGE_BYTES;

use crate::tree::Written;

/// Most bytes that wait. The threads that bring more wait for space.
const WAITING_BYTES_MAX: usize = 32 << 20;
/// Most writes that are sent together, and most bytes of them.
const TOGETHER_MAX: usize = 128;
const TOGETHER_BYTES_MAX: usize = 4 << 20;

/// One write of a program or of the kernel.
pub(crate) struct Write {
    pub offset: u64,
    pub data: Vec<u8>,
    pub done: Written,
}

impl Write {
    /// Whether it begins and ends with a page.
    pub fn is_whole_pages(&self) -> bool {
        self.offset.is_multiple_of(PAGE_BYTES as u64) && self.data.len().is_multiple_of(PAGE_BYTES)
    }

    fn overlaps(&self, other: &Self) -> bool {
        self.offset < other.offset + other.data.len() as u64 && other.offset < self.offset + self.data.len() as u64
    }
}

#[derive(Default)]
struct Waiting {
    writes: VecDeque<Write>,
    bytes: usize,
    is_closed: bool,
}

/// Writes in the order in which they came.
#[derive(Default)]
pub(crate) struct WriteQueue {
    waiting: Mutex<Waiting>,
    changed: Condvar,
}

impl WriteQueue {
    /// Adds a write at the end, once there is space.
    pub fn push(&self, write: Write) {
        let waiting = self.waiting.lock_unpoisoned();
        let is_full = |waiting: &mut Waiting| waiting.bytes >= WAITING_BYTES_MAX;
        let mut waiting = self.changed.wait_while(waiting, is_full).unwrap_or_else(PoisonError::into_inner);
        waiting.bytes += write.data.len();
        waiting.writes.push_back(write);
        self.changed.notify_all();
    }

    /// Waits for writes, and takes those that can be sent together: none of them overlaps another. Returns none when the
    /// queue is closed and empty.
    pub fn take(&self) -> Vec<Write> {
        let waiting = self.waiting.lock_unpoisoned();
        let is_idle = |waiting: &mut Waiting| waiting.writes.is_empty() && !waiting.is_closed;
        let mut waiting = self.changed.wait_while(waiting, is_idle).unwrap_or_else(PoisonError::into_inner);
        let (mut together, mut bytes) = (Vec::<Write>::new(), 0);
        while together.len() < TOGETHER_MAX
            && bytes < TOGETHER_BYTES_MAX
            && waiting.writes.front().is_some_and(|next| !together.iter().any(|write| write.overlaps(next)))
        {
            let write = waiting.writes.pop_front().expect("there is a first one");
            bytes += write.data.len();
            together.push(write);
        }
        waiting.bytes -= bytes;
        self.changed.notify_all();
        together
    }

    /// No further write comes.
    pub fn close(&self) {
        self.waiting.lock_unpoisoned().is_closed = true;
        self.changed.notify_all();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn push(queue: &WriteQueue, offset: u64, bytes: usize) {
        queue.push(Write { offset, data: vec![0; bytes], done: Box::new(drop) });
    }

    fn offsets(queue: &WriteQueue) -> Vec<u64> {
        queue.take().iter().map(|write| write.offset).collect()
    }

    #[test]
    fn writes_to_one_page_stay_in_order() {
        let queue = WriteQueue::default();
        for offset in [0, 8192, 4096, 8192 + 100, 0] {
            push(&queue, offset, 4096);
        }
        assert_eq!(offsets(&queue), [0, 8192, 4096]);
        assert_eq!(offsets(&queue), [8292, 0]);
        queue.close();
        assert!(queue.take().is_empty());
    }

    #[test]
    fn bytes_sent_together_are_bounded() {
        let queue = WriteQueue::default();
        (0..8).for_each(|index| push(&queue, index << 20, 1 << 20));
        assert_eq!([offsets(&queue).len(), offsets(&queue).len()], [4, 4]);
    }
}
