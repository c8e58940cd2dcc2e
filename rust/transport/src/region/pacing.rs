//! Limits the bytes that a transfer has in flight.
//!
//! TCP alone fills the switch's queues until packets are dropped. A connection that loses some falls behind for seconds, and the
//! transfer ends only with the last one. Every handshake and heartbeat waits in those queues too. So each lender gets what its
//! round trip needs, and its part of a short queue.

use std::time::{Duration, Instant};

/// The queue that a transfer may build up: this long at its rate, and at least so many bytes. They keep the links busy while
/// a thread waits for a CPU, and let it compete with other traffic.
const QUEUE: Duration = Duration::from_millis(30);
const QUEUE_BYTES_MIN: f64 = 1.5 * 1024.0 * 1024.0;
/// That minimum while connections are new. TCP leaves slow start early behind a queue, and then grows for seconds.
const NEW_QUEUE_BYTES_MIN: f64 = 1024.0 * 1024.0;
/// Readahead is paced from this many busy lenders on; with fewer, its depth limits it.
const SCANNED_LENDERS_MIN: usize = 3;
/// One full batch of readahead.
const SHORT_WINDOW_BYTES: u64 = 256 << 10;
/// A longer round trip of readahead is taken for a queue behind which the connection was made.
const SCAN_ROUND_TRIP_MAX: Duration = Duration::from_millis(30);
/// How many round trips of a lender's rate are in flight, so that the rate can grow. More would favour connections that were
/// made behind a queue, and take that for a part of their round trip.
const ROUND_TRIPS: f64 = 1.5;
/// The limits of a request. Replicas divide a read by requests, and a lender's other clients may wait for one.
pub(super) const REQUEST_BYTES_MAX: u64 = 1 << 20;
const REQUEST_BYTES_MIN: u64 = 64 << 10;

/// What one thread of a transfer starts with.
#[derive(Clone, Copy, Debug)]
pub(super) struct Pacing {
    /// The rate of the last transfer, in all threads; 0 if there was none.
    pub bytes_per_s: f64,
    pub threads: usize,
}

/// What a transfer has seen of one lender.
#[derive(Clone, Copy, Debug)]
pub(super) struct Flow {
    pub bytes_per_s: f64,
    pub round_trip: Duration,
}

/// The readahead that one link of a pager may have in flight.
#[derive(Debug, Default)]
pub(super) struct ScanWindow {
    /// How many lenders have readahead.
    pub busy: usize,
    bytes_per_s: f64,
    /// When the current measurement began, and the bytes since then; `None` while nothing is in flight.
    measured: Option<(Instant, u64)>,
}

impl ScanWindow {
    pub fn bytes(&self, round_trip: Duration) -> u64 {
        if self.busy < SCANNED_LENDERS_MIN {
            return u64::MAX;
        }
        let time = QUEUE + round_trip.min(SCAN_ROUND_TRIP_MAX).mul_f64(ROUND_TRIPS);
        (NEW_QUEUE_BYTES_MIN / self.busy as f64).max(self.bytes_per_s * time.as_secs_f64()) as u64
    }

    /// Whether the window is a share of a short queue, so that a fault would gain nothing by overtaking it.
    pub fn is_short(&self) -> bool {
        self.bytes(Duration::ZERO) <= SHORT_WINDOW_BYTES
    }

    pub fn note_sent(&mut self, now: Instant) {
        self.measured.get_or_insert((now, 0));
    }

    /// Notes a reply. After the link's last one, the time until the next request does not count.
    pub fn note_reply(&mut self, bytes: u64, is_last: bool, now: Instant) {
        let Some((since, arrived)) = &mut self.measured else { return };
        *arrived += bytes;
        let took = now.saturating_duration_since(*since);
        if is_last || took >= QUEUE {
            self.bytes_per_s = *arrived as f64 / took.max(Duration::from_micros(1)).as_secs_f64();
            self.measured = (!is_last).then_some((now, 0));
        }
    }
}

impl Pacing {
    fn queue_bytes_min(self) -> f64 {
        if self.bytes_per_s == 0.0 { NEW_QUEUE_BYTES_MIN } else { QUEUE_BYTES_MIN }
    }

    /// The size of requests, so that each of so many lenders can have two.
    pub fn request_bytes(self, lenders: usize) -> u64 {
        let queue_bytes = self.queue_bytes_min().max(self.bytes_per_s * QUEUE.as_secs_f64());
        let bytes = (queue_bytes as u64 / 2 / lenders.max(1) as u64).clamp(REQUEST_BYTES_MIN, REQUEST_BYTES_MAX);
        1 << bytes.ilog2()
    }

    /// The bytes that one of a thread's `busy` lenders may have in flight.
    pub fn window(self, flow: Flow, busy: usize) -> u64 {
        let flows = (self.threads * busy.max(1)) as f64;
        let rate = flow.bytes_per_s.max(self.bytes_per_s / flows);
        (self.queue_bytes_min() / flows).max(rate * (QUEUE + flow.round_trip.mul_f64(ROUND_TRIPS)).as_secs_f64()) as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIRST: Pacing = Pacing { bytes_per_s: 0.0, threads: 1 };

    fn flow(bytes_per_s: f64, round_trip_ms: u64) -> Flow {
        Flow { bytes_per_s, round_trip: Duration::from_millis(round_trip_ms) }
    }

    #[test]
    fn slow_link_is_divided_equally_whatever_each_lender_has_delivered() {
        let windows = [0.1e6, 8e6].map(|rate| FIRST.window(flow(rate, 0), 4));
        assert_eq!((windows, FIRST.request_bytes(4)), ([256 << 10; 2], 128 << 10));
    }

    #[test]
    fn readahead_of_many_lenders_shares_a_short_queue_until_it_is_fast() {
        let after = |busy: usize, reply_ms: u64, round_trip_ms: u64| {
            let (mut window, began) = (ScanWindow { busy, ..ScanWindow::default() }, Instant::now());
            window.note_sent(began);
            window.note_reply(64 << 10, true, began + Duration::from_millis(reply_ms));
            window.bytes(Duration::from_millis(round_trip_ms))
        };
        assert_eq!([after(2, 100, 0), after(16, 100, 0), after(16, 100, 90)], [u64::MAX, 64 << 10, 64 << 10]);
        assert!(after(16, 1, 0) > 1 << 20 && after(16, 31, 30) > 128 << 10);
    }

    #[test]
    fn fast_or_distant_lender_is_not_held_back() {
        assert!(FIRST.window(flow(3e9, 0), 4) >= 64 * REQUEST_BYTES_MAX);
        assert_eq!(Pacing { bytes_per_s: 1e9, threads: 1 }.request_bytes(8), REQUEST_BYTES_MAX);
        // Beside many slow lenders, it still has more than its bandwidth-delay product.
        assert!(FIRST.window(flow(100e6, 50), 32) > 7_500_000);
    }
}
