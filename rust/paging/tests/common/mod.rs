//! What the seeded simulations share.

use std::ops::Range;

/// SplitMix64.
#[derive(Clone)]
pub struct Random(pub u64);

impl Random {
    pub fn below(&mut self, end: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mixed = (self.0 ^ self.0 >> 30).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        let mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94D0_49BB_1331_11EB);
        (mixed ^ mixed >> 31) % end
    }

    pub fn one_in(&mut self, times: u64) -> bool {
        self.below(times) == 0
    }
}

/// `SEEDS` seeds, or this many, from `SEED` on.
pub fn seeds(default: u64) -> Range<u64> {
    let number = |variable| {
        std::env::var(variable).ok().filter(|value| !value.is_empty()).map(|value| value.parse().expect("a number"))
    };
    let first = number("SEED").unwrap_or(0);
    first..first + number("SEEDS").unwrap_or(default)
}
