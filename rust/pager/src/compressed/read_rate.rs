//! Measures the rate at which batches of pages arrive. The time of one read would include its wait behind the others.

use std::time::{Duration, Instant};

/// The bytes of one sample: several reads, because those can end in the same turn of the event loop.
const SAMPLE_BYTES: u64 = 1 << 20;

#[derive(Default)]
pub(super) struct ReadRate {
    bytes: u64,
    /// How long any of them was in flight.
    busy: Duration,
    last_arrival: Option<Instant>,
}

impl ReadRate {
    /// A read has ended `now`. Returns the bytes and the time of a sample, if that completes one.
    pub fn note(&mut self, bytes: u64, took: Duration, now: Instant) -> Option<(u64, Duration)> {
        let since_last = self.last_arrival.replace(now).map_or(took, |last| now.saturating_duration_since(last));
        self.busy += took.min(since_last);
        self.bytes += bytes;
        (self.bytes >= SAMPLE_BYTES).then(|| (std::mem::take(&mut self.bytes), std::mem::take(&mut self.busy)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn neither_queueing_nor_idle_time_counts() {
        let second_sample_ms = |took_ms, apart_ms: u64| {
            let (mut rate, began) = (ReadRate::default(), weft_sys::clock::now());
            let arrivals = (0..8).map(|read| began + Duration::from_millis(read * apart_ms));
            let samples = arrivals.filter_map(|now| rate.note(SAMPLE_BYTES / 4, Duration::from_millis(took_ms), now));
            samples.last().map(|(_, busy)| busy.as_millis())
        };
        assert_eq!([second_sample_ms(16, 2), second_sample_ms(2, 100)], [Some(8), Some(8)]);
    }
}
