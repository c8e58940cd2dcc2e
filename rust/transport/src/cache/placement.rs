//! Which lender has a key, since when, and which had it before.
//!
//! A block is stored whole on the lender with the highest hash of both (rendezvous hashing), so a lender that joins or leaves
//! moves only its own keys. The coordinator numbers each list of lenders with an epoch, and keeps the last few lists.

use std::collections::HashMap;

use smallvec::SmallVec;
use twox_hash::XxHash3_64;

/// Most earlier lenders that are asked for a key. Each costs a miss another round trip.
pub const EARLIER_HOMES_MAX: usize = 3;

/// An earlier list of lenders: its epoch, and the weights that differ from the next list. An absent node has weight 0.
pub type EarlierWeights = (u64, Vec<(String, u64)>);

/// The current list of lenders and the earlier ones.
#[derive(Default)]
pub struct Placement {
    /// One for each node of any list. The current lenders come first, in their order.
    seeds: Vec<u64>,
    lender_count: usize,
    /// The epoch and the weights of each list, newest first. Nodes past the end of a list have no weight.
    lists: Vec<(u64, Vec<f64>)>,
}

/// Where a key belongs. Lenders are indices into the current list.
#[derive(Debug, PartialEq, Eq)]
pub struct Location {
    pub home: usize,
    /// The oldest known epoch from which it has belonged there without interruption.
    pub since: u64,
    /// The other current lenders that it has belonged to, most recent first.
    pub earlier_homes: SmallVec<usize, EARLIER_HOMES_MAX>,
}

impl Placement {
    pub fn new<'a>(lenders: impl Iterator<Item = (&'a str, u64)>, epoch: u64, earlier: &'a [EarlierWeights]) -> Self {
        let (mut nodes, mut weights): (Vec<_>, Vec<_>) = lenders.map(|(node, weight)| (node, weight as f64)).unzip();
        let mut indices: HashMap<&str, usize> = nodes.iter().copied().zip(0..).collect();
        let (lender_count, mut lists) = (nodes.len(), vec![(epoch, weights.clone())]);
        for (epoch, changes) in earlier {
            for (node, weight) in changes {
                let index = *indices.entry(node).or_insert_with(|| {
                    nodes.push(node);
                    weights.push(0.0);
                    nodes.len() - 1
                });
                weights[index] = *weight as f64;
            }
            lists.push((*epoch, weights.clone()));
        }
        Self { seeds: nodes.iter().map(|node| XxHash3_64::oneshot(node.as_bytes())).collect(), lender_count, lists }
    }

    /// The epoch of the current list; 0 if the coordinator's version has none.
    pub fn epoch(&self) -> u64 {
        self.lists.first().map_or(0, |(epoch, _)| *epoch)
    }

    /// `None` without lenders.
    pub fn place(&self, key: &[u8]) -> Option<Location> {
        let mut homes = self.homes(key);
        let (since, home) = homes.next()?;
        let (mut location, mut has_moved) = (Location { home: home?, since, earlier_homes: SmallVec::new() }, false);
        // Nothing can be written while there are no lenders, so such a list interrupts nothing.
        for (epoch, earlier) in homes.filter_map(|(epoch, earlier)| Some((epoch, earlier?))) {
            has_moved |= earlier != location.home;
            if !has_moved {
                location.since = epoch;
            }
            let is_new = earlier != location.home && !location.earlier_homes.contains(&earlier);
            if is_new && earlier < self.lender_count && location.earlier_homes.len() < EARLIER_HOMES_MAX {
                location.earlier_homes.push(earlier);
            }
        }
        Some(location)
    }

    /// The other nodes that a key has belonged to in a list that was still current at `from_epoch` or later. `None` stands
    /// for a node that is no longer a lender.
    pub fn recent_homes(&self, key: &[u8], from_epoch: u64) -> impl Iterator<Item = Option<usize>> {
        let replaced_count = self.lists.iter().take_while(|(epoch, _)| *epoch > from_epoch).count();
        let mut homes = self.homes(key).map(|(_, home)| home);
        let current = homes.next().flatten();
        let others = homes.take(replaced_count).flatten().filter(move |home| Some(*home) != current);
        others.map(|home| (home < self.lender_count).then_some(home))
    }

    /// Each list's epoch and its node for a key. With a score of weight / -ln(u), each gets keys in proportion to its weight.
    fn homes(&self, key: &[u8]) -> impl Iterator<Item = (u64, Option<usize>)> {
        let hash = XxHash3_64::oneshot(key).to_le_bytes();
        let draw = |seed: &u64| {
            -(((XxHash3_64::oneshot_with_seed(*seed, &hash) >> 12) as f64 + 0.5) / (1u64 << 52) as f64).ln()
        };
        let draws: SmallVec<f64, 16> = self.seeds.iter().map(draw).collect();
        self.lists.iter().map(move |(epoch, weights)| {
            let scores = weights.iter().zip(&draws).map(|(weight, draw)| weight / draw).enumerate();
            let best = scores.filter(|(_, score)| *score > 0.0).max_by(|one, other| one.1.total_cmp(&other.1));
            (*epoch, best.map(|(index, _)| index))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_keys_of_a_lender_that_was_away_are_interrupted() {
        let weight_of_b = |epoch, weight| (epoch, vec![("b".to_owned(), weight)]);
        let earlier = [weight_of_b(20, 0), weight_of_b(10, 1)];
        let placement = Placement::new([("a", 1), ("b", 1)].into_iter(), 30, &earlier);
        let mut counts = [0; 2];
        for key in 0..1000_u32 {
            let location = placement.place(&key.to_le_bytes()).expect("there are lenders");
            let expected: [(u64, &[usize]); 2] = [(10, &[]), (30, &[0])];
            assert_eq!((location.since, &location.earlier_homes[..]), expected[location.home]);
            counts[location.home] += 1;
        }
        assert!(counts.iter().all(|count| *count > 400), "{counts:?}");
    }

    #[test]
    fn lender_that_has_left_is_a_recent_home_of_its_keys_until_its_list_is_old() {
        let both = Placement::new([("a", 1), ("b", 1)].into_iter(), 20, &[]);
        let earlier = [(20, vec![("b".to_owned(), 1)])];
        let alone = Placement::new([("a", 1)].into_iter(), 30, &earlier);
        for key in (0..100_u32).map(u32::to_le_bytes) {
            let expected: [&[Option<usize>]; 2] = [&[], &[None]];
            let home = both.place(&key).expect("there are lenders").home;
            assert_eq!(alone.recent_homes(&key, 29).collect::<Vec<_>>(), expected[home]);
            assert_eq!(alone.recent_homes(&key, 30).count(), 0);
        }
    }

    #[test]
    fn keys_that_a_lender_took_along_are_interrupted() {
        let earlier = [(20, vec![("b".to_owned(), 1)]), (10, vec![("b".to_owned(), 0)])];
        let both = Placement::new([("a", 1), ("b", 1)].into_iter(), 20, &[]);
        let alone = Placement::new([("a", 1)].into_iter(), 30, &earlier);
        for key in (0..100_u32).map(u32::to_le_bytes) {
            let since = [10, 30][both.place(&key).expect("there are lenders").home];
            assert_eq!(alone.place(&key), Some(Location { home: 0, since, earlier_homes: SmallVec::new() }));
        }
    }
}
