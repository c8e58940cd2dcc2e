//! How long a guest waits for a lender that does not answer.

use std::time::{Duration, Instant};

use weft_pager::PagerError;
use weft_sys::clock;

/// How long the home may take to return or to take pages: long enough for the coordinator to replace a lender that has
/// died. The guest's processor waits meanwhile.
pub(crate) const HOME_DEADLINE: Duration = Duration::from_secs(60);
/// How long one attempt may take.
const ATTEMPT_DEADLINE: Duration = Duration::from_secs(5);
pub(crate) const ATTEMPT_PAUSE: Duration = Duration::from_millis(50);

/// Tries an operation of the home until it succeeds, its time is over, or `gives_up` says so.
pub(crate) fn insist(
    gives_up: impl Fn() -> bool,
    mut attempt: impl FnMut(Instant) -> Result<(), PagerError>,
) -> Result<(), PagerError> {
    let deadline = clock::now() + HOME_DEADLINE;
    loop {
        let result = attempt(deadline.min(clock::now() + ATTEMPT_DEADLINE));
        if result.is_ok() || gives_up() || clock::now() + ATTEMPT_PAUSE >= deadline {
            return result;
        }
        std::thread::sleep(ATTEMPT_PAUSE);
    }
}
