//! Decides between a fork and the first eviction, in a process that may not serve its children.
//!
//! Such a child reads missing pages as zeros. That is correct until the first page is evicted, so the process may fork until then.

use std::sync::atomic::{AtomicU32, Ordering};

/// Set in the state once eviction is due. The other bits count the forks in progress.
const REFUSED: u32 = 1 << 31;

/// Those of this process. A fork may begin before there is a pager.
pub static FORKS: UnservedForks = UnservedForks(AtomicU32::new(0));

/// The forks in progress, and whether further ones are refused.
#[derive(Debug)]
pub struct UnservedForks(AtomicU32);

impl UnservedForks {
    /// Calls `fork`, and lets no eviction begin meanwhile that the child would see. Returns `None` if one is due or has begun.
    pub fn run<T>(&self, fork: impl FnOnce() -> T) -> Option<T> {
        let begin = |state| (state & REFUSED == 0).then_some(state + 1);
        self.0.fetch_update(Ordering::SeqCst, Ordering::SeqCst, begin).ok()?;
        let result = fork();
        // The count is 0 already in the child.
        let _ = self.0.fetch_update(Ordering::SeqCst, Ordering::SeqCst, |state| state.checked_sub(1));
        Some(result)
    }

    /// Called in each forked child, which has no pager yet.
    pub fn begin_anew(&self) {
        self.0.store(0, Ordering::SeqCst);
    }

    /// Refuses all later forks. Returns whether none is in progress any more.
    pub(crate) fn end(&self) -> bool {
        self.0.fetch_or(REFUSED, Ordering::SeqCst) & !REFUSED == 0
    }

    /// Whether forks are refused, and none is in progress.
    pub fn have_ended(&self) -> bool {
        self.0.load(Ordering::SeqCst) == REFUSED
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn eviction_waits_for_a_fork_and_refuses_later_ones() {
        let forks = UnservedForks(AtomicU32::new(0));
        assert_eq!(forks.run(|| (forks.end(), forks.have_ended(), forks.run(|| ()))), Some((false, false, None)));
        assert!(forks.end() && forks.have_ended());
        assert_eq!(forks.run(|| ()), None);
    }

    #[test]
    fn child_forgets_the_forks_and_evictions_of_its_parent() {
        let forks = UnservedForks(AtomicU32::new(1));
        forks.run(|| (forks.end(), forks.begin_anew()));
        assert_eq!((forks.run(|| ()), forks.end()), (Some(()), true));
    }
}
