//! Decides between a fork and the first eviction, in a process that may not serve its children.
//!
//! Such a child reads missing pages as zeros. That is correct until the first page is evicted, so the process may fork until then.

use std::sync::atomic::{AtomicU32, Ordering};

/// Set in the state from the first eviction on. The other bits count the forks in progress.
const EVICTS: u32 = 1 << 31;

#[derive(Default)]
pub(crate) struct UnservedForks(AtomicU32);

impl UnservedForks {
    /// Calls `fork`, and lets no eviction begin meanwhile. Returns `None` if one has begun.
    pub fn fork<T>(&self, fork: impl FnOnce() -> T) -> Option<T> {
        self.0.fetch_update(Ordering::SeqCst, Ordering::SeqCst, |state| (state != EVICTS).then_some(state + 1)).ok()?;
        let result = fork();
        self.0.fetch_sub(1, Ordering::SeqCst);
        Some(result)
    }

    /// Refuses all later forks. Returns `false`, and changes nothing, while one is in progress.
    pub fn end(&self) -> bool {
        matches!(self.0.compare_exchange(0, EVICTS, Ordering::SeqCst, Ordering::SeqCst), Ok(_) | Err(EVICTS))
    }

    /// Whether forks are refused.
    pub fn have_ended(&self) -> bool {
        self.0.load(Ordering::SeqCst) == EVICTS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn forks_and_eviction_exclude_each_other() {
        let forks = UnservedForks::default();
        assert_eq!(forks.fork(|| (forks.fork(|| forks.end()), forks.end())), Some((Some(false), false)));
        assert!(!forks.have_ended());
        assert!(forks.end() && forks.end() && forks.have_ended());
        assert_eq!(forks.fork(|| ()), None);
    }
}
