//! Sizes readahead by the link's bandwidth-delay product, measured from replies as TCP BBR measures it.
//!
//! The measured rate cannot exceed what the current depth allows. So the depth aims at twice the product, and grows until
//! the link or the program is the limit.

use std::time::{Duration, Instant};

use crate::readahead::{BATCHES_AHEAD, BATCHES_AHEAD_MAX, WINDOW_PAGES_MAX};

/// A reply of at most this many pages measures the round trip; larger ones mostly measure their own transmission.
const ROUND_TRIP_PAGES_MAX: u32 = 4;
/// The part of the best rate and of the best round trip that is forgotten with each sample, so that both follow the link.
const FORGOTTEN_PART: u32 = 32;

/// The state of the link when a read was sent.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sent {
    pub at: Instant,
    delivered: u64,
}

#[derive(Debug)]
pub(super) struct Depth {
    /// Pages delivered so far.
    delivered: u64,
    pages_per_second: f64,
    round_trip: Option<Duration>,
    batches: usize,
    batches_max: usize,
}

impl Depth {
    pub fn new(batches_max: usize) -> Self {
        let batches_max = batches_max.clamp(BATCHES_AHEAD, BATCHES_AHEAD_MAX);
        Self { delivered: 0, pages_per_second: 0.0, round_trip: None, batches: BATCHES_AHEAD, batches_max }
    }

    pub fn round_trip(&self) -> Option<Duration> {
        self.round_trip
    }

    pub fn sent(&self, now: Instant) -> Sent {
        Sent { at: now, delivered: self.delivered }
    }

    /// Records a reply with `pages` of payload. Returns the number of batches to keep in flight, if that has changed.
    pub fn arrived(&mut self, sent: Sent, pages: u32, now: Instant) -> Option<usize> {
        let took = now.saturating_duration_since(sent.at);
        if pages == 0 || took.is_zero() {
            return None;
        }
        self.delivered += u64::from(pages);
        if pages <= ROUND_TRIP_PAGES_MAX {
            self.round_trip = Some(self.round_trip.map_or(took, |best| took.min(best + best / FORGOTTEN_PART)));
            return None;
        }
        let rate = (self.delivered - sent.delivered) as f64 / took.as_secs_f64();
        self.pages_per_second = rate.max(self.pages_per_second * (1.0 - 1.0 / f64::from(FORGOTTEN_PART)));
        let product = self.pages_per_second * self.round_trip?.as_secs_f64() / f64::from(WINDOW_PAGES_MAX);
        let batches = (BATCHES_AHEAD + (2.0 * product) as usize).min(self.batches_max);
        (std::mem::replace(&mut self.batches, batches) != batches).then_some(batches)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The depth after a long scan over a link with this round trip, which carries a batch in `batch_us`.
    fn settled(round_trip_us: u64, batch_us: u64) -> usize {
        let (mut depth, mut now) = (Depth::new(100), Instant::now());
        let round_trip = Duration::from_micros(round_trip_us);
        depth.arrived(depth.sent(now), 1, now + round_trip);
        for _ in 0..100 {
            let sent = depth.sent(now);
            now += round_trip;
            for _ in 0..depth.batches {
                now += Duration::from_micros(batch_us);
                depth.arrived(sent, WINDOW_PAGES_MAX, now);
            }
        }
        depth.batches
    }

    #[test]
    fn depth_follows_bandwidth_times_delay() {
        assert_eq!(settled(15, 100), BATCHES_AHEAD, "loopback");
        assert_eq!(settled(2000, 20_000), BATCHES_AHEAD, "100 Mbit/s");
        assert!((3..8).contains(&settled(2000, 1000)), "2 Gbit/s");
        assert_eq!(settled(2000, 100), BATCHES_AHEAD_MAX, "20 Gbit/s");
    }
}
