//! Decides when a connection begins to compress what it sends: on slow links, whose speed it measures.
//!
//! The speed follows from what the kernel counts anyway. Its own estimate is the rate of the fastest few packets. Many links let those pass at once and are slow
//! afterwards, so this counts over more bytes. Time in which nothing was on the way does not count, nor does the round
//! trip after each pause: a long link is not a slow one.

use std::time::Duration;

use weft_sys::socket::{self, SendProgress};

use super::Compression;
use crate::connections::base_stream::BaseStream;

/// Links above this rate, in bytes per second, are never compressed. A CPU could gain a little up to twice of it, but a fast
/// link between busy machines can seem as slow as that.
const SLOW_LINK_MAX: f32 = 200e6;
/// How many measurements must find a slow link. A fast one can seem slow for a moment, when the peer gets no CPU.
const SLOW_MIN: u32 = 2;

/// Bytes that are sent without compression after it was of no use: a new try costs a few hundredths of them.
const REST_MIN: usize = 16 << 20;
/// The same after many tries.
const REST_MAX: usize = 256 << 20;

/// Watches a connection that does not compress yet.
pub(crate) struct LinkWatch {
    pub(super) always: bool,
    pub(super) meter: LinkMeter,
    slow: u32,
    /// Bytes to send before compression is tried again, and how many that will be the next time.
    resting: usize,
    rest_next: usize,
}

impl LinkWatch {
    /// A watch for a connection whose peer supports compression. `None` if this side never compresses here: what stays
    /// on the machine is not worth it.
    pub fn new(stream: &BaseStream, compression: Compression) -> Option<Self> {
        let watches = match compression {
            Compression::Off => false,
            Compression::Always => true,
            Compression::Auto => !stream.is_local(),
        };
        let always = compression == Compression::Always;
        watches.then(|| Self { always, meter: LinkMeter::default(), slow: 0, resting: 0, rest_next: REST_MIN })
    }

    /// The watch after compression was of no use: it waits for longer than before.
    pub(super) fn rest(&mut self) -> Self {
        let rest_next = (2 * self.rest_next).min(REST_MAX);
        Self { always: self.always, meter: LinkMeter::default(), slow: 0, resting: self.rest_next, rest_next }
    }

    /// Notes a frame of `bytes` that is about to be sent. Returns whether to compress from this frame on.
    pub fn starts(&mut self, stream: &BaseStream, bytes: usize) -> bool {
        if self.resting > 0 {
            self.resting = self.resting.saturating_sub(bytes);
            return false;
        }
        if !self.always && self.meter.sends(stream, bytes) {
            let is_slow = self.meter.rate().is_some_and(|rate| rate < SLOW_LINK_MAX);
            self.slow = if is_slow { self.slow + 1 } else { 0 };
        }
        self.always || self.slow >= SLOW_MIN
    }
}

/// Bytes for one measurement: many times what links let pass at once.
const BYTES_MIN: u64 = 256 << 10;
/// The time for one measurement: the kernel counts in ticks of up to ten milliseconds.
const BUSY_MIN: Duration = Duration::from_millis(24);
/// Bytes sent between two looks, so that fast links are not slowed down by the system call.
const BYTES_PER_LOOK: usize = 48 << 10;
/// The weight of the newest measurement in the average.
const NEWEST: f32 = 0.5;

/// What one connection measured.
#[derive(Default)]
pub(super) struct LinkMeter {
    unseen: usize,
    /// Where the measurement began. None before the first look: the kernel counts from the start of the connection.
    since: Option<SendProgress>,
    /// How often sending began again since then.
    starts: u32,
    rate: Option<f32>,
}

impl LinkMeter {
    /// Notes that `bytes` are about to be sent. Returns whether there is a new measurement.
    pub fn sends(&mut self, stream: &BaseStream, bytes: usize) -> bool {
        self.unseen += bytes;
        if self.unseen < BYTES_PER_LOOK {
            return false;
        }
        self.unseen = 0;
        socket::send_progress(stream).is_some_and(|progress| self.note(progress))
    }

    /// The link's rate in bytes per second, once it was measured.
    pub fn rate(&self) -> Option<f32> {
        self.rate
    }

    fn note(&mut self, now: SendProgress) -> bool {
        let since = *self.since.get_or_insert(now);
        let (acknowledged, busy) = (now.acknowledged - since.acknowledged, now.busy.saturating_sub(since.busy));
        let busy = busy.saturating_sub(now.rtt_min * self.starts);
        let is_complete = acknowledged >= BYTES_MIN && busy >= BUSY_MIN;
        if is_complete {
            let rate = acknowledged as f32 / busy.as_secs_f32();
            let before = self.rate.unwrap_or(rate);
            self.rate = Some(before + NEWEST * (rate - before));
            (self.since, self.starts) = (Some(now), 0);
        }
        self.starts += u32::from(!now.is_busy);
        is_complete
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_and_round_trips_do_not_count() {
        assert_measures_100_mb(SendProgress::default());
    }

    #[test]
    fn what_was_sent_before_does_not_count() {
        let busy = Duration::from_secs(100);
        assert_measures_100_mb(SendProgress { acknowledged: 1 << 20, busy, ..SendProgress::default() });
    }

    fn assert_measures_100_mb(before: SendProgress) {
        let mut meter = LinkMeter::default();
        let mut now = SendProgress { rtt_min: Duration::from_millis(5), ..before };
        for _ in 0..40 {
            // A quarter of a megabyte at 100 MB/s, and a round trip until the last byte is acknowledged.
            meter.note(now);
            now.acknowledged += 262_144;
            now.busy += Duration::from_micros(2_621 + 5_000);
        }
        let rate = meter.rate().expect("measured");
        assert!((90e6..110e6).contains(&rate), "{rate}");
    }
}
