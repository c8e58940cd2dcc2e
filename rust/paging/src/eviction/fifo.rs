//! The policy that evicts what arrived first.

use std::collections::VecDeque;

use super::EvictionPolicy;
use super::block_set::BlockSet;

/// First in, first out.
#[derive(Debug, Default)]
pub struct Fifo {
    queue: VecDeque<u32>,
    queued: BlockSet,
}

impl EvictionPolicy for Fifo {
    fn arrived(&mut self, block: u32) {
        if self.queued.insert(block) {
            self.queue.push_back(block);
        }
    }

    fn next(&mut self) -> Option<u32> {
        let block = self.queue.pop_front()?;
        self.queued.remove(block);
        Some(block)
    }
}
