//! The policy that evicts what arrived first.

use std::collections::{HashSet, VecDeque};

use weft_paging::eviction::EvictionPolicy;

/// First in, first out.
#[derive(Debug, Default)]
pub struct Fifo {
    queue: VecDeque<u32>,
    queued: HashSet<u32>,
}

impl EvictionPolicy for Fifo {
    fn arrived(&mut self, block: u32) {
        if self.queued.insert(block) {
            self.queue.push_back(block);
        }
    }

    fn next(&mut self) -> Option<u32> {
        let block = self.queue.pop_front()?;
        self.queued.remove(&block);
        Some(block)
    }
}
