//! Whether this process is cut off from memory that is not known to be lost.
//!
//! Whatever waits in vain for a lender [notes](note) that. A pager that waits out outages then keeps its local limit, where it
//! would otherwise exceed it to make progress. The state belongs to the process, because all its windows share one network.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crate::clock::monotonic_ns;

/// An outage is over when nothing was noted for this long. The longest single attempt to reach a lender takes 7 s.
const QUIET: Duration = Duration::from_secs(10);

/// When the last outage was first and last noted; 0 if there was none.
static FIRST_NS: AtomicU64 = AtomicU64::new(0);
static LAST_NS: AtomicU64 = AtomicU64::new(0);

/// Notes that a lender or the coordinator does not respond.
pub fn note() {
    if age().is_none() {
        FIRST_NS.store(monotonic_ns(), Ordering::Relaxed);
    }
    LAST_NS.store(monotonic_ns(), Ordering::Release);
}

/// How long ago the current outage was last noted; `None` without one.
pub fn age() -> Option<Duration> {
    since(&LAST_NS).filter(|age| *age < QUIET)
}

/// Whether there is an outage that has lasted for less than `timeout`.
pub fn is_waited_out(timeout: Duration) -> bool {
    age().is_some() && since(&FIRST_NS).is_some_and(|length| length < timeout)
}

fn since(time_ns: &AtomicU64) -> Option<Duration> {
    let time_ns = time_ns.load(Ordering::Acquire);
    (time_ns != 0).then(|| Duration::from_nanos(monotonic_ns().saturating_sub(time_ns)))
}
