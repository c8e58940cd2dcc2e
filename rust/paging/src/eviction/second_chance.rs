//! The baseline of the tests: a policy that evicts what arrived first, unless more of its block arrived since.
//!
//! A block of which pages keep arriving is in use, and so are probably its other pages. It goes to the end of the queue
//! once for every time it is passed over.

use std::collections::VecDeque;

use super::EvictionPolicy;
use super::block_set::BlockSet;

/// First in, first out, with a second chance for blocks in use.
#[derive(Debug, Default)]
pub struct SecondChance {
    queue: VecDeque<u32>,
    queued: BlockSet,
    /// Queued blocks of which pages arrived after the first.
    in_use: BlockSet,
}

impl EvictionPolicy for SecondChance {
    fn arrived(&mut self, block: u32) {
        if self.queued.insert(block) {
            self.queue.push_back(block);
        } else {
            self.in_use.insert(block);
        }
    }

    fn next(&mut self) -> Option<u32> {
        // Each pass over a block takes its mark away, so this ends after one round at most.
        loop {
            let block = self.queue.pop_front()?;
            if !self.in_use.remove(block) {
                self.queued.remove(block);
                return Some(block);
            }
            self.queue.push_back(block);
        }
    }
}
