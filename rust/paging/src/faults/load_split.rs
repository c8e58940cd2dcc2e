//! Decides when the faults of a window are split over several event loops.
//!
//! Handing a fault to another loop costs a wake-up, so the first loop serves all faults until it is CPU-bound. Then each
//! thread of the program gets one loop, which keeps its readahead in one table.

use std::time::{Duration, Instant};

/// How long the load is measured before each decision.
const PERIOD: Duration = Duration::from_millis(20);
/// The first loop is CPU-bound when it waits for less than this part of a period.
const IDLE_PART: u32 = 5;

/// The load of the first loop, which reads all faults.
#[derive(Debug)]
pub struct LoadSplit {
    loops: u32,
    began: Instant,
    idle: Duration,
    faults: u64,
    /// The last thread that faulted, and whether another one did in this period.
    thread: u32,
    has_threads: bool,
    /// While faults are split: the faults per second that one loop could serve.
    capacity: Option<f64>,
}

impl LoadSplit {
    /// For `loops` event loops.
    pub fn new(loops: u32, now: Instant) -> Self {
        Self { loops, began: now, idle: Duration::ZERO, faults: 0, thread: 0, has_threads: false, capacity: None }
    }

    /// Records that the first loop had nothing to do for this long.
    pub fn idled(&mut self, time: Duration) {
        self.idle += time;
    }

    /// The loop that serves a fault of `thread`.
    pub fn loop_of(&mut self, thread: u32, now: Instant) -> usize {
        let period = now.saturating_duration_since(self.began);
        if period >= PERIOD {
            let rate = self.faults as f64 / period.as_secs_f64();
            self.capacity = match self.capacity {
                Some(capacity) => Some(capacity).filter(|capacity| self.has_threads && rate > capacity / 2.0),
                None => (self.has_threads && self.idle < period / IDLE_PART).then_some(rate),
            };
            (self.began, self.idle, self.faults, self.has_threads) = (now, Duration::ZERO, 0, false);
        }
        self.has_threads |= std::mem::replace(&mut self.thread, thread) != thread && self.faults > 0;
        self.faults += 1;
        if self.capacity.is_some() { (thread % self.loops) as usize } else { 0 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How many loops serve the last faults of `threads`, with one fault every `gap_us` that takes 10 µs.
    fn loops_used(split: &mut LoadSplit, now: &mut Instant, threads: u32, gap_us: u64) -> usize {
        let used = (0..10_000).map(|fault| {
            *now += Duration::from_micros(gap_us);
            split.idled(Duration::from_micros(gap_us - 10));
            split.loop_of(100 + fault % threads, *now)
        });
        used.collect::<Vec<_>>()[9000..].iter().collect::<std::collections::HashSet<_>>().len()
    }

    #[test]
    fn more_loops_are_used_only_while_one_is_cpu_bound_with_several_threads() {
        let mut now = Instant::now();
        let mut split = LoadSplit::new(4, now);
        let loads = [(8, 100), (1, 10), (8, 10), (8, 15), (8, 100)];
        assert_eq!(loads.map(|(threads, gap_us)| loops_used(&mut split, &mut now, threads, gap_us)), [1, 1, 4, 4, 1]);
    }
}
