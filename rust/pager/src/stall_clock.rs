//! Measures for how long at least one thread has waited for memory, as "some" does in Linux's pressure stall information.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use weft_sys::clock;

/// The low bits of the state count the stalls that have begun and not ended.
const COUNT_BITS: u32 = 16;
const COUNT_MASK: u64 = (1 << COUNT_BITS) - 1;

/// It has no lock, because threads of the program use it, and a garbage collector may suspend those at any point.
#[derive(Debug)]
pub struct StallClock {
    began: Instant,
    /// Above the count: the stalled microseconds, minus the time at which the current stall began. It wraps around.
    state: AtomicU64,
}

impl Default for StallClock {
    fn default() -> Self {
        Self { began: clock::now(), state: AtomicU64::new(0) }
    }
}

impl StallClock {
    /// A stall begins. Each call is followed by one of [`end`](Self::end).
    pub fn begin(&self, now: Instant) {
        let time = self.time(now);
        self.change(|state| if state & COUNT_MASK == 0 { state.wrapping_sub(time) } else { state } + 1);
    }

    /// A stall ends.
    pub fn end(&self, now: Instant) {
        let time = self.time(now);
        self.change(|state| if state & COUNT_MASK == 1 { state.wrapping_add(time) } else { state } - 1);
    }

    /// The stalled time so far.
    pub fn total(&self, now: Instant) -> Duration {
        let state = self.state.load(Ordering::Relaxed);
        let ended = if state & COUNT_MASK == 0 { state } else { state.wrapping_add(self.time(now)) };
        // A stall may have begun since the caller read the time.
        Duration::from_micros((ended.cast_signed() >> COUNT_BITS).max(0).cast_unsigned())
    }

    fn time(&self, now: Instant) -> u64 {
        (now.saturating_duration_since(self.began).as_micros() as u64) << COUNT_BITS
    }

    fn change(&self, changed: impl Fn(u64) -> u64) {
        let _ = self.state.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |state| Some(changed(state)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overlapping_stalls_count_once() {
        let stalls = StallClock::default();
        let at = |ms| stalls.began + Duration::from_millis(ms);
        stalls.begin(at(10));
        stalls.begin(at(20));
        stalls.end(at(30));
        assert_eq!([5, 35].map(|ms| stalls.total(at(ms)).as_millis()), [0, 25]);
        stalls.end(at(40));
        stalls.begin(at(100));
        stalls.end(at(101));
        assert_eq!(stalls.total(at(500)).as_millis(), 31);
    }
}
