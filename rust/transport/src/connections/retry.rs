//! Back-off between retries.
//!
//! The deadline bounds them. A peer that refuses connections is given up sooner: its process is gone, and a restarted
//! one no longer holds what was asked for. One second covers a short interruption of the network.

use std::time::{Duration, Instant};

use weft_sys::clock;

use crate::transport_error::{BAD_FRAME, GRANT_EXPIRED, UNREACHABLE};

/// First pause between two attempts; each next one is twice as long.
const PAUSE_FIRST: Duration = Duration::from_millis(10);
/// Longest pause, and so the longest delay until a restored path is noticed.
const PAUSE_MAX: Duration = Duration::from_millis(250);
/// How long to retry a peer that cannot be connected to.
const UNREACHABLE_MAX: Duration = Duration::from_secs(1);
/// How long to wait for the renewal of an expired grant. A program that was stopped for longer than its lease finds the
/// grant expired when it goes on, and a laptop that wakes up has no network yet.
const RENEWAL_MAX: Duration = Duration::from_secs(20);

/// The retries of one operation.
#[derive(Debug)]
pub struct Retry {
    deadline: Instant,
    /// Since when the attempts have failed with an error that is retried only for a while, and for how long that is.
    limited: Option<(Instant, Duration)>,
    pause: Duration,
}

impl Retry {
    /// Retries until `deadline` at most.
    pub fn until(deadline: Instant) -> Self {
        Self { deadline, limited: None, pause: PAUSE_FIRST }
    }

    /// Waits before the next attempt after an error with this code. Returns `false` if there is none.
    ///
    /// The code is all that the errors of connections, of the pager and of the transfer engine have in common.
    pub fn wait(&mut self, code: &str) -> bool {
        self.next_pause(code).map(|pause| clock::asleep(pause, || std::thread::sleep(pause))).is_some()
    }

    /// As [`wait`](Self::wait), for a caller that must not block: returns how long to pause.
    pub fn next_pause(&mut self, code: &str) -> Option<Duration> {
        let limit = match code {
            UNREACHABLE => Some(UNREACHABLE_MAX),
            GRANT_EXPIRED => Some(RENEWAL_MAX),
            _ => None,
        };
        self.limited =
            limit.map(|limit| self.limited.filter(|known| known.1 == limit).unwrap_or((clock::now(), limit)));
        let end = self.limited.map_or(self.deadline, |(since, limit)| self.deadline.min(since + limit));
        // A peer whose reply was corrupted does answer, so waiting longer would only use up the deadline.
        let pause = if code == BAD_FRAME { PAUSE_FIRST } else { self.pause };
        self.pause = (pause * 2).min(PAUSE_MAX);
        (clock::now() + pause < end).then_some(pause)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_corrupted_replies_are_retried_without_back_off() {
        let tenth_pause = |code| {
            let mut retry = Retry::until(clock::now() + Duration::from_secs(600));
            (0..10).map(|_| retry.next_pause(code)).last().flatten()
        };
        assert_eq!([BAD_FRAME, "disconnected"].map(tenth_pause), [PAUSE_FIRST, PAUSE_MAX].map(Some));
    }
}
