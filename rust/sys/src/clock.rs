//! Two clocks: the wall clock, by which grants expire, and a clock for deadlines, which stands still while this process
//! is stopped.
//!
//! A process that is stopped (Ctrl-Z, a debugger, a frozen container) sends and receives nothing. If its deadlines ran
//! on meanwhile, every peer would seem silent the moment the process continues. The kernel has no clock that excludes
//! such stops, so [`notice`] detects them: a thread that slept longer than it asked to was stopped, and [`now`]
//! excludes that time from then on. A thread that got no CPU for as long is treated the same way.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use rustix::time::{ClockId, clock_gettime};

/// How late a sleep must end to count as a stop. Busy machines wake a thread a few hundred milliseconds late at worst,
/// and a shorter stop hardly affects a deadline.
const STOP_MIN: Duration = Duration::from_millis(500);

/// Nanoseconds for which this process was stopped, as far as detected.
static STOPPED_NS: AtomicU64 = AtomicU64::new(0);
/// The end of the last stop, in nanoseconds of the kernel's monotonic clock, so that several threads that slept through
/// one stop count it once.
static STOP_END_NS: AtomicU64 = AtomicU64::new(0);

/// Milliseconds since 1970, as of the kernel's last tick. Up to ten milliseconds behind, but faster than the exact
/// time, which matters because every served read needs it.
pub fn now_ms() -> u64 {
    let now = clock_gettime(ClockId::RealtimeCoarse);
    u64::try_from(now.tv_sec).unwrap_or_default() * 1_000 + u64::try_from(now.tv_nsec).unwrap_or_default() / 1_000_000
}

/// The current time on the clock for deadlines. It steps back when a stop is detected.
pub fn now() -> Instant {
    let stopped = Duration::from_nanos(STOPPED_NS.load(Ordering::Relaxed));
    let now = Instant::now();
    now.checked_sub(stopped).unwrap_or(now)
}

/// The time since `then`, on that clock.
pub fn since(then: Instant) -> Duration {
    now().saturating_duration_since(then)
}

/// The time halfway between now and `deadline`: for the first of several steps, so that one that fails leaves time for
/// the others.
pub fn halfway(deadline: Instant) -> Instant {
    let now = now();
    now + deadline.saturating_duration_since(now) / 2
}

/// Runs `sleep`, which lasts for `limit` at most, and detects a stop by when it ends. Without a limit nothing can be
/// detected.
pub fn asleep<T>(limit: impl Into<Option<Duration>>, sleep: impl FnOnce() -> T) -> T {
    let Some(limit) = limit.into() else { return sleep() };
    let began_ns = monotonic_ns();
    let woken = sleep();
    notice(began_ns, limit, monotonic_ns());
    woken
}

/// Counts what is left of `began_ns..ended_ns` after `limit` as a stop, if it is long enough.
fn notice(began_ns: u64, limit: Duration, ended_ns: u64) {
    let due_ns = began_ns.saturating_add(u64::try_from(limit.as_nanos()).unwrap_or(u64::MAX));
    if ended_ns.saturating_sub(due_ns) < STOP_MIN.as_nanos() as u64 {
        return;
    }
    let last_end_ns = STOP_END_NS.fetch_max(ended_ns, Ordering::AcqRel);
    STOPPED_NS.fetch_add(ended_ns.saturating_sub(due_ns.max(last_end_ns)), Ordering::AcqRel);
}

pub(crate) fn monotonic_ns() -> u64 {
    let now = clock_gettime(ClockId::Monotonic);
    u64::try_from(now.tv_sec).unwrap_or_default() * 1_000_000_000 + u64::try_from(now.tv_nsec).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use super::*;

    #[test]
    fn wall_clock_matches_the_system() {
        let exact = SystemTime::UNIX_EPOCH.elapsed().expect("after 1970").as_millis();
        let now = u128::from(now_ms());
        assert!(now.abs_diff(exact) < 1_000, "{now} beside {exact}");
    }

    #[test]
    fn stop_is_excluded_once() {
        const SECOND: u64 = 1_000_000_000;
        let began = monotonic_ns();
        let deadline = now() + Duration::from_secs(5);
        notice(began, Duration::from_secs(1), began + SECOND + SECOND / 10);
        assert_eq!(STOPPED_NS.load(Ordering::Relaxed), 0, "a wake-up that is a little late is none");
        // Two threads slept through a stop of ten seconds; the second had meant to sleep longer.
        notice(began, Duration::from_millis(50), began + 10 * SECOND);
        notice(began, Duration::from_secs(2), began + 10 * SECOND + 5);
        let stopped_ns = STOPPED_NS.load(Ordering::Relaxed);
        assert!(stopped_ns.abs_diff(10 * SECOND - SECOND / 20) <= 5, "{stopped_ns}");
        assert!(deadline > now() + Duration::from_secs(14), "the deadline is as far off as it was before");
    }
}
