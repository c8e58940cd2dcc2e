//! Blocks in the order in which they arrived, of which any can be removed at once.

use std::collections::BTreeMap;

/// A queue whose memory is proportional to its length.
#[derive(Debug, Default)]
pub(super) struct Arrivals {
    by_turn: BTreeMap<u64, u32>,
    turns: BTreeMap<u32, u64>,
}

impl Arrivals {
    /// How many blocks are in the list.
    pub fn len(&self) -> usize {
        self.turns.len()
    }

    /// Whether a block is in the list.
    pub fn has(&self, block: u32) -> bool {
        self.turns.contains_key(&block)
    }

    /// Adds a block at the end; returns whether it was new.
    pub fn insert(&mut self, block: u32) -> bool {
        let turn = self.by_turn.last_key_value().map_or(0, |(turn, _)| turn + 1);
        let is_new = *self.turns.entry(block).or_insert(turn) == turn;
        if is_new {
            self.by_turn.insert(turn, block);
        }
        is_new
    }

    /// Removes a block if it is in the list.
    pub fn remove(&mut self, block: u32) {
        if let Some(turn) = self.turns.remove(&block) {
            self.by_turn.remove(&turn);
        }
    }

    /// The block that arrived first.
    pub fn first(&self) -> Option<u32> {
        self.by_turn.values().next().copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blocks_are_evicted_in_any_order() {
        let mut arrivals = Arrivals::default();
        assert!([5, 0, 9, 3].into_iter().all(|block| arrivals.insert(block)) && !arrivals.insert(9));
        arrivals.remove(5);
        arrivals.remove(9);
        assert!(arrivals.insert(5));
        let order: Vec<u32> =
            std::iter::from_fn(|| arrivals.first().inspect(|block| arrivals.remove(*block))).collect();
        assert_eq!((order, arrivals.len()), (vec![0, 3, 5], 0));
    }
}
