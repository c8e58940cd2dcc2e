//! How much of its budget the tier takes while a program thrashes.
//!
//! The tier displaces resident pages. A fault on a page that was evicted so recently that it would otherwise still be resident is
//! the tier's cost. A fault on an older page of the tier is its benefit: that would have been a round trip. Without this balance, a
//! large tier can keep a hot set from fitting, and so cause the thrashing that keeps it large.

use std::time::Duration;

/// The share is counted in these parts of the budget.
const PARTS: u64 = 64;
const PARTS_MIN: u64 = 4;
const PARTS_MAX: u64 = 32;
/// It changes by so many after each so many faults.
const STEP: u64 = 2;
const FAULTS_PER_STEP: u32 = 32;
/// What a fault on the tier costs, with the wake-up of its thread and the eviction of another page.
const FAULT_COST: Duration = Duration::from_micros(70);
/// A fault that the tier causes counts so often, because it also hastens the eviction of every hot page.
const CAUSED_TIMES: u32 = 2;
/// The newest round trip has this part of the weight.
const NEWEST_PART: u32 = 64;

pub struct TierShare {
    parts: u64,
    /// The average, for one thread and a few pages.
    round_trip: Duration,
    caused: u32,
    saved: u32,
}

impl Default for TierShare {
    fn default() -> Self {
        Self { parts: PARTS_MAX, round_trip: 2 * FAULT_COST, caused: 0, saved: 0 }
    }
}

impl TierShare {
    pub fn of(&self, limit: u64) -> u64 {
        limit * self.parts / PARTS
    }

    pub fn note_round_trip(&mut self, took: Duration) {
        self.round_trip = (self.round_trip * (NEWEST_PART - 1) + took) / NEWEST_PART;
    }

    /// A fault has hit the tier. It `is_caused` by the tier if the page would otherwise be resident.
    pub fn note_hit(&mut self, is_caused: bool) {
        *if is_caused { &mut self.caused } else { &mut self.saved } += 1;
        if self.caused + self.saved == FAULTS_PER_STEP {
            // Even the shortest round trip costs twice as much as a fault on the tier.
            let gain = self.round_trip.saturating_sub(FAULT_COST).max(FAULT_COST);
            let pays =
                gain * std::mem::take(&mut self.saved) >= CAUSED_TIMES * FAULT_COST * std::mem::take(&mut self.caused);
            self.parts = if pays { self.parts + STEP } else { self.parts - STEP }.clamp(PARTS_MIN, PARTS_MAX);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The pages of 640 after many faults, of which three in four are caused by the tier.
    fn pages_after_faults(share: &mut TierShare) -> u64 {
        (0..1000).for_each(|fault| share.note_hit(fault % 4 != 0));
        share.of(640)
    }

    #[test]
    fn tier_shrinks_while_it_causes_most_of_its_faults_and_grows_again() {
        let mut share = TierShare::default();
        assert_eq!(pages_after_faults(&mut share), 40);
        (0..1000).for_each(|fault| share.note_hit(fault % 4 == 0));
        assert_eq!(share.of(640), 320);
    }

    #[test]
    fn tier_stays_large_if_round_trips_are_long() {
        let mut share = TierShare::default();
        (0..200).for_each(|_| share.note_round_trip(Duration::from_micros(700)));
        assert_eq!(pages_after_faults(&mut share), 320);
    }
}
