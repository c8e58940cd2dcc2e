//! How much is sent home at a time: what the connections carry in a tenth of a second.
//!
//! Nothing else can be evicted meanwhile, and the capacity of these pages is not free yet. So this is how long a fault may
//! wait behind them.

use std::time::Duration;

use weft_paging::PAGE_BYTES;
use weft_paging::residency::BLOCK_PAGES;

/// How long sending a part should take. Round trips of several milliseconds still matter little.
pub(super) const AIM: Duration = Duration::from_millis(100);
/// The first part, which a link of 100 Mbit/s carries in this time.
const FIRST_BYTES: u64 = 1 << 20;
/// The smallest part: one block.
const LEAST_BYTES: u64 = BLOCK_PAGES * PAGE_BYTES;

/// The size of the next part.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Pace {
    bytes: u64,
    most: u64,
}

impl Pace {
    /// Parts of at most this many bytes.
    pub fn new(most: u64) -> Self {
        Self { bytes: FIRST_BYTES.min(most), most }
    }

    /// How many bytes to send next.
    pub fn bytes(self) -> u64 {
        self.bytes
    }

    /// The pace after a part that took this long, whether it arrived or not.
    #[must_use]
    pub fn after(self, took: Duration) -> Self {
        let bytes = if took > 2 * AIM {
            let fitting = u128::from(self.bytes) * AIM.as_micros() / took.as_micros();
            (fitting as u64 / PAGE_BYTES * PAGE_BYTES).max(LEAST_BYTES.min(self.most))
        } else if took < AIM / 2 {
            (2 * self.bytes).min(self.most)
        } else {
            self.bytes
        };
        Self { bytes, ..self }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_take_a_tenth_of_a_second() {
        // Bytes per second, round trip in milliseconds, and the sizes within which the parts end up.
        for (rate, trip_ms, least, most) in [
            (1_000_000_000, 0, 64 << 20, 64 << 20),
            (119_000_000, 10, 4 << 20, 24 << 20),
            (12_000_000, 10, 512 << 10, 2 << 20),
            (1_000_000, 50, LEAST_BYTES, LEAST_BYTES),
        ] {
            let mut pace = Pace::new(64 << 20);
            for _ in 0..20 {
                pace = pace.after(Duration::from_millis(trip_ms + 1000 * pace.bytes() / rate));
            }
            assert!((least..=most).contains(&pace.bytes()), "{rate} bytes a second: {}", pace.bytes());
        }
    }
}
